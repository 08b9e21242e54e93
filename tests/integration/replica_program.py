"""A program with a `Replica` of a set of keys, which a `ProcessCluster` can run. Runs on any release.

It takes the flags of `oarlock serve`, and serves its status pages on the clients' port. The same port at
`REQUEST_HOST` takes one request for each connection: a line of JSON. After `DataLost`, the program starts
again, as it would with a supervisor.
"""

import argparse
import asyncio
import json
import logging
import os
import signal
import sys
from contextlib import closing
from functools import partial

import oarlock
from oarlock.errors import DataLost, OarlockError

REQUEST_HOST = "127.0.0.3"
BACKUP_SECONDS = 2.0


class Keys(oarlock.StateMachine):
    def __init__(self) -> None:
        self.keys: set[str] = set()

    def snapshot(self) -> list[str]:
        return sorted(self.keys)

    def restore(self, state: list[str]) -> None:
        self.keys = set(state)

    @oarlock.command
    def put(self, key: str) -> None:
        self.keys.add(key)

    @oarlock.query
    def read(self) -> list[str]:
        return sorted(self.keys)


async def carry_out(replica: oarlock.Replica[Keys], request: str, *arguments: str) -> object:
    match request:
        case "put":
            return await replica.submit(Keys.put, *arguments)
        case "read":
            return await replica.query(Keys.read)
        case "peek":
            return sorted(replica.machine.keys)
        case "backup":
            return await replica.backup(*arguments, timeout=BACKUP_SECONDS)
        case "add":
            return await replica.add_member(*arguments)
        case "remove":
            return await replica.remove(*arguments)
    return await replica.transfer_leadership(*arguments)


async def answer(
    replica: oarlock.Replica[Keys], reader: asyncio.StreamReader, writer: asyncio.StreamWriter
) -> None:
    """Answer with a result and an error, of which one is None."""
    with closing(writer):
        try:
            outcome = await carry_out(replica, *json.loads(await reader.readline())), None
        except OarlockError as error:
            outcome = None, repr(error)
        writer.write(json.dumps(outcome).encode())


async def main(flags: argparse.Namespace) -> None:
    port = int(flags.listen_client_urls.rpartition(":")[2])
    origin = {"join": flags.join, "peer_url": flags.listen_peer_urls} if flags.join else {}
    replica = oarlock.Replica(
        Keys(),
        name=flags.name,
        data_dir=flags.data_dir,
        initial_cluster=flags.initial_cluster,
        monitor=port,
        **origin,
        **({"auto_replace": False} if flags.auto_replace == "false" else {}),
    )
    async with replica, await asyncio.start_server(partial(answer, replica), REQUEST_HOST, port):
        stopping = asyncio.get_running_loop().create_future()
        asyncio.get_running_loop().add_signal_handler(signal.SIGTERM, stopping.set_result, None)
        await asyncio.wait([stopping, replica.failed], return_when=asyncio.FIRST_COMPLETED)
        if replica.failed.done():
            raise replica.failed.result()


if __name__ == "__main__":
    logging.basicConfig(level=logging.INFO, format="%(asctime)s %(levelname)s %(message)s")
    parser = argparse.ArgumentParser(allow_abbrev=False)
    for flag in "name data-dir listen-client-urls listen-peer-urls initial-cluster join auto-replace".split():  # noqa: SIM905
        parser.add_argument(f"--{flag}")
    try:
        asyncio.run(main(parser.parse_known_args()[0]))
    except DataLost as error:
        print(f"{error}; starting again", flush=True)
        os.execv(sys.executable, sys.orig_argv)
