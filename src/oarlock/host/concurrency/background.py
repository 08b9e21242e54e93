"""The event loop in a background thread, which all clients and blocking objects of a process share.

The thread starts when it is first needed. The background thread is a daemon thread, so it does not keep the
program running. A forked child has no copy of the thread, and starts its own if necessary. A fork is detected
by the process ID, because uWSGI forks without running Python's fork handlers.
"""

import asyncio
import atexit
import logging
import os
import sys
import threading
from collections.abc import Awaitable, Callable, Coroutine
from concurrent.futures import Executor, Future
from contextlib import suppress
from typing import Any, NoReturn, cast

from oarlock.errors import UsageError
from oarlock.host.clock import monotonic
from oarlock.host.concurrency.relay import fail_relayed_calls
from oarlock.host.concurrency.threads import CrossThreadCall, has_greenlets, start_thread, unpatched
from oarlock.host.forks import close_inherited

EXIT_SECONDS = 3.0
"""Timeout for releasing locks and closing replicas that are still in use at exit."""
_longer_exits: set[float] = set()
_PAUSE_SECONDS = 1.0
"""How long the loop pauses after the exit handlers. Python begins to finalize as soon as they have ended."""
_MEMORY_SECONDS = 0.1
"""How long the loop leaves it to other threads to free some memory."""
_NO_MEMORY = (
    "this process has run out of memory, so the outcome of its pending calls is unknown: make fewer large "
    "calls at a time, or give it more memory"
)

_log = logging.getLogger("oarlock.sync")


