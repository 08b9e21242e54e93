"""Members that lose their data, or get damaged or old ones, and return without help."""

import shutil
from collections.abc import AsyncIterator, Awaitable, Callable
from functools import partial
from pathlib import Path

import pytest

from oarlock.client import Client
from oarlock.errors import OarlockError
from oarlock.server.processes import MemberProcess, ProcessCluster
from tests.integration.accidents import oarlock
from tests.integration.conftest import UNSYNCED
from tests.integration.traffic import leader_of, status_of
from tests.polling import PATIENCE, comes_true

pytestmark = pytest.mark.processes


@pytest.fixture
async def cluster(tmp_path: Path) -> AsyncIterator[ProcessCluster]:
    async with ProcessCluster(tmp_path, flags=(*UNSYNCED, "--snapshot-count", "20")) as cluster:
        yield cluster


async def put(cluster: ProcessCluster, *keys: str) -> None:
    async with Client(cluster.endpoints, timeout=PATIENCE) as client:
        for key in keys:
            await client.put(key, "acknowledged")


async def all_vote(cluster: ProcessCluster, names: tuple[str, ...] = ("m1", "m2", "m3")) -> None:
    """Wait until the cluster has voters with these names, and no other members."""

    async def settled() -> None:
        async with Client(cluster.endpoints, timeout=PATIENCE) as client:
            members = (await client.members()).members
        assert sorted(member.name for member in members) == list(names), members
        assert not any(member.is_learner for member in members), members

    await comes_true(settled)


async def returns(cluster: ProcessCluster, member: MemberProcess, keys: int) -> None:
    """Start a member, and check that it votes again and has all keys."""
    member.start()
    await all_vote(cluster)
    await member.wait_ready()
    async with Client(member.endpoint, timeout=PATIENCE) as client:
        assert (await client.get("k", prefix=True)).count == keys


def lose(directory: Path) -> None:
    shutil.rmtree(directory)


def damage_log(directory: Path) -> None:
    _flip(min((directory / "wal").iterdir()), 5000)


def damage_snapshot(directory: Path) -> None:
    _flip(max((directory / "snapshots").glob("*.snap")), 100)


def lose_log(directory: Path) -> None:
    shutil.rmtree(directory / "wal")


def damage_identity(directory: Path) -> None:
    _flip(directory / "IDENTITY", 20)


def _flip(path: Path, position: int) -> None:
    content = bytearray(path.read_bytes())
    content[position] ^= 1
    path.write_bytes(content)


@pytest.mark.sampled(1)
@pytest.mark.parametrize("harm", [lose, damage_log, damage_snapshot, lose_log, damage_identity])
async def test_a_member_whose_data_are_lost_or_damaged_returns(
    cluster: ProcessCluster, tmp_path: Path, harm: Callable[[Path], None]
) -> None:
    victim = cluster.members[1]
    await put(cluster, *(f"k{number}" for number in range(50)))

    async def has_snapshot() -> None:
        await put(cluster, "other")
        assert list((tmp_path / victim.name / "snapshots").glob("*.snap"))

    await comes_true(has_snapshot)
    victim.kill()
    await put(cluster, "k50")
    harm(tmp_path / victim.name)
    await returns(cluster, victim, 51)


async def test_a_member_with_an_old_copy_of_its_data_returns(cluster: ProcessCluster, tmp_path: Path) -> None:
    victim = cluster.members[2]
    directory, copy = tmp_path / victim.name, tmp_path / "copy"
    await put(cluster, "k1")
    victim.kill()
    shutil.copytree(directory, copy)
    victim.start()
    await victim.wait_ready()
    await put(cluster, "k2", "k3")

    async def has_acknowledged() -> None:
        """The copy only counts as stale if a peer knows that the victim has had a later entry or term.

        If the victim leads, its peers know its later term.
        """
        leader = await leader_of(cluster.members)
        if leader is not victim:
            status = await status_of(leader)
            [progress] = [peer["progress"] for peer in status["peers"] if peer["name"] == victim.name]
            assert progress
            assert progress["match_index"] == status["last_index"]

    await comes_true(has_acknowledged)
    victim.kill()
    shutil.rmtree(directory)
    copy.rename(directory)
    await returns(cluster, victim, 3)
    assert "data is stale" in victim.log_tail(100)


async def test_one_after_the_other_can_lose_its_data(cluster: ProcessCluster, tmp_path: Path) -> None:
    for number, victim in enumerate([*cluster.members, cluster.members[0]], start=1):
        await put(cluster, f"k{number}")
        victim.kill()
        lose(tmp_path / victim.name)
        await returns(cluster, victim, number)


async def test_the_last_founder_returns_although_its_flags_name_no_other_member(
    cluster: ProcessCluster, tmp_path: Path
) -> None:
    last, *others = cluster.members
    async with Client(last.endpoint, timeout=PATIENCE) as client:
        await client.put("k1", "acknowledged")
        for founder in others:
            added = cluster.new_member()
            await comes_true(partial(client.member_add, [added.peer_url]), OarlockError)
            added.start()
            await added.wait_ready(page="/readyz")
            (old,) = [each for each in (await client.members()).members if each.name == founder.name]
            await comes_true(partial(client.member_remove, old.id), OarlockError)
            founder.kill()
    await all_vote(cluster, ("m1", "m4", "m5"))
    for losses in (1, 2):  # the second time, the others look for its new ID
        last.kill()
        lose(tmp_path / last.name)
        last.start()
        await last.wait_ready()
        await all_vote(cluster, ("m1", "m4", "m5"))
        async with Client(last.endpoint, timeout=PATIENCE) as client:
            assert (await client.get("k", prefix=True)).count == 1
        assert last.log_file.read_text().count("this member rejoins as") == losses


async def bootstrap_again(cluster: ProcessCluster, root: Path) -> None:
    """Leave the last member with the data of a second bootstrap, and the one before it without data."""
    *intact, victim, _ = cluster.members
    cluster.kill()
    for member in cluster.members:
        (root / member.name).rename(root / f"{member.name}.volume")
    cluster.start()
    await cluster.wait_ready()
    await put(cluster, "second bootstrap")
    for member in (*intact, victim):
        member.kill()
        lose(root / member.name)
    for member in intact:
        (root / f"{member.name}.volume").rename(root / member.name)
        member.start()


async def recover_by_mistake(cluster: ProcessCluster, root: Path) -> None:
    """Force the recovery of the last member although a majority is running, and wipe the one before it."""
    *_, victim, stray = cluster.members
    victim.kill()
    stray.kill()
    lose(root / victim.name)
    await oarlock("member", "recover", "--force", "--data-dir", root / stray.name)
    stray.start()
    await stray.wait_ready()


@pytest.mark.sampled(1)
@pytest.mark.parametrize("accident", [bootstrap_again, recover_by_mistake])
async def test_a_member_keeps_its_new_id_although_a_peer_has_another_history(
    tmp_path: Path, accident: Callable[[ProcessCluster, Path], Awaitable[None]]
) -> None:
    flags = (*UNSYNCED, "--election-timeout", "5000")  # a busy machine must not cause an election
    async with ProcessCluster(tmp_path, 5, flags=flags) as cluster:
        await put(cluster, "k1")
        await accident(cluster, tmp_path)
        victim = cluster.members[3]
        victim.start()

        async def has_returned() -> None:
            async with Client(victim.endpoint, timeout=1) as client:
                assert (await client.get("k", prefix=True)).count == 1

        await comes_true(has_returned, OarlockError)
        assert victim.log_file.read_text().count("this member rejoins as") == 1
