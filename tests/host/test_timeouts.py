"""A wait with a timeout ends when it is cancelled, whatever else happens in the same iteration."""

import asyncio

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
    future = asyncio.get_running_loop().create_future()
    asyncio.get_running_loop().call_soon(future.set_result, 7)
    assert await wait_for(future, 0) == 7


async def test_a_timeout_cancels_what_it_waits_for():
    future = asyncio.get_running_loop().create_future()
    with pytest.raises(TimeoutError):
        await wait_for(future, 0.001)
    assert future.cancelled()
