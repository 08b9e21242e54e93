"""`SqliteVersions`: says when the same statements run on different versions of SQLite.

Versions differ in functions such as `round` and `sum`, so they can compute different rows. This only warns.
If a member applied nothing beside another version, a rolling deployment would stop the cluster.
"""

from __future__ import annotations

import logging

from oarlock.library.consistency.checked_machine import CheckedMachine
from oarlock.library.consistency.replay_check import engine_in, warn_of_other_sqlite
from oarlock.library.versions.sender_checks import CodeReport
from oarlock.monitoring.sqlite_findings import MIXED_SQLITE, STOP_ALL
from oarlock.raft import NodeId
from oarlock.runtime.leader_changes import member_name
from oarlock.runtime.peer_messages import subscribe
from oarlock.runtime.runtime import Runtime

_log = logging.getLogger("oarlock.library")


class SqliteVersions:
    """Compares one member's SQLite with those of its peers, and with that of its previous run."""

    def __init__(self, runtime: Runtime, machine: CheckedMachine) -> None:
        self._runtime, self._machine, self._backend = runtime, machine, machine.adapter.backend
        self._engines: dict[NodeId, str] = {}
        self._logged = ""
        if self._backend.engine:
            subscribe(runtime, CodeReport, self._receive)
            if runtime.raft.log.last_index > machine.applied_index:
                machine.at(runtime.raft.log.last_index, self._check_replay)
            else:
                self._check_replay()

    def _receive(self, sender: NodeId, report: CodeReport) -> None:
        self._engines[sender] = engine_in(report.python)
        if (mixture := self.mixture()) != self._logged:
            self._logged = mixture
            if mixture:
                _log.warning("%s. They can compute different rows: %s", mixture, STOP_ALL)

    def mixture(self) -> str:
        """Name the versions of the running members if they differ, or return ""."""
        runtime = self._runtime
        running = {
            each: self._engines[each]
            for each in runtime.others
            if self._engines.get(each) and runtime.is_connected(each)
        }
        running[runtime.node_id] = self._backend.engine
        if len({*running.values()}) == 1:
            return ""
        listed = sorted(f"{member_name(runtime.raft, each)} has {engine}" for each, engine in running.items())
        return f"{MIXED_SQLITE}: {', '.join(listed)}"

    def _check_replay(self) -> None:
        """Warn of the statements in the stored log that `ReplayCheck` has no record of.

        After a crash, those are the ones that the member had not applied yet, or whose record was lost.
        """
        machine, backend, replay = self._machine, self._backend, self._machine.replay
        earlier, judged = engine_in(replay.earlier_python), machine.adapter.replaced_at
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
