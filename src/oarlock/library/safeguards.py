"""`Safeguards`: runs everything that keeps a member right while the code of its state machine changes."""

from __future__ import annotations

import asyncio
import logging
from collections.abc import Coroutine
from contextlib import AsyncExitStack, suppress
from pathlib import Path
from typing import Any

from oarlock.errors import IncompatibleCode, RequestError, Stopped
from oarlock.library.checked_machine import CheckedMachine
from oarlock.library.comparison import Comparison
from oarlock.library.repair import Repair
from oarlock.library.watchdog import Watchdog
from oarlock.runtime import Runtime
from oarlock.runtime.rollout import Rollout
from oarlock.runtime.status import MachineStatus

_log = logging.getLogger("oarlock.library")

_TIDY_SECONDS = 2.0


class Safeguards:
    """The checks of one started member, and the switch of its version.

    Attributes:
        rollout: Knows the versions of all members.
        check: Compares this member with the others.
    """

    def __init__(
        self, runtime: Runtime, machine: CheckedMachine, data_dir: Path | None, *, auto_upgrade: bool
    ) -> None:
        self._runtime = runtime
        self._machine = machine
        self._repair = Repair(runtime, machine.adapter, data_dir)
        self._quarantined: tuple[str, ...] = ()
        self._stored = data_dir is not None
        self.rollout = Rollout(runtime, machine.adapter, automatic=auto_upgrade)
        self.check = Comparison(runtime, machine, self._repair)
        machine.halted = lambda: runtime.halted
        runtime.machine_status = self._status

    async def start(self, parts: AsyncExitStack) -> None:
        """Replay the log as far as it is known to be committed, and begin the checks.

        Args:
            parts: Receives a callback for each part that has to be closed before the runtime.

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
        for chore in (self.rollout.run(), self.check.run(), self._repair.serve(), self._tidy()):
            parts.push_async_callback(_cancel, asyncio.create_task(self._run(chore)))
        runtime.snapshot_at_close = self._stored and self._machine.can_snapshot
        parts.callback(setattr, self._machine, "closing", True)

    async def _run(self, chore: Coroutine[Any, Any, None]) -> None:
        try:
            await chore
        except Exception as error:  # a member without its checks would be wrong in silence
            self._runtime.fail(error)

    async def _tidy(self) -> None:
        runtime = self._runtime
        while True:
            if self._stored:
                newest = runtime.raft.snapshots.newest
                await asyncio.to_thread(self._tidy_files, 0 if newest is None else newest.snapshot.index)
            await asyncio.sleep(_TIDY_SECONDS)
            if runtime.difference is not None and not runtime.status().caught_up:
                with suppress(RequestError):  # it was being repaired when it first tried
                    await runtime.barrier()

    def _tidy_files(self, covered: int) -> None:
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
