"""`Safeguards`: the background tasks that keep a member consistent while its state machine's code changes."""

from __future__ import annotations

import asyncio
import logging
from collections.abc import Awaitable, Callable, Mapping
from contextlib import AbstractAsyncContextManager, AsyncExitStack, suppress
from functools import partial
from pathlib import Path

from oarlock.errors import IncompatibleCode, OarlockError, Stopped, StorageError
from oarlock.host.timeouts import wait_for
from oarlock.library.consistency.chance_in_commands import chance_warnings
from oarlock.library.consistency.checked_machine import CheckedMachine
from oarlock.library.consistency.code_rules import Obstacle, obstacle_of
from oarlock.library.consistency.deployment_watch import DeploymentWatch
from oarlock.library.consistency.peer_code import PeerCode
from oarlock.library.consistency.refusals import refusal_of
from oarlock.library.consistency.repair import Repair
from oarlock.library.consistency.replica_check import ReplicaCheck
from oarlock.library.in_thread import in_thread
from oarlock.library.member.abandoned_jobs import AbandonedJobs
from oarlock.library.member.admin_requests import serve_requests
from oarlock.library.member.causes import decode_cause, encode_cause
from oarlock.library.member.features import Features
from oarlock.library.member.snapshot_budget import ShrinkWatch, SnapshotBudget
from oarlock.library.member.sqlite_versions import SqliteVersions
from oarlock.machine.built_in.extensions import BUILT_IN, ENABLE
from oarlock.machine.executed.entries import Diverged
from oarlock.machine.levels import Since
from oarlock.machine.snapshots.advice import NEEDS_UPGRADE
from oarlock.raft import NodeId
from oarlock.runtime.rollout import Rollout
from oarlock.runtime.runtime import Runtime
from oarlock.runtime.status import MachineStatus

_log = logging.getLogger("oarlock.library")

_MAINTENANCE_SECONDS = 2.0
PAUSE_SECONDS = 0.5
"""A small state gets a snapshot once it has been unchanged for this long, if its budget allows that."""
PEER_SECONDS = 3.0
"""How long a starting member with changed code waits for a leader, or for a peer whose state it can take."""
_FETCH_SECONDS = 30.0
"""How long it then waits for that peer to offer a snapshot."""
_POLL_SECONDS = 0.05
_RUNS_EVERYWHERE = (
    "this cluster still runs each command on every member, as Oarlock 0.7 does, so commands must be "
    "deterministic. Once all members run this release, call `upgrade()` or run `oarlock replica upgrade`"
)


