"""One member of the simulated cluster: production code on a simulated disk and network.

A member's host and disk outlive its processes. `start` launches a new process, which recovers from the disk
like a real member. A process ends in one of these ways:

- `kill` ends it immediately. `kill(power=True)` simulates a power cut: unsynced data may be lost, and the
  key-value store loses some of its recent writes (`oarlock.sim.engine.torn_store`).
- `stop` shuts it down cleanly, as on SIGTERM.
- The process exits when its disk fails, and a simulated supervisor restarts it.
- The process exits permanently when the member is removed from the cluster.

A member without a disk loses its data whenever its process ends.

Each process runs a `Node`, as a server does, so a member whose data is lost, stale or corrupt rejoins from
the same machine with a new ID. A member learns of its data loss from its peers, not from the simulator.
"""

import asyncio
import shutil
from collections.abc import Callable, Coroutine
from contextlib import AsyncExitStack
from typing import TYPE_CHECKING, Any, cast, override

from oarlock.errors import DataDirError, DiskFailure, Stopped, StorageError, UsageError
from oarlock.machine import Machine
from oarlock.node.node import Node
from oarlock.node.ports import Application, Bootstrap, Environment, NodeSettings, OnRoundTrip
from oarlock.node.rules import LossCause, State
from oarlock.node.self_adding import Callers
from oarlock.node.suspect_data import SuspectDataError
from oarlock.raft import NOBODY, Configuration, Member, NodeId
from oarlock.runtime.abilities import Abilities
from oarlock.runtime.owner import Services
from oarlock.runtime.runtime import Runtime
from oarlock.runtime.settings import Host, MemberAttributes, RuntimeLimits
from oarlock.runtime.status import Status
from oarlock.sim.checks.machines import WithAbilities
from oarlock.sim.engine.context import CLUSTER_ID, SimContext
from oarlock.sim.engine.disk import BitFlip, Disk, DiskWorker
from oarlock.sim.engine.loop import ProcessKilled, ProcessLoop
from oarlock.sim.engine.transport import SimTransport, asking, url_of
from oarlock.storage import DataDir, DiskStorage
from oarlock.storage.dirty_marker import STORE_FILE
from oarlock.storage.memory_files import MemoryFiles

if TYPE_CHECKING:
    from oarlock.server.api.background.store_manager import StoreManager
    from oarlock.server.kv import Store

_RESTART_SECONDS = 0.05
"""The supervisor's restart delay, which doubles each time the process fails to become ready."""
_RESTARTS_DOUBLED = 4
_NEXT_ID = 10_000
"""The increment between a member's ID and the ID with which it rejoins after losing its data."""


