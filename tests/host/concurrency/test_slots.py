"""`Slots` admits tasks in order, and loses no slot to a cancellation."""

import asyncio
from random import Random

import pytest

from oarlock.host.concurrency.slots import Slots


@pytest.mark.parametrize("seed", range(20))
async def test_tasks_enter_in_order_and_within_the_limit_whichever_are_cancelled(seed):
    random, slots, tasks = Random(seed), Slots(3), []
    inside, entered, sizes = set(), [], set()

    async def use(number):
        await slots.acquire()
        inside.add(number)
        entered.append(number)
        sizes.add(len(inside))
        try:
            for _ in range(random.randrange(4)):
                await asyncio.sleep(0)
        finally:
            inside.remove(number)
            slots.release()

    for number in range(200):
        tasks.append(asyncio.create_task(use(number)))
        if random.random() < 0.3:
            random.choice(tasks[-8:]).cancel()
        for _ in range(random.randrange(3)):
            await asyncio.sleep(0)
    await asyncio.wait(tasks)
    assert all(each.cancelled() or each.exception() is None for each in tasks)
    assert entered == sorted(entered)
    assert max(sizes) == 3
    for _ in range(3):
        assert not slots.locked()
        await slots.acquire()
    assert slots.locked()
