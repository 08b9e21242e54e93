"""`LocalAccess`: runs a member in this process."""

import asyncio
import logging
import time
from collections.abc import Awaitable, Callable, Iterable
from concurrent.futures import Future
from contextlib import AsyncExitStack, suppress
from functools import partial
from pathlib import Path
from typing import TYPE_CHECKING, Any, cast

from oarlock.errors import (
    Busy,
    DataLost,
    IncompatibleCode,
    RequestTimeout,
    Stopped,
    StorageError,
    UsageError,
    with_code,
)
from oarlock.host.concurrency.cleanups import shielded
from oarlock.host.concurrency.loop_affinity import LoopAffinity, running_loop
from oarlock.library.access import (
    CLOSED,
    NOT_STARTED,
    WRITE_SECONDS,
    ClusterView,
    Decode,
    MemberAccess,
    QueryCall,
)
from oarlock.library.applied_commands import POLL_SECONDS, CommandBatch
from oarlock.library.backup.places import check_usable_here
from oarlock.library.backup.row_check import RowCheck
from oarlock.library.backup.schedule import BackupSchedule
from oarlock.library.backup_file import INCOMPLETE, BackupFile, back_up, check_target, file_to_copy
from oarlock.library.changes import StateChange
from oarlock.library.connections import setup_problem
from oarlock.library.consistency.watchdog import Watchdog
from oarlock.library.context.caller import WatchContext
from oarlock.library.in_thread import in_thread
from oarlock.library.member.admin_requests import member_requests
from oarlock.library.member.assembly import Assembly
from oarlock.library.member.components import Components
from oarlock.library.member.failure_log import FailureLog
from oarlock.library.member.monitoring import Listen
from oarlock.library.member.outdated_state import OutdatedState
from oarlock.library.member.reachability import Reachability
from oarlock.library.member.sql_requests import SqlRequests
from oarlock.library.membership import unseated
from oarlock.library.methods import Methods
from oarlock.library.no_state import NEEDS_CLASS, NoState, stop_if_cluster_has_state
from oarlock.library.remote.protocol.caller import GRACE_SECONDS
from oarlock.library.serving.feed import CommandFeed
from oarlock.library.serving.frontend import Frontend
from oarlock.library.source_code import code_of, source_files
from oarlock.library.versions.features import Restored
from oarlock.machine.adapter import MachineAdapter
from oarlock.machine.backends.base import QueryInterrupted
from oarlock.machine.commands import CommandTable
from oarlock.machine.context import untraced_context
from oarlock.machine.declare import kind_of
from oarlock.machine.direct_calls import announce_start
from oarlock.machine.values.calls import decode_call, prepare_query, run_query
from oarlock.node.source import SOURCE, read_source
from oarlock.raft import Configuration, NodeId, Role
from oarlock.raft.types import Change
from oarlock.runtime.runtime import Runtime
from oarlock.runtime.startup import Step
from oarlock.runtime.status import Status
from oarlock.storage import RealFiles
from oarlock.storage.datadir import unusable

if TYPE_CHECKING:
    from prometheus_client.metrics_core import Metric


_log = logging.getLogger("oarlock.library")

_NO_LEADER = (
    "this member has no leader, so it may lack acknowledged commands. To save what it has, run "
    "`oarlock replica backup DATA_DIR FILE` on its host"
)

ONE_LOOP = "start, use and close a Replica within one asyncio.run, in one process"