class SimMember(Application, Services):
    """One member of the simulated cluster, with its host, its disk and its current process.

    Args:
        number: the number of the machine, which is the member's first ID.
        initial_configuration: that of the new cluster, or None if the member joins an existing one.
        addresses: returns the peer URLs of all machines.
        was_removed: returns whether the cluster has committed a member's removal.

    Attributes:
        name: the name of the machine, and of the member.
        runtime: the runtime of the current process, or None if there is no process or it is still recovering.
        data_dir: the data directory that the latest process has opened.
        boots: how often the machine has rebooted, or has got another disk.
        participated: whether the member has ever participated in its cluster.
        lost: whether the member's data is lost or stale. `lost` is cleared when the member rejoins with a new
            ID.
        seed: if the member adds itself, the only member that its first process knows.
        is_leaving: whether the member was asked to leave, which may take effect at any later time.
        has_left: whether the member has left, and has only data from its time as a member.
        force_flag: whether its processes get `--force-new-cluster`.
        expected: the error types that are expected during the correlated failure that is being injected.
    """

    transport_type = SimTransport

    def __init__(
        self,
        setting: SimContext,
        disk: Disk,
        number: int,
        initial_configuration: Configuration | None,
        addresses: Callable[[], list[str]],
        was_removed: Callable[[NodeId], bool],
    ) -> None:
        self.world = setting.world
        self.network = setting.network
        self.parameters = setting.parameters
        self.observer = setting.observer
        self.disk = disk
        self.name = f"n{number}"
        self.number = number
        self.id: NodeId = number
        self.host = setting.network.host(self.name)
        self.runtime: Runtime | None = None
        self.machine: Machine | None = None
        self.transport: SimTransport | None = None
        self.storage: DiskStorage | None = None
        self.data_dir: DataDir | None = None
        self.lost = False
        self.seed: SimMember | None = None
        self.is_leaving = self.has_left = False
        self.force_flag = False
        self.expected: tuple[type[Exception], ...] = ()
        self.participated = False
        self.removed = False
        self.starts = 0
        self.openings = 0
        """How often the member was opened. A member is also reopened when its data is rebuilt or replaced."""
        self.wanted = True
        """Whether the supervisor restarts the process when it exits."""
        self._setting = setting
        self.directory = setting.directory / self.name
        self.initial_configuration = initial_configuration
        self._addresses = addresses
        self._was_removed = was_removed
        self._next_id = number + _NEXT_ID
        self._stored_id: NodeId = number
        self._kept_id = NOBODY
        """The ID under which the member has continued as a learner, although it had lost its data."""
        self.node: Node | None = None
        self._store_manager: StoreManager | None = None
        """The manager of the key-value store, in simulations whose state machine is that store."""
        self._store: Store | None = None
        self._newest: MemoryFiles | None = None
        """The member's files from before a simulated rollback, kept until a peer detects the stale data."""
        self._on_bug = setting.on_bug
        self._mount = disk.mount()
        self._stopping: asyncio.Future[None] | None = None
        self._parts = AsyncExitStack()
        """The member's components that a clean shutdown has to close."""
        self._failed_starts = 0
        self.boots = 0
        self._store_synced = True
        """Whether the last process closed the store cleanly, or there is no store."""
        self._errors_before = 0
        self._rotten_before: list[BitFlip] = []
        self._had_kept_copy = False
        self._abilities: Abilities
        self._services: Services = self
        self._has_watchers: Callable[[], bool] | None = None
        self._clock_rate = 1.0

    @property
    def alive(self) -> bool:
        return self.host.alive

    @property
    def label(self) -> str:
        """The member's name in the checkers' reports, which changes with its ID."""
        return f"n{self.id}"

    @property
    def damaged(self) -> bool:
        """Whether the member's data is lost, stale or corrupt, so that it must rejoin with a new ID."""
        return self.lost or bool(self.disk.flips and self.disk.rotten())

    @property
    def passes_for_new(self) -> bool:
        """Whether a `Replica` has started without its data, and no peer that it has reached remembers it."""
        is_wiped = self.lost and self.runtime is not None and not self.runtime.term
        is_forgotten = self.transport is not None and not any(self.transport.remembered)
        return is_wiped and is_forgotten and not self._setting.has_store

    def keep_id(self) -> None:
        """Accept that a learner continues under its ID, as if it had never run."""
        self.log("start", "no reachable peer remembers this learner, which keeps its ID")
        self.lost, self._kept_id = False, self.id

    @property
    def has_disk(self) -> bool:
        may_lack_it = not self._setting.has_store and (
            self.initial_configuration is not None or self.seed is not None
        )
        return not (may_lack_it and self.number in self.parameters.without_disk)

    @property
    def halted(self) -> bool:
        return self.node is not None and self.node.state is State.HALTED

    @property
    def fork(self) -> str:
        """The error with which the member stopped because the leader lacks committed entries, or ""."""
        opening = self.node and self.runtime and self.node.instance
        return opening.vetting.fork if opening else ""

    def status(self) -> Status | None:
        """Return the status that the member reports, or None if the member has no process."""
        process, node, found = self.host.process, self.node, list[Status]()
        if process is not None and node is not None:
            process.enter(lambda: found.append(node.status()))
        return found[0] if found else None

    def log(self, kind: str, text: str) -> None:
        self.world.note(self.name, kind, text)

    # ---- Starting and stopping

    def start(self, *, fuse: int | None = None) -> None:
        """Start a process, unless one is running or the member was removed.

        Args:
            fuse: the process is killed after this many file operations, and restarted.
        """
        self.wanted = True
        if self.alive or self.removed:
            return
        self.host.powered = True
        self.starts += 1
        self.log("start", f"process {self.starts}")
        loop = ProcessLoop(self.world, self.name, job_seconds=self.disk.work_seconds, on_error=self._on_error)  # type: ignore[abstract]
        loop.set_clock(self._clock_rate)
        self.host.process = loop
        self._mount = self.disk.mount(fuse, lambda: self._fuse_blown(loop))
        self._errors_before = self.disk.errors - (self.disk.room is not None)
        self._rotten_before = list(self.disk.rotten())
        loop.enter(lambda: loop.create_task(self._run(loop)))

    def kill(self, *, power: bool = False) -> None:
        """Kill the process immediately.

        With `power`, simulate a power cut, which also loses unsynced data.
        """
        process = self.host.process
        if process is not None and not process.dead:
            self.log("stop", "power lost" if power else "killed")
            self._end(process)
        self.wanted = False
        if power:
            self.host.powered = False
            self.boots += 1
            self.disk.lose_power()
            if not self._store_synced:
                self.log("disk", f"the store lost {self._tear_store()} changes")
        elif process is not None:
            self.network.ended(self.host.name)

    def lose_data(self) -> None:
        """Lose the whole data directory. The process must have exited."""
        self._newest = None
        self.replace_data(MemoryFiles())

    def return_to(self, copy: MemoryFiles) -> None:
        """Roll the data back to an earlier copy. The process must have exited."""
        self._newest = self.disk.files
        self.replace_data(copy)

    def replace_data(self, files: MemoryFiles) -> None:
        """Replace the files on the disk, and delete the store, which the member can always rebuild."""
        self.lost, self.has_left = True, False
        self.disk.replace(files)
        self.boots += 1
        self._store_synced = True
        shutil.rmtree(self.directory, ignore_errors=True)

    def _tear_store(self) -> int:
        """Drop recent writes from the store, as a power cut would, and return how many were lost."""
        directory = self.directory / "kv"
        if not (directory / STORE_FILE).exists():
            return 0
        from oarlock.sim.engine.torn_store import tear  # imported lazily: `storm` does not need LMDB

        return tear(directory, self.world.stream(f"{self.name}/{self.boots}/store"))

    def stop(self) -> None:
        """Shut the process down cleanly: transfer leadership, flush pending writes, and close everything."""
        self.wanted = False
        process, stopping = self.host.process, self._stopping
        if process is not None and stopping is not None:
            self.log("stop", "SIGTERM")
            process.enter(lambda: None if stopping.done() else stopping.set_result(None))

    def resume(self) -> None:
        if self.host.process is not None:
            self.host.process.resume()

    def set_clock(self, rate: float, jump: float = 0.0) -> None:
        """Set the clock rate of this and later processes, and advance the current clock by `jump`."""
        self._clock_rate = rate
        if self.host.process is not None and not self.host.process.dead:
            self.host.process.set_clock(rate, jump)

    def _end(self, process: ProcessLoop) -> None:
        """Kill the process and release its resources."""
        process.end(self._mount.cut_short)
        self._mount.end()
        self._clean_up()

    def _clean_up(self) -> None:
        self.lost = self.lost or not self.has_disk
        self.host.process = None
        self.host.ports.clear()
        self.runtime = self.node = self._store_manager = None
        self.transport = None
        self.storage = None
        self._stopping = None
        if self.machine is not None:
            self.machine.close()
            self.machine = None

    def _fuse_blown(self, process: ProcessLoop) -> None:
        """Kill the process in the middle of a file operation, at the crash point given to `start`."""
        self.log("stop", f"killed at file operation {self._mount.operations}")
        process.end(self._mount.cut_short)
        self._mount.end()
        # Defer the cleanup until the operation has unwound, because it may be using the state machine.
        self.world.soon(lambda: self._gone(process))

    def _gone(self, process: ProcessLoop) -> None:
        if self.host.process is process:
            self._clean_up()
            self._start_again()

    def _start_again(self) -> None:
        """Restart the process after a delay, as a supervisor does."""
        self.network.ended(self.host.name)
        if self.wanted:
            seconds = _RESTART_SECONDS * 2 ** min(self._failed_starts, _RESTARTS_DOUBLED)
            self._failed_starts += 1
            self.world.after(seconds, lambda: self.start() if self.wanted else None)

    # ---- Process

    def spawn(self, task: Coroutine[Any, Any, None]) -> None:
        """Run a background task until the process exits. The member must be ready."""
        self.at_close(asyncio.get_running_loop().create_task(task).cancel)

    def at_close(self, callback: Callable[[], object]) -> None:
        """Call `callback` before the member closes its state machine. The member must be ready."""
        self._parts.callback(callback)

    async def _run(self, loop: ProcessLoop) -> None:
        """Run the process from start to end, as `oarlock.server.serve` does."""
        self._stopping = stopping = loop.create_future()
        try:
            await asyncio.sleep(self.disk.seconds())
            self.node = node = self._make_node(loop)
            stopping.add_done_callback(lambda _: node.stop())
            runtime: Runtime | None = await node.start()
            while runtime is not None:
                self._failed_starts = 0
                ends: list[asyncio.Future[Any]] = [runtime.failed, runtime.removed, stopping]
                await asyncio.wait(ends, return_when=asyncio.FIRST_COMPLETED)
                if not runtime.failed.done():
                    self.removed = runtime.removed.done()
                    reason = "removed from the cluster" if self.removed else "clean shutdown"
                    await node.close()
                    break
                reason = _described(runtime.failed.result())
                runtime = await node.recover(runtime.failed.result())
        except Exception as error:  # closing a killed process's coroutine can also raise, which is not a bug
            reason = "disposed of" if loop.dead else self._explained(error)
        self.log("stop", reason)
        loop.call_soon(self._ended, loop)

    def _make_node(self, loop: ProcessLoop) -> Node:
        return Node(self._node_settings(), self, self._environment(loop))

    def _node_settings(self) -> NodeSettings:
        parameters, initial_configuration, own_url = (
            self.parameters,
            self.initial_configuration,
            url_of(self.host.name),
        )
        known = [url_of(self.seed.name)] if self.seed and self.starts == 1 else self._addresses()
        return NodeSettings(
            name=self.name,
            peer_urls=(own_url,),
            data_dir=self.directory if self.has_disk else None,
            bootstrap=None
            if initial_configuration is None
            else Bootstrap(CLUSTER_ID, self.number, initial_configuration),
            join=tuple(url for url in known if url != own_url and initial_configuration is None),
            config=self._setting.core_config(1),
            own=MemberAttributes(name=self.name, priority=self._setting.priority(self.number)),
            policy=self._setting.snapshot_policy,
            limits=RuntimeLimits(request_timeout=parameters.request_timeout),
            force_new_cluster=self.force_flag,
            add_self=self.seed is not None or (initial_configuration is not None and parameters.all_add_self),
            max_voters=parameters.max_voters,
            callers=Callers.AUTHENTICATED,
            # A sole initial member would spend a short run waiting for a claim, as with `all_add_self`.
            is_local=self.has_disk,
        )

    def _environment(self, loop: ProcessLoop) -> Environment:
        parameters, world, process = self.parameters, self.world, f"{self.name}/{self.starts}"
        replica, storage = world.stream(f"{process}/replica"), world.stream(f"{process}/storage")
        return Environment(
            make_transport=self._make_transport,
            ask=asking(self.network, self.name),
            files=self._mount.files,
            host=lambda: Host(random=replica, trace=lambda event: self.observer.traced(self, event)),
            random=world.stream(f"{process}/node"),
            new_id=self._new_id,
            date=lambda: 1 + world.now,
            boot_id=f"{world.stream(f'{self.name}/boot {self.boots}').getrandbits(128):032x}",
            segment_bytes=parameters.segment_bytes,
            log_options=lambda: {
                "entries_kept": parameters.trailing_entries,
                "worker": DiskWorker(loop, self.disk),
                "random": storage,
            },
        )

    def _new_id(self) -> NodeId:
        self._next_id += _NEXT_ID
        return self._next_id - _NEXT_ID

    async def _make_transport(self, cluster_id: int, member_id: NodeId, _: OnRoundTrip) -> SimTransport:
        self.id = member_id
        if member_id not in (NOBODY, self._stored_id, self.number):
            self._returned(member_id)
        self.transport = self.transport_type(
            self.network,
            self.host,
            member_id,
            lambda _: self.observer.stepped(self),
            cluster_id=cluster_id,
            silence_max=self.parameters.election_timeout,
        )
        self.transport.handshaker.announce_renewals(are_unlogged=self.parameters.unlogged_renewals)
        return self.transport

    def on_state(self, state: State) -> None:
        self.runtime = None
        if state is State.SERVING and self.node is not None and self.node.instance is not None:
            self.storage = cast(DiskStorage, self.node.instance.storage)
            self._participate(self.node.instance.runtime)
        elif state is State.JOINING and self.node is not None and self.node.instance is not None:
            # A member that has its ID but no log already answers the leader while it asks for addresses.
            self._check_staleness(self.node.instance.runtime)
        elif state is State.SUSPECT:
            self.lost = True

    def _participate(self, runtime: Runtime) -> None:
        """Expose the member to the checkers and clients once it participates in the cluster."""
        self._check_staleness(runtime)
        self._check_corruption()
        self.runtime = runtime
        self.participated = True
        self.observer.started(self)
        log = runtime.raft.log
        self.log("ready", f"term {runtime.term}, log to {log.last_index}, commit {runtime.commit_index}")
        self._setting.serve(self)

    def _ended(self, loop: ProcessLoop) -> None:
        self._end(loop)
        self._start_again()

    def _explained(self, error: BaseException) -> str:
        """Describe an error, and report it as a bug if no fault explains it."""
        reason = _described(error)
        is_empty = isinstance(error, SuspectDataError) and error.suspicion.cause is LossCause.EMPTY
        if isinstance(error, UsageError | Stopped) and self.runtime is None:
            pass  # its peers rejected the join, or it was stopped while waiting for them
        elif isinstance(error, self.expected):
            pass
        elif is_empty and not self.participated and self._was_removed(self.id):
            pass  # an empty initial member treats its removal as data loss, and waits to be added
        elif isinstance(error, SuspectDataError) and self.id == self._kept_id:
            pass  # A peer that was unreachable at its start remembers it after all.
        elif not isinstance(error, StorageError):
            self._on_bug(f"{self.name}: {reason}")
        elif self.disk.errors > self._errors_before and isinstance(error, DiskFailure | DataDirError):
            pass  # the disk was full, or a sync failed
        elif not self.lost and not any(flip.path.name in reason for flip in self.disk.rotten()):
            damaged = "something else" if self.disk.flips else "nothing"
            self._on_bug(f"{self.name}: {damaged} is damaged, but {reason}")
        return reason

    def _check_staleness(self, runtime: Runtime) -> None:
        """Undo the rollback of a member's data directory if no peer detects the stale data at startup.

        A member with undetected stale data can violate safety in any Raft system, because only its peers
        remember what it acknowledged.
        """
        process = self.host.process
        if self._newest is None or self.transport is None or process is None:
            return
        if self.transport.remembered > (runtime.term, runtime.raft.log.last_index):
            return  # a peer reported the loss: let the checkers flag what the member has forgotten
        self.log("disk", "no reachable peer can detect the stale data: restoring the latest data")
        process.end()
        self._mount.end()
        self.world.soon(self._put_back)
        raise ProcessKilled

    def _put_back(self) -> None:
        self._clean_up()
        if self._newest is not None:
            self.replace_data(self._newest)
            self.lost, self._newest = False, None
        self._start_again()

    def _check_corruption(self) -> None:
        """Check that the process has not accepted corrupt data during recovery."""
        there = self.disk.files.paths()
        # With a kept database, the snapshot is read after the start, and replaced if it is damaged.
        has_read_snapshot = not self._had_kept_copy
        for flip in self._rotten_before:
            if flip.path in there and (has_read_snapshot or flip.path.suffix != ".snap"):
                self._on_bug(
                    f"{self.name}: started despite bit rot in {flip.path.name} at offset {flip.position}"
                )

    # ---- Application

    def open(self, directory: DataDir | None, parts: AsyncExitStack) -> Machine:
        if directory is not None and directory.store_discarded:
            self.log("disk", "the store cannot be trusted: discarded")
        if directory is not None and (budget := self.parameters.archive) is not None:
            directory.open_archive(budget.seconds, budget.bytes, lambda: 1 + self.world.now)
        self.data_dir, self._parts, self._store_synced = directory, parts, False
        self.openings += 1
        if self._setting.has_store:
            # Imported lazily: `storm` does not need LMDB.
            from oarlock.server.api.background.store_manager import StoreManager

            self._store_manager = self._store_manager or StoreManager()
            open_store = cast("Callable[[Any], Store]", self._setting.make_machine)
            machine: Machine = self._store_manager.open(cast(DataDir, directory), open_store)
            self._store = cast("Store", machine)
        else:
            machine = self._setting.make_machine(self.directory if directory is None else directory.kv_dir)
        self._abilities = (
            machine.abilities() if isinstance(machine, WithAbilities) else Abilities.of_plain(machine)
        )
        self._services = machine.services() if isinstance(machine, WithAbilities) else self
        self._has_watchers = None
        keeper = None if self._abilities.database is None else self._abilities.database.keeper
        self._had_kept_copy = keeper is not None and keeper.has_copy
        self.machine = watched = self.observer.watch(self, machine)
        parts.callback(self._close_machine)
        return watched

    def abilities(self, machine: Machine) -> Abilities:
        return self._abilities

    def services(self) -> Services:
        return self._services

    def report_watchers(self, has_watchers: Callable[[], bool]) -> None:
        """Let a workload without `Services` say whether its clients watch, until the member is reopened."""
        self._has_watchers = has_watchers

    @override
    def is_watched(self) -> bool:
        return self._has_watchers is None or self._has_watchers()

    def _close_machine(self) -> None:
        if self.machine is not None:
            self.machine.close()
            self.machine = self.runtime = None
            self._store_synced = True

    async def serve(self, runtime: Runtime, parts: AsyncExitStack) -> None:
        if self._store_manager is not None and self._store is not None:
            check = self._store_manager.watch(self._store, runtime, self.parameters.request_timeout)
            parts.callback(runtime.spawn(check.run()).cancel)

    def has_started(self, learner: Member) -> bool:
        return self._setting.has_store and bool(learner.name)  # as a server; otherwise, as a `Replica`

    async def diagnose(self, error: BaseException) -> BaseException:
        if not self.alive:
            return error
        self.log("fail", self._explained(error))
        self.runtime = None
        return error if self._store_manager is None else await self._store_manager.diagnose(error)

    def _returned(self, member_id: NodeId) -> None:
        """Record a rejoining member's new ID, once the ID is durable and the old data is gone."""
        self.log("start", f"returns as n{member_id}")
        if self.has_left:
            self._on_bug(f"{self.name} has left its cluster, but returns with its old data")
        self._stored_id = member_id
        self.lost, self._newest = False, None
        self.disk.flips.clear()
        self._rotten_before.clear()

    def _on_error(self, message: str, error: BaseException | None) -> None:
        self._on_bug(f"{self.name}: {message}: {type(error).__name__}: {error}")


def _described(error: BaseException) -> str:
    return f"{type(error).__name__}: {error}"
