"""In a cluster with a member of 0.1, nothing is logged or stored that this member would not understand."""

from __future__ import annotations

import asyncio
import os
import subprocess
import sys
from typing import Any

import pytest

import oarlock
from oarlock.batteries import Dict, Locks, Parts, Queue
from oarlock.server.processes import HOST
from tests.older_release import LATEST, extract
from tests.polling import PATIENCE, eventually
from tests.remote.office import Members

OLD_MEMBER = """
import sys
from oarlock.batteries import Dict, Locks, Parts, Queue
from oarlock.sync import Replica

class Depot(Parts):
    def __init__(self):
        self.stock, self.jobs, self.locks = Dict[str, int](), Queue[str](), Locks()

depot = Depot()
_, directory, peers = sys.argv
with Replica(depot, name="c", data_dir=directory, initial_cluster=peers, request_timeout=60) as member:
    for _ in sys.stdin:
        holder = member.part(depot.locks).query(Locks.holder, "door")
        print(member.part(depot.stock).query(Dict.copy), holder and holder.token, flush=True)
"""


class Depot(Parts):
    def __init__(self) -> None:
        self.stock, self.jobs, self.locks = Dict[str, int](), Queue[str](), Locks()


@pytest.mark.processes
async def test_the_extensions_wait_for_the_last_upgrade_and_then_prevent_a_rollback(members: Members) -> None:
    source = extract(members.directory / "release", LATEST)
    members.peers = {name: f"http://{HOST}:{members.ports.take()}" for name in "abc"}
    members.urls = {name: f"http://{HOST}:{members.ports.take()}" for name in "abc"}
    peers = ",".join(map("=".join, members.peers.items()))

    async def start_old() -> Any:
        return await asyncio.create_subprocess_exec(
            *(sys.executable, "-c", OLD_MEMBER, members.directory / "c", peers),
            env={**os.environ, "PYTHONPATH": str(source)},
            stdin=subprocess.PIPE,
            stdout=subprocess.PIPE,
            stderr=subprocess.PIPE,
        )

    old = await start_old()
    try:
        await members.start("ab", Depot)
        client = members.connect("ab", Depot)
        stock, jobs = client.part(client.machine.stock), client.part(client.machine.jobs)
        await stock.submit(Dict.set, "oar", 1)
        new = (
            stock.submit(Dict.set, "sail", 1, 3600),
            jobs.submit(Queue.put, "x", 1),
            client.lock("a").__aenter__(),
        )
        for error in await asyncio.gather(*new, return_exceptions=True):
            assert isinstance(error, oarlock.WrongVersion)
            assert "down or run 0.1" in str(error)
        async with client.part(client.machine.locks).lock("door", ttl=3600):
            old.stdin.write(b"\n")
            assert await asyncio.wait_for(old.stdout.readline(), PATIENCE) == b"{'oar': 1} 1\n"
    finally:
        await old.communicate(b"\n")

    upgraded = await members.start("c", Depot)

    async def enabled() -> bool:
        return all(each._adapter.extensions.enabled for each in members.running.values())

    await eventually(enabled)
    await stock.submit(Dict.set, "sail", 1, 3600)
    assert await upgraded.part(upgraded.machine.stock).query(Dict.copy) == {"oar": 1, "sail": 1}
    await members.stop("c")
    _, errors = await (await start_old()).communicate(b"\n")
    assert b"data format 3 is newer" in errors
