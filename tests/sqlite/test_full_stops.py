"""All members stop at about the same time, under load, and none leaves a statement to its next start."""

import asyncio
from collections import deque
from itertools import product
from typing import Any

import pytest

from oarlock.sqlite.writer import Writer
from tests.harness.members import Members
from tests.polling import until, until_started
from tests.sqlite.members import Bank

pytestmark = pytest.mark.slow


def delay_messages_to(runtime: Any, seconds: float) -> None:
    transport, waiting = runtime._transport, deque()
    dispatch = transport._dispatch

    def dispatch_later(*arguments: object) -> None:
        waiting.append(arguments)
        asyncio.get_running_loop().call_later(seconds, lambda: dispatch(*waiting.popleft()))

    transport._dispatch = dispatch_later


async def pay(replica: Any) -> None:
    while True:
        await replica.submit(Bank.transfer, "ann", "bob", 0)


async def close_after(replica: Any, seconds: float) -> None:
    await asyncio.sleep(seconds)
    await replica.close()


async def start_all(cluster: Members, count: int) -> list[Any]:
    names = "abcde"[:count]
    replicas = [await cluster.launch_one(Bank, each, names) for each in names]
    await until_started(replicas)
    return replicas


THREE = product(product([0, 0.03], [0, 0.004], [0, 0.004]), [(0, 0, 0), (0.01, 0, 0), (0, 0.04, 0.04)])
FIVE = product(
    [(0, 0, 0, 0, 0), (0, 0, 0, 0, 0.004), (0, 0.004, 0.004, 0.004, 0), (0.03, 0, 0.03, 0, 0.004)],
    [(0, 0, 0, 0, 0), (0.04, 0, 0, 0, 0), (0, 0, 0.01, 0.01, 0)],
)


@pytest.mark.sampled(6)
@pytest.mark.parametrize(("delays", "pauses"), [*THREE, *FIVE], ids=str)
async def test_no_statement_runs_again_on_another_sqlite(
    cluster: Members, monkeypatch: pytest.MonkeyPatch, caplog: Any, delays: tuple, pauses: tuple
) -> None:
    """Each member gets its messages with a delay, and stops after a pause. The last one is the leader."""
    replicas = sorted(await start_all(cluster, len(delays)), key=lambda each: each.is_leader)
    runtimes = [each._access.running() for each in replicas]
    for runtime, seconds in zip(runtimes, delays, strict=True):
        if seconds:
            delay_messages_to(runtime, seconds)
    callers = asyncio.gather(*map(pay, replicas * 3), return_exceptions=True)
    goal = runtimes[-1].applied_index + 10
    await until(lambda: runtimes[-1].applied_index > goal)

    await asyncio.gather(*map(close_after, replicas, pauses))
    await callers
    assert "no snapshot covers" not in caplog.text

    def record(writer: Writer, sql: str, logged: Any) -> str:
        replayed.append(sql)
        return replay(writer, sql, logged)

    replayed, replay = [], Writer.replay
    monkeypatch.setattr(Writer, "replay", record)
    monkeypatch.setattr("sqlite3.sqlite_version", "3.99.0")
    for each in await start_all(cluster, len(delays)):
        await each.query(Bank.balances)
    assert replayed == []
