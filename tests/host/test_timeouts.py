"""A wait with a timeout loses neither a cancellation nor a result, whatever else happens at the same time."""

import asyncio
import time

import pytest

from oarlock.host.timeouts import wait_for
from oarlock.runtime.conditions import ConditionWaiters


async def test_a_cancellation_that_arrives_with_the_condition_is_not_lost():
    waiters, holds = ConditionWaiters(), []
    waiting = asyncio.create_task(waiters.until(lambda: bool(holds), 60))
    await asyncio.sleep(0)
    holds.append(True)
    waiters.check()
    waiting.cancel()
    await asyncio.wait([waiting])
    assert waiting.cancelled()


async def test_a_result_that_arrives_with_the_timeout_is_returned():
    loop = asyncio.get_running_loop()
    future = loop.create_future()
    # The next iteration does all three, so the one after it has the result and then the timeout.
    loop.call_soon(loop.call_soon, future.set_result, 7)
    waiting = loop.create_task(wait_for(future, 0.001))
    loop.call_soon(time.sleep, 0.02)
    assert await waiting == 7


async def test_a_coroutine_that_need_not_wait_returns_even_if_no_time_is_left():
    (event := asyncio.Event()).set()
    assert await wait_for(event.wait(), 0)


async def test_a_timeout_cancels_what_it_waits_for():
    future = asyncio.get_running_loop().create_future()
    with pytest.raises(TimeoutError):
        await wait_for(future, 0.001)
    assert future.cancelled()
