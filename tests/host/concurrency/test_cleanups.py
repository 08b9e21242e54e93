"""Work that outlives its cancelled caller ends without a complaint from asyncio."""

import asyncio
import gc

import pytest

from oarlock.errors import Stopped
from oarlock.host.concurrency.cleanups import shielded, uninterrupted


async def test_a_cleanup_that_fails_after_its_caller_has_gone_logs_nothing(caplog):
    may_fail, has_failed = asyncio.Event(), asyncio.Event()

    async def clean_up():
        await may_fail.wait()
        has_failed.set()
        raise Stopped("the replica is stopping")

    asyncio.ensure_future(uninterrupted(clean_up())).cancel()
    await asyncio.sleep(0)
    may_fail.set()
    await has_failed.wait()
    await asyncio.sleep(0)
    gc.collect(1)
    assert caplog.text == ""


async def test_a_caller_that_stays_gets_the_result_the_exception_or_the_cancellation():
    futures = [asyncio.get_running_loop().create_future() for _ in range(3)]
    succeeding, failing, cancelled = map(shielded, futures)
    futures[0].set_result(5)
    futures[1].set_exception(KeyError())
    futures[2].cancel()
    assert await succeeding == 5
    with pytest.raises(KeyError):
        await failing
    with pytest.raises(asyncio.CancelledError):
        await cancelled
