"""`oarlock inspect`: shows what a data directory or a backup contains, without changing it."""

import mmap
import struct
from contextlib import suppress
from itertools import islice
from pathlib import Path
from typing import TYPE_CHECKING, Any, cast

import click

from oarlock.cli.flags import PathOrUrl, command
from oarlock.cli.quoting import quoted
from oarlock.errors import StorageError
from oarlock.host.extras import require_etcd

if TYPE_CHECKING:
    from oarlock.node.force_new_cluster import RecoveredMember

_revision = struct.Struct(">QxQ")
_READ_BYTES = 4096
_ATTEMPTS = 5
_NUMBERS = frozenset({b"consistent_index", b"term", b"authRevision"})
"""The metadata keys in a backup whose values are 64-bit numbers."""


@command("inspect")
@click.argument("path", type=PathOrUrl(exists=True, path_type=Path))
@click.option("--bucket", help="Print this bucket of a backup, such as key, lease, authUsers or meta.")
@click.option(
    "--limit",
    type=click.IntRange(0),
    default=100,
    show_default=True,
    help="Maximum number of entries to print.",
)
@click.option(
    "--from", "first", metavar="POINT", help="List a Replica's commands from this point, not the tail."
)
@click.option("--until", metavar="POINT", help="List the commands up to this point.")
@click.option(
    "--command", "patterns", multiple=True, metavar="NAME", help="List only this command. NAME may contain *."
)
@click.option("--all", "has_bookkeeping", is_flag=True, help="Also list the commands of sessions and locks.")
@click.option("--summary", is_flag=True, help="Count the calls of each command, instead of listing them.")
@click.option("--state", metavar="POINT", help="Print the state at this point.")
@click.option("--outcomes", is_flag=True, help="Run the commands again, and show their results or errors.")
@click.option("--machine", metavar="MODULE:CLASS", help="The member's class. Implies --outcomes.")
def inspect_command(
    path: Path | str,
    bucket: str | None,
    summary: bool,
    state: str | None,
    outcomes: bool,
    machine: str | None,
    **selected: Any,
) -> None:
    """Show what PATH contains, without changing it.

    PATH is the data directory of a member, which may be running, or an Oarlock or etcd backup. For a Replica
    or a ready member, the commands in its log and its archive are listed. A POINT is an index, a marker such
    as 1234:5c0e77a1, or a time. The backup of a Replica may also be given as a URL.

    \b
      oarlock inspect data --summary
      oarlock inspect data --from "2026-03-02 14:05 UTC"
      oarlock inspect data --command clear --machine shop:Shop
      oarlock inspect data --state 1233 --machine shop:Shop
    """
    from oarlock.cli.replica.backups import show_backup

    if isinstance(path, str):
        show_backup(path)
        return None
    etcd, limit = path / "member" / "snap" / "db", selected["limit"]
    if path.is_dir() and not etcd.exists():
        from oarlock.cli.replica.past import MemberPast

        _show_member(path)
        past = MemberPast(path, machine)
        if state is not None:
            past.show_state(past.index_of(state))
        elif past.is_replica():
            past.show_reach()
            if summary:
                past.show_summary(past.select(**selected))
            else:
                past.show_commands(past.select(**selected), with_outcomes=outcomes or bool(machine))
        return None
    if summary or state or outcomes or machine or selected["until"] or selected["patterns"]:
        raise click.UsageError(f"{path} has no log of a Replica: give the data directory of a member")
    file = etcd if path.is_dir() else path
    if show_backup(file):
        return None
    require_etcd(f"{file} is not an intact backup of a Replica. Reading a file of the etcd server")
    from oarlock.server.kv.bbolt import Database

    with file.open("rb") as opened:
        is_database = Database.recognizes(opened.read(_READ_BYTES))
    if not is_database:
        return _show_old_backup(file)
    with file.open("rb") as opened, mmap.mmap(opened.fileno(), 0, access=mmap.ACCESS_READ) as data:
        database = Database(cast(bytes, data))
        names = [name.decode(errors="replace") for name in database.buckets()]
        if bucket is None:
            click.echo(f"{file}: an etcd database. Buckets (see --bucket):")
            for name in names:
                click.echo(f"  {name}: {sum(1 for _ in database.items(name.encode()))} entries")
        elif bucket not in names:
            raise click.UsageError(f"{file} has no bucket {bucket!r}, only {', '.join(names)}")
        else:
            damaged = 0
            for key, value in islice(database.items(bucket.encode()), limit):
                line, is_intact = _entry(bucket, key, value)
                click.echo(line)
                damaged += not is_intact
            if damaged:
                raise click.ClickException(f"{file} is damaged: {damaged} of these records cannot be decoded")


def _entry(bucket: str, key: bytes, value: bytes) -> tuple[str, bool]:
    """Return a one-line description of a bucket entry, and whether the entry is intact."""
    if bucket == "key" and len(key) >= _revision.size:
        from google.protobuf.message import DecodeError

        from oarlock.rpc.etcd_pb import kv_pb2

        main, sub = _revision.unpack_from(key)
        try:
            pair = kv_pb2.KeyValue.FromString(value)
        except DecodeError:
            return f"{main}.{sub} damaged: {quoted(value)}", False
        if len(key) > _revision.size:
            return f"{main}.{sub} delete {quoted(pair.key)}", True
        lease = f", lease {pair.lease:x}" if pair.lease else ""
        written = f"{quoted(pair.key)} {quoted(pair.value)}"
        return f"{main}.{sub} put {written} (version {pair.version}{lease})", True
    if key in _NUMBERS and len(value) == 8:
        return f"{quoted(key)} {int.from_bytes(value)}", True
    return f"{quoted(key)} {quoted(value)}", True


def _show_member(path: Path) -> None:
    from oarlock.cli.etcd.member import describe
    from oarlock.node.quarantine import quarantines
    from oarlock.runtime.status import moment
    from oarlock.storage import RealFiles

    for place, record in quarantines(RealFiles(), path).items():
        click.echo(f"In quarantine since {moment(record.since)}: {place}, because {record.reason}")
    member = _examine(path)
    describe(member)
    if member.given_up:
        click.echo(f"The member does not use this data: {member.given_up}")


def _examine(path: Path) -> RecoveredMember:
    """Describe a member without taking its lock, so that it may be running, or start meanwhile."""
    from oarlock.library.backup_file import ReadOnlyFiles
    from oarlock.node.force_new_cluster import examine
    from oarlock.storage.datadir import unusable

    # While a member writes or moves a file, the log can look damaged. Real damage looks the same again.
    for _ in range(_ATTEMPTS - 1):
        with suppress(StorageError, OSError):
            if not (member := examine(ReadOnlyFiles(), path)).given_up:
                return member
    try:
        return examine(ReadOnlyFiles(), path)
    except OSError as error:
        raise unusable(path, error) from None


def _show_old_backup(file: Path) -> None:
    from oarlock.cli.etcd.maintenance import temporary_store

    with temporary_store(file) as store:  # compat-data: 0.1
        click.echo(f"{file}: a backup of Oarlock 0.1 up to revision {store.revision}")