class Safeguards:
    """The consistency checks and the version rollout of one running member.

    Args:
        rollout: Tracks the versions of all members.
        peers: Knows the classes of all members.
        trusted, holding, cpu_time: See `ReplicaCheck`.

    Attributes:
        tasks: The background tasks that `spawn` has started.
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
        self.tasks: list[asyncio.Task[None]] = []
        self._features = features
        self._rollout = rollout
        self._peers = peers
        self._sqlite_versions = SqliteVersions(runtime, machine)
        machine.adapter.extensions.on_abandoned = AbandonedJobs(self._is_replaying).note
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
        features.have_agreed_since = self._check.have_agreed_since
        machine.adapter.causes.encode, machine.adapter.causes.decode = encode_cause, decode_cause

    async def start(
        self,
        parts: AsyncExitStack,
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
        runtime = self._runtime
        if why := self._machine.adapter.backend.no_snapshots:
            _log.warning("%s has no snapshots, because %s", self._machine.adapter.commands.label, why)
        if self._machine.executor is None:
            self._warn_of_chance()
        self.spawn(parts, self._take_peer_states)
        with suppress(Stopped):  # The runtime's `failed` or `removed` tells the application why.
            await self._replay(stand_by)
        if isinstance(runtime.halted, IncompatibleCode):
            raise refusal_of(runtime.halted, self._machine.adapter)
        await self._deployment.load()
        parts.push_async_callback(self._deployment.save)
        tasks = [self._rollout.run, self._check.run, self.repair.serve, self._upgrade_when_needed]
        if self._machine.executor is not None:
            tasks.append(self._until_statements)
        if self._data_dir is not None:
            tasks += [
                self._maintain,
                self._snapshot_in_pauses,
                partial(serve_requests, self._data_dir, {**admin_handlers, "omissions": self._omissions}),
            ]
        for task in tasks:
            self.spawn(parts, task)
        runtime.snapshot_at_close = self._data_dir is not None and self._machine.can_snapshot
        parts.callback(self.prepare_close)

    def _warn_of_chance(self) -> None:
        with suppress(Exception):  # Looking at a program can run any of its code, and this is only advice.
            for warning in chance_warnings(self._machine.adapter):
                _log.warning("%s", warning)

    async def _until_statements(self) -> None:  # compat-level: 4
        """Warn while every member runs the commands of a database. Then leave their entries behind."""
        runtime, adapter = self._runtime, self._machine.adapter
        with suppress(Stopped):
            await runtime.until(lambda: adapter.extensions.level >= Since.BUILT_INS)
            if not adapter.logs_statements:
                _log.warning("%s", _RUNS_EVERYWHERE)
                self._machine.note_level()
                self._warn_of_chance()
            while not adapter.logs_statements or (self._data_dir and self._covered() < adapter.converted_at):
                await asyncio.sleep(PAUSE_SECONDS)
                if adapter.logs_statements and self._data_dir and self._may_snapshot():
                    with suppress(StorageError):  # The runtime has logged the error.
                        await runtime.write_snapshot()

    def _covered(self) -> int:
        """Return the index of the newest snapshot, or 0."""
        newest = self._runtime.raft.snapshots.newest
        return 0 if newest is None else newest.snapshot.index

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
        obstacle = self._obstacle()
        return [] if obstacle is None else self._peers.state_sources(obstacle)

    async def _take_peer_states(self) -> None:
        """Continue from a peer's snapshot whenever this code cannot apply or verify an entry."""
        runtime = self._runtime
        while True:
            await asyncio.sleep(_POLL_SECONDS if runtime.halted else 4 * _POLL_SECONDS)
            after = max(runtime.commit_index, self._machine.replay.last)
            if isinstance(runtime.halted, Diverged) and not (
                self._state_sources() and await self._quarantine()
            ):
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

    def _may_snapshot(self) -> bool:
        """Whether an optional snapshot is useful. One that the majority cannot read hinders a rollback."""
        adapter = self._machine.adapter
        if not self._machine.gate.may_snapshot:
            return False
        return adapter.snapshots_enabled and not (adapter.backend.provisional or adapter.backend.awaits_peers)

    async def _snapshot_in_pauses(self) -> None:
        """Write a snapshot of a small state when writes pause, and of any state that has shrunk."""
        runtime, adapter, seen = self._runtime, self._machine.adapter, 0
        budget = SnapshotBudget(runtime)
        shrinking = ShrinkWatch(runtime, adapter, budget)
        while True:
            await asyncio.sleep(PAUSE_SECONDS)
            newest, before, seen = runtime.raft.snapshots.newest, seen, adapter.changed_at
            if seen != before:
                budget.note_change()
            covered = 0 if newest is None else newest.snapshot.index
            changed = any(
                index > covered and not name.startswith(BUILT_IN) for name, index in adapter.last_run.items()
            )
            # A snapshot of 0.2 has no types, which protect it from a later class.
            changed |= adapter.last_run.get(ENABLE, 0) > covered > 0
            sound = self._machine.is_verified and self._check.trusted.is_set() and self._peers.known
            may_snapshot, is_pause = sound and self._may_snapshot(), seen == before == self._check.restorable
            if changed and is_pause and may_snapshot and budget.allows_snapshot():
                self._check.restorable = 0  # A failed attempt is not repeated until the state changes.
                with suppress(StorageError, Stopped):  # The runtime has logged the error.
                    budget.spend((await runtime.write_snapshot()).size)
            await shrinking.check(may_snapshot)

    def prepare_close(self) -> None:
        """Decide what the next start will need. Call this before the runtime closes."""
        runtime, adapter, keeper = self._runtime, self._machine.adapter, self._machine.keeper
        self._machine.closing = True
        runtime.snapshot_at_close &= self._may_snapshot()
        if adapter.logs_statements and self._covered() >= adapter.converted_at:
            return  # Any code can replay this log, and the checksums would copy the whole database.
        if keeper is not None:  # compat-level: 4, at which even an entry without effect depends on the code
            keeper.changed_at = adapter.applied_index
        if self._data_dir is not None and not runtime.failed.done():
            self._check.record_last()

    def spawn(self, parts: AsyncExitStack, task: Callable[[], Awaitable[None]]) -> None:
        """Run a background task until the exit stack is closed. If the task fails, the member stops."""
        self.tasks.append(asyncio.create_task(self._run(task)))
        parts.push_async_callback(_cancel, self.tasks[-1])

    async def _run(self, task: Callable[[], Awaitable[None]]) -> None:
        try:
            await task()
        except Exception as error:  # Without its checks, the member could diverge silently.
            self._runtime.fail(error)

    async def snapshot(self) -> int:
        """Write a snapshot, and return its index. Raises `StorageError`."""
        level = self._machine.adapter.extensions.level
        self._runtime.retry_snapshots()  # The caller may have removed the cause of the last failure.
        try:
            return (await self._runtime.write_snapshot()).snapshot.index
        except StorageError:
            if await self._upgrade_for_snapshots(since=level):
                return await self.snapshot()
            if problem := self._machine.snapshot_problem:
                raise StorageError(f"cannot write a snapshot: {problem}") from None
            raise

    async def _upgrade_when_needed(self) -> None:  # compat-level: 3
        extensions = self._machine.adapter.extensions
        while True:
            level = extensions.level  # If another member raises it meanwhile, this one has to retry, too.
            await self._upgrade_for_snapshots(since=level)
            parts = self._machine.adapter.commands.original_parts
            if level < Since.CURRENT_PARTS and parts is not None and parts.replaced():
                # A member that loads a later snapshot would acknowledge commands that the others lose.
                with suppress(OarlockError):
                    await self._features.enable(Since.CURRENT_PARTS, PEER_SECONDS)
            await asyncio.sleep(_MAINTENANCE_SECONDS)
            if level < Since.EXACT_STATES <= extensions.level:
                self._runtime.retry_snapshots()

    async def _upgrade_for_snapshots(self, since: int) -> bool:
        """Raise the feature level if the state can have no snapshot at this one. Return whether it did."""
        machine = self._machine
        problems = [
            machine.snapshot_problem,
            *(machine.omissions if machine.adapter.backend.is_derived else ()),
        ]
        if since < Since.EXACT_STATES and any(NEEDS_UPGRADE in each for each in problems):
            with suppress(OarlockError):  # The problem stays reported, and this is tried again.
                if not await self._features.enable(Since.EXACT_STATES, PEER_SECONDS):
                    self._runtime.retry_snapshots()
                    return True
        return False

    async def _omissions(self) -> int:
        """Raise `StorageError` with what snapshots omit, for the command line."""
        if self._machine.omissions:
            raise StorageError(f"the backup is incomplete: {'; '.join(self._machine.omissions)}")
        return 0

    async def _maintain(self) -> None:
        while True:
            self._machine.note(self._machine.omissions)
            await in_thread(self._maintain_files, self._covered())
            await asyncio.sleep(_MAINTENANCE_SECONDS)

    def _maintain_files(self, covered: int) -> None:
        if self._machine.files is not None:
            self._machine.files.tidy(covered)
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
        if machine.executor is not None and Since.BUILT_INS <= machine.extensions.level < Since.STATEMENTS:
            problems.append(_RUNS_EVERYWHERE)
        return MachineStatus(
            version=machine.version,
            code_version=machine.code_version,
            members=versions,
            held_back_by=tuple(sorted(late)) if newest > machine.version else (),
            manual=self._rollout.manual,
            halted=str(self._runtime.halted) if self._runtime.is_faulty else "",
            snapshot_problem=self._machine.snapshot_problem,
            quarantined=self._quarantined,
            warnings=(*self._machine.findings(), *filter(None, problems)),
            level=machine.extensions.level,
        )


async def _cancel(task: asyncio.Task[None]) -> None:
    task.cancel()
    await asyncio.wait([task])
