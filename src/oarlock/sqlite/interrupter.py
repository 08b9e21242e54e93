"""`Interrupter`: lets another thread end the application's code, and nothing that runs before or after it.

It uses two mechanisms, and neither can be aimed. SQLite's interrupt hits whichever statements are running,
and an asynchronous exception arrives wherever its thread happens to be. So both are only sent while the
application's code runs, and the exception waits for a place at which it does no harm.

CPython discards an exception in a finalizer. If that finalizer waits or writes, it may be the only place at
which the thread ever gives up the GIL, so that no later exception would fare better. Each exception therefore
has its own thread raise another one, should a loop around it go on.

Without the GIL, the thread runs on while its place is examined, and the exception could leave any lock held.
So none is raised, and a function that goes on without statements stops its member.
"""

import sys
import time
import traceback
from collections.abc import Callable
from types import FrameType
from typing import Any

from oarlock.host.concurrency.threads import raise_in_thread, unpatched
from oarlock.machine.instructions import repeats_loop
from oarlock.sqlite.connection import Connection
from oarlock.unbound import unbound

_LOCKING_PACKAGES = ("logging", "threading", "queue")
"""These take locks that the whole process shares, and an exception at the wrong place leaves one held."""
_WAITING_FUNCTIONS = (
    "wait",
    "join",
    "_wait_for_tstate_lock",
    "get",
    "put",
    "_qsize",
    "emit",
    "flush",
    "send",
)
"""In these functions of theirs, they poll, wait or write, and an exception leaves no lock held. A loop that
polls or logs gives up the GIL there, and so is hardly ever seen anywhere else."""
_CLEANUP_SECONDS = 1.0
"""For how long a finalizer, or the handling of the previous exception, is spared. Either may be endless."""
_ATTEMPTS, _ATTEMPT_SECONDS = 5, 0.001
"""How often one interrupt looks for a harmless place, and for how long the function runs in between."""


class Interrupted(BaseException):
    """Ends a command. It is no `Exception`, so that the command does not take it for an error of its own."""

    def __init__(self, *args: object) -> None:
        super().__init__(*args)
        # CPython creates the instance in the interrupted thread.
        _complete_exit(sys._getframe(1))
        _trace_loops(sys._getframe())


class Interrupter:
    """Runs one function at a time, in such a way that another thread can interrupt it."""

    def __init__(self) -> None:
        self._get_ident = unpatched("_thread", "get_ident")
        self._permit = unpatched("_thread", "allocate_lock")()
        """A lock that is only free while a function runs. `run` cannot return while `interrupt` holds it."""
        self._permit.acquire()
        self._thread = 0
        self._should_stop: Callable[[], bool] = unbound("Interrupter._should_stop")
        self._connection: Connection | None = None
        self._sleep = unpatched("time", "sleep")
        self._spared_until: float | None = None
        """Until when the running function may clean up; None before the first attempt to raise."""

    def run[T](
        self, function: Callable[[], T], should_stop: Callable[[], bool], connection: Connection | None = None
    ) -> T:
        """Call a function. `Interrupted` can be raised by this call, but never after it.

        Args:
            connection: That of the function's statements, inside `Connection.interruptibly`.
        """
        self._thread, self._should_stop, self._connection = self._get_ident(), should_stop, connection
        self._spared_until = None
        try:
            self._permit.release()
            return function()
        finally:
            # CPython raises an asynchronous exception when a function begins, when a call returns, and in a
            # loop. So this has to be the first call. A `with` statement could leave a lock held.
            try:
                self._permit.acquire()
                _receive_exception()
            finally:
                if sys.gettrace() is _ignore_call:
                    sys.settrace(None)

    def interrupt(self, *, raises: bool) -> None:
        """Fail the statements of the running function, if that should stop. Repeat this until it has ended.

        Args:
            raises: Whether to try to raise `Interrupted` in it, too, which needs the GIL.
        """
        if not self._permit.acquire(blocking=False):
            return
        try:
            if self._should_stop():
                if self._connection is not None:
                    self._connection.interrupt()
                is_other_thread = self._thread != self._get_ident()  # Greenlets share a thread.
                if raises and is_other_thread and sys._is_gil_enabled():
                    self._raise()
        finally:
            self._permit.release()

    def _raise(self) -> None:
        now = time.monotonic()
        self._spared_until = self._spared_until or now + _CLEANUP_SECONDS
        spares_cleanup = now < self._spared_until
        for _ in range(_ATTEMPTS):
            if (frame := sys._current_frames().get(self._thread)) is None:
                return
            if spares_cleanup and _handles_interruption(self._thread):
                return
            is_harmful = _may_leak_lock(frame) or (spares_cleanup and _is_in_finalizer(frame))
            if not is_harmful and raise_in_thread(self._thread, Interrupted, frame):
                self._spared_until = now + _CLEANUP_SECONDS
                return
            del frame  # Otherwise, this thread would finalize its variables.
            self._sleep(_ATTEMPT_SECONDS)


