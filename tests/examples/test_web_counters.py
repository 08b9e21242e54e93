"""The web programs in `examples` lose no visit and count none twice, whichever processes are killed.

The environment variable `ROUNDS` sets how often each kind of process is killed at both, and `WORKERS` how
many workers each web server has.
"""

from __future__ import annotations

import asyncio
import contextlib
import itertools
import json
import os
import random
import signal
import subprocess
import sys
from collections.abc import AsyncIterator
from pathlib import Path

import pytest

import oarlock
from oarlock.batteries import Counter
from oarlock.server.processes import HOST, PortReservation
from tests.polling import PATIENCE, eventually
from tests.settings import seed_or
from tests.shared_member import command_of, has_ended, member_in

pytestmark = pytest.mark.processes

EXAMPLES = Path(__file__).resolve().parents[2] / "examples"
RANDOM = random.Random(seed_or(1))
ROUNDS = int(os.environ.get("ROUNDS", "0"))
WORKERS = os.environ.get("WORKERS", "2")
CLIENTS = 12
SERVERS = {
    "flask_counter": "gunicorn --preload --log-level=error --no-control-socket -w {workers} -b {host}:{port}",
    "fastapi_counter": "uvicorn --log-level=error --workers={workers} --port={port}",
}
KILLED = {"flask_counter": ["everything"], "fastapi_counter": ["a worker", "a member"]}
"""The processes that are killed, one after another, without `ROUNDS`."""


class Site:
    """One machine: a web server with its workers, and the member that they share."""

    def __init__(self, name: str, program: str, directory: Path, port: int, peers: str) -> None:
        self.program = program
        self.port = port
        self.data = directory / "data" / name
        self.counted = 0
        """Number of visits that this site has acknowledged."""
        server = SERVERS[program].format(workers=WORKERS, host=HOST, port=port)
        self._command = [sys.executable, "-m", *server.split(), f"{program}:app"]
        self._directory = directory
        path = os.pathsep.join(filter(None, (str(EXAMPLES), os.environ.get("PYTHONPATH"))))
        self._environment = {**os.environ, "MEMBER": name, "PEERS": peers, "PYTHONPATH": path}

    def start(self) -> None:
        self._server = subprocess.Popen(
            self._command,
            cwd=self._directory,
            env=self._environment,
            start_new_session=True,
        )

    def workers(self) -> list[int]:
        """Return the processes of the web server's workers."""
        server = self._server.pid
        children = Path(f"/proc/{server}/task/{server}/children").read_text().split()
        return [int(child) for child in children if b"resource_tracker" not in command_of(int(child))]

    async def kill_everything(self) -> None:
        os.killpg(self._server.pid, signal.SIGKILL)
        self._server.wait()

        async def is_dead() -> bool:
            if member := member_in(self.data):
                _kill(member)
            return await has_ended(self.data)  # a process may have been starting

        await eventually(is_dead)


def _kill(process: int) -> None:
    with contextlib.suppress(ProcessLookupError):
        os.kill(process, signal.SIGKILL)


class Visitors:
    """Clients that visit each page once, and remember what the sites answered."""

    def __init__(self, sites: list[Site]) -> None:
        self.sites = sites
        self.counted: set[str] = set()
        self.not_counted: set[str] = set()
        self.unclear: set[str] = set()
        self.clients = [asyncio.create_task(self._visit(number)) for number in range(CLIENTS)]

    async def _visit(self, client: int) -> None:
        for number in itertools.count():
            site = RANDOM.choice(self.sites)
            page = f"{client}-{number}"
            self.unclear.add(page)
            try:
                async with asyncio.timeout(PATIENCE):
                    answer = await self._post(site, page)
            except (OSError, ValueError, TimeoutError):
                await asyncio.sleep(0.25)
                continue
            if "visits" in answer:
                assert answer["visits"] == 1, f"{page} was counted twice"
                self.unclear.remove(page)
                self.counted.add(page)
                site.counted += 1
            elif not answer["may_be_counted"]:
                self.unclear.remove(page)
                self.not_counted.add(page)
            await asyncio.sleep(0.005)

    async def _post(self, site: Site, page: str) -> dict[str, object]:
        """Send one request. Raises OSError or ValueError if there is no complete answer."""
        reader, writer = await asyncio.open_connection(HOST, site.port)
        try:
            request = (
                f"POST /visits/{page} HTTP/1.1\r\nHost: x\r\nContent-Length: 0\r\nConnection: close\r\n\r\n"
            )
            writer.write(request.encode())
            _, _, body = (await reader.read()).partition(b"\r\n\r\n")
            answer: dict[str, object] = json.loads(body)
            return answer
        finally:
            writer.close()

    async def leave(self) -> None:
        for client in self.clients:
            client.cancel()
        await asyncio.wait(self.clients)

    async def progress(self) -> None:
        """Wait until every site has counted another visit."""
        before = [site.counted for site in self.sites]

        async def all_count() -> bool:
            for client in self.clients:
                if client.done():
                    client.result()  # raises its AssertionError
            return all(site.counted > old for site, old in zip(self.sites, before, strict=True))

        await eventually(all_count, 2 * PATIENCE)


@pytest.fixture(params=SERVERS)
async def sites(request: pytest.FixtureRequest, tmp_path: Path) -> AsyncIterator[list[Site]]:
    with contextlib.closing(PortReservation()) as ports:
        peers = ",".join(f"{name}=http://{HOST}:{ports.take()}" for name in "abc")
        sites = [Site(name, request.param, tmp_path, ports.take(), peers) for name in "abc"]
        for site in sites:
            site.start()
        try:
            yield sites
        finally:
            for site in sites:
                await site.kill_everything()


async def kill(what: str, sites: list[Site]) -> None:
    site = RANDOM.choice(sites)
    if what == "a worker":
        _kill(RANDOM.choice(site.workers()))
    elif what == "a member":
        member = member_in(site.data)
        assert member is not None
        _kill(member)
    else:
        for each in sites:
            await each.kill_everything()
        for each in sites:
            each.start()


@pytest.mark.timeout(300 * (ROUNDS + 1))
async def test_no_visit_is_lost_or_counted_twice_whatever_is_killed(sites: list[Site]) -> None:
    visitors = Visitors(sites)
    await visitors.progress()
    for number, what in enumerate(
        ROUNDS * ["a worker", "a member", "everything"] or KILLED[sites[0].program]
    ):
        await kill(what, sites)
        await visitors.progress()
        print(
            f"{number + 1}: killed {what}; {len(visitors.counted)} visits counted, "
            f"{len(visitors.not_counted)} not counted, {len(visitors.unclear)} without a clear answer"
        )
    await visitors.leave()
    peers = sites[0]._environment["PEERS"]
    member = oarlock.Replica(
        Counter[str](), name="a", data_dir=sites[0].data, initial_cluster=peers, shared=True
    )
    async with member:
        visits = await member.within(PATIENCE).query(Counter.copy)
    assert set(visits.values()) == {1}
    assert visitors.counted <= set(visits) <= visitors.counted | visitors.unclear
