"""`SqliteVersions`: keeps members with different versions of SQLite from computing different rows.

Versions differ in functions such as `round` and `sum`: see `oarlock.sqlite.portability`. Two rules keep a
statement with such a function on the version of its leader.

1. While the running members differ, the leader refuses a command that writes with one.
2. A member does not apply one that may come from another version. It halts, and takes a running member's
   state. That covers the time in which it was away, its own log after a crash, upgrades, and leaders of 0.10.

If every member waits for another, no version is left that could do better. They then run the statements, and
`ReplayCheck` compares the rows with their stored checksums.
"""

import asyncio
import logging
from collections.abc import Sequence
from typing import TYPE_CHECKING, cast

from oarlock.library.consistency.checked_machine import CheckedMachine
from oarlock.library.consistency.replay_check import engine_in, warn_of_other_sqlite
from oarlock.library.versions.sender_checks import CodeReport
from oarlock.machine.ports import Command, Diverged, InThread, Steps, TakesLong
from oarlock.monitoring.sqlite_findings import COMPLETE_THE_CHANGE, MIXED_SQLITE, REFUSED_WRITES
from oarlock.raft import NodeId
from oarlock.raft.types import NOBODY, Term
from oarlock.runtime.leader_changes import member_name
from oarlock.runtime.peer_messages import subscribe
from oarlock.runtime.runtime import Runtime

if TYPE_CHECKING:
    from oarlock.sqlite.statement_log import SqliteLog

_log = logging.getLogger("oarlock.library")

_POLL_SECONDS = 0.1
_REPORT_SECONDS = 2.0
"""How long entries wait for their leader to announce its version, which it does within a tick."""
_UNCHANGED_SECONDS, _CHANGED_SECONDS = 2.0, 5.0
"""How long a member waits although nobody has a state for it. One that has kept its version goes first."""
_TERMS_MAX = 64
"""For how many terms the leader's version is remembered."""


def awaits_state(halted: BaseException | None) -> bool:
    """Whether a member has halted before a statement of another SQLite, and so has an intact state."""
    return isinstance(halted, Diverged) and halted.is_precaution


