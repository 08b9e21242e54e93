"""`ReadyMember`: runs a `Replica` from a member's file, and starts a new one if its data is lost."""

import asyncio
import logging
import os
import pkgutil
import sys
from collections.abc import Callable
from functools import partial
from pathlib import Path
from typing import Any, cast

import msgspec
from msgspec.structs import asdict, replace

from oarlock.errors import LOST_DATA, UsageError
from oarlock.host.addresses import Address, parse_peer_url
from oarlock.host.advice import READY_MEMBER, worded_for
from oarlock.library.backup.places import resolved
from oarlock.library.backup.settings import Backups
from oarlock.library.config_files import Credentials, MemberFile, data_path
from oarlock.library.member.assembly import Assembly
from oarlock.library.member.local import LocalAccess
from oarlock.library.named.state.structures import Structures
from oarlock.library.remote.settings import DEFAULT_URL
from oarlock.library.replica import Replica
from oarlock.machine import StateMachine
from oarlock.node.ports import ReopenRequired
from oarlock.node.process import run_process, supervise
from oarlock.ready.files import is_ip
from oarlock.ready.metrics import state_metrics
from oarlock.ready.own_file import OwnFile
from oarlock.ready.upkeep import Upkeep
from oarlock.runtime.runtime import Runtime
from oarlock.runtime.settings import ELECTION_TIMEOUT, SnapshotPolicy
from oarlock.runtime.status import Status
from oarlock.tls import Certificates

_log = logging.getLogger("oarlock.library")

_WITHOUT_FILE = {
    "name": "default",
    "data_dir": "oarlock.data",
    "initial_cluster": "default=http://127.0.0.1:7001",
    "serve": DEFAULT_URL,
    "monitor": 7201,
}
_RESTART_SECONDS = 0.5


@worded_for(READY_MEMBER)
def run(config: Path | None, machine: str | None, data_dir: Path | None, log_level: str, **more: Any) -> int:
    """Run a member until it stops: see `run_process`. The other arguments override the file, unless None."""
    overrides = {key: value for key, value in more.items() if value is not None}
    arguments: dict[str, Any] = dict(_WITHOUT_FILE)
    own = None
    if data_dir is not None:
        data_dir = data_path(str(data_dir), Path())
    if config is not None:
        own = OwnFile(Path(os.path.abspath(config)), partial(_check, str(config), overrides))
        arguments = _arguments_of(own.first, own.credentials)
        machine = machine or own.first.machine
        data_dir = data_dir or data_path(own.first.data_dir, config.parent)
    arguments["data_dir"] = os.path.abspath(data_dir or arguments["data_dir"])
    create = load_machine(machine, ", or pass a member's file with --config") if machine else Structures
    if not machine:  # No application keeps this process busy, so a silent leader is not worth waiting for.
        arguments.setdefault("election_timeout", ELECTION_TIMEOUT)
    member = ReadyMember(create, arguments | overrides, own, widens_monitor="monitor" in overrides)
    rejoin = f"delete {arguments['data_dir']} and run `oarlock replica add`"
    return run_process(supervise(member, arguments["name"], rejoin, _log), log_level)


def _arguments_of(file: MemberFile, credentials: Credentials) -> dict[str, Any]:
    """Return the arguments of `Replica` that a file stands for."""
    arguments = {key: value for key, value in asdict(file).items() if value is not None}
    del arguments["machine"], arguments["client_tokens"], arguments["admin_tokens"]
    if budget := {
        key: arguments.pop(key) for key in ("archive_seconds", "archive_bytes") if key in arguments
    }:
        arguments["snapshots"] = SnapshotPolicy(**budget)
    if file.backups is not None:
        arguments["backups"] = _backups_of(file.backups, Path(credentials).parent)
    arguments["tls"] = Certificates(cert_file=credentials, key_file=credentials, trusted_ca_file=credentials)
    arguments["token_file"] = arguments["admin_token_file"] = credentials
    return arguments


def _backups_of(fields: dict[str, Any], directory: Path) -> Backups:
    try:
        backups = msgspec.convert(fields, Backups)
    except msgspec.ValidationError as error:
        raise UsageError(f"the key backups in the member's file is invalid: {error}") from None
    return replace(backups, location=resolved(str(backups.location), directory))


