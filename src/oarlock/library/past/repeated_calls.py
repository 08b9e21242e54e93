"""`CallRepeater`: runs the logged calls of a database again, to find out whether a class treats them alike.

Each run is rolled back. Only the logged statements change the state, so a command that is not repeatable does
not spoil the comparison of later ones.
"""

from collections.abc import Iterator
from itertools import zip_longest
from typing import Any, NamedTuple, cast

import msgspec

from oarlock.errors import UsageError
from oarlock.library.past.randomness_watch import watch_for_randomness
from oarlock.machine.adapter import MachineAdapter
from oarlock.machine.backends.entries import Executed, Fault, decode_executed, decode_fragment
from oarlock.machine.execution.on_leader.executor import as_logged
from oarlock.machine.values.calls import decode_call, encode_decoded
from oarlock.sqlite.backend import SqliteBackend
from oarlock.sqlite.recording import Logged, frames_in, statements_of
from oarlock.sqlite.schema import quoted, tables_of
from oarlock.sqlite.spool import Spool

_ROWS_MAX = 5_000_000
"""Once so many rows have been read for one command, only its results are compared."""


class Run(NamedTuple):
    """What one run of a call has done."""

    entry: Executed
    fragments: Spool | None

    @property
    def refusal(self) -> str:
        """Why the class could not run the call at all, or ""."""
        failed = self.entry.failed
        return failed.text if failed is not None and failed.fault is Fault.WRONG_VERSION else ""

    def result(self) -> bytes:
        return b"".join(frame.result for frame in frames_in(self.fragments, self.entry.body))

    def statements(self) -> Iterator[tuple[str, Logged]]:
        for frame in frames_in(self.fragments, self.entry.body):
            yield from (
                (frame.texts[each.text], each) for each in statements_of(frame, memoryview(self.entry.call))
            )

    def has_statements_of(self, other: Run) -> bool:
        """Compare the SQL and its parameters, without the values that SQL's own functions have drawn."""
        ours, theirs = (
            (msgspec.msgpack.encode((sql, each.parameters)) for sql, each in run.statements())
            for run in (self, other)
        )
        return all(one == another for one, another in zip_longest(ours, theirs))


class CallRepeater:
    """Runs calls on a state machine, which has to be in the state just before their entries.

    Attributes:
        unrepeatable: The commands that had another outcome, possibly because of randomness or the clock.
        partly_compared: The commands that had other statements, whose rows were not always compared.
    """

    def __init__(self, adapter: MachineAdapter) -> None:
        self._adapter, self._backend = adapter, cast(SqliteBackend, adapter.backend)
        self.unrepeatable: set[str] = set()
        self.partly_compared: set[str] = set()
        self._rows_read: dict[str, int] = {}

    def logged(self, entry: Executed) -> Run:
        """Return the leader's run."""
        return Run(entry, self._backend.statement_log.fragments if entry.fragment_bytes else None)

    def run(self, entry: Executed) -> Run:
        """Run the call of an entry with this class, at the entry's `oarlock.now()`."""
        call = msgspec.structs.replace(decode_call(entry.call), session=0, serial=0, lowest=0)
        sessions, fragments, last = self._adapter.sessions, None, b""
        # Entries with later timestamps can precede that of a slow command.
        now, sessions.now = sessions.now, entry.time
        try:
            for data in as_logged(self._adapter, encode_decoded(call), entry.time):
                if last:
                    fragments = fragments or Spool(self._backend.store.copy.directory)
                    fragments.append(decode_fragment(last)[1])
                last = data
        finally:
            sessions.now = now
        return Run(decode_executed(last), fragments)

    def difference(self, own: Run, other: Run, *, compares_results: bool = True) -> str | None:
        """Return how this class's run differs from another one, or ""; None if it is not repeatable."""
        is_same_result = self._is_same_result(own, other, compares_results)
        if is_same_result and own.has_statements_of(other):
            return ""
        if not self.is_repeatable(own):
            return None
        if not is_same_result:
            return "has another result"
        if self._rows_read.get(name := self.name_of(own), 0) >= _ROWS_MAX:
            self.partly_compared.add(name)
            return ""
        ours, theirs = self._tables_after(own), self._tables_after(other)
        tables = sorted({table for table, _ in ours.items() ^ theirs.items()})
        return f"leaves other rows in {', '.join(tables)}" if tables else ""

    def is_repeatable(self, own: Run) -> bool:
        """Run a call once more, and return whether it seems to depend only on the state and its arguments."""
        again, has_drawn = watch_for_randomness(lambda: self.run(own.entry))
        if has_drawn or not (self._is_same_result(own, again, True) and own.has_statements_of(again)):
            self.unrepeatable.add(self.name_of(own))
            return False
        return True

    def name_of(self, run: Run) -> str:
        name = decode_call(run.entry.call).name
        return found.name if (found := self._adapter.commands.by_name.get(name)) else name

    def _is_same_result(self, own: Run, other: Run, compares_values: bool) -> bool:
        if own.entry.failed or other.entry.failed:  # New code may raise another exception.
            return bool(own.entry.failed and other.entry.failed)
        if not compares_values or own.result() == other.result():
            return True
        decode = self._adapter.commands.find(self.name_of(own)).spec.results.decode
        try:
            return bool(decode(own.result()) == decode(other.result()))  # A set has many encodings.
        except UsageError:
            return True  # As for objects, results of different types are not compared.

    def _tables_after(self, run: Run) -> dict[str, int]:
        """Return a checksum of each table as a run has left it."""
        writer, name, sums = self._backend.store.copy.writer, self.name_of(run), dict[str, int]()

        def checksum(row: Any) -> int:
            self._rows_read[name] = self._rows_read.get(name, 0) + 1
            return hash(repr(row))

        def replay_and_read() -> bytes:
            for sql, logged in run.statements():
                writer.replay(sql, logged)
            for table in tables_of(writer.run):
                rows = writer.execute(f"select * from {quoted(table.name)}", ())
                sums[table.name] = sum(map(checksum, rows))
            return b""

        with self._backend.statement_log.draft(lambda: False) as draft:
            draft.run(replay_and_read)
        return sums
