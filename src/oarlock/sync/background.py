"""Blocks the calling thread on coroutines that run on the background loop."""

import asyncio
import inspect
import sys
import threading
from collections.abc import Awaitable, Callable
from functools import wraps
from typing import TYPE_CHECKING, Any, Concatenate, Protocol

from oarlock.errors import RequestTimeout, UsageError
from oarlock.host.concurrency.background import background_loop, memory_shortages, post
from oarlock.host.concurrency.relay import run_inline
from oarlock.host.concurrency.threads import CrossThreadCall

if TYPE_CHECKING:
    from oarlock.library.access import Access


GRACE_SECONDS = 1.0
"""How long a caller waits beyond its timeout for an unresponsive background thread."""


def prepare[R](ask: Callable[[], Awaitable[R]], instead: str) -> CrossThreadCall[R]:
    """Create a background call that the current thread may block on. The arguments are those of `wait`."""
    check_may_block(instead)
    return CrossThreadCall(background_loop(), ask)


def check_may_block(instead: str) -> None:
    """Raise `UsageError` if an event loop is running in this thread, unless `instead` is empty."""
    if instead and asyncio._get_running_loop() is not None and not _in_notebook():
        raise UsageError(f"this call would block the event loop that is running here: use {instead}")


def unless_allowed(access: Access, instead: str) -> str:
    """Return `instead`, or "" if a call through `access` may block this thread's event loop."""
    # The background loop executes the call, and so would wait for itself.
    is_allowed = access.may_block_loops and asyncio._get_running_loop() is not background_loop()
    return "" if is_allowed else instead


def _in_notebook() -> bool:
    """Whether this is the thread in which Jupyter runs cells, which may block although it has a loop."""
    kernel = getattr(sys.modules.get("ipykernel.kernelbase"), "Kernel", None)
    return (
        kernel is not None and kernel.initialized() and threading.current_thread() is threading.main_thread()
    )


def finish(call: CrossThreadCall[Any], timeout: float | None) -> bool:
    """Wait until a call is done. Return False if the call has timed out and the background thread is blocked.

    As long as the background thread is responsive, the call enforces its own timeout, because only the call
    knows whether it had an effect. But a thread that has run out of memory may have lost the call.
    """
    shortages = memory_shortages()
    if call.wait(timeout):
        return True
    while True:
        probe = post(lambda: asyncio.sleep(0))
        if call.wait(GRACE_SECONDS):
            return True
        if not probe.wait(0) or memory_shortages() != shortages:
            return False


def wait[R](ask: Callable[[], Awaitable[R]], instead: str, timeout: float | None = None) -> R:
    """Run an asynchronous function in the background thread, and block until its result is available.

    Args:
        instead: The name of the asynchronous class that the error message recommends instead.
        timeout: The function's own timeout, in seconds.

    Raises:
        UsageError: The call would block an event loop that is running in this thread.
        RequestTimeout: The timeout has expired, and the background thread is blocked.
    """
    call = prepare(ask, instead)
    try:
        if not finish(call.start(), timeout):
            why = "the background thread is blocked, perhaps by a slow command or query, or has lacked memory"
            raise RequestTimeout(timeout or 0.0, True, why)
    except BaseException:  # also Ctrl-C
        call.cancel()
        raise
    return call.result()


def drive[R](
    access: Access, ask: Callable[[], Awaitable[R]], instead: str, timeout: float | None = None
) -> R:
    """Like `wait`, but run the function in the calling thread if its member is in another process.

    The function may only await `relay`, and the requests of `access`. Those usually do their I/O in this
    thread, too.
    """
    if not access.is_elsewhere or asyncio._get_running_loop() is not None:
        return wait(ask, unless_allowed(access, instead), timeout)
    return run_inline(ask, lambda function: wait(function, instead, timeout))


class Synchronous[A](Protocol):
    """An object whose methods call those of an asynchronous object, and wait for their results."""

    _timeout: float
    """The default timeout of calls."""

    @property
    def _async_advice(self) -> str:
        """The asynchronous class that an error recommends if a call would block an event loop."""

    def _asynchronous(self) -> A:
        """The asynchronous object. Called in the background thread."""


def waits[A, **P, R](
    method: Callable[Concatenate[A, P], Awaitable[R]],
) -> Callable[Concatenate[Synchronous[A], P], R]:
    """Create a blocking wrapper for a coroutine method, with the same arguments and result."""
    parameters = inspect.signature(method).parameters
    default = parameters["timeout"].default if "timeout" in parameters else None
    names = list(parameters)[1:]

    @wraps(method)
    def call(self: Synchronous[A], /, *args: P.args, **kwargs: P.kwargs) -> R:
        timeout: Any = dict(zip(names, args, strict=False), **kwargs).get("timeout", default)
        seconds = self._timeout if timeout is None else timeout
        return wait(lambda: method(self._asynchronous(), *args, **kwargs), self._async_advice, seconds)

    return call


def makes[B, C, A, **P](
    make: Callable[[B], C], method: Callable[Concatenate[A, P], B]
) -> Callable[Concatenate[Synchronous[A], P], C]:
    """Create a wrapper for a non-async method, which converts the method's result with `make`."""

    @wraps(method)
    def call(self: Synchronous[A], /, *args: P.args, **kwargs: P.kwargs) -> C:
        async def ask() -> B:
            return method(self._asynchronous(), *args, **kwargs)

        return make(wait(ask, self._async_advice, self._timeout))

    return call
