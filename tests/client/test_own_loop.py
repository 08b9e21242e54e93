"""A client can be used on several event loops one after the other, but not at the same time."""

from __future__ import annotations

import asyncio
import os
from collections.abc import AsyncIterator, Awaitable, Callable
from pathlib import Path
from typing import Any

import pytest

from oarlock.client import Client
from oarlock.errors import UsageError
from tests.server.api.single import SingleMember

CALLS: dict[str, Callable[[Client], Awaitable[Any]]] = {
    "put": lambda client: client.put("k", "unwanted"),
    "get": lambda client: client.get("k"),
    "move_leader": lambda client: client.move_leader(0),
    "watch": lambda client: client.watch("k").__aenter__(),
    "lease": lambda client: client.lease(5).__aenter__(),
    "lock": lambda client: client.lock("k").__aenter__(),
    "campaign": lambda client: client.election("k").campaign("v").__aenter__(),
    "close": lambda client: client.close(),
}


@pytest.fixture
async def member(tmp_path: Path) -> AsyncIterator[SingleMember]:
    async with SingleMember(tmp_path) as member:
        yield member


async def in_another_run(ask: Callable[[], Awaitable[Any]]) -> Any:
    """Run `ask` with `asyncio.run` in a thread, while the test's own event loop runs the server."""

    async def run() -> Any:
        async with asyncio.timeout(60):
            return await ask()

    return await asyncio.to_thread(asyncio.run, run())


async def test_a_client_can_be_used_in_consecutive_runs(member: SingleMember) -> None:
    client = member.client()
    for value in ("one", "two"):
        await in_another_run(lambda value=value: client.put("k", value))
        assert (await in_another_run(lambda: client.get("k"))).kvs[0].value == value.encode()
    assert (await client.get("k")).kvs[0].value == b"two"
    await client.close()


async def test_a_watch_continues_in_the_next_run_and_misses_no_event(member: SingleMember) -> None:
    client = member.client()
    watch = client.watch("k")
    await in_another_run(watch.__aenter__)
    async with member.client() as other:
        await other.put("k", "between")
    assert (await in_another_run(watch.__anext__)).kv.value == b"between"
    await in_another_run(lambda: watch.__aexit__(None, None, None))
    await in_another_run(client.close)


async def test_use_from_another_thread_is_refused_while_the_first_loop_runs(member: SingleMember) -> None:
    async with member.client() as client:
        await client.put("k", "v")
        async with client.watch("k") as watch, client.lease(60) as lease:
            uses = {
                **CALLS,
                "next": lambda _: anext(watch),
                "progress": lambda _: watch.request_progress(),
                "leave": lambda _: lease.__aexit__(None, None, None),
            }
            for use in uses.values():
                with pytest.raises(UsageError, match=r"another event loop.*run_coroutine_threadsafe"):
                    await in_another_run(lambda use=use: use(client))
            found = await client.get("k")
            assert (found.kvs[0].value, found.kvs[0].version) == (b"v", 1)


async def test_a_closed_client_refuses_calls_and_can_be_closed_again(member: SingleMember) -> None:
    client = member.client()
    async with client.watch("k") as watch:
        await client.close()
        await client.close()
        for name, use in {**CALLS, "next": lambda _: anext(watch)}.items():
            if name != "close":
                with pytest.raises(UsageError, match="was closed"):
                    await use(client)


def problems_in_a_child(client: Client) -> bytes:
    """Fork, try every call in the child, and return a report of the calls that were not refused."""
    reading, writing = os.pipe()
    child = os.fork()
    if child:
        os.close(writing)
        with open(reading, "rb") as pipe:
            report = pipe.read()
        os.waitpid(child, 0)
        return report
    for name, use in CALLS.items():
        try:
            asyncio.run(use(client))  # type: ignore[arg-type]
            os.write(writing, f"{name} was done\n".encode())
        except UsageError as error:
            if "make another Client here" not in str(error):
                os.write(writing, f"{name}: {error}\n".encode())
        except BaseException as error:
            os.write(writing, f"{name}: {error!r}\n".encode())
    os._exit(0)


async def test_a_forked_child_cannot_use_the_client_and_the_parent_still_can(
    member: SingleMember,
) -> None:
    async with member.client() as client:
        await client.put("k", "v")
        assert problems_in_a_child(client) == b""
        assert (await client.get("k")).kvs[0].version == 1
