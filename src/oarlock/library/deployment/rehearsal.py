"""`Rehearsal`: runs a build's upgrades on the real state and undoes them, before anything is logged.

A logged upgrade that fails would leave a log that no code can replay. A rehearsal writes nothing durable, so
a crash in the middle of it changes nothing either.
"""

import asyncio
import logging

from oarlock.errors import IncompatibleCode, StorageError
from oarlock.library.consistency.checked_machine import CheckedMachine
from oarlock.library.deployment.roster import Roster
from oarlock.library.sequencing.command_watch import INTERRUPT_SECONDS
from oarlock.machine.backends.bytes import apply_inline
from oarlock.runtime.applier import StandsBy
from oarlock.runtime.recovery import commands_in

_log = logging.getLogger("oarlock.library")

_REPEAT_SECONDS = 0.02
"""The time between interrupts, not each of which finds a place for its exception."""


class Rehearsal:
    """Rehearses the pending upgrades of one member, whose state nobody sees meanwhile."""

    def __init__(self, roster: Roster, machine: CheckedMachine) -> None:
        self._roster, self._runtime = roster, roster.runtime
        self._adapter, self._tracker = machine.adapter, machine.tracker

    async def run(self) -> bool:
        """Return True if the upgrades succeed, or False if they cannot be tried at the moment.

        Raises:
            IncompatibleCode: An upgrade has failed.
        """
        runtime, adapter = self._runtime, self._adapter
        if not adapter.upgrades_up_to(adapter.code_version):
            return True
        if rewinds := adapter.execution.rehearsal_needs_snapshot:
            if self._tracker.may_snapshot and (self._tracker.is_manual or not self._can_rewind()):
                await runtime.write_snapshot()
            if self._roster.is_capturing or not self._can_rewind():
                return False
        if (
            runtime.is_applying
            or runtime.fetching
            or runtime.halted is not None
            or self._tracker.is_rehearsing
        ):
            return False
        _log.info("rehearsing the upgrade from version %d to %d", adapter.version, adapter.code_version)
        unpause, self._tracker.is_rehearsing = runtime.pause_applying(), True
        self._roster.update()
        task = asyncio.ensure_future(self._upgrade_and_rewind() if rewinds else self._upgrade_and_roll_back())
        try:
            await asyncio.wait([task])
        except asyncio.CancelledError:
            await self._end(task)  # A member that stops must not keep a state that is half migrated.
            task.exception()
            raise
        finally:
            self._tracker.is_rehearsing = False
            unpause()
        return task.result()

    async def _end(self, task: asyncio.Future[bool]) -> None:
        """Wait until the rehearsal has been undone. On a database, interrupt its upgrades to end it early."""
        if (executor := self._adapter.executor) is None:
            await asyncio.wait([task])
            return
        executor.should_stop_rehearsal, is_late = True, False
        while not task.done():
            executor.interrupt(raises=is_late)
            await asyncio.wait([task], timeout=_REPEAT_SECONDS if is_late else INTERRUPT_SECONDS)
            is_late = True
        executor.should_stop_rehearsal = False

    async def _upgrade_and_roll_back(self) -> bool:
        await self._adapter.rehearse_upgrades(self._runtime.in_thread)
        return True

    def _can_rewind(self) -> bool:
        """Whether the newest snapshot and the entries in memory yield the present state."""
        runtime = self._runtime
        return max(runtime.raft.log.base_index, 1) <= self._roster.stored_index <= runtime.applied_index

    async def _upgrade_and_rewind(self) -> bool:
        runtime, adapter = self._runtime, self._adapter
        base, applied = self._roster.stored_index, runtime.applied_index
        commands = commands_in(runtime.raft.log.slice(base + 1, applied))
        try:
            earlier = await runtime.read_snapshot(adapter, base)
        except StorageError as error:
            raise IncompatibleCode(f"its upgrades cannot be rehearsed: {error}") from None
        if runtime.halted is not None or runtime.applied_index != applied:
            return False  # The member is being repaired.
        try:
            await adapter.rehearse_upgrades(runtime.in_thread)
        finally:
            try:
                adapter.install(earlier, base)
                apply_inline(adapter, commands, applied)  # The tracker does not see these tenures again.
            except StorageError as error:
                self._tracker.lose_state(error)
                runtime.halt(StandsBy(self._tracker.reason))
        return runtime.halted is None
