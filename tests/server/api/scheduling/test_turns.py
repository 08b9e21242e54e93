"""Reads on the event loop: a few milliseconds per iteration, and fair between clients."""

import asyncio
import time
from collections.abc import Callable
from typing import Any

from oarlock.server.api.scheduling.read_scheduler import TURN_SECONDS, ReadScheduler
from tests.polling import eventually


class Asked:
    """The part of a call that the test needs."""

    method = "/a/B"

    def __init__(self, peer: str) -> None:
        self.peer = peer
        self.cancelled = False
        self.writable = True
        self.failed = ""

    def fail(self, code: object, message: str) -> None:
        self.failed = message


def slow(done: list[str], name: str) -> Callable[[], None]:
    def read() -> None:
        time.sleep(TURN_SECONDS)
        done.append(name)

    return read


async def test_a_client_with_many_reads_blocks_neither_the_event_loop_nor_other_clients() -> None:
    turns, done = ReadScheduler(), list[str]()
    many: list[Any] = [Asked("greedy") for _ in range(4)]
    one: Any = Asked("modest")
    for call in many:
        turns.take(call, slow(done, "greedy"))
    turns.take(one, slow(done, "modest"))
    assert done == ["greedy"]
    many[3].cancelled = True
    await asyncio.sleep(0)
    assert len(done) == 2

    async def all_done() -> bool:
        return len(done) == 4

    await eventually(all_done)
    assert done.index("modest") < 3
    await asyncio.sleep(0)  # ends the iteration of the last read
    turns.take(one, slow(done, "modest"))
    assert len(done) == 5


async def test_only_clients_that_have_not_read_their_answers_wait() -> None:
    turns, done = ReadScheduler(), list[str]()
    behind: Any = Asked("behind")
    behind.writable = False
    turns.take(behind, lambda: done.append("behind"))
    for _ in range(3):
        await asyncio.sleep(0)
        other: Any = Asked("other")
        turns.take(other, lambda: done.append("other"))
    assert done == ["other"] * 3
    behind.writable = True

    async def told() -> bool:
        return "behind" in done

    await eventually(told)


async def test_a_failing_read_is_answered_and_so_is_the_next_one() -> None:
    turns, done = ReadScheduler(), list[str]()
    calls: list[Any] = [Asked("a"), Asked("a")]
    calls[0].writable = False
    turns.take(calls[0], lambda: [][0])  # type: ignore[arg-type,return-value]
    turns.take(calls[1], lambda: done.append("next"))
    calls[0].writable = True

    async def told() -> bool:
        return bool(done)

    await eventually(told)
    assert "IndexError" in calls[0].failed
