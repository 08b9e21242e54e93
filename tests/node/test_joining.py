"""Members whose join or replacement was interrupted."""

from __future__ import annotations

import asyncio
from contextlib import closing
from pathlib import Path

import pytest

import oarlock
from oarlock.batteries import Dict
from oarlock.runtime.replacement import add_replacement
from oarlock.server.processes import HOST, PortReservation
from oarlock.storage import DataDir


async def test_a_member_without_a_log_serves_although_its_join_address_is_gone(tmp_path: Path) -> None:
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


@pytest.mark.slow
async def test_a_learner_rejoins_if_its_replacement_commits_after_its_volume_is_back(tmp_path: Path) -> None:
    with closing(PortReservation()) as ports:
        a, b = (f"http://{HOST}:{ports.take()}" for _ in range(2))
        first = oarlock.Replica(Dict[str, int](), name="a", data_dir=tmp_path / "a", initial_cluster={"a": a})
        async with first:
            await first.submit(Dict.set, "x", 1)
            old_id = await first.add_member("b", f"{b}/", learner=True)  # another spelling

            def make_second() -> oarlock.Replica[Dict[str, int]]:
                return oarlock.Replica(
                    Dict[str, int](), name="b", data_dir=tmp_path / "b", peer_url=b, join=[a]
                )

            async with make_second() as second:
                assert await second.query(Dict.get, "x") == 1
                runtime = first._access.started()
                configuration = runtime.configuration
                await runtime.change_membership(
                    add_replacement(configuration, configuration.member(old_id), 7)
                )
                await asyncio.wait([second.failed, second.removed], return_when=asyncio.FIRST_COMPLETED)
                assert not second.removed.done()
            async with make_second() as second:
                assert await second.query(Dict.get, "x") == 1
                assert int(second.status().id, 16) != old_id