def _check(name: str, overrides: dict[str, Any], file: MemberFile) -> None:
    """Raise `UsageError` if a file has an invalid setting. A `Replica` opens nothing until it is started."""
    Replica(Structures(), **_arguments_of(file, Credentials.fixed(name, file)) | overrides)


def load_machine(name: str, more_advice: str = "") -> Callable[[], StateMachine]:
    """Import a class or factory. Errors in the module's own code keep their traceback."""
    advice = f"write MODULE:CLASS, as in shop:Shop{more_advice}"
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


def instantiate(create: Callable[[], StateMachine]) -> StateMachine:
    """Call what `load_machine` has returned. Raises `UsageError` if it needs arguments."""
    try:
        return create()
    except TypeError as error:
        raise UsageError(f"name a class or a function that takes no arguments: {error}") from None


class _ReadyReplica(Replica[StateMachine]):
    """A `Replica` that also exports the metrics of its state, and has `describe` add to its status."""

    def __init__(
        self,
        machine: StateMachine,
        describe: Callable[[Status], Status],
        widens_monitor: bool,
        **arguments: Any,
    ) -> None:
        self._describe = describe
        self._widens_monitor = widens_monitor
        super().__init__(machine, **arguments)

    def _create_access(self, assembly: Assembly, shared: bool) -> LocalAccess:
        assembly = _on_both_families(assembly, self._widens_monitor)
        if type(machine := self._adapter.machine) is Structures:
            assembly = replace(assembly, unload=machine.unload)
        self.local = LocalAccess(self._adapter, assembly, more_metrics=state_metrics, describe=self._describe)
        return self.local


def _on_both_families(assembly: Assembly, widens_monitor: bool) -> Assembly:
    """Make 0.0.0.0 include IPv6 for a member with a host name, which may have addresses of either family."""

    def widened(address: Address) -> Address:
        return address._replace(host="") if address.host == "0.0.0.0" else address

    if is_ip(parse_peer_url(assembly.origin.peer_url).host):
        return assembly
    monitor, serving = assembly.monitor, assembly.serving
    return replace(
        assembly,
        address=widened(assembly.address),
        monitor=widened(monitor) if monitor is not None and widens_monitor else monitor,
        serving=None if serving is None else replace(serving, serve=widened(serving.serve)),
    )


class ReadyMember:
    """The `Supervised` member of `oarlock replica serve`.

    Args:
        create: Returns a new state machine.
        arguments: The other arguments of `Replica`.
        own: The file from which they come, if any.
        widens_monitor: Whether 0.0.0.0 includes IPv6 for the monitor too. That port has no authentication, so
            a file that was written for 0.3 must not open it further.
    """

    def __init__(
        self,
        create: Callable[[], StateMachine],
        arguments: dict[str, Any],
        own: OwnFile | None = None,
        *,
        widens_monitor: bool = False,
    ) -> None:
        self.replica: Runtime
        self._create = create
        self._arguments = arguments
        self._member: _ReadyReplica
        self._stopping = asyncio.Event()
        self._upkeep = Upkeep(own)
        self._widens_monitor = widens_monitor

    async def start(self) -> None:
        machine = instantiate(self._create)
        if not await asyncio.to_thread(os.path.exists, self._arguments["data_dir"]):
            _log.info("%(data_dir)s does not exist, so this member starts without data", self._arguments)
        arguments = self._arguments | self._upkeep.origin
        self._member = member = _ReadyReplica(
            machine, self._upkeep.describe, self._widens_monitor, **arguments
        )
        starting, stopping = asyncio.create_task(member.start()), asyncio.create_task(self._stopping.wait())
        await asyncio.wait([starting, stopping], return_when=asyncio.FIRST_COMPLETED)
        stopping.cancel()
        if not starting.done():
            await member.close()  # This makes `start` raise `Stopped`.
        await starting
        self.replica = member.local.started()
        self._upkeep.start(member.local.frontend)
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
        self._upkeep.stop()
        await self._member.close()
