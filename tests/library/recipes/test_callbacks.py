"""A callback whose body would never run is refused, and costs no item."""

import asyncio
from functools import partial

import pytest

import oarlock
from oarlock import sync
from oarlock.batteries import Queue
from tests.library.remote.office import Office
from tests.polling import PATIENCE


async def coroutine(*_): ...


def generator(*_):
    yield


async def async_generator(*_):
    yield


class Handler:
    async def __call__(self, *_): ...


async def forgets_await(job):
    return coroutine(job)


@pytest.mark.slow
async def test_blocking_recipes_refuse_functions_that_do_not_run_when_called(members):
    await members.start()

    def program():
        with sync.connect(Office, members.urls["a"], request_timeout=PATIENCE) as client:
            jobs = client.part(client.machine.jobs)
            jobs.submit(Queue.put, "x")
            hidden = (lambda job: coroutine(job, 1), lambda job: generator(job, 1))
            for function in (coroutine, generator, async_generator, Handler(), partial(coroutine)):
                for recipe in (jobs.take(attempts=1, timeout=0), client.lock("door")):
                    with pytest.raises(oarlock.UsageError, match="would never run"):
                        recipe.run(function)
            with pytest.raises(oarlock.UsageError, match="would never run"):
                client.lock("door", on_lost=coroutine)
            with pytest.raises(oarlock.UsageError, match="would never run"):
                client.change_members(progress=coroutine)
            with pytest.raises(oarlock.UsageError, match="not a function"):
                jobs.take(attempts=1, timeout=0).run(None)
            assert list(client.lock("door").run(hidden[1])) == [None]
            with pytest.raises(oarlock.UsageError, match="would never run"):
                client.lock("door").run(hidden[0])
            for function in hidden:  # it may only happen for some items, so the worker continues
                jobs.take(attempts=1, timeout=0).run(function)
                assert jobs.submit(Queue.retry_dead) == 1
            with jobs.take(timeout=0) as job:
                assert (job.item, job.attempt) == ("x", 1)

    await asyncio.to_thread(program)


async def test_an_async_worker_runs_a_plain_function_once_and_refuses_generators(members):
    replica, seen = await members.start(), []
    jobs = replica.part(replica.machine.jobs)
    await jobs.submit(Queue.put, "x")
    await jobs.take(attempts=1, timeout=0).run(forgets_await)
    assert await jobs.submit(Queue.retry_dead) == 1
    for function in (generator, async_generator):
        for recipe in (jobs.take(attempts=1, timeout=0), replica.lock("door"), replica.leadership()):
            with pytest.raises(oarlock.UsageError, match="would never run"):
                await recipe.run(function)
    await jobs.take(timeout=0, retry_delay=0).run(lambda job: seen.append(job.attempt))
    assert (seen, await jobs.query(Queue.size)) == ([1], 0)
