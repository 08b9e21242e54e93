"""Check that an object is only used on the event loop on which it was created.

An asyncio object such as a `Replica` is not safe to use from another event loop or thread: a command would be
sent, but its response would be lost. Loop-bound objects therefore check that each call comes from their own
event loop.
"""

import asyncio
import os
from collections.abc import Awaitable, Callable

from oarlock.errors import RequestTimeout, UsageError
from oarlock.host.concurrency.threads import CrossThreadCall


def running_loop() -> asyncio.AbstractEventLoop:
    """Return the caller's event loop. Raises `UsageError` if it is not asyncio's."""
    if (loop := asyncio._get_running_loop()) is None:
        raise UsageError(
            "this call needs a running asyncio event loop: with trio or another framework, use oarlock.sync "
            "in a worker thread, such as that of trio.to_thread.run_sync"
        )
    return loop


class LoopAffinity:
    """Binds an object to the event loop that was running when the object was created.

    Args:
        what: the object, for error messages: "this Replica".
        example: a call of the object, for error messages: "replica.submit(…)".
        again: advice for error messages: what to do if the loop is closed or the process was forked.
    """

    __slots__ = ("_again", "_example", "_loop", "_process", "_what", "create_future")

    def __init__(self, what: str, example: str, again: str) -> None:
        self._loop = running_loop()
        self.create_future = self._loop.create_future
        self._process = os.getpid()
        self._what = what
        self._example = example
        self._again = again

    @property
    def runs(self) -> bool:
        """Whether the loop is running, in this process or, after a fork, in the parent process."""
        return self._loop.is_running()

    @property
    def is_here(self) -> bool:
        """Whether the caller runs on this loop."""
        return asyncio._get_running_loop() is self._loop

    def check(self) -> None:
        """Raise `UsageError` unless the caller runs on this loop."""
        if asyncio._get_running_loop() is not self._loop:
            raise UsageError(self._misuse_message())

    def check_process(self) -> None:
        """Raise `UsageError` in a forked child."""
        if os.getpid() != self._process:
            raise UsageError(self._misuse_message())

    def call[T](self, function: Callable[[], T], timeout: float) -> T:
        """Call a function that reads the loop-bound object; this method is safe to use from any thread.

        Raises:
            UsageError: the caller is a forked child process.
            RequestTimeout: the loop was busy for longer than `timeout` seconds.
        """
        if self.is_here:
            return function()
        self.check_process()
        if not self.runs:
            return function()

        async def run() -> T:
            return function()

        return self.wait_for(run, timeout)

    def wait_for[T](self, function: Callable[[], Awaitable[T]], timeout: float) -> T:
        """Run a coroutine on the loop, from another thread. Raises `RequestTimeout`."""
        call = CrossThreadCall(self._loop, function).start()
        if not call.wait(timeout):
            call.cancel()
            raise RequestTimeout(timeout, False, f"the event loop of {self._what} is busy")
        return call.result()

    def _misuse_message(self) -> str:
        if os.getpid() != self._process:
            return f"{self._what} belongs to process {self._process}, which forked this one: {self._again}"
        if self._loop.is_closed():
            return f"the event loop of {self._what} has ended: {self._again}"
        return (
            f"{self._what} belongs to another event loop, which is still running: from here, call "
            f"asyncio.run_coroutine_threadsafe({self._example}, loop), where loop is that one"
        )
