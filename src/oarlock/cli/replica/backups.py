"""`oarlock replica backup` and `restore`, and the description of a backup."""

import json
import os
import shutil
import sys
from collections.abc import Callable, Iterable
from contextlib import redirect_stdout, suppress
from datetime import datetime
from functools import partial
from itertools import count, takewhile
from pathlib import Path
from tempfile import TemporaryDirectory
from typing import TYPE_CHECKING, BinaryIO

import click

from oarlock.cli.flags import PathOrUrl, command
from oarlock.cli.replica.cluster import DIRECTORY, FILE, timeout_option, with_cluster
from oarlock.cli.runners import interruptible
from oarlock.errors import OarlockError, StorageError, UsageError

if TYPE_CHECKING:
    from oarlock.library.backup_file import Describe
    from oarlock.library.remote.client import RemoteAccess
    from oarlock.raft.types import Configuration, Snapshot

Write = Callable[["Snapshot", Iterable[bytes], "Describe"], None]
"""Delivers a state, given its metadata, its data and its label. Every source ends in such a function."""

_CONNECT_SECONDS = 30.0
_EXISTING = click.Path(exists=True, file_okay=False, path_type=Path)


@command("backup", short_help="Write the state of a cluster to a file.")
@click.argument("data_dir", nargs=-1, type=_EXISTING, metavar="[DATA_DIR]")
@click.argument("file", type=click.Path(dir_okay=False, readable=False, allow_dash=True))
@click.option("--config", type=FILE, help="admin.toml, instead of DATA_DIR. [OARLOCK_CLUSTER]")
@click.option("--until", metavar="POINT", help="Write the state at this earlier index, marker or time.")
@click.option("--machine", metavar="MODULE:CLASS", help="For --until: your class, unless it is a database.")
@click.option("--sqlite", is_flag=True, help="Write the tables of a SqliteMachine as a plain SQLite file.")
@timeout_option(3600)
def _backup(
    data_dir: tuple[Path, ...],
    file: str,
    config: Path | None,
    until: str | None,
    machine: str | None,
    sqlite: bool,
    timeout: float,
) -> None:
    """Write the state of a cluster, or of the member in DATA_DIR, to FILE.

    If the member is running, the backup includes every command acknowledged so far. If the member was stopped
    cleanly, or has no leader, the backup includes every command that the member had applied. If FILE is -,
    the backup goes to standard output.

    To take back a mistake, find its index with `oarlock inspect DATA_DIR`, and give the index before it as
    --until. This needs DATA_DIR, whose member may be running or not.
    """
    from oarlock.library.remote.settings import find_endpoints

    if until is not None and not data_dir:
        raise UsageError("--until reads a member's own files: run this on its host, and give its DATA_DIR")
    if machine and until is None:
        raise UsageError("--machine is only for --until")
    if len(data_dir) + bool(config) > 1 or not (data_dir or config or os.environ.get("OARLOCK_CLUSTER")):
        raise UsageError("give either one DATA_DIR or --config admin.toml, and the FILE to write")
    is_piped = _is_standard_output(file)
    write = _to_stream(sys.stdout.buffer, sqlite) if is_piped else _to_file(file, sqlite)
    with interruptible(), redirect_stdout(sys.stderr if is_piped else sys.stdout):
        if until is not None:
            from oarlock.cli.replica.past import MemberPast

            past = MemberPast(data_dir[0], machine)
            past.back_up(write, index := past.index_of(until))
        elif data_dir:
            index = _copy_backup(data_dir[0], write, timeout)
        else:
            fetch = partial(_fetch_backup, write, timeout)
            index = with_cluster(find_endpoints(config), min(timeout, _CONNECT_SECONDS), fetch)
        click.echo(f"{'The backup' if is_piped else file} has the state up to index {index}.")


def _is_standard_output(file: str) -> bool:
    with suppress(OSError, ValueError):
        return file == "-" or os.path.samestat(os.stat(file), os.fstat(sys.stdout.fileno()))
    return False


def _to_stream(stream: BinaryIO, is_plain: bool) -> Write:
    from oarlock.library.backup_file import stream_backup

    def write_plain(snapshot: Snapshot, chunks: Iterable[bytes], describe: Describe) -> None:
        with TemporaryDirectory() as directory:
            _to_database(path := Path(directory, "copy.db"))(snapshot, chunks, describe)
            with path.open("rb") as file:
                shutil.copyfileobj(file, stream)

    if stream.isatty():
        raise UsageError("a terminal would garble the backup: redirect it, and run ssh or kubectl without -t")
    return write_plain if is_plain else partial(stream_backup, stream.write)


def _to_file(file: str, is_plain: bool) -> Write:
    from oarlock.library.backup_file import check_target, write_backup

    if "://" in file:
        raise UsageError("FILE cannot be a URL: give -, and pipe the backup into a program that uploads it")
    check_target(Path(file))
    return _to_database(Path(file)) if is_plain else partial(write_backup, Path(file))


