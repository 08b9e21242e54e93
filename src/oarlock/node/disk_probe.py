"""Writes to the disk of an idle member now and then, because only a write shows that a disk hangs."""

import asyncio
import logging
from contextlib import AsyncExitStack, suppress
from pathlib import Path

from oarlock.node.background_files import to_completion
from oarlock.runtime.runtime import Runtime
from oarlock.runtime.settings import Host
from oarlock.storage.datadir import PROBE_FILE
from oarlock.storage.files import File, Files

_log = logging.getLogger("oarlock.node")

PROBE_SECONDS = 5.0
"""The interval of the probes. A probe is skipped if the log was written meanwhile."""


def start_probing(runtime: Runtime, host: Host, files: Files, directory: Path, parts: AsyncExitStack) -> None:
    """Probe the disk of a directory until `parts` is closed. The member's status shows a pending probe.

    The probe's file has no name, so it leaves nothing behind, and never ends up on a volume that is mounted
    later.
    """
    path = directory / PROBE_FILE
    try:
        file = files.create(path)
        parts.callback(file.close)
        files.remove(path)
    except OSError as error:
        _log.warning("cannot create %s, so only a write to the log will show a hanging disk: %s", path, error)
        return
    task = runtime.spawn(_probe_while_idle(runtime, host, file))
    parts.push_async_callback(asyncio.wait, [task])
    parts.callback(task.cancel)


async def _probe_while_idle(runtime: Runtime, host: Host, file: File) -> None:
    observations = runtime.observations

    def probe() -> None:
        observations.probe_began = host.clock()  # not earlier: waiting for a thread is not the disk's fault
        with suppress(OSError):  # the next write to the log reports a disk that is full or has failed
            file.write_through(b"\0", 0)
        observations.probe_began = None

    while True:
        await asyncio.sleep(PROBE_SECONDS)
        if host.clock() - observations.written_at >= PROBE_SECONDS:
            await to_completion(host.in_thread(probe))
