"""The commands of `oarlock replica` that create, run and change a cluster of ready members."""

import os
from collections.abc import Awaitable, Callable, Mapping
from pathlib import Path
from typing import TYPE_CHECKING, Any

import click

from oarlock.cli.failure import READY_MEMBER, Failure, explained, set_hints
from oarlock.cli.flags import command
from oarlock.cli.options import Decorator, json_option
from oarlock.cli.replica.build_options import build_argument, build_options
from oarlock.cli.runners import run_async
from oarlock.errors import IncompatibleCode, OarlockError, OutcomeUnknown, RequestTimeout, UsageError

if TYPE_CHECKING:
    from oarlock.library.config_files import MemberFile
    from oarlock.library.remote.client import RemoteAccess
    from oarlock.library.remote.endpoints import Endpoints


FILE = click.Path(dir_okay=False, path_type=Path)
DIRECTORY = click.Path(file_okay=False, path_type=Path)
_EXISTING = click.Path(exists=True, file_okay=False, path_type=Path)
_CHANGE_SECONDS = 30.0
_admin_file = click.option("--config", type=FILE, help="admin.toml. [OARLOCK_CLUSTER]")
_days = click.option(
    "--days", type=click.IntRange(1, 36500), default=825, show_default=True, help="Lifetime of certificates."
)


def timeout_option(seconds: float) -> Decorator:
    kind = click.FloatRange(0, min_open=True)
    return click.option("--timeout", type=kind, default=seconds, show_default=True, help="Seconds.")


def note_target(target: object) -> None:
    """Record whether `find_endpoints(target)` falls back on the default address."""
    from oarlock.library.remote.settings import target_in_environment

    set_hints(READY_MEMBER if target is None and not target_in_environment() else None)


def with_cluster[T](endpoints: Endpoints, timeout: float, use: Callable[[RemoteAccess], Awaitable[T]]) -> T:
    """Connect without the state machine's class, make requests, and disconnect."""
    import asyncio

    from oarlock.library.remote.client import RemoteAccess, RemoteClient
    from oarlock.library.remote.interface import Interface
    from oarlock.machine import StateMachine

    machine = StateMachine()
    access = RemoteAccess(Interface(machine), endpoints, timeout)

    async def main() -> T:
        async with RemoteClient(access, machine, timeout):
            return await use(access)

    try:
        return asyncio.run(main())
    except (RequestTimeout, OutcomeUnknown) as error:
        raise Failure(f"{error}; run `oarlock replica status` to find the reason") from None


@command("init")
@click.argument("directory", type=DIRECTORY)
@click.argument("hosts", nargs=-1, required=True, metavar="NAME=HOST[:PORT]...")
@_days
def _init(directory: Path, hosts: tuple[str, ...], days: int) -> None:
    """Write the files of a new cluster, with TLS and tokens.

    A member accepts clients on PORT (7101), its peers on PORT-100, and serves health checks and metrics on
    PORT+100 of loopback. Members on the same host get successive ports. No file is ever overwritten.

    \b
      oarlock replica init cluster a=10.0.0.1 b=10.0.0.2 c=10.0.0.3
    """
    from oarlock.ready import files

    if "=" in directory.name:
        raise UsageError(f"name a directory first: oarlock replica init cluster {directory} …")
    addresses = files.parse_hosts(hosts)
    files.create(directory, addresses, days)
    for name, address in addresses.items():
        _explain_start(directory / f"{name}.toml", address.host)
    click.echo(
        f"Applications connect with {directory / files.CLIENT}, operators with {directory / files.ADMIN}."
    )
    click.echo(f"Copy {directory / files.AUTHORITY} to no host, but keep it: it adds and renews members.")


def _explain_start(path: Path, host: str) -> None:
    from oarlock.host.addresses import is_loopback

    how = f"Start {path.stem} with" if is_loopback(host) else f"Copy {path} to {host}, and run there"
    click.echo(f"{how}: oarlock replica serve --config {path}")


skip_authentication_option = click.option(
    "--unsafe-skip-peer-authentication",
    is_flag=True,
    help="Let anyone who can connect to the peer port read and change all data, also beyond loopback.",
)


@command("serve", short_help="Run a member with locks and queues, or with your class.")
@click.argument("machine", required=False, metavar="[MODULE:CLASS]")
@click.option("--config", type=FILE, help="The member's file from `oarlock replica init`.")
@click.option("--data-dir", type=DIRECTORY, help="[NAME.data beside the file, or ./oarlock.data]")
@click.option(
    "--monitor", metavar="URL", help="Where to serve probes and metrics, instead of the file's monitor."
)
@click.option("--log-level", type=click.Choice(["debug", "info", "warning", "error"]), default="info")
@click.option(
    "--unsafe-skip-bootstrap-check", is_flag=True, help="See Replica. May lose acknowledged writes."
)
@skip_authentication_option
@build_options
def _serve(
    machine: str | None, config: Path | None, data_dir: Path | None, log_level: str, **more: Any
) -> int:
    """Run a member, until SIGTERM or Ctrl-C.

    The member has locks and named structures, or locks and the state machine MODULE:CLASS. Without --config,
    it is a cluster of one on 127.0.0.1:7101, open to every process on this machine.

    The file may also set machine, election_timeout, heartbeat_interval, priority, auto_upgrade and
    auto_replace. New certificates and tokens in the file take effect without a restart. If a new
    file does not work, the member keeps the previous one, and `oarlock replica status` says why.
    """
    from oarlock.ready.member import run
    from oarlock.server.transient_errors import is_transient

    more["build"] = build_argument(more["build"], no_build=more.pop("no_build"))
    try:
        return run(config, machine, data_dir, log_level.upper(), **more)
    except OarlockError as error:
        if isinstance(error, IncompatibleCode):
            error.add_note("check that MODULE:CLASS is the same as in earlier starts, and on all members")
        if is_transient(error):
            raise Failure(explained(error), 1) from None
        raise