def _to_database(path: Path) -> Write:
    from oarlock.sqlite.plain.exporting import check_unused, export

    check_unused(path)
    return lambda snapshot, chunks, describe: export(chunks, path)


async def _fetch_backup(write: Write, timeout: float, access: RemoteAccess) -> int:
    import asyncio

    from oarlock.decoders import msgpack_decoder
    from oarlock.library.backup_file import new_label
    from oarlock.library.remote.messages import GetStatus, ReadBackup
    from oarlock.raft.types import Snapshot

    async def read(piece: int) -> bytes:
        seconds = min(timeout, _CONNECT_SECONDS) if piece else timeout
        return await access.ask(partial(ReadBackup, piece), seconds, repeat=True)

    snapshot = msgpack_decoder(Snapshot).decode(await read(0))
    pieces = (asyncio.run_coroutine_threadsafe(read(piece), access.loop()).result() for piece in count(1))
    machine = json.loads(await access.ask(GetStatus, timeout, repeat=True))["machine"]
    build = (machine.get("build") or {}).get("in_force", "")
    omitted = machine["snapshot_problem"] if machine.get("omits_state") else ""
    await asyncio.to_thread(write, snapshot, takewhile(bool, pieces), partial(new_label, build, omitted))
    for text in machine["warnings"]:
        click.echo(f"Warning: {text}", err=True)
    return snapshot.index


def _request_file(data_dir: Path, timeout: float) -> Path | None:
    """Have a running member write its state. Return the file, or None if that is its newest snapshot."""
    from oarlock.library.backup_file import INCOMPLETE
    from oarlock.library.member.admin_requests import send_request

    path, has_leader = None, True
    try:
        send_request(data_dir, "snapshot", timeout)
    except OarlockError as refusal:
        try:
            send_request(data_dir, "salvage", timeout)
            has_leader = False
        except OarlockError:
            try:
                path, has_leader = data_dir / INCOMPLETE, bool(send_request(data_dir, "incomplete", timeout))
            except OarlockError:
                raise refusal from None
    if not has_leader:
        click.echo("Warning: this member has no leader, so other members may have later commands", err=True)
    return path


def _copy_backup(data_dir: Path, write: Write, timeout: float) -> int:
    from oarlock.library.backup_file import BackupFile, new_label
    from oarlock.library.member.admin_requests import is_running, response_to
    from oarlock.library.past.past import Past
    from oarlock.library.past.replay import newest_snapshot

    def write_and_warn(snapshot: Snapshot, chunks: Iterable[bytes], describe: Describe) -> None:
        write(snapshot, chunks, describe)
        if len(snapshot.configuration.members) > 1:  # The others may have gone on without this one.
            click.echo("Warning: this member is stopped, so other members may have later commands", err=True)

    build = path = None
    deliver: Write = write_and_warn
    if is_running(data_dir):
        deliver = write
        path = _request_file(data_dir, timeout)
        build = response_to(data_dir, "build", timeout)
        warn_of(data_dir, "omissions", timeout)
    elif not Past(data_dir).is_all_in_snapshot():
        from oarlock.cli.replica.past import MemberPast

        if (index := MemberPast(data_dir, None).back_up_latest(deliver)) is None:
            raise UsageError(f"{data_dir}: no snapshot has all its commands: start the member, and try again")
        return index
    source = BackupFile.at(path or newest_snapshot(data_dir))
    deliver(source.snapshot, source.chunks(), partial(new_label, build, source.label.omitted))
    return source.snapshot.index


