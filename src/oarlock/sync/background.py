"""Runs coroutines on an event loop in a background thread, which all synchronous objects of a process share.

The thread starts when it is first needed. The background thread is a daemon thread, so it does not keep the
program running. A forked child has no copy of the thread, and starts its own if necessary. A fork is detected
by the process ID, because uWSGI forks without running Python's fork handlers.
"""

from __future__ import annotations

import asyncio
import atexit
import inspect
import logging
import os
import sys
import threading
from collections.abc import Awaitable, Callable, Coroutine
from concurrent.futures import Executor, Future
from contextlib import suppress
from functools import wraps
from typing import Any, Concatenate, ParamSpec, Protocol, TypeVar, TypeVarTuple

from oarlock.errors import RequestTimeout, UsageError
from oarlock.host.clock import monotonic
from oarlock.host.forks import close_inherited
from oarlock.host.threads import CrossThreadCall, start_thread, unpatched

A = TypeVar("A")
B = TypeVar("B")
C = TypeVar("C")
A_co = TypeVar("A_co", covariant=True)
P = ParamSpec("P")
R = TypeVar("R")
Ts = TypeVarTuple("Ts")

EXIT_SECONDS = 3.0
"""Timeout for releasing locks and closing replicas that are still in use at exit."""
GRACE_SECONDS = 1.0
"""How long a caller waits beyond its timeout for an unresponsive background thread."""

_log = logging.getLogger("oarlock.sync")


class _Loop(asyncio.SelectorEventLoop):
    """An event loop that can still resolve host names after the main thread has exited.

    A standard event loop cannot resolve names after the main thread has exited, because name resolution needs
    an executor, and Python shuts down all standard executors when the main thread exits. Clients in other
    threads may still have to connect.
    """

    def time(self) -> float:
        return monotonic()

    def run_in_executor(
        self, executor: Executor | None, func: Callable[[*Ts], R], *args: *Ts
    ) -> asyncio.Future[R]:
        if executor is not None:
            return super().run_in_executor(executor, func, *args)
        result: Future[R] = Future()

        def work() -> None:
            if result.set_running_or_notify_cancel():
                try:
                    result.set_result(func(*args))
                except BaseException as error:
                    result.set_exception(error)

        try:
            threading.Thread(target=work, name="oarlock.sync.worker", daemon=True).start()
        except RuntimeError:  # Python starts no threads during interpreter shutdown
            work()
        return asyncio.wrap_future(result, loop=self)


class _Background:
    """The background thread of one process and its event loop, which start when they are first needed."""

    def __init__(self) -> None:
        self._lock = unpatched("_thread", "allocate_lock")()
        self._loop: asyncio.AbstractEventLoop | None = None
        self.held: dict[asyncio.Task[None], bool] = {}
        """Tasks that have to clean up at exit, each with a flag that says whether it is cancelled last."""

    def loop(self) -> asyncio.AbstractEventLoop:
        if self._loop is None:
            _check_host()
        with self._lock:
            if self._loop is None:
                self._loop = _start()
            return self._loop

    def silence(self) -> None:
        """Suppress warnings about unfinished tasks, which a forked child inherits from its parent."""
        if self._loop is not None:
            self._loop.set_exception_handler(lambda loop, context: None)


def _check_host() -> None:
    """Raise or warn if the host program prevents a background thread from running."""
    patcher = sys.modules.get("eventlet.patcher")
    if patcher is not None and patcher.is_monkey_patched("thread"):
        raise UsageError("oarlock.sync does not work with eventlet's green threads: use gevent, or threads")
    if not getattr(sys.modules.get("uwsgi"), "has_threads", True):
        _log.warning("uWSGI stops all threads between requests, so leases can expire: add --enable-threads")


def _start() -> asyncio.AbstractEventLoop:
    """Start an event loop. The loop is created in its own thread, as gevent ties sockets to a thread."""
    made: list[_Loop | Exception] = []
    starting = unpatched("_thread", "allocate_lock")()
    starting.acquire()

    def run() -> None:
        try:
            made.append(loop := _Loop())
        except Exception as error:  # too many open files
            made.append(error)
            return
        finally:
            starting.release()
        while True:
            with suppress(SystemExit, KeyboardInterrupt):  # raised by a query; its caller receives it
                loop.run_forever()

    start_thread(run, "oarlock.sync")
    starting.acquire()
    if isinstance(made[0], Exception):
        raise made[0]
    return made[0]


