"""Accompanies a cluster from Oarlock 0.7, in which every member runs the commands of a database."""

from __future__ import annotations

import asyncio
import logging
from contextlib import suppress

from oarlock.errors import Stopped, StorageError
from oarlock.library.consistency.checked_machine import CheckedMachine
from oarlock.library.consistency.randomness_in_commands import warn_of_randomness
from oarlock.library.member import snapshot_timing
from oarlock.machine.adapter import MachineAdapter
from oarlock.machine.levels import Since
from oarlock.runtime.runtime import Runtime

_log = logging.getLogger("oarlock.library")

_RUNS_EVERYWHERE = (
    "this cluster still runs each command on every member, as Oarlock 0.7 does, so commands must be "
    "deterministic. Once all members run this release, call `upgrade()` or run `oarlock replica upgrade`"
)


def conversion_warning(adapter: MachineAdapter) -> str:  # compat-level: 4
    """Return what the operator of such a cluster has to do, or "" for any other."""
    is_due = adapter.executor is not None and Since.BUILT_INS <= adapter.extensions.level < Since.STATEMENTS
    return _RUNS_EVERYWHERE if is_due else ""


async def until_converted(  # compat-level: 4
    runtime: Runtime, machine: CheckedMachine, snapshots: snapshot_timing.SnapshotTiming, *, has_disk: bool
) -> None:
    """Warn while every member runs the commands of a database. Then leave their entries behind."""
    adapter = machine.adapter

    def needs_snapshot() -> bool:
        return has_disk and snapshots.covered() < adapter.execution.code_needed_until

    with suppress(Stopped):
        await runtime.until(lambda: adapter.extensions.level >= Since.BUILT_INS)
        if warning := conversion_warning(adapter):
            _log.warning("%s", warning)
            machine.note_level()
            warn_of_randomness(adapter)
        while conversion_warning(adapter) or needs_snapshot():
            await asyncio.sleep(snapshot_timing.PAUSE_SECONDS)
            if has_disk and not conversion_warning(adapter) and snapshots.may_snapshot():
                with suppress(StorageError):  # The runtime has logged the error.
                    await runtime.write_snapshot()