class _Loop(asyncio.BaseEventLoop):
    """An event loop that can still resolve host names after the main thread has exited.

    A standard event loop cannot resolve names after the main thread has exited, because name resolution needs
    an executor, and Python shuts down all standard executors when the main thread exits. Clients in other
    threads may still have to connect.
    """

    time = staticmethod(monotonic)
    shortages = 0
    """How often it has run out of memory."""
    _lacks_memory = False

    def run_for_good(self) -> NoReturn:
        while True:
            try:
                if self._lacks_memory:
                    self._release_callers()
                self.run_forever()
            except SystemExit, KeyboardInterrupt:  # raised by a query; its caller receives it
                pass
            except MemoryError:
                self._lacks_memory = True

    def call_exception_handler(self, context: dict[str, Any]) -> None:
        if isinstance(context.get("exception"), MemoryError):
            self._lacks_memory = True
            self.stop()
        with suppress(Exception):  # Without memory, even the report of a failure of logging fails.
            super().call_exception_handler(context)

    def _release_callers(self) -> None:
        """End all waits for this loop. The callback that has failed may have been the next step of any."""
        unpatched("time", "sleep")(_MEMORY_SECONDS)
        self.shortages += 1
        fail_relayed_calls(self, _NO_MEMORY)
        self._lacks_memory = False

    def run_in_executor[*Ts, R](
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
                # Under gevent this is a greenlet in the loop's thread, so asyncio does not wake the loop.
                self.call_soon_threadsafe(lambda: None)

        try:
            threading.Thread(target=work, name="oarlock.sync.worker", daemon=True).start()
        except RuntimeError:  # Python starts no threads during interpreter shutdown
            work()
        return asyncio.wrap_future(result, loop=self)


class _SelectorLoop(_Loop, asyncio.SelectorEventLoop):
    pass


def _new_loop() -> _Loop:
    # On Windows, a selector loop fails with more than 512 sockets. It is only used there under gevent, to
    # which a proactor loop would never yield.
    if sys.platform == "win32" and not has_greenlets():

        class ProactorLoop(_Loop, asyncio.ProactorEventLoop):
            pass

        return ProactorLoop()
    return _SelectorLoop()


class _Background:
    """The background thread of one process and its event loop, which start when they are first needed."""

    def __init__(self) -> None:
        self._lock = unpatched("_thread", "allocate_lock")()
        self._loop: asyncio.AbstractEventLoop | None = None
        self.held: dict[asyncio.Task[None], bool] = {}
        """Tasks that have to clean up at exit, each with a flag that says whether it is cancelled last."""

    def loop(self) -> asyncio.AbstractEventLoop:
        if self._loop is not None:
            return self._loop
        _check_host()
        with self._lock:
            if self._loop is None:
                self._loop = _start()
            return self._loop

    def pause(self) -> None:
        """Return once the thread sleeps in its main greenlet, or has been too busy to get there."""
        if self._loop is None:
            return
        sleep = unpatched("time", "sleep")
        pausing = unpatched("_thread", "allocate_lock")()
        pausing.acquire()

        def pause() -> None:
            pausing.release()
            sleep(_PAUSE_SECONDS)

        self._loop.call_soon_threadsafe(pause)
        pausing.acquire(timeout=EXIT_SECONDS)

    def silence(self) -> None:
        """Suppress warnings about unfinished tasks, which a forked child inherits from its parent."""
        if self._loop is not None:
            self._loop.set_exception_handler(lambda loop, context: None)


def _check_host() -> None:
    """Raise or warn if the host program prevents a background thread from running."""
    patcher = sys.modules.get("eventlet.patcher")
    if patcher is not None and patcher.is_monkey_patched("thread"):
        raise UsageError("Oarlock does not work with eventlet's green threads: use gevent, or threads")
    if not getattr(sys.modules.get("uwsgi"), "has_threads", True):
        _log.warning("uWSGI stops all threads between requests, so leases can expire: add --enable-threads")


def _start() -> asyncio.AbstractEventLoop:
    """Start an event loop. The loop is created in its own thread, as gevent ties sockets to a thread."""
    made: list[_Loop | Exception] = []
    starting = unpatched("_thread", "allocate_lock")()
    starting.acquire()

    def run() -> None:
        try:
            made.append(loop := _new_loop())
        except Exception as error:  # too many open files
            made.append(error)
            return
        finally:
            starting.release()
        loop.run_for_good()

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


def background_loop() -> asyncio.AbstractEventLoop:
    """Return the background loop of this process, and start it if necessary."""
    return _here().loop()


def memory_shortages() -> int:
    """Return how often the background loop has run out of memory, and so may have lost track of a call."""
    return cast(_Loop, background_loop()).shortages


def soon(function: Callable[[], object]) -> None:
    """Call a function in the background, without waiting."""
    _here().loop().call_soon_threadsafe(function)


def post[R](ask: Callable[[], Awaitable[R]]) -> CrossThreadCall[R]:
    """Start an asynchronous function in the background thread, and return a handle to the call."""
    return CrossThreadCall(_here().loop(), ask).start()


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


def allow_at_exit(seconds: float) -> None:
    """Let the cleanup at exit take up to this long, in this process and its forked children."""
    _longer_exits.add(seconds)


def _clean_up() -> None:
    async def clean_up() -> None:
        for phase in (False, True):
            if tasks := [task for task, last in _here().held.items() if last is phase]:
                for task in tasks:
                    task.cancel()
                await asyncio.wait(tasks, timeout=None if phase else EXIT_SECONDS / 2)

    if _here().held:
        post(clean_up).wait(max(_longer_exits, default=EXIT_SECONDS))


class _ExitHandler:
    """Cleans up at exit, and under gevent pauses the background thread after the last exit handler.

    Python ends a daemon thread that wakes during finalization with `pthread_exit`. In any greenlet but the
    thread's main one, such as gevent's hub, that runs greenlet's destructors without the GIL, and crashes the
    process. Later exit handlers may still use the loop, so the pause begins when `atexit` drops its handlers.
    It ends by itself, because a host may run the handlers early and go on. Such a host's exit is unprotected.
    """

    def __init__(self) -> None:
        self._has_run = False

    def __call__(self) -> None:
        self._has_run = True
        _clean_up()

    def __del__(self) -> None:
        if self._has_run and has_greenlets():
            _here().pause()


atexit.register(_ExitHandler())
if hasattr(os, "register_at_fork"):  # Windows has no fork
    os.register_at_fork(after_in_child=_here)
