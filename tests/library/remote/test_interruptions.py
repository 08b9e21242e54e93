"""Wherever a signal handler's exception interrupts a blocking call, it propagates and leaves no trace."""

import gc
import itertools
import sys
from decimal import Decimal

import pytest

from oarlock import RequestTimeout
from oarlock.library.remote import lane, pool
from oarlock.library.remote.failures import Failure
from oarlock.machine.built_in.lock_table import LockTable
from oarlock.sync import held_lease
from oarlock.sync.background import wait
from tests.polling import insist, until

# An exception between the creation of a coroutine and its start drops the coroutine.
pytestmark = [pytest.mark.slow, pytest.mark.filterwarnings("ignore:coroutine .* was never awaited")]


class SoftTimeLimit(TimeoutError):
    """Many handlers of SIGALRM raise a `TimeoutError`, which is an `OSError`."""


def interrupt(call, step):
    """Raise an exception at a given call or return of a function in this thread, and return it."""
    steps = itertools.count()

    def trace(frame, event, argument):
        if event in ("call", "return") and next(steps) == step:
            raise SoftTimeLimit
        return trace

    before = sys.gettrace()
    try:
        gc.disable()  # Finalizers of other tests would swallow the exception.
        sys.settrace(trace)
        call()
    except SoftTimeLimit as error:
        return error
    finally:
        sys.settrace(before)
        gc.enable()
    assert next(steps) <= step, f"the exception at step {step} was swallowed"
    return None


def at_every_step(call, check):
    call()  # The first call connects, and fills caches.
    check()
    errors = []  # They are kept with their tracebacks, as a task queue keeps them.
    while error := interrupt(call, len(errors)):
        errors.append(error)
        check()
    assert len(errors) > 50
    errors.clear()
    gc.collect()  # Dropped coroutines warn when they are collected, which must not happen in another test.


def await_keeper():
    async def is_idle():
        keeper = held_lease._keeper()
        await until(lambda: not (keeper._holders or keeper._cleanups), pause_max=0.001)

    wait(is_idle, "")


@pytest.fixture(params=["in the calling thread", "through the link"])
def client(request, oarlock_member, monkeypatch):
    monkeypatch.setattr(held_lease, "POLL_SECONDS", 0.005)
    if request.param == "through the link":
        monkeypatch.setattr(pool, "LANES_MAX", 0)
    yield oarlock_member.client

    def all_lanes_are_free():
        assert not oarlock_member.client._client._access.link.pool._turns

    insist(all_lanes_are_free)


@pytest.mark.sampled(1)
@pytest.mark.slow
def test_an_interrupted_command_runs_at_most_once_and_before_the_next(client):
    hits = client.counter("hits")

    def check():
        assert hits.pop("a") in (0, 1)
        assert hits.get("a") == 0

    at_every_step(lambda: (hits.add("a"), hits.pop("a")), check)


@pytest.mark.parametrize("client", ["in the calling thread"], indirect=True)
def test_a_lane_that_cannot_connect_is_given_back(client, monkeypatch):
    hits = client.counter("hits")

    def refuse(*_):
        raise lane.Detour

    monkeypatch.setattr(lane.Backoff, "check", refuse)
    at_every_step(lambda: hits.add("a"), lambda: hits.pop("a"))
    assert len(client._client._access.link.pool._turns) <= 1  # A sweep takes one at a time.


@pytest.mark.sampled(1)
@pytest.mark.slow
def test_a_lock_is_released(client):
    def hold():
        with client.lock("door", ttl=3600):
            pass

    def is_free():
        await_keeper()
        assert not client._drive(lambda: client._requests._built_in_locks().query(LockTable.holders, "door"))

    at_every_step(hold, is_free)


@pytest.mark.lengthy
def test_an_item_is_acknowledged_or_available_again(client):
    queue, began = client.queue("jobs", str), []

    def work():
        with queue.take(ttl=3600, retry_delay=0) as job:
            began.append(job.attempt)

    def is_settled():
        await_keeper()
        assert queue.waiting() == queue.size()

    def check():
        is_settled()
        assert queue.size() or began, "the item is lost"
        began.clear()
        queue.clear()
        queue.put("item")

    queue.put("item")
    at_every_step(work, check)


@pytest.mark.parametrize("error", [RequestTimeout(1.0, True), ValueError(Decimal("2.50"))])
def test_an_error_of_the_member_does_not_become_another(error):
    failure, step = Failure.of(error), 0
    while interrupt(failure.exception, step):
        step += 1
    assert step > 10
    assert repr(failure.exception()) == repr(error)
