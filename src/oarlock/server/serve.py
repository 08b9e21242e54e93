"""`oarlock serve`: runs a server as a process."""

import faulthandler
import logging

from oarlock.node.process import run_process, supervise
from oarlock.server.addresses import with_dual_stack
from oarlock.server.server import Server
from oarlock.server.settings import Settings
from oarlock.storage.files import Files

_log = logging.getLogger("oarlock.server")


async def serve(settings: Settings, files: Files | None = None) -> int:
    """Run a server, and return its exit code: see `supervise`. For `files`, see `Server`."""
    for warning in settings.warnings:
        _log.warning("%s", warning)
    for warning in settings.ignored_keys:  # such a key may be about security, so no log level hides it
        _log.log(max(logging.WARNING, _log.getEffectiveLevel()), "%s", warning)
    rejoin = (
        f"delete the data in {settings.data_dir} and add this server as a new member: `oarlock member add`"
    )
    return await supervise(Server(with_dual_stack(settings), files), settings.name, rejoin, _log)


def run(settings: Settings, files: Files | None = None) -> int:
    """Run a server until it stops: see `run_process`."""
    faulthandler.disable()  # the dirty marker records crashes for the next start to report
    return run_process(serve(settings, files), settings.log_level)