class SqliteVersions:
    """Compares one member's SQLite with those of its peers, and with that of its previous run."""

    def __init__(self, runtime: Runtime, machine: CheckedMachine) -> None:
        self._runtime, self._machine, self._backend = runtime, machine, machine.adapter.backend
        self._reports: dict[NodeId, CodeReport] = {}
        self._of_terms: dict[Term, str] = {}
        """The version of each term's leader, as far as this member has seen it."""
        self._stored_until, self._accepted_until = runtime.recovered_index, 0
        self._silent_term: Term = 0
        if self._backend.statement_log is not None:
            self._statements = cast("SqliteLog", self._backend.statement_log)
            subscribe(runtime, CodeReport, self._receive)
            machine.before_batch.append(self._check_batch)
            if runtime.raft.log.last_index > machine.applied_index:
                machine.at(runtime.raft.log.last_index, self._check_replay)
            else:
                self._check_replay()

    async def run(self) -> None:
        """Follow the members that leave, and end a wait that cannot succeed. Runs until cancelled."""
        runtime, clock = self._runtime, asyncio.get_running_loop().time
        hopeful_at = clock()
        while True:
            await asyncio.sleep(_POLL_SECONDS)
            self._update_mixture()
            if not (awaits_state(runtime.halted) and self._has_no_source()):
                hopeful_at = clock()
            elif clock() > hopeful_at + (_CHANGED_SECONDS if self._has_changed else _UNCHANGED_SECONDS):
                _log.warning("no member has a state to take, so this one runs the statements itself")
                self._accepted_until = runtime.commit_index
                runtime.resume()

    # ---- The versions of the members

    def _receive(self, sender: NodeId, report: CodeReport) -> None:
        self._reports[sender] = report
        self._note_leader()
        self._update_mixture()

    def _engine_of(self, member: NodeId) -> str:
        if member == self._runtime.node_id:
            return self._backend.engine
        return engine_in(self._reports[member].python) if member in self._reports else ""

    def _note_leader(self) -> None:
        raft = self._runtime.raft
        if engine := self._engine_of(raft.leader_id):
            self._of_terms[raft.term] = engine
            if len(self._of_terms) > _TERMS_MAX:
                del self._of_terms[min(self._of_terms)]

    def _update_mixture(self) -> None:
        if (mixture := self.mixture()) != self._statements.mixture:
            self._statements.mixture = mixture
            if mixture:
                _log.warning("%s. %s: %s", mixture, REFUSED_WRITES, COMPLETE_THE_CHANGE)

    def mixture(self) -> str:
        """Name the versions of the running members if they differ, or return ""."""
        runtime = self._runtime
        members = [runtime.node_id, *filter(runtime.is_connected, runtime.others)]
        running = {each: engine for each in members if (engine := self._engine_of(each))}
        if len({*running.values()}) <= 1:
            return ""
        listed = sorted(f"{member_name(runtime.raft, each)} has {engine}" for each, engine in running.items())
        return f"{MIXED_SQLITE}: {', '.join(listed)}"

    @property
    def _earlier_engine(self) -> str:
        return engine_in(self._machine.replay.earlier_python)

    @property
    def _has_changed(self) -> bool:
        """Whether neither this member's previous run nor its snapshot has its present version."""
        before = {self._earlier_engine, self._backend.snapshot_engine} - {""}
        return bool(before) and self._backend.engine not in before

    # ---- Statements of another version

    def _check_batch(self, commands: Sequence[Command]) -> Steps:
        """Raise `Diverged` before any of the entries is applied, if one may compute other values here."""
        runtime, own = self._runtime, self._backend.engine
        self._note_leader()
        for count, command in enumerate(commands, 1):
            if self._of_terms.get(command.term) == own or self._is_accepted(command):
                continue
            is_early = command.index > self._stored_until and self._awaits_report()
            if not (is_early or self._may_be_foreign(command)) or not self._statements.may_differ(
                command.data
            ):
                continue
            if is_early:
                yield TakesLong(self._wait_for_report)
            is_foreign = self._may_be_foreign(command) and runtime.others
            if is_foreign and (yield from self._statements.examine(commands[:count])):
                error = Diverged(
                    f"the entry at index {command.index} may have been logged with another SQLite, and {own} "
                    "could compute other values from it. This member takes the state of one that has applied "
                    "it. If none is running, start one with the previous SQLite"
                )
                error.is_precaution = True
                raise error
        return []

    def _is_accepted(self, command: Command) -> bool:
        has_run_here = (
            command.index <= self._machine.replay.last and self._earlier_engine == self._backend.engine
        )
        return has_run_here or command.index <= self._accepted_until

    def _may_be_foreign(self, command: Command) -> bool:
        """If the version of an entry's leader is unknown, it may be any that this member has heard of."""
        if command.term in self._of_terms:
            return self._of_terms[command.term] != self._backend.engine
        seen = {self._earlier_engine, self._backend.snapshot_engine, *map(self._engine_of, self._reports)}
        return bool(seen - {"", self._backend.engine})

    def _awaits_report(self) -> bool:
        term = self._runtime.raft.term
        return term not in self._of_terms and term != self._silent_term

    async def _wait_for_report(self, _: InThread) -> list[object]:
        clock = asyncio.get_running_loop().time
        deadline = clock() + _REPORT_SECONDS
        while self._awaits_report():
            await asyncio.sleep(_POLL_SECONDS / 10)
            self._note_leader()
            if clock() > deadline:
                self._silent_term = self._runtime.raft.term
        return []

    def sources(self) -> list[NodeId]:
        """Return the members whose state this one can take. Their code and their SQLite do not matter."""
        connected = filter(self._runtime.is_connected, self._runtime.others)
        return [each for each in connected if each in self._reports and not self._reports[each].halted]

    def _has_no_source(self) -> bool:
        """Whether all others have halted, too. A member with a new version waits for absent ones."""
        runtime = self._runtime
        connected = [*filter(runtime.is_connected, runtime.others)]
        if runtime.leader_id == NOBODY or (self._has_changed and len(connected) < len(runtime.others)):
            return False
        return self._reports.keys() >= {*connected} and not self.sources()

    def _check_replay(self) -> None:
        """Warn of the statements in the stored log that `ReplayCheck` has no record of.

        After a crash, those are the ones that the member had not applied yet, or whose record was lost.
        """
        machine, backend, replay = self._machine, self._backend, self._machine.replay
        earlier, judged = self._earlier_engine, machine.adapter.replaced_at
        if earlier:
            judged = max(judged, replay.last)
        if (earlier or backend.snapshot_engine or backend.engine) == backend.engine:
            return
        if (
            not machine.adapter.execution.replay_runs_code
            and backend.keeper
            and backend.keeper.changed_at > judged
        ):
            warn_of_other_sqlite(judged + 1, machine.applied_index, backend.engine)
