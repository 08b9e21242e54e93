"""`oarlock move-leader`: transfers leadership to another member."""

from typing import Any

import click

from oarlock.cli.etcd.connection import run_client
from oarlock.cli.flags import MEMBER_ID, command
from oarlock.cli.options import client_options


@command("move-leader")
@click.argument("member_id", type=MEMBER_ID, metavar="[ID]", default=0)
@client_options()
def move_leader_command(member_id: int, **options: Any) -> None:
    """Transfer leadership to the member with this ID, or to the best candidate if ID is omitted.

    The leader must be among the --endpoints. No write is lost: writes wait a few milliseconds until the new
    leader is elected. If the target member does not become leader within an election timeout, the old leader
    remains the leader.
    """
    from oarlock.client.cluster import NOT_LEADER
    from oarlock.rpc.grpc import RpcError

    try:
        response = run_client(lambda client: client.move_leader(member_id), options)
    except RpcError as error:
        if error.message != NOT_LEADER:
            raise
        raise click.UsageError(
            f"no leader endpoint given at [{' '.join(options['endpoints'])}]: list all members in --endpoints"
        ) from None
    to = f" to {member_id:x}" if member_id else ""
    click.echo(f"Leadership transferred from {response.old_leader:x}{to}")
