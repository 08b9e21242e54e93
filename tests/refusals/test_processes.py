"""A member in a process of its own, with the collector's real settings, does not grow with refusals."""

import asyncio
import os
import signal
import sys
from collections.abc import AsyncIterator
from contextlib import closing
from pathlib import Path
from typing import Any

import pytest

import oarlock
from oarlock.server.processes import HOST, PortReservation
from tests.integration.memory import Memory
from tests.polling import PATIENCE, eventually
from tests.ready.test_member import edit
from tests.refusals.level import refused
from tests.shared_member import has_ended, member_in

pytestmark = pytest.mark.processes

MIB = 1 << 20
GROWTH_MIB = 150
"""The log keeps 10 MiB in memory, the allocator up to 64 MiB, and a collection is due after 32 MiB."""


class Tangled(oarlock.StateMachine):
    count: int = 0  # Without snapshots, the member would keep its whole log in memory.

    @oarlock.command
    def reject(self, data: bytes) -> None:
        """Raise an exception that no member can free without the garbage collector."""
        error = ValueError("rejected")
        error.details = [error, data]
        raise error

    @oarlock.query
    def everything(self) -> list[bytes]:
        return [bytes(MIB)] * 256


@pytest.fixture
async def served(tmp_path: Path) -> AsyncIterator[tuple[Any, int]]:
    """A client of `oarlock replica serve`, and the member's process ID."""
    program = (sys.executable, "-m", "oarlock", "replica")
    with closing(PortReservation()) as ports:
        init = await asyncio.create_subprocess_exec(*program, "init", tmp_path / "cluster", f"a={HOST}")
        assert await init.wait() == 0
        for usual in (7001, 7101, 7201):
            port = ports.take()
            for path in (tmp_path / "cluster").glob("*.toml"):
                edit(path, f":{usual}", f":{port}")
        member = await asyncio.create_subprocess_exec(
            *(*program, "serve", f"{__name__}:Tangled", "--config", tmp_path / "cluster" / "a.toml"),
            cwd=Path(__file__).parents[2],
        )
        try:
            config = tmp_path / "cluster" / "admin.toml"
            async with oarlock.connect(Tangled, config, request_timeout=PATIENCE) as client:
                await client.wait_for_leader()
                yield client, member.pid
        finally:
            member.kill()
            await member.wait()


@pytest.mark.lengthy
async def test_cycles_of_the_application_are_collected(served: tuple[Any, int]) -> None:
    client, process = served
    memory = Memory(process)
    before = memory.now()["RssAnon"]
    for number in range(2 * GROWTH_MIB):
        await refused(client.submit(Tangled.reject, bytes(MIB)), oarlock.CommandFailed, "rejected")
        if number % 10 == 0:  # By itself, the member compacts once a second, however much has arrived.
            await client.snapshot()
    assert memory.now()["RssAnon"] - before < GROWTH_MIB


async def test_a_shared_member_does_not_grow_with_refused_results(tmp_path: Path) -> None:
    with closing(PortReservation()) as ports:
        peers = {"a": f"http://{HOST}:{ports.take()}"}
        async with oarlock.Replica(
            Tangled(),
            name="a",
            data_dir=tmp_path,
            initial_cluster=peers,
            shared=True,
            request_timeout=PATIENCE,
        ) as replica:
            await replica.wait_for_leader()
            memory = Memory(process := member_in(tmp_path))
            before = memory.now()["RssAnon"]
            async with memory.watched():
                for _ in range(3):
                    await refused(replica.query(Tangled.everything), oarlock.UsageError, "too large")
            os.kill(process, signal.SIGTERM)  # The member would wait for another worker before it exits.
        await eventually(lambda: has_ended(tmp_path))
    assert memory.peak["RssAnon"] - before < GROWTH_MIB