def _complete_exit(frame: FrameType) -> None:
    """Release a lock if the exception has arrived at the start of its `__exit__`, such as a `Condition`'s.

    A thread that gets the GIL back runs on to its next call or loop before it looks for an exception. So an
    exception that was aimed at the body of a `with` block can arrive at its end.
    """
    if frame.f_code.co_name == "__exit__" and frame.f_lasti == 0 and _may_leak_lock(frame):
        frame.f_locals["self"].__exit__(None, None, None)


def _trace_loops(innermost: FrameType) -> None:
    """Let the frames of the running function raise `Interrupted` when they next repeat a loop."""
    if sys.gettrace() not in (None, _ignore_call):
        return  # The thread belongs to a debugger.
    frames = [each for each, _ in traceback.walk_stack(innermost.f_back)]
    codes = [each.f_code for each in frames]
    if Interrupter.run.__code__ in codes:
        for frame in frames[: codes.index(Interrupter.run.__code__)]:
            frame.f_trace, frame.f_trace_opcodes = _end_loop, True
        sys.settrace(_ignore_call)


def _ignore_call(frame: FrameType, event: str, argument: object) -> None:
    """Trace no new frame. Without a trace function of the thread, CPython would not call those of frames."""


def _end_loop(frame: FrameType, event: str, argument: object) -> Any:
    if event == "opcode" and repeats_loop(frame.f_code, frame.f_lasti):  # CPython itself can interrupt here.
        is_cleanup = _is_interruption(sys.exception()) or _is_in_finalizer(frame)
        if not (is_cleanup or _may_leak_lock(frame)):
            raise Interrupted
    return _end_loop


def _may_leak_lock(frame: FrameType) -> bool:
    package = str(frame.f_globals.get("__name__")).partition(".")[0]
    return package in _LOCKING_PACKAGES and frame.f_code.co_name not in _WAITING_FUNCTIONS


def _is_in_finalizer(frame: FrameType) -> bool:
    """Whether CPython would abort a finalizer for an exception in this frame, and then discard it."""
    names = (each.f_code.co_qualname for each, _ in traceback.walk_stack(frame))
    return any(name.endswith("__del__") or name == "finalize.__call__" for name in names)


def _handles_interruption(thread: int) -> bool:
    """Whether a thread is in an `except` or `finally` block because of `Interrupted`."""
    return _is_interruption(sys._current_exceptions().get(thread))


def _is_interruption(error: BaseException | None) -> bool:
    """Whether an exception is `Interrupted`, or was raised while that was handled."""
    seen = set()
    while error is not None and not isinstance(error, Interrupted) and id(error) not in seen:
        seen.add(id(error))
        error = error.__context__
    return isinstance(error, Interrupted)


def _receive_exception() -> None:
    """Do nothing. An exception that is on its way arrives at the start of this function at the latest."""
