"""Keeps a worker from starting a prefetched task whose job it has lost, and that another worker may have run.

Celery has no hook that can stop a task without settling it, so each request gets its own versions of two
methods. They refer to the request weakly, because a cycle would keep its arguments in memory.
"""

import logging
import weakref
from functools import partial
from typing import Any

from oarlock.celery.channel import Channel

_log = logging.getLogger("oarlock.celery")

_THREADS, _GEVENT = "celery.concurrency.thread", "celery.concurrency.gevent"


class _TaskLost(Exception):
    """Ends a task in a pool of threads, which drops the exception."""


class _Slots:
    """Frees the slots of a prefork pool. Each release starts the next task, which may be lost, too."""

    def __init__(self) -> None:
        self._owed = 0

    def release(self, semaphore: Any) -> None:
        self._owed += 1
        if self._owed > 1:  # Hundreds of nested releases would overflow the stack.
            return
        try:
            while self._owed:
                semaphore.release()
                self._owed -= 1
        finally:
            self._owed = 0


_slots = _Slots()


def check_before_start(consumer: Any, request: Any) -> None:
    """Have a request check its job when it is about to start, if it comes from Oarlock."""
    if isinstance(request.message.channel, Channel):
        request.execute_using_pool = partial(_execute, consumer.controller, weakref.ref(request))


def _execute(worker: Any, find: weakref.ref[Any], pool: Any, **options: Any) -> Any:
    request: Any = find()
    if _drop_if_lost(request):
        if (semaphore := getattr(worker, "semaphore", None)) is not None:
            _slots.release(semaphore)
        return None
    # These two pools let a task wait once more. They accept it in this process, just before it starts.
    modules = {each.__module__ for each in type(pool).__mro__}
    if _THREADS in modules:
        request.on_accepted = partial(_accept, find, _TaskLost)
    elif _GEVENT in modules:
        from gevent import GreenletExit

        request.on_accepted = partial(_accept, find, GreenletExit)
    return type(request).execute_using_pool(request, pool, **options)


def _accept(find: weakref.ref[Any], ending: type[BaseException], *arguments: Any) -> None:
    request: Any = find()
    if _drop_if_lost(request):
        raise ending
    type(request).on_accepted(request, *arguments)


def _drop_if_lost(request: Any) -> bool:
    message = request.message
    if message.acknowledged or not message.channel.give_up_if_lost(message.delivery_tag):
        return False
    from celery.worker.state import task_ready

    task_ready(request)
    _log.warning("the task %s[%s] is not started: this worker no longer holds it", request.name, request.id)
    return True
