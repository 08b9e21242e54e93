"""Poll for conditions of other processes and members, and check time limits.

The limits only end tests that would never end. They are long because a successful test does not wait for
them, and on a busy machine everything may take seconds.
"""

from __future__ import annotations

import asyncio
import time
from collections.abc import Awaitable, Callable
from typing import TypeVar

from tests.settings import TIMED

Result = TypeVar("Result")
PATIENCE = 60.0
"""The longest time to wait for a condition, in seconds."""


async def eventually(condition: Callable[[], Awaitable[bool]], seconds: float = PATIENCE) -> None:
    """Wait until `condition` holds, or raise TimeoutError after `seconds`."""
    async with asyncio.timeout(seconds):
        while not await condition():  # noqa: ASYNC110
            await asyncio.sleep(0.02)


async def comes_true(claims: Callable[[], Awaitable[Result]], *excuses: type[Exception]) -> Result:
    """Return the result of `claims` once it raises no AssertionError and none of `excuses`.

    It raises the last error after `PATIENCE`. `excuses` are errors that a moment without a leader can cause.
    """
    loop = asyncio.get_running_loop()
    deadline = loop.time() + PATIENCE
    while True:
        try:
            return await claims()
        except (AssertionError, *excuses):
            if loop.time() > deadline:
                raise
        await asyncio.sleep(0.02)


def insist(claims: Callable[[], None]) -> None:
    """Do the same as `comes_true` in tests without an event loop."""
    deadline = time.monotonic() + PATIENCE
    while True:
        try:
            return claims()
        except AssertionError:
            if time.monotonic() > deadline:
                raise
        time.sleep(0.1)


async def comes_below(limit: float, measure: Callable[[], Awaitable[float]], attempts: int = 5) -> None:
    """Run `measure` once. With `TIMED=1`, repeat it until its result is below `limit`.

    Timings depend on the machine, so only `make timings` enforces the limit. Other load only makes a result
    worse, so the best of `attempts` counts.
    """
    figures = [await measure()]
    while TIMED and figures[-1] >= limit:
        assert len(figures) < attempts, f"never below {limit:g}: {figures}"
        figures.append(await measure())
