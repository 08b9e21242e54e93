"""`oarlock alarm …`, `defrag`, `hashkv` and `snapshot …`: maintenance of the members' stores."""

import os
import shutil
import sys
from collections.abc import Iterator
from contextlib import closing, contextmanager
from pathlib import Path
from typing import TYPE_CHECKING, Any

import click

from oarlock.cli.etcd.connection import ask, call, run_client
from oarlock.cli.etcd.endpoint import cluster_option, query_all
from oarlock.cli.failure import BAD_ARGUMENTS, INTERRUPTED, Failure, exit_code
from oarlock.cli.flags import command, group
from oarlock.cli.options import client_options
from oarlock.cli.output import comma_rows, header_fields, human_bytes, json_line, lines, show, show_as, table
from oarlock.cli.streams import OutputError
from oarlock.host.temporary import temporary_directory
from oarlock.rpc.etcd_pb import rpc_pb2

if TYPE_CHECKING:
    from oarlock.client import Client
    from oarlock.server.kv import Store

_SNAPSHOT_FILE = click.Path(exists=True, dir_okay=False, path_type=Path)
REVISIONS_MAX = 1 << 60
"""Maximum --bump-revision. Revisions are 63-bit integers."""


@group("alarm")
def alarm_command() -> None:
    """List and clear alarms: NOSPACE (storage quota exceeded) and CORRUPT (a member's data has diverged)."""


@alarm_command.command("list")
@client_options()
def list_command(**options: Any) -> None:
    """List all alarms."""
    _print_alarms(ask(options, "Maintenance/Alarm"), options)


@alarm_command.command("disarm")
@client_options()
def disarm_command(**options: Any) -> None:
    """Clear all alarms, and print them."""

    async def disarm(client: Client) -> rpc_pb2.AlarmResponse:
        cleared = rpc_pb2.AlarmResponse()
        for alarm in (await call(client, "Maintenance/Alarm")).alarms:
            which = {"memberID": alarm.memberID, "alarm": alarm.alarm}
            clear = rpc_pb2.AlarmRequest.DEACTIVATE
            answer = await call(client, "Maintenance/Alarm", write=True, action=clear, **which)
            cleared.alarms.extend(answer.alarms)
        return cleared

    _print_alarms(run_client(disarm, options), options)


def _print_alarms(response: rpc_pb2.AlarmResponse, options: dict[str, Any]) -> None:
    alarms = [(alarm.memberID, rpc_pb2.AlarmType.Name(alarm.alarm)) for alarm in response.alarms]

    def fields() -> str:
        each = (f'"MemberID" : {member}\n"AlarmType" : {kind}\n' for member, kind in alarms)
        return lines([*header_fields(response.header), *each])

    simple = lines(f"memberID:{member} alarm:{kind} " for member, kind in alarms)
    show(options, response, simple, fields=fields)


@command("defrag")
@cluster_option
@client_options()
def defrag_command(cluster: bool, **options: Any) -> int:
    """Release unused disk space on the --endpoints, one at a time."""
    outcomes = query_all(lambda client: client.defragment(), cluster, options, concurrently=False)
    for endpoint, answer in outcomes:
        if answer is None:
            click.echo(f"Finished defragmenting etcd member[{endpoint}]")
        else:
            click.echo(f"Failed to defragment etcd member[{endpoint}] ({answer})", err=True)
    return 1 if any(error for _, error in outcomes) else 0


@command("hashkv")
@click.argument("file", type=_SNAPSHOT_FILE)
@click.option(
    "--rev", type=click.IntRange(min=0), default=0, help="Last revision to include, or 0 for the latest."
)
@client_options()
def hashkv_command(file: Path, rev: int, **options: Any) -> None:
    """Show the hash of the keys and history in a snapshot file, as `endpoint hashkv` does for a member.

    Also prints the last revision that the hash covers, and the compaction revision.
    """
    from oarlock.server.kv import KvError

    with temporary_store(file) as store:
        try:
            found = store.hash_history(rev)
        except KvError as error:
            raise Failure(f"{file}: {error}") from None
    numbers = found.hash, rev or found.revision, found.compact_revision
    row = [str(number) for number in numbers]
    names = ("hash", "hash revision", "compact revision")
    show_as(
        options,
        simple=comma_rows([row]),
        table=table(names, [row]),
        json=json_line(dict(zip(("hash", "hashRevision", "compactRevision"), numbers, strict=True))),
        fields=lines(f'"{name.capitalize()}" : {value}' for name, value in zip(names, row, strict=True)),
    )


@contextmanager
def temporary_store(file: Path) -> Iterator[Store]:
    """Load a snapshot file into a temporary store."""
    from oarlock.server.kv.file.from_backup import create_store

    with (
        temporary_directory("snapshot") as name,
        closing(create_store(file, Path(name))) as store,
    ):
        yield store


