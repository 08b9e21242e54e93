"""`oarlock member …`: lists and reconfigures the members of a cluster.

`list`, `add`, `promote`, `remove` and `update` work as in etcdctl. Three commands are specific to Oarlock:
`change` makes several changes atomically, and `recover` and `replace` operate on a stopped member's data
directory. Those two also serve the library, so this module can be imported without the extra `etcd`.
"""

from collections.abc import Iterator
from pathlib import Path
from typing import TYPE_CHECKING, Any

import click
import msgspec

from oarlock.cli import output
from oarlock.cli.etcd.connection import ask, run_client
from oarlock.cli.flags import MEMBER_ID, group
from oarlock.cli.options import client_options, consistency_option, split_list

if TYPE_CHECKING:
    from oarlock.client import Client, MemberListResponse
    from oarlock.node.force_new_cluster import RecoveredMember
    from oarlock.raft import Member
    from oarlock.rpc.etcd_pb import rpc_pb2

HEADING = ("ID", "Status", "Name", "Peer Addrs", "Client Addrs", "Is Learner")


@group("member")
def member_command() -> None:
    """List, add, remove and change the members of a cluster.

    Any member accepts a change and forwards it to the leader. Changes are queued and applied one at a time.
    `oarlock member list` prints the members' IDs.
    """


member_command.sections = {
    "List and change the members of a running cluster": (
        *("list", "add", "promote"),
        *("update", "remove", "change"),
    ),
    "Repair a stopped member, in its data directory": ("replace", "recover"),
}


@member_command.command("list", short_help="List the members.")
@consistency_option("l: linearizable; s: this server's local view, which needs no leader.")
@client_options(default=None)
def list_command(consistency: str, **options: Any) -> None:
    """List the members: ID, status, name, peer addresses, client addresses, and learner flag.

    An added member is shown as unstarted until it joins the cluster.
    """
    response = ask(options, "Cluster/MemberList", linearizable=consistency == "l")
    rows = [_row(member) for member in response.members]
    output.show(
        options,
        response,
        output.comma_rows(rows),
        table=lambda: output.table(HEADING, rows),
        json=lambda: _in_hex(response) if options["hex"] else output.json_line(output.as_json(response)),
        fields=lambda: output.lines(_fields(response)),
    )


def _fields(response: rpc_pb2.MemberListResponse) -> Iterator[str]:
    yield from output.header_fields(response.header)
    for member in response.members:
        yield from (*output.as_fields(member), "")


def _in_hex(response: rpc_pb2.MemberListResponse) -> str:
    """Format the members like `etcdctl member list --hex -w json`, including its misspelled `clientURLS`."""
    header = response.header
    ids = {"cluster_id": f"{header.cluster_id:x}", "member_id": f"{header.member_id:x}"}
    members = [
        {
            "ID": f"{member.ID:x}",
            "name": member.name,
            "peerURLs": list(member.peerURLs),
            "clientURLS": list(member.clientURLs) or None,
        }
        for member in response.members
    ]
    return output.json_line({"header": {**ids, "raft_term": header.raft_term}, "members": members})


@member_command.command("add")
@click.argument("name")
@click.option("--peer-urls", required=True, metavar="URL,…", help="Peer URLs of the new member.")
@click.option("--learner", is_flag=True, help="Keep the member a non-voting learner until `member promote`.")
@client_options()
def add_command(name: str, peer_urls: str, learner: bool, **options: Any) -> None:
    """Add a member, and print how to start it.

    Add the member before starting it. The member joins as a learner, so it does not count towards the quorum.
    Once the member has caught up, the leader promotes it automatically, unless --learner was given. Wait for
    the promotion before adding another member.
    """
    response = ask(
        options, "Cluster/MemberAdd", write=True, peerURLs=split_list(peer_urls), isLearner=learner
    )
    added = f"Member {response.member.ID:16x} added{' as learner' if learner else ''} to"
    _report(added, response, options, f"\n{_how_to_start(name, response)}\n")


