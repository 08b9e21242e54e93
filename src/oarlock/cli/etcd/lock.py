"""`oarlock lock` and `oarlock elect`: distributed locks and leader elections."""

import asyncio
import os
from collections.abc import Sequence
from contextlib import AbstractAsyncContextManager
from typing import Any

import click
import msgspec

from oarlock.cli.etcd.connection import call, run_client
from oarlock.cli.etcd.kv import get_lines
from oarlock.cli.flags import INT64, command
from oarlock.cli.options import client_options
from oarlock.cli.output import show
from oarlock.cli.quoting import as_bytes, as_text
from oarlock.cli.runners import run_program
from oarlock.client import Client, Leadership, Lock
from oarlock.rpc.etcd_pb import kv_pb2, rpc_pb2


@command("lock")
@click.argument("name")
@click.argument("command", nargs=-1, type=click.UNPROCESSED)
@click.option(
    "--ttl",
    type=INT64,
    default=10,
    show_default=True,
    help="Seconds until the lock is released if this process dies.",
)
@client_options()
def lock_command(name: str, command: tuple[str, ...], ttl: int, **options: Any) -> int:
    """Wait for the lock NAME, and hold it while COMMAND runs, or until Ctrl-C.

    Put -- before a command that has options of its own. The command has ETCD_LOCK_KEY and ETCD_LOCK_REV in
    its environment. ETCD_LOCK_REV is a fencing token, which is higher for each new holder. `oarlock lock`
    exits with the command's exit code. If the lock is lost, the command is terminated.
    """
    key = as_bytes(name)
    return run_client(lambda client: _hold(client, client.lock(key, ttl=ttl), options, command), options)


@command("elect")
@click.argument("name")
@click.argument("proposal", required=False)
@click.option(
    "-l", "--listen", is_flag=True, help="Print the current leader and every new one, without campaigning."
)
@client_options()
def elect_command(name: str, proposal: str | None, listen: bool, **options: Any) -> int:
    """Campaign in the election NAME, and remain its leader until Ctrl-C.

    PROPOSAL is the value that --listen shows to observers, such as this machine's address.
    """
    if listen == (proposal is not None):
        raise click.UsageError("give either PROPOSAL or --listen")

    async def participate(client: Client) -> int:
        election = client.election(as_bytes(name))
        if proposal is not None:
            return await _hold(client, election.campaign(as_bytes(proposal)), options)
        try:
            async for leader in election.observe():
                pair = kv_pb2.KeyValue(**msgspec.structs.asdict(leader))
                _print(rpc_pb2.RangeResponse(kvs=[pair]), options)
        except asyncio.CancelledError:
            pass  # Ctrl-C is the normal way to exit
        return 0

    return run_client(participate, options)


async def _hold(
    client: Client,
    acquisition: AbstractAsyncContextManager[Lock | Leadership],
    options: dict[str, Any],
    command: Sequence[str] = (),
) -> int:
    """Acquire a lock or leadership, and hold it until `command` exits.

    Without a command, hold the lock or leadership until a signal arrives.
    """
    held = False
    try:
        async with acquisition as holding:
            held = True
            if command:
                variables = {"ETCD_LOCK_KEY": as_text(holding.key), "ETCD_LOCK_REV": str(holding.token)}
                return await run_program(command, {**os.environ, **variables})
            _print(await call(client, "KV/Range", key=holding.key), options)
            await asyncio.Event().wait()
    except asyncio.CancelledError:
        if command or not held:
            raise
    return 0


def _print(response: rpc_pb2.RangeResponse, options: dict[str, Any]) -> None:
    show(options, response, lambda: get_lines(response, options))
