"""Poll for conditions of other processes and members, and check time limits.

The limits only end tests that would never end. They are long because a successful test does not wait for
them, and on a busy machine everything may take seconds.
"""

from __future__ import annotations

import asyncio
import math
import time
from collections.abc import Awaitable, Callable, Iterable
from typing import Any, TypeVar

from oarlock.runtime.startup import unfinished
from oarlock.runtime.status import Status
from tests.settings import TIMED

Result = TypeVar("Result")
PATIENCE = 60.0
"""The longest time to wait for a condition, in seconds."""


def _pause(waited: float) -> float:
    """Return the seconds until the next poll. Polls cost CPU time, so a long wait backs off."""
    return min(0.02 + waited / 8, 0.2)


async def eventually(
    condition: Callable[[], Awaitable[bool]], seconds: float = PATIENCE, pause_max: float = math.inf
) -> None:
    """Wait until `condition` holds, or raise TimeoutError after `seconds`."""
    clock = asyncio.get_running_loop().time
    began = clock()
    async with asyncio.timeout(seconds):
        while not await condition():  # noqa: ASYNC110
            await asyncio.sleep(min(_pause(clock() - began), pause_max))


async def until(
    condition: Callable[[], object], seconds: float = PATIENCE, pause_max: float = math.inf
) -> None:
    """Do the same as `eventually` for a condition that is a plain function."""

    async def holds() -> bool:
        return bool(condition())

    await eventually(holds, seconds, pause_max)


async def comes_true(claims: Callable[[], Awaitable[Result]], *excuses: type[Exception]) -> Result:
    """Return the result of `claims` once it raises no AssertionError and none of `excuses`.

    It raises the last error after `PATIENCE`. `excuses` are errors that a moment without a leader can cause.
    """
    clock = asyncio.get_running_loop().time
    began = clock()
    while True:
        try:
            return await claims()
        except (AssertionError, *excuses):
            if clock() - began > PATIENCE:
                raise
        await asyncio.sleep(_pause(clock() - began))


def insist(claims: Callable[[], None]) -> None:
    """Do the same as `comes_true` in tests without an event loop."""
    began = time.monotonic()
    while True:
        try:
            return claims()
        except AssertionError:
            if time.monotonic() - began > PATIENCE:
                raise
        time.sleep(_pause(time.monotonic() - began))


def have_started(statuses: Iterable[Status]) -> None:
    """Assert that the running members of a cluster have finished all startup steps that they can."""
    work = unfinished(list(statuses))
    assert not work, work


async def until_started(members: Iterable[Any]) -> None:
    """Wait until `have_started` holds for members in this process: replicas, nodes or runtimes."""
    running = list(members)

    async def claims() -> None:
        have_started(member.status() for member in running)

    await comes_true(claims)


async def comes_below(limit: float, measure: Callable[[], Awaitable[float]], attempts: int = 5) -> None:
    """Run `measure` once. With `TIMED=1`, repeat it until its result is below `limit`.

    Timings depend on the machine, so only `make timings` enforces the limit. Other load only makes a result
    worse, so the best of `attempts` counts.
    """
    figures = [await measure()]
    while TIMED and figures[-1] >= limit:
        assert len(figures) < attempts, f"never below {limit:g}: {figures}"
        figures.append(await measure())