def _how_to_start(name: str, response: rpc_pb2.MemberAddResponse) -> str:
    new = response.member
    own = ",".join(new.peerURLs)
    cluster = [
        f"{name if member.ID == new.ID else member.name}={url}"
        for member in response.members
        for url in member.peerURLs
    ]
    others = [url for member in response.members if member.ID != new.ID for url in member.peerURLs]
    return "\n".join(
        (
            f'OARLOCK_NAME="{name}"',
            f'OARLOCK_INITIAL_CLUSTER="{",".join(cluster)}"',
            f'OARLOCK_INITIAL_ADVERTISE_PEER_URLS="{own}"',
            'OARLOCK_INITIAL_CLUSTER_STATE="existing"',
            "",
            "Start the member with these environment variables, or with",
            "",
            f"  oarlock serve --name {name} --join {','.join(others)} \\",
            f"    --listen-peer-urls {own} --listen-client-urls http://HOST:2379",
            *(["", "and its certificates: see --peer-cert-file"] if own.startswith("https:") else []),
        )
    )


@member_command.command("remove")
@click.argument("member_id", type=MEMBER_ID, metavar="ID")
@client_options()
def remove_command(member_id: int, **options: Any) -> None:
    """Remove a member permanently.

    The member shuts down when it learns of its removal, and its data directory cannot be used again. To bring
    the server back, add it as a new member. With --strict-reconfig-check, which is the default, the removal
    is rejected if the remaining live members would not form a quorum.
    """
    response = ask(options, "Cluster/MemberRemove", write=True, ID=member_id)
    _report(f"Member {member_id:16x} removed from", response, options)


@member_command.command("promote", short_help="Promote a learner to a voter.")
@click.argument("member_id", type=MEMBER_ID, metavar="ID")
@client_options()
def promote_command(member_id: int, **options: Any) -> None:
    """Promote a learner to a voter. The learner must have caught up with the leader."""
    response = ask(options, "Cluster/MemberPromote", write=True, ID=member_id)
    _report(f"Member {member_id:16x} promoted in", response, options)


@member_command.command("update", short_help="Change a member's addresses or priority.")
@click.argument("member_id", type=MEMBER_ID, metavar="ID")
@click.option("--peer-urls", metavar="URL,…", help="New peer URLs.")
@click.option(
    "--priority",
    type=click.IntRange(0, 1_000_000),
    help="Leader priority: leadership moves to a member with a higher priority. Initially 0.",
)
@client_options()
def update_command(member_id: int, peer_urls: str | None, priority: int | None, **options: Any) -> None:
    """Change a member's peer addresses, or its leader priority."""
    if peer_urls is None and priority is None:
        raise click.UsageError("nothing to change: specify --peer-urls or --priority")

    async def call(client: Client) -> MemberListResponse:
        if peer_urls is not None:
            response = await client.member_update(member_id, split_list(peer_urls))
        if priority is not None:
            response = await client.change_members(priorities={member_id: priority})
        return response

    _report(f"Member {member_id:16x} updated in", _message(run_client(call, options)), options)


_data_dir_option = click.option(
    "--data-dir",
    required=True,
    envvar=["OARLOCK_DATA_DIR", "ETCD_DATA_DIR"],
    type=click.Path(path_type=Path),
    help="The stopped member's data directory.",
)


@member_command.command("replace", short_help="Have a stopped member rejoin with a new ID and fresh data.")
@_data_dir_option
@click.option("--cancel", is_flag=True, help="Cancel a pending replacement.")
def replace_command(data_dir: Path, cancel: bool) -> None:
    """Make a stopped member rejoin the cluster with a new ID on its next start, and resync its data.

    Run this command if --auto-replace is off. If `oarlock doctor` reports that the members have two
    conflicting histories, run this command on each member whose data you want to discard. On its next start,
    the member contacts its former peers and requests a new member ID. The request succeeds only if the
    cluster of those peers has a quorum. Once the member has the new ID, its old data is moved to quarantine/
    in the data directory. The old data stays there until you delete it.
    """
    from oarlock.node.replace_request import cancel_replacement, request_replacement

    if cancel:
        pending = cancel_replacement(data_dir)
        click.echo("Replacement cancelled" if pending else "No replacement was pending. Nothing was changed")
    else:
        request_replacement(data_dir)
        click.echo(
            "Start the member as before. It will rejoin with a new ID and quarantine this data.\n"
            "Writes that its new cluster lacks are then no longer served"
        )


