"""`Deployment`: runs a member's duties in a deployment, and gets the state to the members that need it."""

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
from oarlock.library.builds import rules
from oarlock.library.builds.rules import Condition, Report
from oarlock.library.builds.tracker import describe
from oarlock.library.consistency.checked_machine import CheckedMachine
from oarlock.library.consistency.repair import Repair
from oarlock.library.deployment.peer_service import PeerService
from oarlock.library.deployment.readiness import Readiness
from oarlock.library.deployment.roster import Roster
from oarlock.library.deployment.router import Router
from oarlock.library.deployment.switch import Switch
from oarlock.library.deployment.tunnel import Segment, Tunnels
from oarlock.library.remote.messages import HEARTBEAT_SECONDS
from oarlock.library.serving.frontend import Frontend
from oarlock.library.versions.peer_table import PeerTable
from oarlock.library.versions.rollout import Rollout
from oarlock.machine.built_in.tenure import Build, Tenure, encode_tenure
from oarlock.machine.ports import UnreadableSnapshot
from oarlock.raft import NodeId
from oarlock.runtime.applier import StandsBy
from oarlock.runtime.leader_changes import member_name
from oarlock.runtime.peer_messages import send, subscribe
from oarlock.runtime.startup import Step
from oarlock.runtime.status import BuildStatus

_log = logging.getLogger("oarlock.library")

