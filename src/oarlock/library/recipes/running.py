"""Runs the job of a leader or of a lock's holder: a coroutine on the event loop, a function in a thread."""

import asyncio
import contextvars
import inspect
import logging
from collections.abc import Callable
from contextlib import suppress
from functools import partial
from typing import Any

from oarlock.errors import (
    Busy,
    LeadershipLost,
    LockHeld,
    LockLost,
    OutcomeUnknown,
    QueueEmpty,
    RequestTimeout,
    Stopped,
    WrongVersion,
)
from oarlock.host.concurrency.callbacks import call_async, is_async, require_runnable
from oarlock.host.concurrency.threads import is_blocking, start_thread

_log = logging.getLogger("oarlock.library")

_SLOW_STOP_SECONDS = 10.0
"""A warning explains the wait for a thread that takes longer to stop."""
_NEEDING_THE_LOOP = frozenset(
    ("create_task", "ensure_future", "gather", "get_running_loop", "run_in_executor", "shield", "wrap_future")
)
"""asyncio's functions that return an awaitable, but only work in the thread of the event loop."""


async def run_job(job: Callable[[Any], Any], holder: object, on_cancel: Callable[[], None]) -> Any:
    """Call a job with its leadership or lock, and return its result once it has ended.

    Args:
        on_cancel: Makes the holder's `check` fail, which is the only way to stop a thread.
    """
    require_runnable(job)
    if _belongs_on_loop(job):
        return await call_async(job, holder)
    result = await _call_in_thread(lambda: job(holder), on_cancel)
    return await call_async(lambda: result)  # It may be a coroutine, as from `lambda held: work(held, 1)`.


def _belongs_on_loop(job: Callable[..., Any]) -> bool:
    """Return whether a job is asynchronous, as far as that can be told without calling it."""
    while isinstance(job, partial):
        job = job.func
    if is_async(job) or is_async(inspect.unwrap(job)):
        return True
    # A plain function may build its awaitable, as in `lambda leading: asyncio.gather(…)`.
    code = getattr(job, "__code__", None)
    if code is None or _NEEDING_THE_LOOP.isdisjoint(code.co_names):
        return False
    if code.co_name != "<lambda>" and "asyncio" not in code.co_names:
        return False
    # Few jobs get this far, and a client starts sooner without the analysis.
    from oarlock.machine.analysis.uses import attributes_of, passed_attributes

    if attributes_of(code, "asyncio") & _NEEDING_THE_LOOP:
        return True
    # The application may use these names, too: a blocking job may submit `Board.create_task`.
    called = _NEEDING_THE_LOOP.intersection(code.co_names) - passed_attributes(code)
    return bool(called) and "run_coroutine_threadsafe" not in code.co_names


async def _call_in_thread(function: Callable[[], Any], on_cancel: Callable[[], None]) -> Any:
    """Call a function in a thread of its own. A cancellation takes effect once the thread has ended."""
    loop = asyncio.get_running_loop()
    ended: asyncio.Future[tuple[Any, BaseException | None]] = loop.create_future()

    def call() -> None:
        outcome: tuple[Any, BaseException | None]
        try:
            outcome = function(), None
        except BaseException as error:
            outcome = None, error
        with suppress(RuntimeError):  # The program has closed the loop, and is exiting.
            loop.call_soon_threadsafe(ended.set_result, outcome)

    context = contextvars.copy_context()
    context.run(is_blocking.set, True)
    start_thread(lambda: context.run(call), "oarlock.job")
    try:
        await asyncio.wait([ended])
    except asyncio.CancelledError:
        on_cancel()
        await _wait_uncancellably(ended)
        _discard(*ended.result())
        raise
    result, error = ended.result()
    if error is not None:
        raise error
    return result


async def _wait_uncancellably(ended: asyncio.Future[Any]) -> None:
    text = "still waiting for the thread of a job that has to stop: let it call check() before each step"
    warning = asyncio.get_running_loop().call_later(_SLOW_STOP_SECONDS, _log.warning, text)
    while not ended.done():
        with suppress(asyncio.CancelledError):
            await asyncio.wait([ended])
    warning.cancel()


def _discard(result: object, error: BaseException | None) -> None:
    """Drop the outcome of a cancelled job. Raising its failure would hide the cancellation."""
    if inspect.iscoroutine(result):
        result.close()
    elif error is not None and not isinstance(error, LeadershipLost | LockLost):
        _log.warning("a job failed while it was being stopped", exc_info=error)


def log_end(what: str, error: Exception) -> None:
    """Log an exception that ends a job for good, because nobody may await the task that raises it."""
    if not isinstance(error, Stopped):
        _log.error("the job of %s has failed, and is not started again", what, exc_info=error)


def is_interruption(error: Exception) -> bool:
    """Return whether a job should be restarted after this exception, and log the exception if so."""
    if isinstance(error, ExceptionGroup):  # from an `asyncio.TaskGroup` in the job
        return all(map(is_interruption, error.exceptions))
    if isinstance(error, LockHeld | QueueEmpty) and not error.seconds:  # a restart would spin
        return False
    if isinstance(error, WrongVersion) and error.is_outdated:
        return False
    interrupted = isinstance(
        error, LeadershipLost | LockLost | RequestTimeout | OutcomeUnknown | Busy | WrongVersion
    )
    if interrupted:
        _log.warning("a job was interrupted: %s", error)
    return interrupted
