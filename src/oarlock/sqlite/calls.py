"""`Call`: one run of a command, a query or an upgrade, including the encoding of its result.

An ORM keeps rows and changes in memory, where no rollback reaches them. Its adapter hands them to the running
call, with which they end.
"""

import threading
from collections.abc import Callable, Iterator
from contextlib import contextmanager
from typing import Protocol

from oarlock.sqlite.commands import this_thread


class Memory(Protocol):
    """What an ORM keeps for one call."""

    def mark(self) -> object:
        """Describe the present state, before a nested command."""

    def undo(self, mark: object | None) -> None:
        """Forget what a failed nested command has done since a mark, or since the call began."""

    def hand_over(self, result: object) -> None:
        """Keep a result usable after the end. That of a direct call is not encoded."""

    def end(self) -> None:
        """Forget everything, without running SQL. After an interruption, this is called again."""


class Call:
    """A method that was called from outside its state machine. The commands that it calls belong to it.

    Attributes:
        outer: The call that waits for this one in the same thread, such as the run of all pending upgrades.
    """

    __slots__ = ("is_over", "memory", "outer")

    def __init__(self, outer: Call | None) -> None:
        self.outer, self.is_over = outer, False
        self.memory: Memory | None = None

    def keep(self, memory: Memory) -> None:
        """End some memory with this call."""
        _thread.unfinished.append((self, memory))
        self.memory = memory

    def is_inside(self, other: Call) -> bool:
        return self.outer is not None and (self.outer is other or self.outer.is_inside(other))


class _Thread(threading.local):
    def __init__(self) -> None:
        self.call: Call | None = None
        self.unfinished: list[tuple[Call, Memory]] = []
        """The memories that have yet to end, the innermost last."""


_thread = _Thread()


def running_call() -> Call | None:
    """Return the innermost call of the calling thread."""
    return _thread.call


def run_call[T](method: Callable[[], T]) -> T:
    """Run a method, and then end what it has left in memory."""
    thread = _thread
    if thread.unfinished:  # An asynchronous exception has interrupted the end of an earlier call.
        _finish(thread)
    call = Call(thread.call)
    try:
        thread.call = call
        result = method()
        if call.memory is not None:
            call.memory.hand_over(result)
        return result
    finally:
        thread.call, call.is_over = call.outer, True  # No function is called, so nothing interrupts this.
        if thread.unfinished:
            _finish(thread)


def run_nested[T](command: Callable[[], T]) -> T:
    """Run a command for the running one. If it fails, its changes in memory are undone like its rows."""
    if (call := _thread.call) is None:
        return command()
    mark = None if call.memory is None else call.memory.mark()
    try:
        return command()
    except BaseException:
        if call.memory is not None:
            call.memory.undo(mark)
        raise


@contextmanager
def outside_calls() -> Iterator[None]:
    """Run code that is no part of the running method, although that has triggered it."""
    call, command = _thread.call, this_thread.command
    try:
        _thread.call = this_thread.command = None
        yield
    finally:
        _thread.call, this_thread.command = call, command


def _finish(thread: _Thread) -> None:
    """End the memories of past calls. That is no part of a call that is still running."""
    unfinished, running = thread.unfinished, thread.call
    try:
        thread.call = None
        while unfinished and unfinished[-1][0].is_over:
            unfinished[-1][1].end()
            unfinished.pop()
    finally:
        thread.call = running
