"""No caller waits forever for a background loop that has run out of memory."""

import asyncio
from collections.abc import Awaitable, Callable

import pytest

from oarlock.errors import RequestTimeout
from oarlock.host.concurrency.background import background_loop
from oarlock.host.concurrency.relay import relay
from oarlock.sync import background
from tests.polling import PATIENCE, until


class Exhausted:
    """A callback that lacks the memory to wake a task."""

    def __call__(self) -> None:
        raise MemoryError


class Unreportable(Exhausted):
    """The error escapes from the event loop, because asyncio cannot even describe it."""

    def __getattr__(self, name: str) -> None:
        raise MemoryError


def losing_its_wakeup(callback: Exhausted, ended: list[bool]) -> Callable[[], Awaitable[None]]:
    async def call() -> None:
        asyncio.get_running_loop().call_soon(callback)
        try:
            await asyncio.Event().wait()
        finally:
            ended.append(True)

    return call


@pytest.mark.parametrize("kind", [Exhausted, Unreportable])
async def test_a_waiting_caller_gets_the_error_and_the_loop_goes_on(kind: type[Exhausted]) -> None:
    ended: list[bool] = []
    async with asyncio.timeout(PATIENCE):
        with pytest.raises(MemoryError, match="is unknown: make fewer large calls at a time"):
            await relay(background_loop(), losing_its_wakeup(kind(), ended))
        await until(lambda: ended)
        assert await relay(background_loop(), lambda: asyncio.sleep(0, "alive")) == "alive"


@pytest.mark.slow
def test_a_blocking_caller_gives_up_after_its_timeout() -> None:
    with pytest.raises(RequestTimeout, match=r"may still be applied: .* has lacked memory"):
        background.wait(losing_its_wakeup(Exhausted(), []), "relay", timeout=0.01)
