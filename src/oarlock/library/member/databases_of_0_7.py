"""Converts a database from Oarlock 0.7, whose commands run on every member, to one that logs statements."""

import asyncio
import logging
from contextlib import suppress

from oarlock.errors import RequestError, Stopped, StorageError
from oarlock.library.consistency.checked_machine import CheckedMachine
from oarlock.library.consistency.randomness_in_commands import warn_of_randomness
from oarlock.library.member import snapshot_timing
from oarlock.library.versions.features import Features
from oarlock.machine.adapter import MachineAdapter
from oarlock.machine.levels import Since
from oarlock.runtime.runtime import Runtime

_log = logging.getLogger("oarlock.library")

_RETRY_SECONDS = 0.5
"""How often a member checks whether all members are ready for the conversion."""
_RUNS_EVERYWHERE = (
    "this cluster still runs each command on every member, as Oarlock 0.7 does, so commands must be "
    "deterministic. It converts by itself once all members are up with this release, and have equal databases"
)


def conversion_warning(adapter: MachineAdapter) -> str:  # compat-data: 0.7
    """Return the warning for a cluster that has yet to be converted, or "" for any other."""
    is_due = adapter.executor is not None and Since.BUILT_INS <= adapter.extensions.level < Since.STATEMENTS
    return _RUNS_EVERYWHERE if is_due else ""


async def convert(  # compat-data: 0.7
    runtime: Runtime,
    machine: CheckedMachine,
    features: Features,
    snapshots: snapshot_timing.SnapshotTiming,
    *,
    has_disk: bool,
) -> None:
    """Raise the feature level as soon as that is safe. Then leave the earlier entries behind."""
    adapter = machine.adapter

    def needs_snapshot() -> bool:
        return has_disk and snapshots.covered() < adapter.execution.code_needed_until

    with suppress(Stopped):
        await runtime.until(lambda: adapter.extensions.level >= Since.BUILT_INS)
        if warning := conversion_warning(adapter):
            _log.warning("%s", warning)
            machine.note_level()
            warn_of_randomness(adapter)
        while conversion_warning(adapter):
            await asyncio.sleep(_RETRY_SECONDS)
            if features.logged and features.has_level:
                with suppress(RequestError):  # It is tried again.
                    await features.advance()
        while needs_snapshot():
            await asyncio.sleep(snapshot_timing.PAUSE_SECONDS)
            if needs_snapshot() and snapshots.may_snapshot():
                with suppress(StorageError):  # The runtime has logged the error.
                    await runtime.write_snapshot()
