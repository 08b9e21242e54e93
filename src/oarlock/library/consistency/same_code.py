"""`SameCode`: tells which log entries have the same effect with a member's present code as they had before.

A follower that needs any other entry gets a snapshot: see `oarlock.runtime.snapshot_writer`.
"""

from collections.abc import Callable, Sequence
from dataclasses import dataclass
from typing import Self

from oarlock.library.consistency.checksum_files import RecordedChecksums
from oarlock.library.consistency.replay_check import engine_in
from oarlock.library.versions.code_identity import Code
from oarlock.machine.backends.entries import EXECUTED_PREFIX
from oarlock.raft.types import Entry, EntryKind
from oarlock.runtime.proposals import TAG_BYTES


@dataclass(frozen=True)
class SameCode:
    """The latest indexes that a member is known to have applied with what it runs now.

    Attributes:
        program: Those that it has applied with the same source files, settings, Python and SQLite.
        sqlite: Those that it has applied with the same SQLite. This is empty unless the state is a database.
    """

    program: range = range(0)
    sqlite: range = range(0)

    @classmethod
    def of(cls, recorded: RecordedChecksums, present: Code) -> Self:
        """Compare the present code with that of the member's earlier runs."""
        program = _latest(recorded, lambda code: (code.whole, code.python) == (present.whole, present.python))
        if not (engine := engine_in(present.python)):
            return cls(program)
        return cls(program, _latest(recorded, lambda code: engine_in(code.python) == engine))

    def indexes(self, entries: Sequence[Entry]) -> range:
        """Return the latest indexes whose effect is unchanged, given the entries of the member's log."""
        if not self.sqlite:
            return self.program
        # A cluster never goes back to running commands on every member, so no entry from here on runs the
        # application's code. Earlier ones may, in a cluster that has begun with Oarlock 0.7 or before.
        first = next((each.index for each in entries if _has_statements(each)), self.sqlite.stop)
        return max(self.program, range(max(first, self.sqlite.start), self.sqlite.stop), key=len)


def _latest(recorded: RecordedChecksums, is_same: Callable[[Code], bool]) -> range:
    """Return the latest recorded indexes, as far back as `is_same` accepts the code that applied them."""
    if not recorded.results:
        return range(0)
    # A gap in the results is a snapshot from a peer, before which this member may have been wrong.
    latest = recorded.ranges()[-1]
    since = latest.stop
    for first, code in reversed(recorded.codes):
        if code is None or not is_same(code):
            break
        since = first
    return range(max(since, latest.start), latest.stop)


def _has_statements(entry: Entry) -> bool:
    return entry.kind is EntryKind.COMMAND and entry.data.startswith(EXECUTED_PREFIX, TAG_BYTES)
