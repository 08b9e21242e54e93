"""`Deployment`: logs which build is in force, and gets the state to the members that run it."""

from __future__ import annotations

import asyncio
import logging
import math
from collections.abc import AsyncIterator, Awaitable, Callable, Collection
from contextlib import asynccontextmanager, suppress

import msgspec

from oarlock.errors import (
    ChangeRefused,
    OarlockError,
    RequestError,
    RequestTimeout,
    StorageError,
    UsageError,
)
from oarlock.library.consistency import build_rules as rules
from oarlock.library.consistency.build_gate import describe
from oarlock.library.consistency.build_rules import Condition, Report
from oarlock.library.consistency.checked_machine import CheckedMachine
from oarlock.library.consistency.repair import Repair
from oarlock.library.member.builds.peer_service import PeerService
from oarlock.library.member.builds.readiness import Readiness
from oarlock.library.member.builds.roster import Roster
from oarlock.library.member.builds.router import Router
from oarlock.library.member.builds.tunnel import Segment, Tunnels
from oarlock.library.member.frontend import Frontend
from oarlock.library.remote.messages import HEARTBEAT_SECONDS
from oarlock.machine.built_in.extensions import encode_enable
from oarlock.machine.built_in.tenure import Tenure, encode_tenure
from oarlock.machine.levels import Since
from oarlock.raft import NodeId
from oarlock.runtime.applier import StandsBy
from oarlock.runtime.leader_changes import member_name
from oarlock.runtime.peer_messages import send, subscribe
from oarlock.runtime.peer_table import PeerTable
from oarlock.runtime.startup import Step
from oarlock.runtime.status import BuildStatus

_log = logging.getLogger("oarlock.library")

_TICK_SECONDS, _IDLE_SECONDS = 0.05, 0.25
"""How often a member looks at the reports during a deployment, and at other times."""
_PROPOSAL_SECONDS = 1.0
BACKLOG_BYTES_MAX = 64 << 20
"""With this much log, a member that stands by fetches a snapshot, so that it can drop the entries."""
_STALL_SECONDS = 5.0
"""How long a stopping member waits for the others, unless a snapshot is on its way."""
_STOP_SECONDS = 300.0
_HANDOVER_PAUSE_SECONDS = 10.0
"""The time between two transfers of the leadership, which the receiver may hand back."""


class Acceptance(msgspec.Struct, frozen=True, tag="acceptance"):
    """An out-of-band request to log an operator's decision, which a member that stands by cannot propose."""

    tenure: Tenure


