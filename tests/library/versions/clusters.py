"""Three members and their clients, each in a process of its own, with any release."""

import asyncio
import json
import os
import subprocess
import sys
import urllib.request
from collections.abc import AsyncIterator
from contextlib import asynccontextmanager, closing
from pathlib import Path

from oarlock.ready.files import create, parse_hosts
from oarlock.server.processes import HOST, PortReservation
from tests.library.versions import depot, till
from tests.polling import PATIENCE, comes_true, eventually
from tests.ready.test_member import edit

MEMBERS, CLIENTS = ("a", "b", "c"), ("old client", "new client")
NEW: dict[str, str] = {}


class Cluster:
    """The processes of `tests.library.versions.depot`. A subclass knows their arguments."""

    program = depot.__file__

    def __init__(self, directory: Path, ports: PortReservation) -> None:
        self.directory, self.running = directory, {}
        self.peer, self.serve, self.monitor = ({name: ports.take() for name in MEMBERS} for _ in range(3))

    async def start(self, name, release):
        command = sys.executable, self.program, *map(str, self.arguments(name))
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

    async def kill(self, name):
        self.running[name].kill()
        await self.running.pop(name).communicate()

    async def run(self, task, release):
        """Run a client that does one task, and return its output."""
        command = sys.executable, self.program, *map(str, self.arguments(task))
        process = await asyncio.create_subprocess_exec(
            *command, stdout=subprocess.PIPE, env=os.environ | release
        )
        output, _ = await process.communicate()
        assert process.returncode == 0
        return output.decode()

    async def ask(self, name):
        process = self.running[name]
        process.stdin.write(b"\n")
        answer = await asyncio.wait_for(process.stdout.readline(), PATIENCE)
        assert answer, self.log(name)
        return int(answer)

    async def status(self, name):
        def fetch():
            with urllib.request.urlopen(
                f"http://{HOST}:{self.monitor[name]}/status", timeout=PATIENCE
            ) as page:
                status = json.load(page)
            assert status.get("machine"), f"{name} is still starting"  # The monitoring port opens first.
            return status

        return await comes_true(lambda: asyncio.to_thread(fetch), OSError)

    async def advance(self, clients, members=MEMBERS):
        """Wait until clients have done more rounds, and members have computed more checksums of the state."""
        goals = {name: await self.ask(name) + 2 for name in (*clients, *members)}

        async def reached():
            return all([await self.ask(name) >= goal for name, goal in goals.items()])

        await eventually(reached)

    async def check(self, clients=CLIENTS):
        """Let all processes make progress, and check that the members have found no difference."""
        await self.advance(clients)
        for name in MEMBERS:
            status = await self.status(name)
            assert (status.get("difference"), status["machine"].get("halted", "")) == (None, ""), name

    async def deploy(self, names, release):
        for name in names:
            await self.stop(name)
            await self.start(name, release)
            await self.check()

    async def levels(self, names=MEMBERS):
        return {(await self.status(name))["machine"].get("level") for name in names}

    async def until_at_level(self, level, names=MEMBERS):
        async def is_reached():
            return await self.levels(names) == {level}

        await eventually(is_reached)

    async def until_connected(self, name):
        async def has_all_peers():
            connections = [each.get("connection") or {} for each in (await self.status(name))["peers"]]
            return sum(each.get("connected", False) for each in connections) == len(MEMBERS) - 1

        await eventually(has_all_peers)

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


class SqliteCluster(LibraryCluster):
    program = till.__file__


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


@asynccontextmanager
async def cluster_of(kind: type[Cluster], directory: Path) -> AsyncIterator[Cluster]:
    with closing(PortReservation()) as ports:
        cluster = kind(directory, ports)
        try:
            yield cluster
        finally:
            await cluster.close()
