"""Lets threads, and gevent's greenlets, call coroutines on an event loop in another thread.

gevent's monkey patching turns threads into greenlets. An event loop in a greenlet would appear to be running
in every other greenlet, and would stall whenever any greenlet blocks. Under gevent, the event loop therefore
runs in a native thread. Results return through the caller's gevent hub, so other greenlets keep running.
"""

import asyncio
import math
import sys
import threading
import traceback
from collections import deque
from collections.abc import Awaitable, Callable
from concurrent.futures import CancelledError
from contextlib import suppress
from contextvars import Context, ContextVar
from importlib import import_module
from itertools import compress, starmap
from operator import is_, methodcaller
from types import FrameType
from typing import Any
from weakref import WeakKeyDictionary

Messenger = Callable[[Callable[[], object]], object]
"""A thread-safe function that schedules a non-blocking callback to wake the receiving thread."""
_WAIT_SECONDS_MAX = 0.2 if sys.platform == "win32" else 3600.0
"""The longest single wait for a lock. It is short on Windows, where Ctrl-C cannot interrupt such a wait."""
_FRAMES_MAX = 12

is_blocking: ContextVar[bool] = ContextVar("oarlock.is_blocking", default=False)
"""Whether the running code belongs to a blocking job, whose thread waits for it and cannot be cancelled."""
unlisted_threads: set[int] = set()
"""The native IDs of the threads that `start_thread` runs under gevent, which `threading` does not list."""


def unpatched(module: str, name: str) -> Any:
    """Return the original standard library function, even if gevent has monkey-patched it."""
    monkey = sys.modules.get("gevent.monkey")
    return getattr(import_module(module), name) if monkey is None else monkey.get_original(module, name)


def has_greenlets() -> bool:
    """Whether gevent has turned threads into greenlets."""
    monkey = sys.modules.get("gevent.monkey")
    return monkey is not None and monkey.is_module_patched("threading")


def start_thread(target: Callable[[], object], name: str) -> None:
    """Run a function in a native daemon thread, whose context is empty even if threads inherit theirs."""

    def run_unlisted() -> None:
        unlisted_threads.add(threading.get_native_id())
        try:
            target()
        finally:
            unlisted_threads.discard(threading.get_native_id())

    if has_greenlets():
        unpatched("_thread", "start_new_thread")(run_unlisted, ())
    else:
        Context().run(threading.Thread(target=target, name=name, daemon=True).start)


def stack_of(ident: int) -> str:
    """Return the innermost calls of a native thread as in a traceback, or "" if the thread has ended."""
    frame = sys._current_frames().get(ident)
    return "".join(traceback.format_stack(frame, _FRAMES_MAX) if frame else ()).rstrip()


