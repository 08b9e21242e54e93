"""`Safeguards`: the background tasks that keep a member consistent while its state machine's code changes."""

from __future__ import annotations

import asyncio
from collections.abc import Awaitable, Callable, Mapping
from contextlib import AsyncExitStack, suppress
from functools import partial
from pathlib import Path

from oarlock.errors import IncompatibleCode, RequestError, Stopped, StorageError
from oarlock.library.consistency.checked_machine import CheckedMachine
from oarlock.library.consistency.repair import Repair
from oarlock.library.consistency.replica_check import ReplicaCheck
from oarlock.library.consistency.watchdog import Watchdog
from oarlock.library.in_thread import in_thread
from oarlock.library.member.admin_requests import serve_requests
from oarlock.runtime import Runtime
from oarlock.runtime.rollout import Rollout
from oarlock.runtime.status import MachineStatus

_MAINTENANCE_SECONDS = 2.0


class Safeguards:
    """The consistency checks and the version rollout of one running member.

    Attributes:
        rollout: Tracks the versions of all members.
        check: Compares this member with the others.
    """

    def __init__(
        self, runtime: Runtime, machine: CheckedMachine, data_dir: Path | None, *, auto_upgrade: bool
    ) -> None:
        self._runtime = runtime
        self._machine = machine
        self._repair = Repair(runtime, machine.adapter, data_dir)
        self._quarantined: tuple[str, ...] = ()
        self._data_dir = data_dir
        self.rollout = Rollout(runtime, machine.adapter, automatic=auto_upgrade)
        self.check = ReplicaCheck(runtime, machine, self._repair)
        machine.halted = lambda: runtime.halted
        runtime.machine_status = self._status

    async def start(
        self, parts: AsyncExitStack, admin_handlers: Mapping[str, Callable[[], Awaitable[int]]]
    ) -> None:
        """Replay the log up to the known commit index, and start the consistency checks.

        Args:
            parts: Collects the cleanup callbacks, which run before the runtime closes.
            admin_handlers: See `oarlock.library.member.admin_requests`.

        Raises:
            IncompatibleCode: The replay has failed.
        """
        runtime = self._runtime
        parts.callback(Watchdog(self._machine.adapter).close)
        committed = runtime.commit_index
        with suppress(Stopped):  # `failed` or `removed` says why
            await runtime.until(lambda: runtime.applied_index >= committed or runtime.halted is not None)
        if isinstance(runtime.halted, IncompatibleCode):
            raise runtime.halted
        tasks = [self.rollout.run, self.check.run, self._repair.serve]
        if self._data_dir is not None:
            tasks += [self._maintain, partial(serve_requests, self._data_dir, admin_handlers)]
        for task in [*tasks, self._catch_up]:
            self.spawn(parts, task)
        runtime.snapshot_at_close = self._data_dir is not None and self._machine.can_snapshot
        parts.callback(setattr, self._machine, "closing", True)

    def spawn(self, parts: AsyncExitStack, task: Callable[[], Awaitable[None]]) -> None:
        """Run a background task until the exit stack is closed. If the task fails, the member stops."""
        parts.push_async_callback(_cancel, asyncio.create_task(self._run(task)))

    async def _run(self, task: Callable[[], Awaitable[None]]) -> None:
        try:
            await task()
        except Exception as error:  # without its checks, the member could diverge silently
            self._runtime.fail(error)

    async def snapshot(self) -> int:
        """Write a snapshot, and return its index. Raises `StorageError`."""
        try:
            return (await self._runtime.write_snapshot()).snapshot.index
        except StorageError:
            if problem := self._machine.snapshot_problem:
                raise StorageError(f"cannot write a snapshot: {problem}") from None
            raise

    async def _catch_up(self) -> None:
        """Mark the member as caught up, even if a repair interrupted its initial catch-up."""
        while not self._runtime.status().caught_up:
            await asyncio.sleep(_MAINTENANCE_SECONDS)
            if self._runtime.difference is not None:
                with suppress(RequestError):
                    await self._runtime.barrier()

    async def _maintain(self) -> None:
        while True:
            newest = self._runtime.raft.snapshots.newest
            covered = 0 if newest is None else newest.snapshot.index
            await in_thread(self._maintain_files, covered)
            await asyncio.sleep(_MAINTENANCE_SECONDS)

    def _maintain_files(self, covered: int) -> None:
        if self._machine.files is not None:
            self._machine.files.tidy(covered)
        with suppress(OSError):
            self._quarantined = self._repair.quarantined()

    def _status(self) -> MachineStatus:
        machine, versions = self._machine.adapter, self.rollout.versions()
        newest = max([machine.code_version, *versions.values()])
        late = [name for name, version in versions.items() if version < newest]
        return MachineStatus(
            version=machine.version,
            code_version=machine.code_version,
            members=versions,
            held_back_by=tuple(sorted(late)) if newest > machine.version else (),
            manual=self.rollout.manual,
            halted=str(self._runtime.halted or ""),
            snapshot_problem=self._machine.snapshot_problem,
            quarantined=self._quarantined,
        )


async def _cancel(task: asyncio.Task[None]) -> None:
    task.cancel()
    await asyncio.wait([task])
