"""Members whose join or replacement was interrupted."""

import asyncio
from contextlib import closing
from pathlib import Path

import pytest

import oarlock
from oarlock.batteries import Dict
from oarlock.node import node
from oarlock.node.self_adding import newcomer_id
from oarlock.raft.types import Change, Member
from oarlock.runtime.replacement import add_replacement
from oarlock.server.processes import HOST, PortReservation
from oarlock.storage import DataDir
from tests.polling import PATIENCE


@pytest.mark.parametrize("has_snapshot", [False, True])
async def test_a_member_without_a_log_serves_although_its_join_address_is_gone(
    tmp_path: Path, has_snapshot: bool
) -> None:
    with closing(PortReservation()) as ports:
        a, b, gone = (f"http://{HOST}:{ports.take()}" for _ in range(3))
        policy = oarlock.SnapshotPolicy(trailing_entries=0 if has_snapshot else 1000)
        first = oarlock.Replica(
            Dict[str, int](), name="a", data_dir=tmp_path / "a", initial_cluster={"a": a}, snapshots=policy
        )
        async with first, asyncio.timeout(30):
            await first.submit(Dict.set, "x", 1)
            member_id = await first.add_member("b", b)
            if has_snapshot:
                await first.snapshot()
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


@pytest.mark.slow
async def test_a_member_draws_another_id_if_the_cluster_has_removed_its_choice(tmp_path, monkeypatch) -> None:
    with closing(PortReservation()) as ports:
        a, b = (f"http://{HOST}:{ports.take()}" for _ in range(2))
        first = oarlock.Replica(Dict[str, int](), name="a", data_dir=tmp_path / "a", initial_cluster={"a": a})
        async with first, asyncio.timeout(PATIENCE):
            await first.submit(Dict.set, "x", 1)
            runtime, ask, overtaken = first._access.started(), node.ask_to_join, []

            async def ask_after_a_late_request(*arguments, **options):
                if not overtaken:
                    overtaken.append(chosen := Member(options["newcomer"], "b", (b,)))
                    await runtime.change_membership(Change(add=(chosen,), learners=True))
                    late = add_replacement(runtime.configuration, chosen, newcomer_id(7))
                    await runtime.change_membership(late)
                return await ask(*arguments, **options)

            monkeypatch.setattr(node, "ask_to_join", ask_after_a_late_request)
            async with oarlock.Replica(
                Dict[str, int](), name="b", data_dir=tmp_path / "b", peer_url=b, join=[a], add_self=True
            ) as second:
                assert await second.within(PATIENCE).query(Dict.get, "x") == 1
                assert int(second.status().id, 16) not in (overtaken[0].id, newcomer_id(7))