def application_stack_of(ident: int) -> str:
    """Like `stack_of`, without Oarlock's frames. A long stack loses its middle instead of its start."""
    frame = sys._current_frames().get(ident)
    frames = [
        (each, line)
        for each, line in (traceback.walk_stack(frame) if frame else ())
        if str(each.f_globals.get("__name__")).partition(".")[0] not in ("oarlock", "threading")
    ]
    lines = traceback.StackSummary.extract(reversed(frames)).format()
    if len(lines) > _FRAMES_MAX:
        lines[_FRAMES_MAX // 2 : -_FRAMES_MAX // 2] = ["  …\n"]
    return "".join(lines).rstrip()


def raise_in_thread(ident: int, kind: type[BaseException], frame: FrameType) -> bool:
    """Raise an exception in a native thread, if `frame` is still its innermost one. Return whether it is.

    The exception arrives at the latest when that thread next calls a function, or repeats a loop.
    Some builds cannot raise it.
    """
    with suppress(ImportError, AttributeError):
        import ctypes

        # These iterators run no bytecode, so the thread cannot take the GIL between the check and the call.
        frames = map(methodcaller("get", ident), starmap(sys._current_frames, [()]))
        threads = compress([ctypes.c_ulong(ident)], map(is_, frames, [frame]))
        return any(map(ctypes.pythonapi.PyThreadState_SetAsyncExc, threads, [ctypes.py_object(kind)]))
    return False


def messenger() -> Messenger:
    """Return a function with which other threads can wake the current thread or greenlet."""
    if not has_greenlets():
        return _call
    gevent = sys.modules["gevent"]
    hub = gevent.get_hub()
    if hub not in _inboxes:
        _inboxes[hub] = _Inbox(hub, gevent.spawn_raw)
    return _inboxes[hub].put


def _call(function: Callable[[], object]) -> None:
    function()


class _Inbox:
    """Runs callbacks from other threads in greenlets of one gevent hub.

    The gevent async watcher stays active, because a gevent hub without watchers raises `LoopExit`.
    """

    def __init__(self, hub: Any, spawn: Messenger) -> None:
        self._functions: deque[Callable[[], object]] = deque()
        self._spawn = spawn
        self._watcher = hub.loop.async_()
        self._watcher.start(self._run)

    def put(self, function: Callable[[], object]) -> None:
        self._functions.append(function)
        with suppress(ValueError):  # the hub has ended with its thread
            self._watcher.send()

    def _run(self) -> None:
        while self._functions:
            self._spawn(self._functions.popleft())


_inboxes: WeakKeyDictionary[object, _Inbox] = WeakKeyDictionary()


class CrossThreadCall[R]:
    """A call of a coroutine function on the event loop of another thread.

    Unlike a `concurrent.futures.Future`, a `CrossThreadCall` has no lock that the loop must acquire. An
    exception from a signal handler could leave a future's lock held and deadlock the loop.
    """

    def __init__(self, loop: asyncio.AbstractEventLoop, function: Callable[[], Awaitable[R]]) -> None:
        self._loop = loop
        self._function = function
        self._task: asyncio.Task[R] | None = None
        """Only the loop's thread may hold a reference to the task.

        If the task were finalized in the caller's thread, the finalizer could swallow an exception raised by
        a signal handler.
        """
        self._result: R
        self._error: BaseException | None = None
        self._done = False
        self._notify = messenger()
        self._pending = threading.Lock()
        self._pending.acquire()

    def start(self) -> CrossThreadCall[R]:
        """Schedule the call on the loop."""
        self._loop.call_soon_threadsafe(self._begin)
        return self

    def cancel(self, keep: Callable[[R], object] = lambda result: None) -> None:
        """Cancel the call. If the call has already completed, its result is passed to the `keep` callback."""

        def cancel() -> None:
            if self._task is not None and not self._task.cancel():
                self._end(self._task)
            if self._done and self._error is None:
                keep(self._result)

        self._loop.call_soon_threadsafe(cancel)

    def wait(self, seconds: float | None) -> bool:
        """Wait for the call, and return whether it has completed. None: no timeout."""
        left = math.inf if seconds is None else seconds
        while not self._done and left > 0:
            self._pending.acquire(timeout=min(left, _WAIT_SECONDS_MAX))
            left -= _WAIT_SECONDS_MAX
        return self._done

    def result(self) -> R:
        """Return the result of a call that is done, or raise its exception. Call this only once."""
        if self._error is None:
            return self._result
        try:
            raise self._error
        finally:
            self._error = CancelledError()  # The original's traceback refers to this call: a reference cycle.

    def _begin(self) -> None:
        self._task = self._loop.create_task(self._run())
        self._task.add_done_callback(self._end)

    async def _run(self) -> R:
        self._result = await self._function()
        if self._task is not None:  # finishing here saves an iteration of the loop
            self._task.remove_done_callback(self._end)
        self._task, self._done = None, True
        self._notify(self._pending.release)
        return self._result

    def _end(self, task: asyncio.Task[R]) -> None:
        if self._done:
            return
        self._task = None
        self._error = CancelledError() if task.cancelled() else task.exception()
        if self._error is None:
            self._result = task.result()
        self._done = True
        self._notify(self._pending.release)
