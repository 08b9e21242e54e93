"""`oarlock replica`: calls, backs up, restores and upgrades a member that runs as an `oarlock.Replica`."""

from __future__ import annotations

import re
from itertools import islice
from pathlib import Path

import click

from oarlock.cli.flags import group
from oarlock.errors import CommandFailed, OarlockError, StorageError, UsageError

_data_dir = click.argument("data_dir", type=click.Path(exists=True, file_okay=False, path_type=Path))
_timeout = click.option(
    "--timeout", type=click.FloatRange(0, min_open=True), default=3600, show_default=True, help="Seconds."
)


@group("replica")
def replica_command() -> None:
    """Call, back up, restore and upgrade a Replica embedded in an application.

    All subcommands except "call" must run on the member's machine, as a user who may write to its data
    directory.
    """


@replica_command.command("call", context_settings={"ignore_unknown_options": True})
@click.argument("method")
@click.argument("arguments", nargs=-1)
@click.option(
    "--endpoints",
    required=True,
    envvar="OARLOCK_REPLICA_ENDPOINTS",
    show_envvar=True,
    help="The members' serve URLs, separated by commas.",
)
@click.option(
    "--token-file", envvar="OARLOCK_REPLICA_TOKEN_FILE", show_envvar=True, help="A file with the token."
)
@click.option("--cacert", default="", help="The certificate authorities that verify the members.")
@click.option("--cert", default="", help="The client certificate, for mutual TLS.")
@click.option("--key", default="", help="The client certificate's private key.")
@click.option(
    "--timeout", type=click.FloatRange(0, min_open=True), default=5, show_default=True, help="Seconds."
)
def _call(
    method: str,
    arguments: tuple[str, ...],
    endpoints: str,
    token_file: str | None,
    cacert: str,
    cert: str,
    key: str,
    timeout: float,
) -> None:
    """Call a command or query on Replicas that were started with serve=…, and print the result as JSON.

    METHOD is a method name such as "add", or a dotted name such as "stock.set" for a nested state machine.
    Each argument is JSON, or NAME=JSON. Plain text that is not JSON counts as a string. A command runs
    exactly once, even across a failover.

    \b
      oarlock replica call stock.set oar 5 ttl=60 --endpoints http://127.0.0.1:7101
    """
    import asyncio

    from oarlock.library.remote.client import connect
    from oarlock.machine import StateMachine
    from oarlock.tls import Certificates

    args, kwargs = [], {}
    for argument in arguments:
        if argument.startswith("--"):
            raise click.NoSuchOption(argument)
        if named := re.fullmatch(r"([^\W\d]\w*)=(.*)", argument, re.DOTALL):
            kwargs[named[1]] = _as_json(named[2])
        else:
            args.append(_as_json(argument))
    tls = Certificates(trusted_ca_file=cacert, cert_file=cert, key_file=key)
    client = connect(StateMachine, endpoints, tls=tls, token_file=token_file, request_timeout=timeout)

    async def call() -> str:
        async with client:
            try:
                return await client._access.call_with_json(method, args, kwargs)
            except OarlockError:
                raise
            except Exception as error:  # raised by a query
                raise CommandFailed(f"{type(error).__name__}: {error}") from None

    click.echo(asyncio.run(call()))


def _as_json(text: str) -> bytes:
    import json

    try:
        json.loads(text)
    except (ValueError, RecursionError) as error:
        if text.lstrip().startswith(("{", "[", '"')):
            raise UsageError(f"the argument {text!r:.100} is not valid JSON: {error}") from None
        text = json.dumps(text)
    return text.encode(errors="replace")


@replica_command.command("snapshot")
@_data_dir
@_timeout
def _snapshot(data_dir: Path, timeout: float) -> None:
    """Make the member that is running in DATA_DIR write a snapshot."""
    from oarlock.library.member.admin_requests import send_request

    click.echo(f"The member has a snapshot up to index {send_request(data_dir, 'snapshot', timeout)}.")


@replica_command.command("backup")
@_data_dir
@click.argument("file", type=click.Path(dir_okay=False, path_type=Path))
@_timeout
def _backup(data_dir: Path, file: Path, timeout: float) -> None:
    """Write the state of the member in DATA_DIR to FILE.

    If the member is running, the backup includes every command acknowledged so far. If the member was stopped
    cleanly, the backup includes every command that the member had applied.
    """
    from oarlock.library.backups import check_target, read_backup, write_backup
    from oarlock.library.consistency.replay import newest_snapshot, read_log
    from oarlock.library.member.admin_requests import is_running, send_request

    check_target(file)
    if is_running(data_dir):
        send_request(data_dir, "snapshot", timeout)
    else:
        log = read_log(data_dir)
        if not log.snapshot_index or any(log.commands(after=log.snapshot_index)):
            raise UsageError(f"{data_dir}: no snapshot has all its commands: start the member, and try again")
    snapshot, chunks = read_backup(newest_snapshot(data_dir))
    write_backup(file, snapshot, chunks)
    click.echo(f"{file} has the state up to index {snapshot.index}.")


@replica_command.command("restore")
@click.argument("file", type=click.Path(exists=True, dir_okay=False, path_type=Path))
@click.argument("data_dir", type=click.Path(file_okay=False, path_type=Path))
@click.option("--name", required=True, help="The name of this member.")
@click.option("--initial-cluster", required=True, help="All members, as a=http://host:port,b=…")
@click.option("--token", default="oarlock", show_default=True, help="The token that the program uses.")
def _restore(file: Path, data_dir: Path, name: str, initial_cluster: str, token: str) -> None:
    """Create DATA_DIR for one member of a new cluster, with the state in the backup FILE."""
    from oarlock.library.restore import restore

    index = restore(file, data_dir, name=name, initial_cluster=initial_cluster, token=token)
    click.echo(f"{data_dir} has the state up to index {index}. Restore the others, then start them all.")


@replica_command.command("upgrade")
@_data_dir
def _upgrade(data_dir: Path) -> None:
    """Switch the cluster to the state machine version that the member in DATA_DIR runs.

    The version switch cannot be undone.
    """
    from oarlock.library.member.admin_requests import send_request

    click.echo(f"The cluster is at version {send_request(data_dir, 'upgrade', 60.0)}.")


def show_backup(file: Path) -> bool:
    """Describe a backup of a `Replica` for `oarlock inspect`. Return False for any other kind of file."""
    from oarlock.library.backups import read_backup

    try:
        snapshot, chunks = read_backup(file)
    except StorageError:
        return False
    size = sum(map(len, chunks))
    click.echo(
        f"{file}: a snapshot, or a backup of a Replica, with {size} bytes up to index {snapshot.index}"
    )
    return True


def show_commands(data_dir: Path, first: int | None, limit: int) -> None:
    """List the commands in the Raft log of a `Replica`, for `oarlock inspect`.

    The list starts at index `first`, or shows the latest commands if `first` is None.
    """
    from oarlock.library.consistency.replay import is_call, listing, read_log

    log = read_log(data_dir)
    if not any(map(is_call, islice(log.commands(), 1))):
        return  # the log has no commands, or belongs to a server
    commands = list(log.commands(after=(first or 1) - 1))
    shown = commands[max(len(commands) - limit, 0) :] if first is None else commands[:limit]
    click.echo(f"Its snapshot ends at index {log.snapshot_index}. {len(shown)} of {len(commands)} commands:")
    for line in listing(log, shown):
        click.echo(f"  {line}")
