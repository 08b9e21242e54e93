"""`CommandThread`: the thread in which a leader runs the application's commands.

A command can take any time, and heartbeats have to go on meanwhile. The event loop usually just waits for it,
which costs less than a future, and keeps the two from competing for the GIL.

The thread lasts as long as its member, because commands keep thread-local state. If a `scoped_session` ended
during a pause, the objects that commands have kept could neither be read nor store their edits.
"""

import asyncio
from collections.abc import Callable
from contextlib import suppress
from functools import partial
from typing import cast

from oarlock.host.concurrency.threads import application_stack_of, start_thread, unpatched
from oarlock.host.contention import ThreadUsage, has_waited_for_gil

_IDLE_SECONDS = 2.0
"""How often an idle thread checks if its event loop has ended without `close`, as in a simulated crash."""


class CommandThread[T]:
    """Runs one function at a time. An event loop calls `start`, `wait` and `result`, in this order."""

    def __init__(self) -> None:
        self._mutex, self._started, self._finished = (
            unpatched("_thread", "allocate_lock")() for _ in range(3)
        )
        self._started.acquire()
        self._finished.acquire()
        self._is_alive, self._ident = False, 0
        self._began = self._ended = ThreadUsage.now()
        self._work: Callable[[], T] | None = None
        self._outcome: T | BaseException | None = None

    def start(self, work: Callable[[], T]) -> None:
        with self._mutex:
            if not self._is_alive:
                serve = partial(self._serve, asyncio.get_running_loop())
                with suppress(RuntimeError):  # Python may start no thread while the process exits.
                    start_thread(serve, "oarlock-commands")
                    self._is_alive = True
            self._work = work
        if self._is_alive:
            self._started.release()
        else:
            self._run(work)

    def wait(self, seconds: float) -> bool:
        """Block until the function has ended, and return whether it has."""
        return bool(self._finished.acquire(timeout=seconds))

    def result(self) -> T:
        outcome, self._outcome = self._outcome, None
        if isinstance(outcome, BaseException):
            raise outcome
        return cast("T", outcome)

    def stack(self) -> str:
        """Return where the running function is."""
        return application_stack_of(self._ident)

    def starved_seconds(self) -> float:
        """Return how long the latest function has taken if it mostly waited for the GIL; otherwise 0."""
        seconds = self._ended.at - self._began.at
        return seconds if seconds and has_waited_for_gil(self._began, self._ended, seconds) else 0.0

    def close(self) -> None:
        """End the thread now. A running function is left to itself, and none may follow."""
        if self._started.locked():
            self._started.release()

    def _serve(self, loop: asyncio.AbstractEventLoop) -> None:
        self._ident = unpatched("_thread", "get_ident")()
        while True:
            is_started = self._started.acquire(timeout=_IDLE_SECONDS)
            if not (is_started or loop.is_closed()):
                continue
            with self._mutex:
                if self._work is None:
                    self._is_alive = False
                    return
            if is_started:
                self._run(self._work)

    def _run(self, work: Callable[[], T]) -> None:
        self._began = ThreadUsage.now()
        try:
            self._outcome = work()
        except BaseException as error:
            self._outcome = error
        self._work, self._ended = None, ThreadUsage.now()
        self._finished.release()
