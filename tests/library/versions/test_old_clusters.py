"""The clusters of old releases start with this one, and reach the newest feature level by themselves."""

import re

import pytest

import oarlock
from oarlock.machine.levels import LEVEL, Since
from oarlock.server.processes import HOST
from tests.library.versions.clusters import (
    MEMBERS,
    NEW,
    LibraryCluster,
    ReadyCluster,
    SqliteCluster,
    cluster_of,
)
from tests.library.versions.depot import Depot
from tests.older_release import RELEASE_0_3, RELEASE_0_7, environment_of
from tests.polling import PATIENCE, eventually, until

pytestmark = [pytest.mark.peers, pytest.mark.processes, pytest.mark.usefixtures("fork_programs")]


async def make_progress(cluster, client):
    goal = await cluster.ask(client) + 3

    async def is_reached():
        return await cluster.ask(client) >= goal

    await eventually(is_reached)


async def fill(cluster, release):
    """Create a cluster with an old release, and return what its client reads."""
    for name in (*MEMBERS, "old client"):
        await cluster.start(name, release)
    await make_progress(cluster, "old client")
    await cluster.stop("old client")
    return await cluster.run("dump", release)


async def stop_all(cluster):
    """Leave one member with only its log, and the others with a snapshot."""
    await cluster.kill("a")
    await cluster.stop("b")
    await cluster.stop("c")


async def check_backlog(cluster):
    """Check that the items of a queue have become jobs with IDs."""
    async with oarlock.connect(cluster.directory / "client.toml", request_timeout=PATIENCE) as client:
        queue = client.queue("backlog", str)
        jobs = [job for state in ("waiting", "delayed", "dead") async for job in queue.jobs(state)]
        found = {each.item: (each.state, each.attempts) for each in jobs}
        assert found == {
            "waiting": ("waiting", 0),
            "delayed": ("delayed", 0),
            "retried": ("delayed", 1),
            "dead": ("dead", 1),
        }
        assert [await queue.retry(each.id) for each in jobs] == [False, True, True, True]
        ids = [*(each.id for each in jobs), await queue.put("new")]
        async with await client.consumer(queue, prefetch=5) as consumer:
            assert [each.id for each in await consumer.take()] == ids
        assert len(set(ids)) == 5


@pytest.mark.lengthy
@pytest.mark.parametrize("kind", [LibraryCluster, ReadyCluster])
async def test_three_stopped_members_of_0_3_have_their_data_at_the_newest_level(
    kind, tmp_path, tmp_path_factory
):
    old = environment_of(RELEASE_0_3, tmp_path_factory)
    async with cluster_of(kind, tmp_path) as cluster:
        before = await fill(cluster, old)
        assert "Order(number=3, size=<Size.LARGE: 2>" in before
        if kind is ReadyCluster:
            await cluster.run("backlog", old)
        await stop_all(cluster)

        for name in "ab":
            await cluster.start(name, NEW)
        await cluster.until_at_level(LEVEL, "ab")
        await cluster.start("c", NEW)
        await cluster.until_at_level(LEVEL)
        assert await cluster.run("dump", NEW) == before
        if kind is ReadyCluster:
            await check_backlog(cluster)
        await cluster.start("new client", NEW)
        await cluster.check(["new client"])
        assert not [name for name in MEMBERS if "differ" in cluster.log(name)]


@pytest.mark.lengthy
async def test_three_stopped_members_of_0_7_on_sqlite_serve_and_convert_by_themselves(
    tmp_path, tmp_path_factory
):
    async with cluster_of(SqliteCluster, tmp_path) as cluster:
        before = await fill(cluster, environment_of(RELEASE_0_7, tmp_path_factory))
        assert before.startswith("[(1, 0), (2, 1), (3, 2)")
        await stop_all(cluster)

        for name in ("a", "b", "new client"):
            await cluster.start(name, NEW)
        await make_progress(cluster, "new client")
        await cluster.until_at_level(Since.BUILDS, "ab")
        await cluster.start("c", NEW)
        await cluster.until_at_level(LEVEL)
        await make_progress(cluster, "new client")
        await cluster.run("raffle", NEW)
        assert await cluster.run("dump", NEW) == before
        for name in MEMBERS:
            machine = (await cluster.status(name))["machine"]
            assert (machine.get("halted", ""), machine.get("warnings", [])) == ("", []), name


@pytest.mark.lengthy
async def test_commands_fail_until_a_quorum_has_the_level_and_then_the_older_minority_halts(
    tmp_path, tmp_path_factory
):
    async with cluster_of(LibraryCluster, tmp_path) as cluster:
        before = await fill(cluster, environment_of(RELEASE_0_7, tmp_path_factory))
        await cluster.stop("a")
        await cluster.start("a", NEW)
        await cluster.until_connected("a")  # The error only names the members that it has heard from.
        url = f"http://{HOST}:{cluster.serve['a']}"
        async with oarlock.connect(Depot, url, request_timeout=PATIENCE) as client:
            ways_up = r"before Oarlock 0\.8: b, c\. Either .* Oarlock 0\.10 first, .* or stop them all"
            with pytest.raises(oarlock.WrongVersion, match=ways_up):
                await client.submit(client.machine.hits.add, "x")
            await cluster.until_at_level(3)

            await cluster.stop("b")
            await cluster.start("b", NEW)
            await cluster.until_at_level(LEVEL, "ab")
            assert await client.submit(client.machine.hits.add, "x") == 1
        await until(lambda: re.search("has stopped applying entries|needs a newer Oarlock", cluster.log("c")))
        await cluster.kill("c")
        await cluster.start("c", NEW)
        await cluster.until_at_level(LEVEL)
        assert await cluster.run("dump", NEW) == before
