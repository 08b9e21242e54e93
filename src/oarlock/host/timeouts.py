"""`wait_for`: waits for a limited time, and never loses a cancellation."""

from __future__ import annotations

import asyncio
from collections.abc import Awaitable


async def wait_for[T](awaitable: Awaitable[T], seconds: float | None) -> T:
    """Return the result of an awaitable, or cancel it after some seconds and raise `TimeoutError`.

    In Python 3.11, `asyncio.wait_for` ignores a cancellation that arrives together with the result. A
    background task would then run on, and whoever has cancelled it would wait for ever.
    """
    try:
        async with asyncio.timeout(seconds):
            return await awaitable
    except TimeoutError:
        # After a stall of the loop, the result and the timeout can be due in the same iteration.
        if isinstance(awaitable, asyncio.Future) and awaitable.done() and not awaitable.cancelled():
            result: T = awaitable.result()
            return result
        raise
