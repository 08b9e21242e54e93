"""Checks that the memory of this process, in which the members and their clients run, stays level.

The garbage collector is off meanwhile, because a member runs it too rarely to rely on. `tracemalloc` counts
exactly what Python holds, whereas the resident size also depends on the allocator.
"""

import asyncio
import gc
import re
import traceback
import tracemalloc
from collections.abc import Awaitable, Callable, Iterable, Iterator
from contextlib import contextmanager
from typing import Any
from urllib.parse import urlsplit

from oarlock.errors import OarlockError
from oarlock.runtime.runtime import Runtime
from tests.polling import comes_true

LARGE = 1 << 19
"""The size of a large request."""
REPEATS = 4

Provoke = Callable[[], Awaitable[None]]
"""Makes requests, and checks that they are refused."""


class Table:
    """Functions that prepare a refusal and return its `Provoke`, and the rows of limits.md they cover."""

    def __init__(self) -> None:
        self.cases: list[Callable[..., Awaitable[Provoke]]] = []
        self.rows: set[str] = set()

    def case(self, *rows: str) -> Callable[[Any], Any]:
        def register(prepare: Any) -> Any:
            self.cases.append(prepare)
            self.rows.update(rows)
            return prepare

        return register


def large() -> bytes:
    return b"x" * LARGE


def together(*parts: Provoke) -> Provoke:
    async def provoke() -> None:
        for each in parts:
            await each()

    return provoke


async def refused(request: Awaitable[object], kind: type[BaseException], text: str) -> None:
    """Do the same as `pytest.raises`, which would form a reference cycle with the exception."""
    try:
        await request
    except kind as error:
        message = str(error)
    else:
        raise AssertionError("the request was not refused")
    assert re.search(text, message), message


async def stays_level(provoke: Provoke, members: Iterable[Runtime], allowed: int = 2 * LARGE) -> None:
    """Repeat a refusal, and check that it leaves neither memory beyond the logs nor exceptions behind."""

    def held() -> int:
        return tracemalloc.get_traced_memory()[0] - sum(each.raft.log.bytes for each in members)

    async def is_level() -> None:
        assert held() - before < allowed, f"{REPEATS} refusals have left {held() - before:,} bytes"

    with _without_collector():
        await provoke()  # The first call opens connections and sessions.
        before = held()
        for _ in range(REPEATS):
            await provoke()
        await comes_true(is_level)  # A follower may still be storing the last request.
        in_cycles = _exceptions_in_cycles()
    assert not in_cycles, in_cycles


@contextmanager
def _without_collector() -> Iterator[None]:
    gc.collect()
    # Holding the exceptions of earlier tests keeps them from becoming garbage during this one.
    earlier = [each for each in gc.get_objects() if _was_raised(each)]
    gc.disable()
    tracemalloc.start()
    try:
        yield
    finally:
        tracemalloc.stop()
        earlier.clear()
        gc.enable()


def _exceptions_in_cycles() -> set[str]:
    """Collect the garbage, and describe Oarlock's exceptions in it by the functions that they have passed."""
    gc.set_debug(gc.DEBUG_SAVEALL)
    try:
        gc.collect()
        return {_described(each) for each in gc.garbage if _was_raised(each)}
    finally:
        gc.set_debug(0)
        gc.garbage.clear()


def _was_raised(garbage: Any) -> bool:
    """Whether an object is one of Oarlock's exceptions with a traceback. It may be a dead weak proxy."""
    return issubclass(type(garbage), OarlockError) and garbage.__traceback__ is not None


def _described(error: BaseException) -> str:
    functions = [frame.f_code.co_qualname for frame, _ in traceback.walk_tb(error.__traceback__)]
    return f"{type(error).__name__} in {', '.join(functions)}"


async def answer_to(url: str, request: bytes) -> bytes:
    """Send bytes on a new connection, and return what arrives until the member closes it."""
    address = urlsplit(url)
    reader, writer = await asyncio.open_connection(address.hostname, address.port)
    try:
        writer.write(request)
        return await reader.read()
    except ConnectionError as error:
        error.__traceback__ = None  # The stream keeps the exception, which would close a cycle.
        return b""
    finally:
        writer.transport.abort()
