"""`wait_for`: waits for a limited time, and never loses a result that is ready."""

import asyncio
from collections.abc import Awaitable


async def wait_for[T](awaitable: Awaitable[T], seconds: float | None) -> T:
    """Return the result of an awaitable, or cancel it after some seconds and raise `TimeoutError`.

    `asyncio.wait_for` drops the result of a future if it arrives together with the timeout. With no time
    left, it does not even start a coroutine that could return at once.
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