_TICK_SECONDS, _IDLE_SECONDS = 0.05, 0.25
"""How often a member looks at the reports during a deployment, and at other times."""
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

    def __init__(
        self, machine: CheckedMachine, frontend: Frontend, table: PeerTable, rollout: Rollout, repair: Repair
    ) -> None:
        self._machine, self._tracker = machine, machine.tracker
        self._frontend, self._repair = frontend, repair
        self._runtime = frontend.runtime
        self._loop = asyncio.get_running_loop()
        self._roster = Roster(table, machine, rollout, self._on_news)
        self.switch = Switch(self._roster, machine, frontend)
        self._readiness = Readiness(self._roster)
        self._service = PeerService(frontend, self._roster)
        self._is_active, self._news, self._updated = asyncio.Event(), asyncio.Event(), asyncio.Event()
        self._in_force, self._has_tested = Build(""), False
        self._refetched_for: tuple[str, int] | None = None
        """The build that was in force when this member last asked for a snapshot because it had no state."""
        self._tracker.on_change.append(self._on_news)
        self._on_news()
        if self._tracker.own.name and self._runtime.configuration.ids == (self._runtime.node_id,):
            self._roster.update()
            self._inherit(self._runtime.raft.log.last_index)  # If its replay differs, it refuses to start.

    def stand_by_without_state(self) -> None:
        """Let a starting member that cannot read its snapshot vote and forward, if another has the state."""
        runtime, roster = self._runtime, self._roster
        if isinstance(runtime.halted, UnreadableSnapshot) and self._tracker.has_build:
            roster.update()
            if any(
                each.tenure.stamp and each.condition is not Condition.FAULTY
                for each in roster.reports.values()
            ):
                self._tracker.lose_state(runtime.halted)
                runtime.halt(StandsBy(self._tracker.reason))

    def _on_news(self, report: Report | None = None) -> None:
        self._news.set()
        names_build = self._tracker.has_build or self._tracker.latest.stamp or self._tracker.awaits.number
        if not self._is_active.is_set() and (names_build or (report is not None and report.build)):
            self._activate()

    def _activate(self) -> None:
        runtime, roster = self._runtime, self._roster
        self._is_active.set()
        self._tunnels = Tunnels(self._send_segment, self._service.protocol, runtime.random.getrandbits(48))
        self._router = Router(
            roster,
            self._machine.adapter,
            self._tunnels,
            self._readiness.obstacle,
            self.switch.awaits_first_build,
            self._frontend.admission.wake,
        )
        self._frontend.reads.route_through(self._router)
        subscribe(runtime, Segment, self._tunnels.receive)
        subscribe(runtime, Acceptance, self._log_acceptance)
        runtime.startup.require_for_health(Step.BUILD, self._health_problem)
        roster.update()

    def awaits_snapshot(self) -> bool:
        """Whether all commands of the cluster wait for this member's snapshot."""
        return self._is_active.is_set() and self._roster.stored_index < self._tracker.due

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
                    self.switch.advance,
                    self._write_snapshot,
                    self._test_snapshots,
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
        if self._tracker.unreadable:  # The tenure is in the unreadable snapshot, so take it from the peers.
            self._tracker.learn(rules.latest_tenure(self._roster.reports))
        self._readiness.update()
        self._router.update()
        if self._has_stopped():
            self._router.close()
        latest = self._tracker.latest
        if (latest.build, latest.sources) != self._in_force:
            self._in_force = Build(latest.build, latest.sources)
            self._log_tenure(latest)
        self._updated.set()
        self._updated.clear()

    def _log_tenure(self, tenure: Tenure) -> None:
        own = self._tracker.own
        if difference := self._tracker.difference(tenure):
            _log.info("the build in force differs from this member's in %s", difference)
        elif (own.is_automatic or own.is_of_version) and tenure.build == own.name:
            _log.info("this member's build is in force")
        else:
            _log.info("%s is in force, and this member runs %s", describe(tenure.build), describe(own.name))

    def _is_settled(self) -> bool:
        return all(
            each.condition is Condition.CURRENT
            and (self._tracker.tenure.build == each.build or each.identity.is_automatic)
            and self._tracker.tenure.allows(each.identity)
            and not (each.leaving or each.is_unmigrated)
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

    # ---- Handing the state over

    async def _write_snapshot(self) -> None:
        machine, is_due = self._machine, self._roster.stored_index < self._tracker.due
        is_possible = self._tracker.may_snapshot and machine.applied_index >= machine.replay.last
        if is_due and is_possible and not self._runtime.is_faulty:
            try:
                await self._runtime.write_snapshot()
            except StorageError:
                self._roster.is_stuck = True
                raise
            self._roster.is_stuck = False
            self._update()

    async def _test_snapshots(self) -> None:
        """Find out whether a doubtful state has a snapshot, before a deployment comes to depend on it."""
        machine, tracker = self._machine, self._tracker
        if not machine.omissions:
            self._has_tested = False
        elif (
            tracker.own.is_automatic and tracker.tenure.build and machine.is_verified and not self._has_tested
        ):
            self._has_tested = True
            if not machine.lacks_snapshots:
                await self._runtime.write_snapshot()

    async def _get_state(self) -> None:
        runtime, roster, tracker = self._runtime, self._roster, self._tracker
        is_named = tracker.latest.accepted_by == runtime.node_id and tracker.latest.build == tracker.own.name
        if runtime.stands_by and is_named and not tracker.unreadable:
            tracker.accept_latest()
            self._machine.forget_replay()
            _log.warning(
                "executing the entries from index %d to %d with %s, as an operator has asked",
                *(runtime.applied_index + 1, tracker.accepted_at, describe(tracker.own.name)),
            )
            runtime.resume()
        elif runtime.stands_by and (source := rules.state_source(roster.own, roster.reports)) is not None:
            snapshot = roster.announcements[source].snapshot
            if snapshot is not None and runtime.replace_state(source, snapshot):
                _log.info("fetching the state of %s", member_name(runtime.raft, source))
        elif runtime.stands_by and rules.is_heir(runtime.configuration, roster.own, roster.reports):
            if runtime.leader_id and not roster.silent() and not tracker.unreadable:
                self._inherit(runtime.commit_index)
        elif (tracker.backlog > BACKLOG_BYTES_MAX and not runtime.is_faulty) or self._needs_new_snapshot():
            await self._drop_backlog()

    def _inherit(self, index: int) -> None:
        """Replay the commands of other code with this member's name, as far as `rules.may_inherit` allows."""
        runtime, tracker, roster = self._runtime, self._tracker, self._roster
        _, earlier = runtime.raft.configurations.at(runtime.applied_index)
        members = {*earlier.ids, *runtime.configuration.ids}
        unclaimed = rules.first_unclaimed(members, roster.reports)
        is_new = tracker.inherited_at <= runtime.applied_index or unclaimed != tracker.unclaimed_from
        if is_new and runtime.applied_index < index and not runtime.fetching:
            tracker.inherited_at, tracker.unclaimed_from = index, unclaimed
            if runtime.stands_by:
                runtime.resume()

    def _needs_new_snapshot(self) -> bool:
        """Whether only a snapshot that no rule asks for can end this member's standby, or its failure."""
        tracker, roster = self._tracker, self._roster
        if not self._runtime.stands_by or rules.is_too_old(roster.own, roster.reports):
            return False
        if tracker.unreadable:  # The values that it has refused may have been corrected since.
            return self._refetched_for != (tracker.latest.build, tracker.latest.sources)
        has_offers = all(roster.reports[each].offer for each in roster.servers)
        return bool(self._runtime.fetch_problem) or (tracker.latest.allows(tracker.own) and has_offers)

    async def _drop_backlog(self) -> None:
        runtime, reports, latest = self._runtime, self._roster.reports, self._tracker.latest
        sources = [each for each in self._roster.servers if latest.allows(reports[each].identity)]
        if not sources or runtime.node_id in sources or self._tracker.is_rehearsing:
            return
        why = StandsBy("it replaces its log by a snapshot of the build in force")
        if not runtime.stands_by:  # It has only had the commands of locks and sessions.
            self._tracker.awaits = self._tracker.tenure
            runtime.halt(why)
        before = runtime.applied_index
        await self._repair.fetch_from(sources[0], before)
        if runtime.applied_index > before:
            self._refetched_for = latest.build, latest.sources
        while runtime.halted is why:
            runtime.resume()
            await asyncio.sleep(_TICK_SECONDS)

    async def _hand_over(self) -> None:
        """Let a member lead that executes commands, because the leader has the states compared."""
        runtime, roster = self._runtime, self._roster
        if runtime.leader_id != runtime.node_id or self._tracker.latest.allows(self._tracker.own):
            return
        if runtime.sequencer is not None and runtime.sequencer.is_active:
            return  # `Rollout` does it, whatever the priorities.
        if self._tracker.latest.is_paused:
            return  # This member's build may be about to take over.
        priorities = {each.id: each.priority for each in runtime.configuration.members}
        for member in filter(runtime.configuration.is_voter, roster.servers):
            report = roster.reports[member]
            is_fit = self._tracker.latest.allows(report.identity) and not report.leaving
            is_fit &= member not in runtime.raft.apply_lag  # One without a worker would hand it back.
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
        if not is_dispensable and self._tracker.switch_needs_snapshot:
            _log.warning(
                "stopping, although no other member is known to have the state: %s may have to run once more",
                describe(self._tracker.own.name),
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
        if runtime.is_faulty:
            raise UsageError(f"this member has halted, so it cannot accept a build: {runtime.halted}")
        for member in runtime.others if runtime.stands_by else ():
            if member not in reports and runtime.is_connected(member):
                name = member_name(runtime.raft, member)
                raise UsageError(f"{name} may have the state, and only be busy: wait for it, or stop it")
        if not self._runtime.stands_by or rules.awaited_tenure(reports) is None:
            raise UsageError(
                "there is nothing to accept: this member does not wait for a build to run once more"
            )
        if (
            tenure := rules.accepting_tenure(self._runtime.configuration, self._tracker.latest, reports)
        ) is None:
            raise UsageError(
                self._readiness.refusal()
                or "a majority of the voters has to run the build that is to be accepted. A member that "
                "has halted does not count: first follow the advice in its health"
            )
        return tenure

    async def first_unaccepted(self) -> int:
        """Return the first index that `accept` would have executed again. Raises `UsageError`."""
        return self._roster.reports[self._accepting_tenure().accepted_by].applied + 1

    async def accept(self, timeout: float) -> int:
        """Let the majority's build execute the commands of a build that is gone. Return the first index."""
        runtime, deadline = self._runtime, self._loop.time() + timeout
        first, request = await self.first_unaccepted(), Acceptance(self._accepting_tenure())
        while self._tracker.latest.number < request.tenure.number:
            if self._loop.time() > deadline:
                raise RequestTimeout(timeout, True)
            if runtime.leader_id in runtime.others:
                send(runtime, request, [runtime.leader_id])
            else:
                self._log_acceptance(runtime.node_id, request)
            await asyncio.sleep(_IDLE_SECONDS)
        if self._tracker.latest.accepted_by != request.tenure.accepted_by:
            raise UsageError("the build in force has changed meanwhile: check the members' health again")
        return first

    def _log_acceptance(self, sender: NodeId, request: Acceptance) -> None:
        if rules.awaited_tenure(self._roster.reports) is not None:  # The sender may only be cut off.
            with suppress(RequestError):
                self._runtime.append(encode_tenure(request.tenure))

    # ---- Status

    def _health_problem(self) -> str:
        if self._tracker.own.name and self.switch.awaits_first_build():
            return "the cluster has not logged its build yet"
        return self._readiness.problem()

    def servers(self) -> list[NodeId]:
        """Return the members to which calls go, sorted by ID. There are none in a cluster without builds."""
        return self._roster.servers

    def status(self) -> BuildStatus | None:
        if not self._is_active.is_set():
            return None
        status = self._readiness.status(self._frontend.features.too_old())
        if status is None or not status.stands_by:
            return status
        return msgspec.structs.replace(status, refuses=self._machine.senders.refused_by(self._roster.servers))