@group("snapshot")
def snapshot_command() -> None:
    """Save a snapshot of a cluster, inspect it, and restore a new cluster from it."""


@snapshot_command.command("save")
@click.argument("file", type=click.Path(dir_okay=False, allow_dash=True))
@client_options()
def save_command(file: str, **options: Any) -> None:
    """Save a snapshot of the cluster to FILE.

    The snapshot comes from the first endpoint that responds. If FILE is -, write to standard output.
    """
    if file == "-" and os.name == "nt":  # standard output has no path there
        with temporary_directory("snapshot") as directory, exit_code(INTERRUPTED):
            copy = Path(directory, "snapshot")
            run_client(lambda client: client.snapshot(copy), options)
            with copy.open("rb") as saved:
                shutil.copyfileobj(saved, sys.stdout.buffer)
        return click.echo("Snapshot saved at -", err=True)
    path = "/dev/stdout" if file == "-" else file
    to_output = os.path.exists(path) and os.path.samestat(os.stat(path), os.fstat(sys.stdout.fileno()))
    try:
        with exit_code(INTERRUPTED):
            run_client(lambda client: client.snapshot(path), options)
    except OSError as error:
        raise OutputError(error) if to_output else Failure(f"{file}: {error.strerror}") from None
    click.echo(f"Snapshot saved at {file}", err=to_output)


@snapshot_command.command("restore")
@click.argument("file", type=_SNAPSHOT_FILE)
@click.option("--name", help="Name of the new member.  [default: default]")
@click.option("--data-dir", help="Data directory to create.  [default: NAME.oarlock]")
@click.option("--initial-cluster", help="All members of the new cluster: NAME=PEER-URL,…")
@click.option("--initial-cluster-token", help="Unique name of the new cluster.")
@click.option("--initial-advertise-peer-urls", help="Peer addresses of the new member.")
@click.option(
    "--bump-revision",
    type=click.IntRange(0, REVISIONS_MAX),
    default=0,
    help="Advance the revision by this amount, so that clients that saw later revisions notice.",
)
@click.option(
    "--mark-compacted", is_flag=True, help="Compact all earlier revisions. Required with --bump-revision."
)
@click.option("--wal-dir", expose_value=False, help="Ignored: the log is in --data-dir.")
@click.option(
    "--skip-hash-check",
    is_flag=True,
    help="Accept an etcd snapshot whose checksum is wrong or missing.",
)
@click.option(
    "--initial-memory-map-size", expose_value=False, help="Ignored: the map is sized automatically."
)
def restore_command(
    file: Path, bump_revision: int, mark_compacted: bool, skip_hash_check: bool, **flags: str | None
) -> None:
    """Create a member's data directory from FILE.

    The restored member belongs to a new cluster that starts with the data in FILE. Run this command for each
    member, with the same FILE and --initial-cluster. Then start all members with `oarlock serve` and the same
    flags. FILE is an Oarlock or etcd snapshot, or member/snap/db from a stopped etcd member.
    """
    from oarlock.server.restore import restore
    from oarlock.server.settings import load_settings

    if mark_compacted != (bump_revision > 0):
        raise Failure("--bump-revision and --mark-compacted must be used together", BAD_ARGUMENTS)
    given = [f"--{name.replace('_', '-')}={value}" for name, value in flags.items() if value is not None]
    settings = load_settings(given, os.environ)
    restored = restore(file, settings, bump_revision, verify=not skip_hash_check)
    click.echo(
        f"Restored revision {restored.revision} to {settings.data_dir}: member {restored.member_id:x} of the "
        f"new cluster {restored.cluster_id:x}"
    )


@snapshot_command.command("status")
@click.argument("file", type=_SNAPSHOT_FILE)
@client_options()
def status_command(file: Path, **options: Any) -> None:
    """Check a snapshot file, and describe its contents.

    Prints the hash, revision, number of keys and size. FILE may also be an etcd snapshot. The hash matches
    `endpoint hashkv` and `etcdutl hashkv`, not `etcdutl snapshot status`. A backup of a Replica is
    described as by `oarlock inspect`.
    """
    from oarlock.cli.replica.backups import show_backup

    if show_backup(file, as_json=options["write_out"] == "json"):
        return
    everything = rpc_pb2.RangeRequest(key=b"\0", range_end=b"\0", count_only=True)
    with temporary_store(file) as store:
        digest, revision, keys = store.hash(), store.revision, store.range(everything).count
    size = file.stat().st_size
    row = [f"{digest:x}", str(revision), str(keys), human_bytes(size)]
    known = {"hash": digest, "revision": revision, "totalKey": keys, "totalSize": size}
    show_as(
        options,
        simple=comma_rows([row]),
        table=table(("hash", "revision", "total keys", "total size"), [row]),
        json=json_line(known),
        fields=f'"Hash" : {digest}\n"Revision" : {revision}\n"Keys" : {keys}\n"Size" : {size}\n',
    )
