"""`Components`: connects what a library member runs on its `Runtime`, also in the simulator."""

import asyncio
import time
from collections.abc import Awaitable, Callable, Mapping
from contextlib import AsyncExitStack
from pathlib import Path
from typing import TYPE_CHECKING, Any, NamedTuple, override

from msgspec.structs import replace

from oarlock.errors import OarlockError
from oarlock.library.access import Access
from oarlock.library.consistency.checked_machine import CheckedMachine
from oarlock.library.consistency.new_members import has_stable_commands, unrepeatable_index
from oarlock.library.context.caller import CallerVariables
from oarlock.library.deployment.deployment import Deployment
from oarlock.library.large_captures import LargeCaptures
from oarlock.library.member.safeguards import Safeguards
from oarlock.library.member.tasks import Tasks
from oarlock.library.member.time_of_day import TimeOfDay
from oarlock.library.member.timer_host import MemberTimers
from oarlock.library.member.timers import TimerHost, Timers
from oarlock.library.security import ServeSettings
from oarlock.library.sequencing.database import sequencer_of
from oarlock.library.serving.frontend import Frontend
from oarlock.library.serving.listener import RemoteService
from oarlock.library.versions.features import Features, Restored
from oarlock.library.versions.peer_code import PeerCode
from oarlock.library.versions.peer_table import PeerTable
from oarlock.library.versions.rollout import Rollout
from oarlock.machine import Command
from oarlock.machine.adapter import MachineAdapter
from oarlock.raft import Index, Term
from oarlock.runtime.owner import Services
from oarlock.runtime.runtime import Runtime
from oarlock.runtime.status import MachineStatus

if TYPE_CHECKING:
    from oarlock.library.backup.schedule import BackupSchedule


class TimerOptions(NamedTuple):
    """How a member runs its timers. The simulator has another clock, and `storm` supervises them."""

    wall_clock: Callable[[], float]
    """Returns the Unix time."""
    compares_clocks: bool = True
    """Whether the timers check that time against the voters'."""
    wrap_host: Callable[[TimerHost], TimerHost] | None = None


