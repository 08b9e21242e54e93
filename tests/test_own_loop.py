"""A replica can only be used in the process and on the event loop in which it was started."""

import asyncio
import contextlib
import os
from collections.abc import AsyncIterator, Awaitable, Callable
from typing import Any

import pytest

import oarlock
from oarlock.server.processes import PortReservation
from tests.library.test_replica import Counter

Ask = Callable[[oarlock.Replica[Counter], oarlock.Session[Counter]], Awaitable[Any]]
REQUESTS: dict[str, Ask] = {
    "submit": lambda replica, session: replica.submit(Counter.add, 1),
    "within": lambda replica, session: replica.within(9).submit(Counter.add, 1),
    "query": lambda replica, session: replica.query(Counter.read),
    "stale": lambda replica, session: replica.stale(9).query(Counter.read),
    "wait_for_leader": lambda replica, session: replica.wait_for_leader(),
    "session": lambda replica, session: replica.session(),
    "add_member": lambda replica, session: replica.add_member("b", "http://127.0.0.1:7009"),
    "change_members": lambda replica, session: replica.change_members(add={"b": "http://127.0.0.1:7009"}),
    "transfer_leadership": lambda replica, session: replica.transfer_leadership(),
    "leadership": lambda replica, session: replica.leadership().__aenter__(),
    "changes": lambda replica, session: anext(replica.changes()),
    "close": lambda replica, session: replica.close(),
    "session.submit": lambda replica, session: session.submit(Counter.add, 1),
    "session.close": lambda replica, session: session.close(),
}


@contextlib.asynccontextmanager
async def alone() -> AsyncIterator[oarlock.Replica[Counter]]:
    """A cluster of one, in memory."""
    with contextlib.closing(PortReservation()) as ports:
        peers = {"a": f"http://127.0.0.1:{ports.take()}"}
        async with oarlock.Replica(Counter(), name="a", data_dir=None, initial_cluster=peers) as replica:
            yield replica


def in_a_loop_of_its_own(ask: Callable[[], Awaitable[Any]]) -> None:
    async def run() -> None:
        async with asyncio.timeout(20):
            await ask()

    asyncio.run(run())


async def test_calls_from_another_event_loop_are_refused_before_anything_is_sent() -> None:
    async with alone() as replica, await replica.session() as session:
        serial = session.next_serial
        for ask in REQUESTS.values():
            with pytest.raises(
                oarlock.UsageError, match=r"asyncio.run_coroutine_threadsafe\((replica|session)"
            ):
                await asyncio.to_thread(in_a_loop_of_its_own, lambda ask=ask: ask(replica, session))
        assert await replica.query(Counter.read) == 0
        assert [member.name for member in replica.members] == ["a"]
        assert session.next_serial == serial
        assert await session.submit(Counter.add, 1) == 1


async def test_another_thread_can_submit_through_the_loop_and_peek_directly() -> None:
    async with alone() as replica:
        loop = asyncio.get_running_loop()

        def elsewhere() -> None:
            asked = asyncio.run_coroutine_threadsafe(replica.submit(Counter.add, 5), loop)
            assert asked.result(60) == 5
            assert replica.peek(Counter.read) == 5
            assert replica.status().name == "a"
            assert replica.is_leader
            assert replica.leader == "a"

        await asyncio.to_thread(elsewhere)


def test_calls_after_the_end_of_the_event_loop_are_refused() -> None:
    async def begin() -> tuple[oarlock.Replica[Counter], oarlock.Session[Counter]]:
        peers = {"a": f"http://127.0.0.1:{ports.take()}"}
        replica = oarlock.Replica(Counter(), name="a", data_dir=None, initial_cluster=peers)
        await replica.start()
        return replica, await replica.session()

    with contextlib.closing(PortReservation()) as ports:
        replica, session = asyncio.run(begin())
        for ask in REQUESTS.values():
            with pytest.raises(oarlock.UsageError, match="has ended: "):
                in_a_loop_of_its_own(lambda ask=ask: ask(replica, session))
        assert replica.peek(Counter.read) == 0


async def test_a_closed_replica_says_so_on_every_event_loop() -> None:
    async with alone() as replica:
        pass
    with pytest.raises(oarlock.Stopped, match="was closed"):
        await replica.submit(Counter.add, 1)
    with pytest.raises(oarlock.Stopped, match="was closed"):
        await asyncio.to_thread(in_a_loop_of_its_own, lambda: replica.submit(Counter.add, 1))
    await replica.close()


def errors_in_a_forked_child(
    replica: oarlock.Replica[Counter], session: oarlock.Session[Counter]
) -> list[str]:
    """Use a replica in a forked child, and return everything except the expected errors."""
    reading, writing = os.pipe()
    child = os.fork()
    if child:
        os.close(writing)
        with open(reading, encoding="utf-8") as pipe:
            told = pipe.read().splitlines()
        os.waitpid(child, 0)
        return told
    told = [repr(replica)]
    looks = {"peek": lambda: replica.peek(Counter.read), "is_leader": lambda: replica.is_leader}
    asks = {
        name: lambda ask=ask: in_a_loop_of_its_own(lambda: ask(replica, session))
        for name, ask in REQUESTS.items()
    }
    for name, use in (looks | asks).items():
        try:
            told.append(f"{name}: {use()}")
        except oarlock.UsageError as error:
            told += [] if f"belongs to process {os.getppid()}" in str(error) else [f"{name}: {error}"]
        except BaseException as error:
            told.append(f"{name}: {error!r}")
    os.write(writing, "\n".join(told).encode())
    os._exit(0)


@pytest.mark.processes
async def test_a_replica_cannot_be_used_in_a_forked_child() -> None:
    async with alone() as replica, await replica.session() as session:
        await replica.submit(Counter.add, 1)
        assert errors_in_a_forked_child(replica, session) == [
            "<Replica 'a' of Counter, a copy in a forked process>"
        ]
        assert await replica.submit(Counter.add, 1) == 2