@command("restore", short_help="Create a member's data directory from a backup.")
@click.argument("file", type=PathOrUrl(exists=True, path_type=Path))
@click.argument("data_dir", type=DIRECTORY, required=False)
@click.option("--config", type=FILE, help="The member's file, with defaults for DATA_DIR and all options.")
@click.option("--name", help="The name of this member.")
@click.option("--initial-cluster", help="All members, as a=http://host:port,b=…")
@click.option("--token", help="The cluster token that the program uses. [oarlock]")
@click.option(
    "--machine", metavar="MODULE:CLASS", help="Your class, for a shipped log or a plain SQLite file."
)
@click.option("--until", metavar="TIME", help="For a location: stop at this time or log index.")
@click.option("--accept-loss", is_flag=True, help="Restore it although it is known to lack data.")
def _restore(
    file: Path | str,
    data_dir: Path | None,
    config: Path | None,
    name: str | None,
    initial_cluster: str | None,
    token: str | None,
    machine: str | None,
    until: str | None,
    accept_loss: bool,
) -> None:
    """Create DATA_DIR for one member of a new cluster, from the backup FILE, which may be a URL.

    If FILE is the location of scheduled backups, the member gets the newest one, and the log that was shipped
    since. The log of a class of objects needs that class in --machine.

    FILE can also be a plain SQLite file with the tables of the class in --machine. It is only read.
    """
    from oarlock.library.backup.restore import open_location, plain_database, restore, restore_location
    from oarlock.library.backup.store import open_backup
    from oarlock.library.config_files import MemberFile, data_path, read_file
    from oarlock.library.identity import BootstrapArguments, initial_members
    from oarlock.library.named.state.structures import Structures
    from oarlock.ready.member import instantiate, load_machine
    from oarlock.ready.revocations import check_hosts

    is_plain, store, point = plain_database(file) is not None, open_location(file), _point(until)
    check: Callable[[Configuration], None] = lambda saved: None  # noqa: E731
    if config is not None:
        own = read_file(config, MemberFile)
        data_dir, name = data_dir or data_path(own.data_dir, config.parent), name or own.name
        machine = machine or own.machine
        if not (initial_cluster or is_plain):
            check = partial(check_hosts, config, own)
            if store is None or not own.initial_cluster:
                newest = store and store.catalog().newest()
                backup = store.open(newest.name) if store and newest else open_backup(file)
                check(backup.snapshot.configuration)
        initial_cluster, token = initial_cluster or own.initial_cluster, token or own.cluster_token
    if data_dir is None or name is None or initial_cluster is None:
        raise UsageError("give --config with the member's file, or DATA_DIR, --name and --initial-cluster")
    token = "oarlock" if token is None else token
    with interruptible():
        instance = instantiate(load_machine(machine)) if machine and (is_plain or store) else None
        if store is None:
            index = restore(
                file,
                data_dir,
                name=name,
                initial_cluster=initial_cluster,
                cluster_token=token,
                machine=instance,
                until=point,
                accept_loss=accept_loss,
            )
            content = f"the rows of {file}" if is_plain else f"the state up to index {index}"
        else:
            origin = BootstrapArguments.of(name, token, initial_cluster, None, None)
            instance = Structures() if instance is None else instance
            reached = restore_location(
                store, data_dir, origin, instance, point, accept_loss=accept_loss, check=check
            )
            content = reached.summary
            if reached.loss:
                click.echo(f"Warning: {reached.loss}", err=True)
    if len(initial_members(initial_cluster, token)) > 1:
        advice = "Restore the others, then start them all."
    else:
        advice = (
            "Start this member, and let any others join it with empty directories. "
            "Do not restore them: each would become a cluster of its own."
        )
    click.echo(f"{data_dir} has {content}. {advice}")


def _point(text: str | None) -> int | datetime | None:
    from oarlock.library.past.points import Marker, parse_point

    point = None if text is None else parse_point(text)
    if isinstance(point, Marker):
        raise UsageError(f"--until takes no marker here: give its index, {point.log_index}, or a time")
    return point


def warn_of(data_dir: Path, request: str, timeout: float) -> None:
    """Ask the member a question, and print its objection, if any."""
    from oarlock.library.member.admin_requests import send_request

    try:
        send_request(data_dir, request, timeout)
    except OarlockError as error:
        click.echo(f"Warning: {error}", err=True)


def show_backup(file: Path | str, *, as_json: bool = False) -> bool:
    """Verify and describe a backup of a `Replica`. Return False for a local file of another kind."""
    from oarlock.library.backup.sites import Site
    from oarlock.library.backup.store import open_backup
    from oarlock.runtime.status import hexadecimal, moment

    try:
        backup = open_backup(file)
    except StorageError:
        if isinstance(file, str):
            raise
        return False
    backup.verify()
    size, index, label = backup.footer.stored.size, backup.snapshot.index, backup.footer.label
    configuration = backup.snapshot.configuration
    history, members = (
        hexadecimal(configuration.history),
        sorted(each.label for each in configuration.members),
    )
    date, build = (None, None) if label is None else (moment(label.date), label.build)
    token, urls = Site.of_backup(backup.footer)
    omitted = backup.label.omitted
    if as_json:
        cluster = {
            "history": history,
            "members": members,
            "clusterToken": token or None,
            "urls": sorted(urls),
        }
        facts = {"index": index, "totalSize": size, "date": date, "build": build, **cluster}
        if omitted:
            facts["incomplete"] = omitted
        click.echo(json.dumps(facts))
        return True
    click.echo(f"{backup.name}: a snapshot, or a backup of a Replica, with {size} bytes up to index {index}")
    click.echo(f"Date: {date or 'not recorded'}")
    click.echo(f"Cluster: history {history or 'not recorded'}, with the members {', '.join(members)}")
    click.echo(f"Build: {'not recorded' if build is None else build or 'none'}")
    click.echo(f"Cluster token: {token or 'not recorded'}")
    click.echo(f"Addresses: {', '.join(sorted(urls)) or 'not recorded'}")
    if omitted:
        click.echo(f"Incomplete: {omitted}")
    return True


COMMANDS = (_backup, _restore)
