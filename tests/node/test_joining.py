"""A member that crashed between storing its identity and receiving its first entry."""

from __future__ import annotations

import asyncio
from contextlib import closing
from pathlib import Path

import oarlock
from oarlock.batteries import Dict
from oarlock.server.processes import HOST, PortReservation
from oarlock.storage import DataDir


async def test_it_serves_once_the_leader_reaches_it_although_its_join_address_is_gone(tmp_path: Path) -> None:
    with closing(PortReservation()) as ports:
        a, b, gone = (f"http://{HOST}:{ports.take()}" for _ in range(3))
        first = oarlock.Replica(Dict[str, int](), name="a", data_dir=tmp_path / "a", initial_cluster={"a": a})
        async with first, asyncio.timeout(30):
            await first.submit(Dict.set, "x", 1)
            member_id = await first.add_member("b", b)
            cluster_id, _ = DataDir.identity(tmp_path / "a").ids
            DataDir.open(tmp_path / "b", cluster_id=cluster_id, member_id=member_id).close(clean=True)
            second = oarlock.Replica(
                Dict[str, int](), name="b", data_dir=tmp_path / "b", peer_url=b, join=[gone]
            )
            async with second:
                assert await second.query(Dict.get, "x") == 1
