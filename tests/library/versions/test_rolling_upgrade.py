"""Clusters since 0.4 are upgraded under load and roll back, at both feature levels. 0.3 is refused."""

from __future__ import annotations

import asyncio
import json
import math
import os
import subprocess
import sys
import urllib.request
from contextlib import closing, suppress
from dataclasses import dataclass
from pathlib import Path

import pytest

import oarlock
from oarlock.ready.files import create, parse_hosts
from oarlock.server.processes import HOST, PortReservation
from oarlock.transport.handshake import TOO_OLD
from tests.library.versions import depot
from tests.older_release import MIXED_RELEASES, RELEASE_0_3, RELEASE_0_4, environment_of
from tests.polling import PATIENCE, comes_true, eventually, until
from tests.ready.test_member import edit

pytestmark = pytest.mark.usefixtures("fork_programs")

MEMBERS, CLIENTS = ("a", "b", "c"), ("old client", "new client")
NEW: dict[str, str] = {}


@dataclass
class Event:
    pass


@dataclass
class Refund(Event):
    amount: int


class Cluster:
    """The processes of `tests.library.versions.depot`. A subclass knows their arguments."""

    def __init__(self, directory: Path, ports: PortReservation) -> None:
        self.directory, self.running = directory, {}
        self.peer, self.serve, self.monitor = ({name: ports.take() for name in MEMBERS} for _ in range(3))

    async def start(self, name, release):
        command = sys.executable, depot.__file__, *map(str, self.arguments(name))
        with (self.directory / f"{name}.log").open("a") as log:
            self.running[name] = await asyncio.create_subprocess_exec(
                *command, stdin=subprocess.PIPE, stdout=subprocess.PIPE, stderr=log, env=os.environ | release
            )

    def log(self, name):
        return (self.directory / f"{name}.log").read_text()

    async def stop(self, name):
        self.running[name].stdin.close()
        assert await asyncio.wait_for(self.running[name].wait(), PATIENCE) == 0, self.log(name)
        del self.running[name]

    async def ask(self, name, line=b"\n"):
        process = self.running[name]
        process.stdin.write(line)
        answer = await asyncio.wait_for(process.stdout.readline(), PATIENCE)
        assert answer, self.log(name)
        return int(answer)

    async def status(self, name):
        def fetch():
            with urllib.request.urlopen(
                f"http://{HOST}:{self.monitor[name]}/status", timeout=PATIENCE
            ) as page:
                return json.load(page)

        return await comes_true(lambda: asyncio.to_thread(fetch), OSError)

    async def advance(self):
        """Wait until clients have done more rounds, and members have computed more checksums of the state."""
        goals = {name: await self.ask(name) + 2 for name in (*CLIENTS, *MEMBERS)}

        async def reached():
            return all([await self.ask(name) >= goal for name, goal in goals.items()])

        await eventually(reached)

    async def check(self):
        """Let all processes make progress, and check that the members have found no difference."""
        await self.advance()
        for name in MEMBERS:
            status = await self.status(name)
            assert (status.get("difference"), status["machine"].get("halted", "")) == (None, ""), name

    async def deploy(self, names, release):
        for name in names:
            await self.stop(name)
            await self.start(name, release)
            await self.check()

    async def begin_at_level_2(self, release_0_3):
        """Create the cluster with 0.3, which has no later level, and stop it."""
        for name in (*MEMBERS, "first client"):
            await self.start(name, release_0_3)
        await eventually(lambda: self.ask("first client"))
        for name in ("first client", *MEMBERS):
            await self.stop(name)

    async def levels(self):
        return {(await self.status(name))["machine"]["level"] for name in MEMBERS}

    async def close(self):
        for process in self.running.values():
            if process.returncode is None:
                process.kill()
            await process.communicate()


class LibraryCluster(Cluster):
    def arguments(self, name):
        urls = {each: f"http://{HOST}:{port}" for each, port in self.serve.items()}
        if name not in MEMBERS:
            return "library_client", name, ",".join(urls.values())
        peers = ",".join(f"{each}=http://{HOST}:{port}" for each, port in self.peer.items())
        return "library_member", name, self.directory / name, peers, urls[name], self.monitor[name]

    async def upgrade(self):
        await self.ask("a", b"upgrade\n")


