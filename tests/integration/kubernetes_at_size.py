"""Kubernetes' API server restarts with hundreds of megabytes of Secrets, and lists them.

The run fails if a Secret is missing, or the members hold an election. It prints their memory::

    python -m tests.integration.kubernetes_at_size --secrets 600 --bytes 500000

`--etcd PATH` runs etcd instead, to compare with. `tests.integration.kubernetes` says where the API server is.
"""

import argparse
import asyncio
import base64
import os
import tempfile
import time
from collections.abc import Sequence
from contextlib import AsyncExitStack
from pathlib import Path

from oarlock.client import Client
from oarlock.server.processes import OARLOCK, ProcessCluster
from tests.integration.kubernetes_api import Api, api_server
from tests.integration.memory import Memory, rounded
from tests.polling import PATIENCE

SECRETS = "/api/v1/namespaces/default/secrets"


def create(api: Api, count: int, data: dict[str, str]) -> None:
    for number in range(count):
        api.call("POST", SECRETS, {"metadata": {"name": f"s{number}"}, "data": data})


def check(api: Api, count: int, data: dict[str, str]) -> None:
    found = api.list_all(SECRETS)
    assert found.keys() == {f"s{number}" for number in range(count)}
    assert all(secret["data"] == data for secret in found.values())


async def terms(cluster: ProcessCluster) -> set[int]:
    found = set()
    for endpoint in cluster.endpoints:
        async with Client(endpoint, timeout=PATIENCE) as client:
            found.add((await client.status()).header.raft_term)
    return found


async def run(directory: Path, count: int, size: int, program: Sequence[str]) -> None:
    data = {"value": base64.b64encode(os.urandom(size)).decode()}
    async with ProcessCluster(directory / "store", program=program) as cluster, AsyncExitStack() as watching:
        memories = [Memory(member.pid) for member in cluster.members]
        for memory in memories:
            await watching.enter_async_context(memory.watched())
        before = await terms(cluster)
        for step in (create, check):  # each with a new API server
            began = time.monotonic()
            (directory / step.__name__).mkdir()
            async with api_server(directory / step.__name__, cluster.endpoints) as api:
                ready = time.monotonic()
                await asyncio.to_thread(step, api, count, data)
            print(
                f"{step.__name__}: ready after {ready - began:.1f} s, then {time.monotonic() - ready:.1f} s"
            )
            for member, memory in zip(cluster.members, memories, strict=True):
                print(f"  {member.name} at its peak: {rounded(memory.peak)}", flush=True)
        assert await terms(cluster) == before, "there was an election"
        print("there was no election")


def main() -> None:
    parser = argparse.ArgumentParser(description=__doc__.split("\n")[0])
    parser.add_argument("--secrets", type=int, default=600, help="number of Secrets")
    parser.add_argument("--bytes", type=int, default=500_000, help="size of each")
    parser.add_argument("--etcd", help="path of an etcd to run instead of Oarlock")
    options = parser.parse_args()
    with tempfile.TemporaryDirectory() as directory:
        program = [options.etcd] if options.etcd else OARLOCK
        asyncio.run(run(Path(directory), options.secrets, options.bytes, program))


if __name__ == "__main__":
    main()