class LocalAccess(MemberAccess):
    """A member that runs in this process, on the event loop that started it.

    A forked child has no running member: its requests raise `UsageError`.

    Args:
        more_metrics: Returns further metrics of this member, for the monitoring page.
        describe: Adds to the member's status.

    Attributes:
        sources: The source files of the state machine.
        code: The checksum of those files at startup.
        frontend: Executes the requests, once the member has started.
        feed: Answers the listeners of commands, once the member has started.
        has_worker: False for a shared member until its first worker connects. No leader prefers it meanwhile.
    """

    def __init__(
        self,
        machine: MachineAdapter,
        assembly: Assembly,
        *,
        more_metrics: Callable[[LocalAccess], Iterable[Metric]] = lambda access: (),
        describe: Callable[[Status], Status] = lambda status: status,
    ) -> None:
        super().__init__()
        if assembly.has_named_build and not machine.can_snapshot:
            raise UsageError(
                f"build= hands the state over in a snapshot, but {machine.commands.label} has none, because "
                f"{machine.backend.no_snapshots or '`can_snapshot` is false'}"
            )
        if assembly.backups and not machine.can_snapshot:
            raise UsageError(
                f"backups= needs snapshots, but {machine.commands.label} has none, because "
                f"{machine.backend.no_snapshots or '`can_snapshot` is false'}"
            )
        if assembly.backups:
            check_usable_here(str(assembly.backups.location))
        self.name, self._machine = assembly.origin.name, machine
        self.commands: CommandTable = machine.commands
        self.methods: Methods = Methods(machine)
        self.frontend: Frontend
        self.feed: CommandFeed
        self.has_worker = True
        self._more_metrics = more_metrics
        self._describe = describe
        self._components: Components
        self._reachability: Reachability
        self._row_check: RowCheck
        self.sources = source_files(machine)
        self.code = code_of(self.sources)
        self._assembly = assembly
        self.command_bytes_max = assembly.limits.batch_bytes_max
        self._starting: asyncio.Task[None] | None = None
        self._parts = AsyncExitStack()
        self._runtime: Runtime | None = None
        self._own_loop: LoopAffinity
        self._closed = False
        self._failed: asyncio.Future[BaseException] | None = None
        self._removed: asyncio.Future[str] | None = None

    async def start(self) -> None:
        if self._starting is not None:
            raise UsageError("a Replica can be started only once: create a new one, with a new state machine")
        self._starting = starting = running_loop().create_task(self._start(), context=untraced_context())
        try:
            await starting
        except asyncio.CancelledError:
            if self._closed and not cast(asyncio.Task[None], asyncio.current_task()).cancelling():
                raise Stopped(CLOSED) from None
            raise
        except IncompatibleCode as error:
            if isinstance(self._machine.backend.machine, NoState):
                error.add_note(NEEDS_CLASS)
            raise

    async def _start(self) -> None:
        async with AsyncExitStack() as parts:
            parts.callback(self._machine.close)
            announce_start(self._machine.backend.machine, is_member=True)
            self._machine.guard()
            parts.callback(self._machine.unguard)
            data_dir = self._assembly.data_dir
            parts.callback(Watchdog(self._machine).close)
            after_stop = await parts.enter_async_context(AsyncExitStack())
            try:
                runtime, listen_for_monitors = await self._open(parts)
            except DataLost:
                if not (self._machine.applied_index and self._machine.can_snapshot):
                    raise
                self._components.machine.tracker.note_outdated(False)
                self._machine.reset()  # It has loaded a snapshot of the data that is now quarantined.
                runtime, listen_for_monitors = await self._open(parts)
            FailureLog(self._machine, lambda: self._components.machine.replay.last).attach()
            runtime.startup.require(Step.OPEN, lambda: self._runtime is not None)
            components = self._components
            schedule = None
            if (backups := self._assembly.backups) is not None and data_dir is not None:
                take, origin = partial(self._snapshot_file, data_dir), self._assembly.origin
                schedule = BackupSchedule(runtime, components.machine, backups, origin, data_dir, take)
            await components.start(
                runtime,
                parts,
                restored=_restored(data_dir, runtime),
                admin=self,
                admin_handlers=self._admin_handlers(),
            )
            self.frontend = components.frontend
            self._row_check = RowCheck(runtime, components.machine)
            self.feed = CommandFeed(self.frontend.reads)
            parts.callback(self.feed.stop)
            self._reachability = Reachability(runtime)
            components.tasks.spawn(self._reachability.run)
            if isinstance(self._machine.backend.machine, NoState):
                components.tasks.spawn(partial(stop_if_cluster_has_state, runtime))
            await listen_for_monitors()
            if components.service is not None:
                await components.service.listen(parts)
            if schedule is not None:
                after_stop.push_async_callback(schedule.after_stop)
                parts.push_async_callback(schedule.before_stop)
            parts.push_async_callback(components.builds.before_stop)
            if schedule is not None:
                components.start_backups(schedule)
            self._own_loop = LoopAffinity("this Replica", "replica.submit(…)", ONE_LOOP)
            self._runtime = runtime
            self._parts = parts.pop_all()

    async def _open(self, parts: AsyncExitStack) -> tuple[Runtime, Listen]:
        self._assembly = assembly = await self._assembly.at_listed_address()
        self._components = components = Components(
            self._machine,
            assembly.data_dir,
            auto_upgrade=assembly.auto_upgrade,
            build=assembly.build,
            serving=assembly.serving,
            may_fork=None if assembly.policy is None else assembly.policy.fork,
            has_worker=lambda: self.has_worker,
            variables=self.variables,
        )
        parts.callback(components.machine.close)
        if (tracker := components.machine.tracker).own.is_automatic:
            tracker.on_outdated.append(OutdatedState(self._machine).note)
            parts.callback(tracker.note_outdated, False)
        try:
            return await assembly.start(
                components.machine, components, parts, partial(self._more_metrics, self), self._describe
            )
        except StorageError as error:
            if self._machine.backend.no_snapshots and error.code == "cannot_restore":
                raise IncompatibleCode(f"{error}, because {self._machine.backend.no_snapshots}") from None
            raise

    def refuse(self) -> None:
        if self._runtime is not None and not self._closed:
            self._own_loop.check()
        self._closed = True

    async def close(self) -> None:
        if self._starting is not None and not self._starting.done():
            self._starting.cancel()  # The startup may wait for other members indefinitely.
            await asyncio.wait([self._starting])
        closing = self._parts.aclose()
        await (closing if self._runtime is None else self._runtime.jobs.run_detached(closing))

    @property
    def failed(self) -> asyncio.Future[BaseException]:
        self._failed = _follow(self.started().failed, self._failed)
        return self._failed

    @property
    def removed(self) -> asyncio.Future[str]:
        self._removed = _follow(self.started().removed, self._removed)
        return self._removed

    # ---- Runtime accessors

    def started(self) -> Runtime:
        """Return the member's runtime, even if the member has stopped. Raises `Stopped` before startup."""
        if self._runtime is None:
            raise Stopped(NOT_STARTED)
        self._own_loop.check_process()
        return self._runtime

    def working(self) -> Runtime:
        """Return the member's runtime. Thread-safe. Raises `Stopped` unless the member is running."""
        return self._unless_stopped(self.started())

    def _unless_stopped(self, runtime: Runtime) -> Runtime:
        if self._closed:
            raise Stopped(CLOSED)
        if runtime.failed.done():
            raise Stopped(f"this member has stopped: {runtime.failed.result()}")
        if runtime.removed.done():
            raise Stopped("this member was removed from the cluster")
        return runtime

    def running(self) -> Runtime:
        runtime = self._runtime
        # A forked child is not on that loop, so it takes the slow path, which raises `UsageError`.
        if runtime is not None and self._own_loop.is_here:
            stopped = self._closed or runtime.failed.done() or runtime.removed.done()
            return self._unless_stopped(runtime) if stopped else runtime
        runtime = self.working()
        self._own_loop.check()
        return runtime

    def check(self) -> None:
        self.running()

    # ---- Requests

    def submit(self, command: bytes, decode: Decode, timeout: float) -> Awaitable[Any]:
        self.running()
        return self.frontend.submit(command, decode, timeout)

    async def send(self, command: bytes, timeout: float, patience: float = 0.0) -> bytes:
        self.running()
        return await self.frontend.send(decode_call(command), command, timeout, patience)

    def query(self, question: QueryCall, timeout: float, max_staleness: float) -> Awaitable[Any]:
        run = prepare_query(question.machine, self._function_of(question), question.args, question.kwargs)
        self.running()
        return self.frontend.query(question, timeout, max_staleness, run)

    async def wait(
        self, call: bytes, known: bytes, rationed: bool, timeout: float, caller: WatchContext | None = None
    ) -> bytes | None:
        self.running()
        return await self.frontend.wait(call, known, rationed, timeout, caller=caller)

    def peek(self, question: QueryCall, timeout: float) -> Any:
        self.working()
        run = partial(
            run_query, question.machine, self._function_of(question), question.args, question.kwargs
        )
        reads, loop = self.frontend.reads, self._own_loop
        with suppress(QueryInterrupted):  # Only another thread can wait for a slow query.
            return loop.call(partial(reads.peek, run, briefly=loop.runs and not loop.is_here), timeout)
        read = partial(reads.read_slowly, question.method.__name__, run, timeout)
        return loop.wait_for(read, timeout + GRACE_SECONDS)

    def _function_of(self, question: QueryCall) -> Callable[..., Any]:
        """Return the function that answers a query, which the caller may have taken from a base class.

        A forwarded query is found by its name. With a build, a local one has to be as well, or the answer
        would change whenever this member stands by.
        """
        method = question.method
        if not self._assembly.build:
            return method
        override: Callable[..., Any] = getattr(type(question.machine), method.__name__)
        return override if override is method or kind_of(override) == kind_of(method) else method

    def applied_index(self) -> int:
        self.running()
        return self.frontend.reads.index

    async def next_change(self, after: int) -> StateChange:
        self.running()
        return await self.frontend.reads.next_change(after)

    def listen(self) -> Future[int]:
        self.running()
        latest: Future[int] = Future()
        latest.set_result(self.feed.listen().last)
        return latest

    async def next_commands(self, after: int) -> CommandBatch:
        self.running()
        return await self.feed.read(after, POLL_SECONDS)

    async def wait_for_leader(self, timeout: float) -> None:
        self.running()
        await self.frontend.wait_for_leader(timeout)

    async def configuration(self) -> Configuration:
        return self.running().committed_configuration

    async def change_membership(self, change: Change, timeout: float) -> None:
        runtime = self.running()
        async with self._components.builds.removing(change.remove, timeout):
            await runtime.change_membership(change, timeout)

    async def transfer_leadership(self, target: NodeId, timeout: float) -> NodeId:
        return await self.running().transfer_leadership(target, timeout)

    async def upgrade(self, timeout: float) -> int:
        self.running()
        await self.frontend.features.until_bootstrapped(timeout)
        await self._components.builds.switch.before_upgrade(timeout)
        version = await self._components.rollout.switch(timeout)
        if obstacle := await self.frontend.features.upgrade(timeout):
            _log.warning("the cluster does not have the newest feature level yet: %s", obstacle)
        return version

    async def snapshot(self, backup: Path | None, timeout: float) -> int:
        runtime = self.running()
        seconds = min(timeout, self._assembly.limits.request_timeout)
        if (router := self.frontend.reads.router) is not None:
            await router.wait_for_first_build(running_loop().time() + seconds)
        try:
            await self.frontend.reads.barrier(seconds)
        except RequestTimeout as error:
            if runtime.leader_id:
                raise
            raise RequestTimeout(error.seconds, False, setup_problem(runtime) or _NO_LEADER) from None
        await self.frontend.wait_for_level(seconds)
        return await self._save_applied(backup, timeout)

    async def _salvage(self, backup: Path | None = None) -> int:
        """Write a snapshot or a backup of what a member without a leader has applied."""
        if self.running().leader_id:
            raise Busy("this member has a leader again: repeat the request")
        return await self._save_applied(backup, WRITE_SECONDS)

    async def _save_applied(self, backup: Path | None, timeout: float) -> int:
        runtime = self.running()
        self._check_own_state()
        if not self._machine.can_snapshot:
            raise UsageError(
                f"{self.commands.label} needs annotated attributes, or the methods `snapshot` and `restore`, "
                f"for a snapshot or a backup: {self._machine.backend.no_snapshots}"
            )
        data_dir = self._assembly.data_dir
        if backup is not None and (data_dir is None or backup != data_dir / INCOMPLETE):
            check_target(backup)
        try:
            async with asyncio.timeout(timeout):
                await self._row_check.run(timeout / 2)  # A snapshot may be copied as a backup, too.
                self._check_own_state()
                if backup is None:
                    return await self._components.safeguards.snapshots.write_now()
                checked = self._components.machine
                return await back_up(runtime, self._machine, checked.snapshots, backup, checked.captures)
        except TimeoutError:
            raise RequestTimeout(timeout, False) from None

    async def _snapshot_file(self, data_dir: Path, salvages: bool) -> BackupFile:
        save = self._salvage if salvages else partial(self.snapshot, timeout=WRITE_SECONDS)
        return await in_thread(BackupFile.at, await file_to_copy(data_dir, save))

    async def _write_incomplete(self) -> int:
        """Write the backup `INCOMPLETE`, and return 1 if this member has a leader, or else 0."""
        data_dir, has_leader = self._assembly.data_dir, bool(self.running().leader_id)
        if data_dir is None or not self._components.machine.omits_state:
            raise UsageError("the snapshots of this member omit no state")
        path = data_dir / INCOMPLETE
        await (self.snapshot(path, WRITE_SECONDS) if has_leader else self._salvage(path))
        return int(has_leader)

    def _check_own_state(self) -> None:
        self.frontend.reads.check_readable()
        if not self._components.machine.tracker.has_own_state:
            raise with_code(Busy("this member stands by: ask one with the build in force"), "other_build")

    def _admin_handlers(self) -> dict[str, Callable[..., Awaitable[Any]]]:
        """Return the handlers of the admin requests from the command line."""
        seconds = self._assembly.limits.request_timeout
        return {
            **member_requests(self, seconds),
            "snapshot": partial(self.snapshot, None, WRITE_SECONDS),
            "salvage": self._salvage,
            "incomplete": self._write_incomplete,
            "upgrade": partial(self.upgrade, seconds),
            "level": self._level,
            "build": self._build_in_force,
            "sql": SqlRequests(self._running_frontend).serve,
            "unaccepted": lambda: self._components.builds.first_unaccepted(),
            "accept": lambda: self._components.builds.accept(seconds),
        }

    def _running_frontend(self) -> Frontend:
        self.running()
        return self.frontend

    async def _build_in_force(self) -> str:
        return self._machine.extensions.tenure.build

    async def _level(self) -> int:
        """Return the feature level. Raises `WrongVersion` if it is not this release's."""
        self.running()
        return self.frontend.features.require_latest()

    # ---- State

    @property
    def epoch(self) -> int:
        return self._machine.extensions.epoch.number

    def view(self) -> ClusterView | None:
        if self._runtime is None:
            return None
        runtime = self.started()
        leader = None if runtime.is_cut_off else runtime.configuration.member(runtime.leader_id)
        view = ClusterView(
            leads=runtime.role is Role.LEADER and leader is not None,  # A leader may be removing itself.
            leader=None if leader is None else leader.name,
            configuration=runtime.committed_configuration,
            leader_term=0 if leader is None else runtime.term,
            unreachable=self._reachability.unreachable,
            unseated=unseated(runtime.committed_configuration, runtime.node_id, self._assembly.origin.name),
        )
        return view.without_leader() if self._closed or runtime.failed.done() else view

    async def present_view(self) -> ClusterView:
        self.running()
        return cast(ClusterView, self.view())

    def status(self, timeout: float) -> Status:
        status = self.started().status
        return self._own_loop.call(status, timeout)


def _restored(data_dir: Path | None, runtime: Runtime) -> Restored | None:
    if data_dir is None:
        return None

    def forget() -> None:
        with suppress(OSError):  # If the file stays, the next start finds the epoch in the state.
            (data_dir / SOURCE).unlink()

    try:
        source = read_source(RealFiles(), data_dir, runtime.cluster_id)
    except OSError as error:
        raise unusable(data_dir, error) from None
    return None if source is None else Restored(source, time.time, forget)


def _follow[T](source: asyncio.Future[T], follower: asyncio.Future[T] | None) -> asyncio.Future[T]:
    """Return a future that mirrors `source` and can be cancelled without cancelling `source`."""
    return shielded(source) if follower is None or follower.cancelled() else follower