class Components(Services):
    """The checked state machine, the safeguards, the frontend and the client service of one member.

    The caller starts a `Runtime` with `machine` and with this object as its services, and passes that runtime
    to `start`. Sockets and threads are left to the caller, so that the simulator can run all of this.

    Args:
        data_dir: Where checksums and quarantined states are kept. None: nothing is stored.
        auto_upgrade: See `Replica`.
        build: The name of the member's build, `AUTOMATIC`, or "" for none.
        serving: The settings for remote clients; None if the member accepts none.
        may_fork: See `SnapshotPolicy.fork`.
        cpu_time: The clock that measures what the checksums of the state cost.
        has_worker: See `Rollout`.
        variables: What the member's callers already know about its queries.

    Attributes:
        tasks, rollout, frontend, safeguards, builds, time_of_day: Exist once `start` has been called.
        service: Exists once `start` has returned, if the member accepts remote clients.
    """

    tasks: Tasks
    rollout: Rollout
    frontend: Frontend
    safeguards: Safeguards
    builds: Deployment
    time_of_day: TimeOfDay

    def __init__(
        self,
        adapter: MachineAdapter,
        data_dir: Path | None,
        *,
        auto_upgrade: bool = True,
        build: str = "",
        serving: ServeSettings | None = None,
        may_fork: bool | None = False,
        cpu_time: Callable[[], float] = time.thread_time,
        has_worker: Callable[[], bool] = lambda: True,
        variables: CallerVariables | None = None,
    ) -> None:
        self._data_dir = data_dir
        self._auto_upgrade = auto_upgrade
        self._serving = serving
        self._may_fork = may_fork
        self._cpu_time = cpu_time
        self._has_worker = has_worker
        self._variables = variables or CallerVariables()
        self._runtime: Runtime | None = None
        self._has_parts = self._sends_snapshots = False
        self._features: Features | None = None
        self.machine = CheckedMachine(
            adapter,
            data_dir,
            halted=self._halted,
            is_suspect=self._is_suspect,
            build=build,
            age_of=self._age_of,
            is_founding=self._is_founding,
        )
        self._backups: BackupSchedule | None = None
        self.service: RemoteService | None = None

    def _is_suspect(self) -> bool:
        return self._runtime is not None and self._runtime.raft.unverified

    def _halted(self) -> OarlockError | None:
        return self._runtime.halted if self._runtime is not None and self._runtime.is_faulty else None

    def _age_of(self, command: Command) -> float | None:
        """Return the seconds since a command was appended. Only the leader that appended it knows them."""
        runtime = self._runtime
        if runtime is None or runtime.raft.leading is None or runtime.raft.term != command.term:
            return None
        return (runtime.cluster_time - command.time) / 1000

    def _is_founding(self) -> bool:
        features = self._features
        return features is not None and not self.frontend.is_prepared and features.needs_first_version()

    async def start(
        self,
        runtime: Runtime,
        parts: AsyncExitStack,
        *,
        restored: Restored | None,
        admin: Access | None,
        admin_handlers: Mapping[str, Callable[[], Awaitable[int]]],
        timers: TimerOptions | None = None,
    ) -> None:
        """Replay the log up to the known commit index, and start the background tasks.

        Args:
            parts: Collects the cleanup callbacks, which have to run before the runtime closes.
            restored: The restore or forced recovery from which its data comes, if any.
            admin: Executes the requests of remote admin clients.
            admin_handlers: See `oarlock.library.member.admin_requests`.
            timers: None is for the host's clock.

        Raises:
            IncompatibleCode: The replay has failed.
        """
        self._runtime, machine, adapter = runtime, self.machine, self.machine.adapter
        self.tasks = tasks = Tasks(runtime, parts)
        captures = LargeCaptures(
            runtime,
            adapter,
            may_fork=self._may_fork,
            cpu_time=self._cpu_time,
            is_urgent=lambda: self.builds.awaits_snapshot(),
            unproposed=lambda: self.frontend.admission.waiting_calls(),
        )
        machine.capture_with(captures)
        parts.push_async_callback(captures.close)
        self._sends_snapshots = not has_stable_commands(machine)
        trusted = asyncio.Event()
        trusted.set()
        table = PeerTable(runtime)
        self.rollout = rollout = Rollout(
            table,
            adapter,
            automatic=self._auto_upgrade,
            stamp=machine.tracker.stamp,
            has_build=lambda: bool(machine.tracker.latest.build),
            has_worker=self._has_worker,
        )
        peers = PeerCode(
            table,
            adapter,
            machine.code,
            machine.senders,
            on_majority=machine.note_majority,
            on_other_code=machine.note_other_code,
            refuses_edits=lambda: machine.refuses_edits,
            bystanders=lambda: rollout.with_other_versions() if machine.tracker.tenure.build else (),
        )
        features = Features(runtime, adapter, rollout, restored)
        self.frontend = frontend = Frontend(
            runtime, adapter, rollout, trusted, features, peers, self._variables
        )
        self._features = features
        self.safeguards = safeguards = Safeguards(
            runtime,
            machine,
            self._data_dir,
            features=features,
            rollout=rollout,
            peers=peers,
            trusted=trusted,
            holding=frontend.holding,
            cpu_time=self._cpu_time,
        )
        self.builds = builds = Deployment(machine, frontend, table, rollout, safeguards.repair)
        timers = timers or TimerOptions(time.time)
        self.time_of_day = time_of_day = TimeOfDay(runtime, timers.wall_clock)
        host = MemberTimers(frontend, builds.servers, time_of_day)
        self._timers = Timers(host if timers.wrap_host is None else timers.wrap_host(host))
        self._has_parts = True

        tasks.spawn(table.run)
        await safeguards.start(parts, tasks, admin_handlers, builds.stand_by_without_state)
        tasks.spawn(builds.run)
        tasks.spawn(frontend.prepare)
        tasks.spawn(frontend.waits.run)
        tasks.spawn(frontend.disk_limit.run)
        if adapter.commands.timers:
            tasks.spawn(self._timers.run)
            if timers.compares_clocks:
                tasks.spawn(time_of_day.run)
        if self._serving is not None:
            self.service = RemoteService(frontend, self._serving, admin, self._data_dir)
            tasks.spawn(self.service.run)

    def start_backups(self, schedule: BackupSchedule) -> None:
        """Run the scheduled backups, and report them in the status. Call it after `start`."""
        self._backups = schedule
        self.tasks.spawn(schedule.run)

    # ---- Called by the runtime, which already runs before `start` has built the parts

    @override
    def is_watched(self) -> bool:
        return not self._has_parts or self.frontend.is_watched()

    @override
    def on_slice(self, lag_seconds: float) -> None:
        if self._has_parts:
            self.frontend.admission.after_slice(lag_seconds)

    @override
    def on_overdue(self, request: Any, term: Term) -> None:
        if self._has_parts:
            self.frontend.proposer.retries.note_overdue(request, term)

    @override
    def is_left_to_caller(self, request: Any, losses: int) -> bool:
        return self._has_parts and self.frontend.proposer.retries.is_left_to_session(request, losses)

    @override
    def explain_wait(self) -> str:
        return self.rollout.explain_wait() if self._has_parts else ""

    @override
    def unrepeatable_index(self) -> Index:
        return unrepeatable_index(self.machine) if self._sends_snapshots else 0

    @override
    def machine_status(self) -> MachineStatus | None:
        return self._status(self.frontend.runtime) if self._has_parts else None

    def _status(self, runtime: Runtime) -> MachineStatus:
        sequencer = sequencer_of(runtime)
        name, seconds = ("", 0.0) if sequencer is None else sequencer.long_command()
        status = self.safeguards.status()
        return replace(
            status,
            warnings=(*status.warnings, *self._timers.findings(), *self.time_of_day.findings()),
            build=self.builds.status(),
            backups=None if self._backups is None else self._backups.status(),
            timers=self._timers.lateness(),
            database_bytes=self.machine.adapter.backend.database_bytes,
            long_command=name,
            long_command_seconds=seconds,
        )
