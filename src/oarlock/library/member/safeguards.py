"""`Safeguards`: the background tasks that keep a member consistent while its state machine's code changes."""

import asyncio
import logging
from collections.abc import Awaitable, Callable, Mapping
from contextlib import AbstractAsyncContextManager, AsyncExitStack, suppress
from functools import partial
from pathlib import Path

from oarlock.errors import IncompatibleCode, OarlockError, Stopped, StorageError
from oarlock.host.timeouts import wait_for
from oarlock.library.consistency.checked_machine import CheckedMachine
from oarlock.library.consistency.deployment_watch import DeploymentWatch
from oarlock.library.consistency.randomness_in_commands import warn_of_randomness
from oarlock.library.consistency.repair import Repair
from oarlock.library.consistency.replica_check import ReplicaCheck
from oarlock.library.in_thread import in_thread
from oarlock.library.member.abandoned_jobs import AbandonedJobs
from oarlock.library.member.admin_requests import serve_requests
from oarlock.library.member.causes import MemberOrigin
from oarlock.library.member.databases_of_0_7 import conversion_warning, convert
from oarlock.library.member.snapshot_timing import SnapshotTiming
from oarlock.library.member.sqlite_versions import SqliteVersions, awaits_state
from oarlock.library.member.tasks import Tasks
from oarlock.library.versions.code_rules import Obstacle, obstacle_of
from oarlock.library.versions.features import Features
from oarlock.library.versions.peer_code import PeerCode
from oarlock.library.versions.refusals import refusal_of
from oarlock.library.versions.rollout import Rollout
from oarlock.machine.ports import Diverged
from oarlock.raft import NodeId
from oarlock.runtime.runtime import Runtime
from oarlock.runtime.status import MachineStatus

_log = logging.getLogger("oarlock.library")

_MAINTENANCE_SECONDS = 2.0
PEER_SECONDS = 3.0
"""How long a starting member with changed code waits for a leader, or for a peer whose state it can take."""
_FETCH_SECONDS = 30.0
"""How long it then waits for that peer to offer a snapshot."""
_POLL_SECONDS = 0.05


