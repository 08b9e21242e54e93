"""A stale index and an unreadable snapshot, in the production set-up."""

import asyncio
import os
from collections.abc import AsyncIterator
from contextlib import AsyncExitStack, closing
from pathlib import Path
from typing import Any

import pytest

import oarlock
from oarlock.server.processes import HOST, PortReservation
from tests.polling import PATIENCE, until
from tests.sqlite.test_full_text import SEARCH, STALE, Notes

pytestmark = pytest.mark.processes


class Board(Notes):
    @oarlock.query
    def pid(self) -> int:
        return os.getpid()


class Hosts:
    """Three members with `build=` and `shared=True`."""

    def __init__(self, directory: Path, stack: AsyncExitStack) -> None:
        ports = stack.enter_context(closing(PortReservation()))
        self.peers, self.serve = ({name: f"http://{HOST}:{ports.take()}" for name in "abc"} for _ in range(2))
        self.directory = directory
        self.members: dict[str, Any] = {}
        stack.push_async_callback(self.stop, "abc")

    async def start(self, names: str, **options: Any) -> None:
        for name in names:
            self.members[name] = oarlock.Replica(
                Board(),
                name=name,
                data_dir=self.directory / name,
                initial_cluster=self.peers,
                serve=self.serve[name],
                build="one",
                shared=True,
                request_timeout=PATIENCE,
                **options,
            )
        await asyncio.gather(*(self.members[name].start() for name in names))

    async def stop(self, names: str) -> None:
        await asyncio.gather(*(self.members.pop(name).close() for name in names if name in self.members))

    async def by_role(self) -> list[str]:
        """Return the names with the leader's first."""
        members = self.members
        await until(lambda: all(each.health() for each in members.values()))
        await until(lambda: any(each.is_leader for each in members.values()))
        return sorted(members, key=lambda name: not members[name].is_leader)


@pytest.fixture
async def hosts(tmp_path: Path) -> AsyncIterator[Hosts]:
    async with AsyncExitStack() as stack:
        yield Hosts(tmp_path, stack)


async def test_a_stale_full_text_index_stops_no_member(hosts: Hosts) -> None:
    await hosts.start("abc")
    leader, follower, _ = (hosts.members[name] for name in await hosts.by_role())
    steps = ["insert into notes values (2, 'paint'), (5, 'oars')", "replace into notes values (2, 'done')"]
    await leader.submit(Board.run, [*steps, "delete from notes where id = 2"])
    pids = {name: await each.query(Board.pid) for name, each in hosts.members.items()}
    async with oarlock.connect(Board, [*hosts.serve.values()], request_timeout=PATIENCE) as client:
        for caller in leader, follower, client:
            with pytest.raises(oarlock.OarlockError, match=STALE):
                await caller.query(Board.select, SEARCH)
            with pytest.raises(oarlock.CommandFailed, match=STALE):
                await caller.submit(Board.run, [SEARCH])
            await caller.submit(Board.run, ["insert into notes (body) values ('rope')"])
        await client.submit(Board.run, ["insert into words (words) values ('rebuild')"])
    for name, each in hosts.members.items():
        assert await each.query(Board.select, SEARCH.replace("paint", "rope")) == [[6], [7], [8]]
        assert await each.query(Board.pid) == pids[name]


async def test_an_unreadable_snapshot_keeps_no_follower_from_catching_up(hosts: Hosts) -> None:
    options = {"snapshots": oarlock.SnapshotPolicy(trailing_entries=2)}
    await hosts.start("abc", **options)
    *_, late = await hosts.by_role()
    await hosts.stop(late)
    source, lost = await hosts.by_role()
    leader, rows = hosts.members[source], 0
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
    await hosts.start(late, **options)
    await hosts.members[late].submit(Board.run, ["insert into found values (1)"])
    assert await hosts.members[late].query(Board.select, "select count(*) from found") == [[rows + 1]]
    assert not max(path.parent.glob("*.snap")).is_symlink()