_backgrounds: dict[int, _Background] = {}
"""The background thread by process ID. A forked child keeps its parent's entry until it detects the fork."""
_inherited: list[_Background] = []
"""Event loops inherited across a fork. The child never closes them, as that could affect the parent."""


def _here() -> _Background:
    """Return the background thread of this process."""
    process = os.getpid()
    if process not in _backgrounds:
        close_inherited()
        for parent in [other for other in list(_backgrounds) if other != process]:
            with suppress(KeyError):  # another thread was faster
                _inherited.append(background := _backgrounds.pop(parent))
                background.silence()
        _backgrounds.setdefault(process, _Background())
    return _backgrounds[process]


def soon(function: Callable[[], object]) -> None:
    """Call a function in the background, without waiting."""
    _here().loop().call_soon_threadsafe(function)


def post(ask: Callable[[], Awaitable[R]]) -> CrossThreadCall[R]:
    """Start an asynchronous function in the background thread, and return a handle to the call."""
    return CrossThreadCall(_here().loop(), ask).start()


def prepare(ask: Callable[[], Awaitable[R]], instead: str) -> CrossThreadCall[R]:
    """Create a background call that the current thread may block on. The arguments are those of `wait`."""
    if asyncio._get_running_loop() is not None:
        raise UsageError(f"this call would block the event loop that is running here: use {instead}")
    return CrossThreadCall(_here().loop(), ask)


def finish(call: CrossThreadCall[Any], timeout: float | None) -> bool:
    """Wait until a call is done. Return False if the call has timed out and the background thread is blocked.

    As long as the background thread is responsive, the call enforces its own timeout, because only the call
    knows whether it had an effect.
    """
    if call.wait(timeout):
        return True
    while True:
        probe = post(lambda: asyncio.sleep(0))
        if call.wait(GRACE_SECONDS):
            return True
        if not probe.wait(0):
            return False


def wait(ask: Callable[[], Awaitable[R]], instead: str, timeout: float | None = None) -> R:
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
            why = "the background thread is blocked, perhaps by a slow command or query"
            raise RequestTimeout(timeout or 0.0, True, why)
    except BaseException:  # also Ctrl-C
        call.cancel()
        raise
    return call.result()


class Synchronous(Protocol[A_co]):
    """An object whose methods call those of an asynchronous object, and wait for their results."""

    _instead: str
    _timeout: float
    """The default timeout of calls."""

    def _asynchronous(self) -> A_co:
        """The asynchronous object. Called in the background thread."""


def waits(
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
        return wait(lambda: method(self._asynchronous(), *args, **kwargs), self._instead, seconds)

    return call


def makes(
    make: Callable[[B], C], method: Callable[Concatenate[A, P], B]
) -> Callable[Concatenate[Synchronous[A], P], C]:
    """Create a wrapper for a non-async method, which converts the method's result with `make`."""

    @wraps(method)
    def call(self: Synchronous[A], /, *args: P.args, **kwargs: P.kwargs) -> C:
        async def ask() -> B:
            return method(self._asynchronous(), *args, **kwargs)

        return make(wait(ask, self._instead, self._timeout))

    return call


def hold(coroutine: Coroutine[Any, Any, None], *, last: bool = False) -> asyncio.Task[None]:
    """Start a background task that is cancelled at exit, and given time to clean up.

    Args:
        last: Cancel this task after all others, because locks have to be released before their client is
            closed.
    """
    task = asyncio.create_task(coroutine)
    held = _here().held
    held[task] = last
    task.add_done_callback(held.pop)
    return task


def _clean_up() -> None:
    async def clean_up() -> None:
        for phase in (False, True):
            if tasks := [task for task, last in _here().held.items() if last is phase]:
                for task in tasks:
                    task.cancel()
                await asyncio.wait(tasks, timeout=None if phase else EXIT_SECONDS / 2)

    if _here().held:
        post(clean_up).wait(EXIT_SECONDS)


atexit.register(_clean_up)
if hasattr(os, "register_at_fork"):  # Windows has no fork
    os.register_at_fork(after_in_child=_here)
if (3, 12) <= sys.version_info < (3, 12, 2):  # these cannot start threads after the main thread exits
    _here().loop()
