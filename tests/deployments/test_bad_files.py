"""A stale index and an unreadable snapshot, in the production set-up."""

import asyncio
import os
from collections.abc import AsyncIterator
from pathlib import Path

import pytest

import oarlock
from tests.harness.members import Members
from tests.polling import PATIENCE
from tests.sqlite.test_full_text import SEARCH, STALE, Notes

pytestmark = pytest.mark.processes


class Board(Notes):
    @oarlock.query
    def pid(self) -> int:
        return os.getpid()


@pytest.fixture
async def hosts(tmp_path: Path) -> AsyncIterator[Members]:
    async with Members.at(tmp_path, Board, "abc", serves=True, build="one", shared=True) as hosts:
        yield hosts


async def by_role(hosts: Members) -> list[str]:
    """Return the names with the leader's first."""
    await hosts.until_healthy()
    leader = await hosts.leader()
    return sorted(hosts.running, key=lambda name: hosts[name] is not leader)


async def test_a_stale_full_text_index_stops_no_member(hosts: Members) -> None:
    await hosts.launch("abc")
    leader, follower, _ = (hosts[name] for name in await by_role(hosts))
    steps = ["insert into notes values (2, 'paint'), (5, 'oars')", "replace into notes values (2, 'done')"]
    await leader.submit(Board.run, [*steps, "delete from notes where id = 2"])
    pids = {name: await each.query(Board.pid) for name, each in hosts.running.items()}
    async with oarlock.connect(Board, [*hosts.urls.values()], request_timeout=PATIENCE) as client:
        for caller in leader, follower, client:
            with pytest.raises(oarlock.OarlockError, match=STALE):
                await caller.query(Board.select, SEARCH)
            with pytest.raises(oarlock.CommandFailed, match=STALE):
                await caller.submit(Board.run, [SEARCH])
            await caller.submit(Board.run, ["insert into notes (body) values ('rope')"])
        await client.submit(Board.run, ["insert into words (words) values ('rebuild')"])
    for name, each in hosts.running.items():
        assert await each.query(Board.select, SEARCH.replace("paint", "rope")) == [[6], [7], [8]]
        assert await each.query(Board.pid) == pids[name]


async def test_an_unreadable_snapshot_keeps_no_follower_from_catching_up(hosts: Members) -> None:
    options = {"snapshots": oarlock.SnapshotPolicy(trailing_entries=2)}
    await hosts.launch("abc", **options)
    *_, late = await by_role(hosts)
    await hosts.stop(late)
    source, lost = await by_role(hosts)
    leader, rows = hosts[source], 0
    needed = await leader.snapshot() + 1
    # For an election timeout, the leader keeps the entries that the stopped member lacks.
    async with asyncio.timeout(PATIENCE):
        while leader.status().first_index <= needed:
            for _ in range(10):
                await leader.submit(Board.run, ["insert into found values (1)"])
            rows += 10
            await leader.snapshot()
    await hosts.stop(lost)
    path = max((hosts.directory / source / "snapshots").glob("*.snap"))
    path.with_name("loop").symlink_to(path.name)  # Not even root can open a link to itself.
    path.with_name("loop").replace(path)
    await hosts.launch(late, **options)
    await hosts[late].submit(Board.run, ["insert into found values (1)"])
    assert await hosts[late].query(Board.select, "select count(*) from found") == [[rows + 1]]
    assert not max(path.parent.glob("*.snap")).is_symlink()