class Deployment:
    """One member's part in deployments. It does nothing until the log or a member names a build."""

    def __init__(self, machine: CheckedMachine, frontend: Frontend, table: PeerTable, repair: Repair) -> None:
        self._machine, self._gate, self._frontend, self._repair = machine, machine.gate, frontend, repair
        self._runtime = frontend.runtime
        self._loop = asyncio.get_running_loop()
        self._roster = Roster(table, machine)
        self._readiness = Readiness(self._roster)
        self._service = PeerService(frontend, self._roster)
        self._is_active, self._news, self._updated = asyncio.Event(), asyncio.Event(), asyncio.Event()
        self._in_force = ""
        self._gate.on_change = self._roster.on_news = self._on_news
        self._on_news()

    def _on_news(self, report: Report | None = None) -> None:
        self._news.set()
        names_build = self._gate.own or self._gate.latest.stamp or self._gate.awaits.number
        if not self._is_active.is_set() and (names_build or (report is not None and report.build)):
            self._activate()

    def _activate(self) -> None:
        runtime, roster = self._runtime, self._roster
        self._is_active.set()
        self._tunnels = Tunnels(self._send_segment, self._service.protocol, runtime.random.getrandbits(48))
        self._router = self._frontend.reads.router = Router(
            roster, self._machine.adapter, self._tunnels, self._readiness.obstacle, self._awaits_first_build
        )
        if self._machine.captures is not None:
            self._machine.captures.is_urgent = lambda: roster.stored_index < self._gate.custody.due
        subscribe(runtime, Segment, self._tunnels.receive)
        subscribe(runtime, Acceptance, self._log_acceptance)
        runtime.startup.require_for_health(Step.BUILD, self._health_problem)
        roster.update()

    def _send_segment(self, member: NodeId, segment: Segment) -> None:
        if member == self._runtime.node_id:
            self._loop.call_soon(self._tunnels.receive, member, segment)
        else:
            send(self._runtime, segment, [member])

    async def run(self) -> None:
        """Take part in deployments. Runs until cancelled."""
        await self._is_active.wait()
        try:
            async with asyncio.TaskGroup() as tasks:
                for duty in (
                    self._catch_up,
                    self._switch,
                    self._write_snapshot,
                    self._get_state,
                    self._hand_over,
                    self._beat,
                ):
                    tasks.create_task(self._after_updates(duty))
                while True:
                    self._update()
                    with suppress(TimeoutError):
                        async with asyncio.timeout(_IDLE_SECONDS if self._is_settled() else _TICK_SECONDS):
                            await self._news.wait()
        finally:
            self._router.close()
            self._tunnels.close()

    async def _after_updates(self, duty: Callable[[], Awaitable[None]]) -> None:
        while True:
            await self._updated.wait()
            with suppress(RequestError, StorageError):  # It is tried again.
                await duty()

    def _update(self) -> None:
        self._news.clear()
        self._roster.update()
        self._readiness.update()
        self._router.update()
        if self._has_stopped():
            self._router.close()
        if self._gate.latest.build != self._in_force:
            self._in_force = self._gate.latest.build
            _log.info(
                "%s is in force, and this member runs %s", describe(self._in_force), describe(self._gate.own)
            )
        self._updated.set()
        self._updated.clear()

    def _is_settled(self) -> bool:
        return all(
            each.condition is Condition.CURRENT and each.build == self._gate.tenure.build and not each.leaving
            for each in self._roster.reports.values()
        )

    async def _beat(self) -> None:
        self._service.broadcast(self._service.heartbeat())
        await asyncio.sleep(HEARTBEAT_SECONDS / 2)

    async def _catch_up(self) -> None:
        runtime = self._runtime
        is_done = (
            runtime.startup.is_finished(Step.CATCH_UP)
            if runtime.stands_by
            else math.isfinite(runtime.staleness)
        )
        if not is_done:
            await runtime.configuration_barrier()
            self._news.set()

    # ---- Switching

    def _awaits_first_build(self) -> bool:
        if self._gate.latest.number or not all(each.build for each in self._roster.reports.values()):
            return False
        return self._frontend.features.could_begin_at(Since.BUILDS)

    def _adoption_obstacle(self) -> str:
        if self._machine.adapter.extensions.level >= Since.BUILDS or self._awaits_first_build():
            return ""
        return self._frontend.features.obstacle(Since.BUILDS)

    def _due_tenure(self) -> Tenure | None:
        roster, configuration = self._roster, self._runtime.configuration
        if roster.own.tenure.number:
            return rules.next_tenure(configuration, roster.own.tenure, roster.reports)
        if self._adoption_obstacle() or not self._frontend.is_prepared:
            return None
        return rules.first_tenure(
            configuration, roster.own, roster.reports, is_new=self._awaits_first_build()
        )

    async def _switch(self) -> None:
        runtime, machine = self._runtime, self._machine
        if self._roster.own.condition is not Condition.CURRENT or (tenure := self._due_tenure()) is None:
            return
        if machine.adapter.extensions.level < Since.BUILDS:
            await runtime.submit(encode_enable(Since.BUILDS), None, _PROPOSAL_SECONDS)
        is_switch, reports = tenure.build != self._gate.tenure.build, self._roster.reports
        has_executor = any(self._gate.tenure.allows(reports[each].build) for each in self._roster.servers)
        if is_switch and has_executor and not self._gate.is_in_force:
            return  # That member knows whether it can write the snapshot.
        if is_switch and self._gate.tenure.number and self._roster.is_capturing:
            return  # The snapshot for the switch, and so all commands, would wait for that capture.
        may_fail = self._gate.is_in_force and (machine.snapshot_problem or machine.omissions)
        if is_switch and may_fail and not self._awaits_first_build():
            await runtime.write_snapshot()  # If this fails, a switch would only stop the commands.
        await runtime.submit(encode_tenure(tenure), None, _PROPOSAL_SECONDS)

    async def _write_snapshot(self) -> None:
        machine, is_due = self._machine, self._roster.stored_index < self._gate.custody.due
        is_possible = self._gate.may_snapshot and machine.applied_index >= machine.replay.last
        if is_due and is_possible and not self._runtime.is_faulty:
            await self._runtime.write_snapshot()
            self._update()

    async def _get_state(self) -> None:
        runtime, roster, gate = self._runtime, self._roster, self._gate
        if runtime.stands_by and gate.latest.accepted_by == runtime.node_id and gate.latest.build == gate.own:
            gate.accept_latest()
            self._machine.forget_replay()
            _log.warning(
                "executing the entries from index %d to %d with %s, as an operator has asked",
                *(runtime.applied_index + 1, gate.accepted_at, describe(gate.own)),
            )
            runtime.resume()
        elif runtime.stands_by and (source := rules.state_source(roster.own, roster.reports)) is not None:
            snapshot = roster.announcements[source].snapshot
            if snapshot is not None and runtime.replace_state(source, snapshot):
                _log.info("fetching the state of %s", member_name(runtime.raft, source))
        elif gate.backlog > BACKLOG_BYTES_MAX and not runtime.is_faulty:
            await self._drop_backlog()

    async def _drop_backlog(self) -> None:
        runtime, reports = self._runtime, self._roster.reports
        sources = [each for each in self._roster.servers if self._gate.latest.allows(reports[each].build)]
        if not sources or runtime.node_id in sources:
            return
        why = StandsBy("it replaces its log by a snapshot of the build in force")
        if not runtime.stands_by:  # It has only had the commands of locks and sessions.
            self._gate.awaits = self._gate.tenure
            runtime.halt(why)
        await self._repair.fetch_from(sources[0], runtime.applied_index)
        while runtime.halted is why:
            runtime.resume()
            await asyncio.sleep(_TICK_SECONDS)

    async def _hand_over(self) -> None:
        """Let a member lead that executes commands, because the leader has the states compared."""
        runtime, roster = self._runtime, self._roster
        if runtime.leader_id != runtime.node_id or self._gate.latest.allows(self._gate.own):
            return
        priorities = {each.id: each.priority for each in runtime.configuration.members}
        for member in filter(runtime.configuration.is_voter, roster.servers):
            report = roster.reports[member]
            is_fit = self._gate.latest.allows(report.build) and not report.leaving
            if is_fit and priorities.get(member, 0) >= priorities.get(runtime.node_id, 0):
                with suppress(ChangeRefused, RequestTimeout):
                    await runtime.transfer_leadership(member)
                return await asyncio.sleep(_HANDOVER_PAUSE_SECONDS)

    # ---- Leaving

    def _has_stopped(self) -> bool:
        """Whether this member has failed or was removed, so that it cannot hand its state over."""
        return self._runtime.failed.done() or self._runtime.removed.done()

    async def before_stop(self) -> None:
        """Wait until the cluster can go on without this member, or can later start with any build."""
        runtime = self._runtime
        if not self._is_active.is_set() or self._has_stopped():
            return
        self._roster.leaving.append(runtime.node_id)
        self._update()
        if runtime.others:
            await asyncio.sleep(2 * _TICK_SECONDS)  # Members that stop together have to hear of each other.
        is_dispensable = await self._until_dispensable(_STOP_SECONDS)
        if self._has_stopped():
            return
        if not is_dispensable:
            _log.warning(
                "stopping, although no other member is known to have the state: %s may have to run once more",
                describe(self._gate.own),
            )
        with suppress(OarlockError):  # The runtime has logged the error.
            await self._write_snapshot()

    @asynccontextmanager
    async def removing(self, members: Collection[NodeId], timeout: float) -> AsyncIterator[None]:
        """Keep the state in the cluster, for a block that removes members. Raises `RequestTimeout`."""
        self._roster.leaving += members
        try:
            if members and self._is_active.is_set() and not await self._until_dispensable(timeout):
                raise RequestTimeout(timeout, False, "none of the remaining members has the state yet")
            yield
        finally:
            for member in members:
                self._roster.leaving.remove(member)
            self._news.set()

    async def _until_dispensable(self, timeout: float) -> bool:
        roster, clock = self._roster, self._loop.time
        began = progress_at = clock()
        while clock() < min(began + timeout, progress_at + _STALL_SECONDS):
            self._update()
            if rules.may_leave(self._runtime.configuration, roster.reports):
                return True
            if self._has_stopped():
                return False
            if any(each.is_transferring for each in roster.announcements.values()):
                progress_at = clock()
            await asyncio.sleep(_TICK_SECONDS)
        return False

    # ---- The operator's way on

    def _accepting_tenure(self) -> Tenure:
        runtime, reports = self._runtime, self._roster.reports
        for member in runtime.others if runtime.stands_by else ():
            if member not in reports and runtime.is_connected(member):
                name = member_name(runtime.raft, member)
                raise UsageError(f"{name} may have the state, and only be busy: wait for it, or stop it")
        if not self._runtime.stands_by or rules.awaited_tenure(reports) is None:
            raise UsageError(
                "there is nothing to accept: this member does not wait for a build to run once more"
            )
        if (
            tenure := rules.accepting_tenure(self._runtime.configuration, self._gate.latest, reports)
        ) is None:
            raise UsageError("a majority of the voters has to run the build that is to be accepted")
        return tenure

    async def first_unaccepted(self) -> int:
        """Return the first index that `accept` would have executed again. Raises `UsageError`."""
        return self._roster.reports[self._accepting_tenure().accepted_by].applied + 1

    async def accept(self, timeout: float) -> int:
        """Let the majority's build execute the commands of a build that is gone. Return the first index."""
        runtime, deadline = self._runtime, self._loop.time() + timeout
        first, request = await self.first_unaccepted(), Acceptance(self._accepting_tenure())
        while self._gate.latest.number < request.tenure.number:
            if self._loop.time() > deadline:
                raise RequestTimeout(timeout, True)
            if runtime.leader_id in runtime.others:
                send(runtime, request, [runtime.leader_id])
            else:
                self._log_acceptance(runtime.node_id, request)
            await asyncio.sleep(_IDLE_SECONDS)
        if self._gate.latest != request.tenure:
            raise UsageError("the build in force has changed meanwhile: check the members' health again")
        return first

    def _log_acceptance(self, sender: NodeId, request: Acceptance) -> None:
        if rules.awaited_tenure(self._roster.reports) is not None:  # The sender may only be cut off.
            with suppress(RequestError):
                self._runtime.append(encode_tenure(request.tenure))

    # ---- Status

    def _health_problem(self) -> str:
        if self._gate.own and self._awaits_first_build():
            return "the cluster has not logged its build yet"
        return self._readiness.problem()

    def status(self) -> BuildStatus | None:
        return self._readiness.status(self._adoption_obstacle()) if self._is_active.is_set() else None
