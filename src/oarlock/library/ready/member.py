"""`ReadyMember`: runs a `Replica` from a member's file, and starts a new one if its data is lost."""

from __future__ import annotations

import asyncio
import logging
import os
import pkgutil
import sys
import time
from collections.abc import Callable
from contextlib import suppress
from pathlib import Path
from typing import Any, cast

from msgspec.structs import asdict, replace

from oarlock.errors import LOST_DATA, Stopped, UsageError
from oarlock.library.config_files import ConfigPath, MemberFile, read_file
from oarlock.library.member.assembly import Assembly
from oarlock.library.member.local import LocalAccess
from oarlock.library.named.structures import Structures
from oarlock.library.ready.files import end_sole_bootstrap
from oarlock.library.ready.metrics import state_metrics
from oarlock.library.remote.settings import DEFAULT_URL
from oarlock.library.replica import Replica
from oarlock.machine import StateMachine
from oarlock.node.ports import ReopenRequired
from oarlock.node.process import run_process, supervise
from oarlock.runtime import Runtime, Status
from oarlock.tls import Certificates
from oarlock.tls.authority import expiry

_log = logging.getLogger("oarlock.library")

_WITHOUT_FILE = {
    "name": "default",
    "data_dir": "oarlock.data",
    "initial_cluster": "default=http://127.0.0.1:7001",
    "serve": DEFAULT_URL,
    "monitor": 7201,
}
_RESTART_SECONDS = 0.5


def run(config: Path | None, machine: str | None, data_dir: Path | None, log_level: str, **more: Any) -> int:
    """Run a member until it stops: see `run_process`. The other arguments override the file."""
    arguments: dict[str, Any] = dict(_WITHOUT_FILE)
    if config is not None:
        file, path = read_file(config, MemberFile), os.path.abspath(config)
        arguments = {key: value for key, value in asdict(file).items() if value is not None}
        del arguments["machine"], arguments["client_tokens"], arguments["admin_tokens"]
        arguments["tls"] = Certificates(cert_file=path, key_file=path, trusted_ca_file=path)
        arguments["token_file"] = arguments["admin_token_file"] = ConfigPath(path)
        machine, data_dir = machine or file.machine, data_dir or config.parent / file.data_dir
    arguments["data_dir"] = os.path.abspath(data_dir or arguments["data_dir"])
    member = ReadyMember(_load(machine) if machine else Structures, arguments | more)
    rejoin = f"delete {arguments['data_dir']} and run `oarlock replica add`"
    return run_process(supervise(member, arguments["name"], rejoin, _log), log_level)


def _load(name: str) -> Callable[[], StateMachine]:
    """Import a class or factory. Errors in the module's own code keep their traceback."""
    advice = "write MODULE:CLASS, as in shop:Shop, or pass a member's file with --config"
    module, _, attribute = name.partition(":")
    if not all(part.isidentifier() for part in f"{module}.{attribute}".split(".")):
        raise UsageError(f"{name!r} is not a class: {advice}")
    sys.path.insert(0, os.getcwd())
    try:
        found = pkgutil.resolve_name(f"{module}:")
    except ModuleNotFoundError as error:
        raise UsageError(f"{name}: {error} in {os.getcwd()} or among the installed packages") from None
    for part in attribute.split("."):
        found = getattr(found, part, None)
    if not callable(found):
        raise UsageError(f"the module {module} has no class {attribute}: {advice}")
    return cast(Callable[[], StateMachine], found)


class _ReadyReplica(Replica[StateMachine]):
    """A `Replica` that also exports the metrics of its state, and has `describe` add to its status."""

    def __init__(self, machine: StateMachine, describe: Callable[[Status], Status], **arguments: Any) -> None:
        self._describe = describe
        super().__init__(machine, **arguments)

    def _create_access(self, assembly: Assembly, shared: bool) -> LocalAccess:
        self.local = LocalAccess(self._adapter, assembly, more_metrics=state_metrics, describe=self._describe)
        return self.local


class ReadyMember:
    """The `Supervised` member of `oarlock replica serve`.

    Args:
        create: Returns a new state machine.
        arguments: The other arguments of `Replica`.
    """

    def __init__(self, create: Callable[[], StateMachine], arguments: dict[str, Any]) -> None:
        self.replica: Runtime
        self._create = create
        self._arguments = arguments
        self._member: _ReadyReplica
        self._stopping = asyncio.Event()
        self._expires: float | None = None
        self._growing: asyncio.Task[None] | None = None

    async def start(self) -> None:
        try:
            machine = self._create()
        except TypeError as error:
            raise UsageError(f"name a class or a function that takes no arguments: {error}") from None
        if not await asyncio.to_thread(os.path.exists, self._arguments["data_dir"]):
            _log.info("%(data_dir)s does not exist, so this member starts without data", self._arguments)
        self._member = member = _ReadyReplica(machine, self._describe, **self._arguments)
        starting, stopping = asyncio.create_task(member.start()), asyncio.create_task(self._stopping.wait())
        await asyncio.wait([starting, stopping], return_when=asyncio.FIRST_COMPLETED)
        stopping.cancel()
        if not starting.done():
            await member.close()  # This makes `start` raise `Stopped`.
        await starting
        self.replica = runtime = member.local.started()
        if "token_file" in self._arguments and self._arguments.get("initial_cluster", "").count("=") == 1:
            self._growing = asyncio.create_task(self._join_once_grown(runtime))
        _log.info(
            "%(name)s accepts clients at %(serve)s, and keeps its data in %(data_dir)s", self._arguments
        )

    async def recover(self, error: BaseException) -> bool:
        if not isinstance(error, (*LOST_DATA, ReopenRequired)):
            _log.error("this member cannot continue: %s", error)
            return False
        await self.close()
        await asyncio.sleep(_RESTART_SECONDS)
        await self.start()
        return True

    def stop(self) -> None:
        self._stopping.set()

    async def close(self) -> None:
        if self._growing is not None:
            self._growing.cancel()
        await self._member.close()

    async def _join_once_grown(self, runtime: Runtime) -> None:
        """Keep a sole first member from bootstrapping again once it has peers: see `end_sole_bootstrap`."""
        with suppress(Stopped):
            await runtime.until(lambda: bool(runtime.others))
            members, arguments = runtime.configuration.members, self._arguments
            join = [url for each in members if each.id in runtime.others for url in each.peer_urls]
            arguments.update(join=join, peer_url=arguments.pop("initial_cluster").partition("=")[2])
            try:
                await asyncio.to_thread(end_sole_bootstrap, Path(arguments["token_file"]), join)
            except (OSError, UsageError) as error:
                _log.warning(
                    "this member cannot update its file, with which an empty disk would start a second "
                    "cluster: copy the one that `oarlock replica add` has rewritten (%s)",
                    error,
                )

    def _describe(self, status: Status) -> Status:
        return replace(status, certificate_days=self._certificate_days())

    def _certificate_days(self) -> float | None:
        if (tls := self._arguments.get("tls")) is not None:
            with suppress(UsageError, ValueError):  # The previous certificate stays in use.
                self._expires = expiry(tls.cert_file)
        return None if self._expires is None else (self._expires - time.time()) / 86400