@member_command.command("recover", short_help="Force a new cluster after permanent loss of quorum.")
@_data_dir_option
@click.option("--dry-run", is_flag=True, help="Only show how recent the member's data is.")
@click.option("--force", is_flag=True, help="Continue even if other members of the cluster respond.")
@click.option("--peer-urls", default="", metavar="URL,…", help="New peer URLs, for a moved member or a copy.")
def recover_command(data_dir: Path, dry_run: bool, force: bool, peer_urls: str) -> None:
    """Turn one member into a new single-member cluster after a permanent loss of quorum.

    The member must be stopped, and keeps its data. If several members still have their data, run --dry-run on
    each, and recover the member with the highest term. If the terms are equal, choose the member with the
    highest index.

    Afterwards, start the member as before, and add the other members with `oarlock member add`. The guide
    "When a majority is lost" shows all steps.
    """
    from oarlock.node.force_new_cluster import recover

    recovered = recover(data_dir, force=force, dry_run=dry_run, peer_urls=split_list(peer_urls))
    member = recovered.member
    if recovered.given_up:
        click.echo(f"Warning: this member's data is suspect: {recovered.given_up}", err=True)
    if dry_run:
        describe(recovered)
        click.echo(
            "Nothing was changed. If several members still have their data, recover the one with the\n"
            "highest term, breaking ties by the highest index. Later writes would be lost"
        )
    else:
        click.echo(
            f"Member {member.label} ({member.id:x}) is now the only member of the new cluster "
            f"{recovered.cluster_id:x}.\n"
            f"It has data up to term {recovered.term}, index {recovered.index}. Later writes are lost.\n"
            f"New members will look for it at {','.join(member.peer_urls) or 'no address'}. "
            "If that is wrong, repeat this with --peer-urls.\n"
            "Start it, and then add the others with `oarlock member add`, `oarlock replica add` "
            "or `add_member`.\n"
            "Do not recover the others, too: each would become a cluster of its own"
        )


def describe(recovered: RecoveredMember) -> None:
    """Print a stopped member's identity and how recent its data is."""
    member = recovered.member
    click.echo(f"Member {member.label} ({member.id:x}) of cluster {recovered.cluster_id:x}")
    if recovered.history is not None:
        click.echo(f"Data of {recovered.history.text}")
    click.echo(f"Last entry: term {recovered.term}, index {recovered.index}")
    click.echo(f"Other members: {', '.join(map(_place, recovered.others)) or 'none'}")


def _place(member: Member) -> str:
    return f"{member.label or f'{member.id:x}'} at {','.join(member.peer_urls) or 'no address'}"


@member_command.command("change")
@click.option("--promote", type=MEMBER_ID, multiple=True, help="Learner to promote to a voter.")
@click.option("--demote", type=MEMBER_ID, multiple=True, help="Voter to demote to a learner.")
@click.option("--remove", type=MEMBER_ID, multiple=True, help="Member to remove permanently.")
@client_options()
def change_command(
    promote: tuple[int, ...], demote: tuple[int, ...], remove: tuple[int, ...], **options: Any
) -> None:
    """Make several membership changes atomically.

    Each option can be repeated. For example, to replace three members, add the new members with
    `member add --learner` and start them. When the learners have caught up, use --promote and --remove in one
    change.
    """
    if not (promote or demote or remove):
        raise click.UsageError("nothing to change: specify --promote, --demote or --remove")

    changed = run_client(
        lambda client: client.change_members(promote=promote, demote=demote, remove=remove), options
    )
    _report("Members changed in", _message(changed), options)


def _message(response: MemberListResponse) -> rpc_pb2.MemberListResponse:
    """Convert the result of a `Client` method to the protobuf response, which `show` can print."""
    from oarlock.rpc.etcd_pb import rpc_pb2

    members = [
        rpc_pb2.Member(
            ID=member.id,
            name=member.name,
            peerURLs=member.peer_urls,
            clientURLs=member.client_urls,
            isLearner=member.is_learner,
        )
        for member in response.members
    ]
    header = rpc_pb2.ResponseHeader(**msgspec.structs.asdict(response.header))
    return rpc_pb2.MemberListResponse(header=header, members=members)


def _report(done: str, response: Any, options: dict[str, Any], more: str = "") -> None:
    """Print the result of a membership change. The `simple` output format also prints the argument `more`."""
    output.show(options, response, f"{done} cluster {response.header.cluster_id:16x}\n{more}", fields=None)


def _row(member: rpc_pb2.Member) -> list[str]:
    return [
        f"{member.ID:x}",
        "started" if member.name else "unstarted",
        member.name,
        ",".join(member.peerURLs),
        ",".join(member.clientURLs),
        "true" if member.isLearner else "false",
    ]
