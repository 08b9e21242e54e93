"""An exception from a signal handler, which can come at any instruction, leaves no lock held."""

import gc
import itertools
import sys
from types import FrameType
from typing import Any

import pytest

from oarlock.sync import Client
from tests.polling import insist
from tests.server.api.single import SingleMember


class SoftTimeLimit(Exception):
    pass


def interrupt(client: Client, step: int) -> SoftTimeLimit | None:
    """Use a lock, and raise an exception at the given call or return of a function in this thread."""
    steps = itertools.count()

    def trace(frame: FrameType, event: str, argument: Any) -> Any:
        if event in ("call", "return") and next(steps) == step:
            raise SoftTimeLimit
        return trace

    lock, before = client.lock("l", ttl=600), sys.gettrace()
    try:
        gc.disable()  # finalizers of other tests would swallow the exception
        sys.settrace(trace)
        with lock:
            pass
    except SoftTimeLimit as error:
        return error
    finally:
        sys.settrace(before)
        gc.enable()
    assert next(steps) <= step, "the exception was swallowed"
    return None


@pytest.mark.slow
def test_a_lock_is_released_wherever_its_block_is_interrupted(member: SingleMember) -> None:
    def is_free() -> None:
        assert client.get("l/", prefix=True).kvs == []

    with Client(member.endpoint, timeout=60) as client:
        errors = []  # kept with their tracebacks, as a task queue does
        while error := interrupt(client, len(errors)):
            errors.append(error)
            insist(is_free)
    assert len(errors) > 10


def test_looking_at_the_exit_method_does_not_release_a_lock(member: SingleMember) -> None:
    with Client(member.endpoint, timeout=60) as client:
        lock = client.lock("l")
        assert callable(lock.__exit__)
        lock.__enter__()
        assert callable(lock.__exit__)
        assert client.get(lock.key).kvs
        lock.check()
        lock.__exit__(None, None, None)
        assert not client.get(lock.key).kvs