class ReadyCluster(Cluster):
    def __init__(self, directory: Path, ports: PortReservation) -> None:
        super().__init__(directory, ports)
        create(directory, parse_hosts(f"{name}={HOST}" for name in MEMBERS), 1)
        for path in directory.glob("*.toml"):
            for first, taken in ((7001, self.peer), (7101, self.serve), (7201, self.monitor)):
                for usual, port in enumerate(taken.values(), first):
                    edit(path, f"{HOST}:{usual}", f"{HOST}:{port}")

    def arguments(self, name):
        if name not in MEMBERS:
            return "ready_client", name, self.directory / "client.toml"
        return "ready_member", self.directory / f"{name}.toml"

    async def upgrade(self):
        """Raise the level as an operator does, and check that the stored values shrink."""
        async with oarlock.connect(self.directory / "client.toml", request_timeout=PATIENCE) as client:
            await client.dict("archive", depot.Order).update(
                {str(each): depot.Order(each) for each in range(99)}
            )
            before = (await client.structures())[0].bytes
            assert "the features of Oarlock 0.7 are not enabled" in await self.run_upgrade()
            assert (await client.structures())[0].bytes < 0.8 * before
            await client.dict("events", Event).set("a", Refund(1))
            assert await client.dict("events", Event).get("a") == Refund(1)

    async def build_backlog(self):
        """Leave items in each state, using only what feature level 2 has."""
        async with oarlock.connect(self.directory / "client.toml", request_timeout=PATIENCE) as client:
            queue = client.queue("backlog", str)
            for item, error in (("dead", oarlock.Reject()), ("retried", oarlock.Retry(delay=7200))):
                assert await queue.put(item) == 0
                with suppress(type(error)):
                    async with queue.take():
                        raise error
            await queue.put("delayed", delay=3600)
            await queue.put("waiting")

    async def refuses_jobs(self):
        async with oarlock.connect(self.directory / "client.toml", request_timeout=PATIENCE) as client:
            queue = client.queue("backlog", str)
            for call in (
                lambda: queue.put("x", key="k"),
                lambda: anext(queue.jobs("dead")),
                lambda: client.consumer(queue),
                lambda: client.channel("news").broadcast(1),
            ):
                with pytest.raises(oarlock.WrongVersion, match="oarlock replica upgrade"):
                    await call()
            assert await client.queue("other").put(1) == 0

    async def check_backlog(self):
        async with oarlock.connect(self.directory / "client.toml", request_timeout=PATIENCE) as client:
            queue = client.queue("backlog", str)
            jobs = [job for state in ("waiting", "delayed", "dead") async for job in queue.jobs(state)]
            assert [(each.item, each.attempts, math.ceil(each.due_in / 3600)) for each in jobs] == [
                ("waiting", 0, 0),
                ("delayed", 0, 1),
                ("retried", 1, 2),
                ("dead", 1, 0),
            ]
            assert [await queue.retry(each.id) for each in jobs] == [False, True, True, True]
            ids = [*(each.id for each in jobs), await queue.put("new")]
            async with await client.consumer(queue, prefetch=5) as consumer:
                assert [each.id for each in await consumer.take()] == ids
            assert len(set(ids)) == 5

    async def refuses_subclasses(self):
        async def is_refused(write):
            with pytest.raises(oarlock.WrongVersion, match=r"0\.3 would lose"):
                await write

        async with oarlock.connect(self.directory / "client.toml", request_timeout=PATIENCE) as client:
            events, refund = client.dict("events", Event), Refund(1)
            writes = (
                events.set("a", refund),
                events.setdefault("a", refund),
                events.replace("a", None, refund),
                events.update({"a": Event(), "b": refund}),
                client.queue("refunds", Event).put(refund),
            )
            await asyncio.gather(*map(is_refused, writes))
            assert await events.size() == 0

    async def run_upgrade(self):
        """Run the command, and return its warnings."""
        command = sys.executable, "-m", "oarlock", "replica", "upgrade", self.directory / "a.data"
        process = await asyncio.create_subprocess_exec(*command, stderr=asyncio.subprocess.PIPE)
        _, warnings = await process.communicate()
        assert process.returncode == 0
        return warnings.decode()


@pytest.mark.peers
@pytest.mark.processes
@pytest.mark.parametrize("kind", [LibraryCluster, ReadyCluster])
async def test_a_cluster_of_0_4_at_level_2_is_upgraded_under_load_rolls_back_and_refuses_0_3(
    kind, tmp_path, tmp_path_factory
):
    oldest, old = (environment_of(each, tmp_path_factory) for each in (RELEASE_0_3, RELEASE_0_4))
    with closing(PortReservation()) as ports:
        cluster = kind(tmp_path, ports)
        try:
            await cluster.begin_at_level_2(oldest)
            for name in MEMBERS:
                await cluster.start(name, old)
            await cluster.start("old client", oldest)
            await cluster.start("new client", NEW)
            await cluster.check()
            if kind is ReadyCluster:
                await cluster.build_backlog()
            await cluster.deploy(MEMBERS, NEW)
            assert not [name for name in MEMBERS if TOO_OLD in cluster.log(name)]

            await cluster.stop("c")
            await cluster.start("c", oldest)
            await until(lambda: all(TOO_OLD in cluster.log(name) for name in MEMBERS))
            if kind is ReadyCluster:
                assert "are not enabled: these members are down or run 0.3: " in await cluster.run_upgrade()
                await cluster.refuses_subclasses()
                await cluster.refuses_jobs()
            await cluster.deploy("cb", old)
            assert await cluster.levels() == {2}

            await cluster.upgrade()
            if kind is ReadyCluster:
                await cluster.check_backlog()
            await cluster.check()
            assert (await cluster.status("a"))["machine"]["level"] == 3
            assert not [name for name in MEMBERS if "differ" in cluster.log(name)]
        finally:
            await cluster.close()


@pytest.mark.peers
@pytest.mark.processes
@pytest.mark.parametrize("kind", [LibraryCluster, ReadyCluster])
@pytest.mark.parametrize("release", MIXED_RELEASES)
async def test_a_cluster_at_level_3_is_upgraded_under_load_and_rolls_back(
    release, kind, tmp_path, tmp_path_factory
):
    old = environment_of(release, tmp_path_factory)
    with closing(PortReservation()) as ports:
        cluster = kind(tmp_path, ports)
        try:
            for name in (*MEMBERS, "old client"):
                await cluster.start(name, old)
            await cluster.start("new client", NEW)
            await cluster.check()
            await cluster.deploy(MEMBERS, NEW)
            await cluster.deploy("bc", old)
            assert await cluster.levels() == {3}
            assert not [name for name in MEMBERS if TOO_OLD in cluster.log(name)]
            assert not [name for name in MEMBERS if "differ" in cluster.log(name)]
        finally:
            await cluster.close()