@command("status", short_help="Show the members, and diagnose what is wrong.")
@click.argument("data_dir", required=False, type=_EXISTING)
@_admin_file
@timeout_option(2)
@json_option
def _status(data_dir: Path | None, config: Path | None, timeout: float, write_out: str) -> int:
    """Show the members, and what is wrong, as `oarlock doctor` does.

    With DATA_DIR, ask only the member that is running in it, such as a Replica in your own program.
    """
    from oarlock.cli.replica.running_member import show_status
    from oarlock.cli.tools.doctor import report
    from oarlock.ready.statuses import gather_statuses

    if data_dir is not None:
        _refuse_both(config)
        return show_status(data_dir, write_out)
    note_target(config)
    return report(run_async(gather_statuses(config, timeout)), write_out)


def _refuse_both(config: Path | None) -> None:
    if config is not None:
        raise UsageError("give either DATA_DIR or --config admin.toml")


@command("add")
@click.argument("host", metavar="NAME=HOST[:PORT]")
@_admin_file
@_days
def _add(host: str, config: Path | None, days: int) -> None:
    """Add a member, and write its file.

    admin.toml has to be in the directory that `init` wrote. The member votes once it has caught up.
    """
    from oarlock.library.remote.settings import find_endpoints
    from oarlock.ready.membership import add_host

    if (admin := _admin_path(config)) is None:
        raise UsageError("`add` needs the directory that `init` wrote: give --config DIRECTORY/admin.toml")
    path, address, changed = with_cluster(
        find_endpoints(admin), _CHANGE_SECONDS, lambda access: add_host(access, admin, host, days)
    )
    _explain_start(path, address)
    _explain_changes(changed)


def _admin_path(config: Path | None) -> Path | None:
    """Return the path of admin.toml; None if the environment has its content. Raises `UsageError`."""
    from oarlock.library.remote.settings import is_content

    if config is not None:
        return config
    if not (variable := os.environ.get("OARLOCK_CLUSTER")):
        raise UsageError("give --config admin.toml, or set OARLOCK_CLUSTER")
    return None if is_content(variable) else Path(variable)


def _explain_changes(paths: list[Path]) -> None:
    if paths:
        click.echo(
            f"Updated the peers in {', '.join(map(str, paths))}. Members update their own copies, unless "
            "those are read-only."
        )


@command("remove")
@click.argument("name", nargs=-1, required=True, metavar="[DATA_DIR] NAME")
@_admin_file
def _remove(name: tuple[str, ...], config: Path | None) -> None:
    """Remove a member permanently.

    For Replicas in your own program, give the DATA_DIR of any running member. For ready members, give
    --config, so that their files are updated, too.
    """
    from oarlock.cli.replica.running_member import remove_member
    from oarlock.library.remote.settings import find_endpoints
    from oarlock.ready.membership import remove_host

    *directories, member = name
    if len(directories) > 1:
        raise UsageError("remove one member at a time: oarlock replica remove DATA_DIR NAME")
    if directories:
        _refuse_both(config)
        return remove_member(Path(directories[0]), member)
    if config is None and not os.environ.get("OARLOCK_CLUSTER"):
        raise UsageError("give DATA_DIR before the name, or --config admin.toml, or set OARLOCK_CLUSTER")
    admin = _admin_path(config)
    changed = with_cluster(
        find_endpoints(admin), _CHANGE_SECONDS, lambda access: remove_host(access, admin, member)
    )
    click.echo(
        f"{member} was removed. Delete its file on its host: the certificate and the tokens stay valid."
    )
    _explain_changes(changed)


@command("renew")
@click.argument("directory", type=DIRECTORY)
@_days
@click.option("--force", is_flag=True, help="Renew the files whatever their tokens are, and ask no member.")
@timeout_option(2)
def _renew(directory: Path, days: int, force: bool, timeout: float) -> None:
    """Renew the certificates in the members' files in DIRECTORY.

    The files also have the tokens, so an outdated one would undo a rotation on its host. This refuses a file
    with a token that the running members reject, or, if none answers, files whose tokens differ.
    """
    from oarlock.ready.files import renew, unaccepted_clients
    from oarlock.ready.revocations import check_tokens

    def check(files: Mapping[Path, MemberFile]) -> None:
        if not force and not run_async(check_tokens(directory, files, timeout)):
            click.echo(
                "Warning: no member answers. Before you copy a file, check that it has its host's tokens.",
                err=True,
            )

    click.echo(f"Renewed for {days} days: {', '.join(map(str, renew(directory, days, check)))}.")
    click.echo("Copy each file to its host. Members need no restart, and clients keep their files.")
    for client, member in unaccepted_clients(directory):
        click.echo(f"Warning: {member} lacks the token of {client}, so it locks that client out.", err=True)


COMMANDS = (_init, _serve, _status, _add, _remove, _renew)
