"""`Interrupter`: lets another thread end the application's code, and nothing that runs before or after it.

It uses two mechanisms, and neither can be aimed. SQLite's interrupt hits whichever statements are running,
and an asynchronous exception arrives wherever its thread happens to be. So both are only sent while the
application's code runs.
"""

from __future__ import annotations

from collections.abc import Callable
from typing import TypeVar

from oarlock.host.concurrency.threads import raise_in_thread, unpatched
from oarlock.sqlite.connection import Connection

T = TypeVar("T")


class Interrupted(BaseException):
    """Ends a command. It is no `Exception`, so that the command does not take it for an error of its own."""


class Interrupter:
    """Runs one function at a time, in such a way that another thread can interrupt it."""

    def __init__(self) -> None:
        self._get_ident = unpatched("_thread", "get_ident")
        self._permit = unpatched("_thread", "allocate_lock")()
        """A lock that is only free while a function runs. `run` cannot return while `interrupt` holds it."""
        self._permit.acquire()
        self._thread = 0
        self._should_stop: Callable[[], bool] = lambda: False
        self._connection: Connection | None = None

    def run(
        self, function: Callable[[], T], should_stop: Callable[[], bool], connection: Connection | None = None
    ) -> T:
        """Call a function. `Interrupted` can be raised by this call, but never after it.

        Args:
            connection: That of the function's statements, inside `Connection.interruptibly`.
        """
        self._thread, self._should_stop, self._connection = self._get_ident(), should_stop, connection
        try:
            self._permit.release()
            return function()
        finally:
            # CPython raises an asynchronous exception when a function begins, when a call returns, and in a
            # loop. So this has to be the first call. A `with` statement could leave a lock held.
            self._permit.acquire()
            _receive_exception()

    def interrupt(self, *, raises: bool) -> None:
        """Fail the statements of the running function, if that should stop.

        Args:
            raises: Whether to raise `Interrupted` in it, too.
        """
        if not self._permit.acquire(blocking=False):
            return
        try:
            if self._should_stop():
                if self._connection is not None:
                    self._connection.interrupt()
                if raises and self._thread != self._get_ident():  # Greenlets share a thread.
                    raise_in_thread(self._thread, Interrupted)
        finally:
            self._permit.release()


def _receive_exception() -> None:
    """Do nothing. An exception that is on its way arrives at the start of this function at the latest."""