class Safeguards:
    """The consistency checks and the version rollout of one running member.

    Args:
        rollout: Tracks the versions of all members.
        peers: Knows the classes of all members.
        trusted, holding, cpu_time: See `ReplicaCheck`.

    Attributes:
        snapshots: Decides when to write a snapshot, for which it asks the checks.
    """

    def __init__(
        self,
        runtime: Runtime,
        machine: CheckedMachine,
        data_dir: Path | None,
        *,
        features: Features,
        rollout: Rollout,
        peers: PeerCode,
        trusted: asyncio.Event,
        holding: Callable[[], AbstractAsyncContextManager[None]],
        cpu_time: Callable[[], float],
    ) -> None:
        self._runtime = runtime
        self._machine = machine
        self._deployment = DeploymentWatch(machine, peers, data_dir)
        self.repair = Repair(runtime, machine, data_dir, self._deployment)
        self._quarantined: tuple[str, ...] = ()
        self._data_dir = data_dir
        self._features = features
        self._rollout = rollout
        self._peers = peers
        self._sqlite_versions = SqliteVersions(runtime, machine)
        machine.adapter.extensions.report_abandoned_jobs_to(AbandonedJobs(self._is_replaying).note)
        self._check = ReplicaCheck(
            runtime,
            machine,
            self.repair,
            peers,
            self._deployment,
            trusted=trusted,
            holding=holding,
            cpu_time=cpu_time,
        )
        self.snapshots = SnapshotTiming(runtime, machine, data_dir, peers=peers, check=self._check)
        features.have_agreed_since = self._check.have_agreed_since
        machine.adapter.causes.run_in(MemberOrigin(runtime))

    async def start(
        self,
        parts: AsyncExitStack,
        tasks: Tasks,
        admin_handlers: Mapping[str, Callable[[], Awaitable[int]]],
        stand_by: Callable[[], None],
    ) -> None:
        """Replay the log up to the known commit index, and start the consistency checks.

        Args:
            parts: Collects the cleanup callbacks, which run before the runtime closes.
            admin_handlers: See `oarlock.library.member.admin_requests`.
            stand_by: Lets a member that cannot read its snapshot stand by instead, if builds allow that.

        Raises:
            IncompatibleCode: The replay has failed.
        """
        runtime, machine, snapshots = self._runtime, self._machine, self.snapshots
        is_database = machine.adapter.executor is not None
        if why := self._machine.adapter.backend.no_snapshots:
            _log.warning("%s has no snapshots, because %s", self._machine.adapter.commands.label, why)
        if not is_database:
            warn_of_randomness(machine.adapter)
        else:
            tasks.spawn(self._sqlite_versions.run)
        tasks.spawn(self._take_peer_states)
        with suppress(Stopped):  # The runtime's `failed` or `removed` tells the application why.
            await self._replay(stand_by)
        if isinstance(runtime.halted, IncompatibleCode) and not awaits_state(runtime.halted):
            raise refusal_of(runtime.halted, self._machine.adapter)
        await self._deployment.load()
        parts.push_async_callback(self._deployment.save)
        for task in (self._rollout.run, self._check.run, self.repair.serve):
            tasks.spawn(task)
        if is_database:
            has_disk = self._data_dir is not None
            tasks.spawn(partial(convert, runtime, machine, self._features, snapshots, has_disk=has_disk))
        if self._data_dir is not None:
            tasks.spawn(self._maintain)
            tasks.spawn(snapshots.write_in_pauses)
            handlers = {**admin_handlers, "omissions": self._omissions}
            tasks.spawn(partial(serve_requests, self._data_dir, handlers))
        runtime.set_snapshot_at_close(self._data_dir is not None and self._machine.can_snapshot)
        parts.callback(snapshots.prepare_close)

    async def _replay(self, stand_by: Callable[[], None]) -> None:
        """Apply what is known to be committed. If that fails, wait for a running peer's state."""
        runtime, clock = self._runtime, asyncio.get_running_loop().time

        def applied(index: int) -> Awaitable[None]:
            return runtime.until(lambda: runtime.applied_index >= index or runtime.halted is not None)

        await applied(runtime.commit_index)
        if runtime.applied_index:
            self._machine.open()
        if self._machine.replay.is_changed and not self._machine.replay.is_certain:
            # The verdict on the replay may need a leader, which commits the last entries again.
            with suppress(TimeoutError):
                await wait_for(applied(self._machine.replay.last), PEER_SECONDS)
        began = clock()
        while self._obstacle() and not (self._peers.all_halted() or runtime.failed.done()):
            patience = _FETCH_SECONDS if self._state_sources() else PEER_SECONDS
            if not runtime.fetching and clock() > began + patience:
                return
            await asyncio.sleep(_POLL_SECONDS)
            stand_by()

    def _is_replaying(self) -> bool:
        running = self._machine.adapter.running
        return running is None or running.index <= self._machine.replay.last

    def _obstacle(self) -> Obstacle | None:
        # The peers may have enabled snapshots at a later index than this member has reached.
        return obstacle_of(self._runtime.halted, can_snapshot=self._machine.can_snapshot)

    def _state_sources(self) -> list[NodeId]:
        """Return the members whose state this member takes now; none unless its code has halted it."""
        if awaits_state(self._runtime.halted):
            return self._sqlite_versions.sources()
        obstacle = self._obstacle()
        return [] if obstacle is None else self._peers.state_sources(obstacle)

    async def _take_peer_states(self) -> None:
        """Continue from a peer's snapshot whenever this code cannot apply or verify an entry."""
        runtime = self._runtime
        while True:
            await asyncio.sleep(_POLL_SECONDS if runtime.halted else 4 * _POLL_SECONDS)
            after = max(runtime.commit_index, self._machine.replay.last)
            has_diverged = isinstance(runtime.halted, Diverged) and not awaits_state(runtime.halted)
            if has_diverged and not (self._state_sources() and await self._quarantine()):
                continue
            while sources := self._state_sources():
                for source in sources:
                    if self._obstacle():
                        await self.repair.fetch_from(source, after)

    async def _quarantine(self) -> bool:
        try:
            await self.repair.quarantine_within_limit()
        except (OarlockError, OSError) as error:
            _log.error("this member waits, because the quarantine of its state has failed: %s", error)
            await asyncio.sleep(_FETCH_SECONDS)
            return False
        return True

    async def _omissions(self) -> int:
        """Handle the admin request "omissions": raise `StorageError` if snapshots omit part of the state."""
        if self._machine.omissions:
            raise StorageError(f"the backup is incomplete: {'; '.join(self._machine.omissions)}")
        return 0

    async def _maintain(self) -> None:
        while True:
            self._machine.note(self._machine.omissions)
            await in_thread(self._maintain_files, self.snapshots.covered())
            await asyncio.sleep(_MAINTENANCE_SECONDS)

    def _maintain_files(self, covered: int) -> None:
        if self._machine.files is not None:
            # The checksum files tell when the entries since a held snapshot ran.
            held = 0 if self._machine.archive is None else self._machine.archive.held
            self._machine.files.tidy(held or covered)
        with suppress(OSError):
            self._quarantined = self.repair.quarantined()

    def status(self) -> MachineStatus:
        machine, versions = self._machine.adapter, self._rollout.versions()
        newest = max([machine.code_version, *versions.values()])
        late = [name for name, version in versions.items() if version < newest]
        problems = [self._machine.replay.problem, self._sqlite_versions.mixture()]
        if failure := self._rollout.failed_upgrade:
            problems.append(
                f"{failure}. Nothing has changed: deploy a corrected upgrade, or correct the rows and "
                "call `upgrade()`"
            )
        problems.append(conversion_warning(machine))
        return MachineStatus(
            version=machine.version,
            code_version=machine.code_version,
            members=versions,
            held_back_by=tuple(sorted(late)) if newest > machine.version else (),
            manual=self._rollout.manual,
            halted=str(self._runtime.halted) if self._runtime.is_faulty else "",
            snapshot_problem=self._machine.snapshot_problem,
            omits_state=self._machine.omits_state,
            quarantined=self._quarantined,
            warnings=(*self._machine.findings(), *filter(None, problems)),
            level=machine.extensions.level,
        )
