"""`Held`: what a process holds while a `with` block runs, such as a lease, a lock or the leadership.

If a lock is lost, for example, its block continues. So call `check` regularly in the block: after the loss,
it raises an exception. To react at once, pass a function as `on_lost`, which is then called in a thread of
its own.

A signal handler can raise an exception between any two instructions, as Celery's soft time limit does, even
before the first one of `__exit__`. What the block holds is given back in any case: see `_Exit`.
"""

from __future__ import annotations

import asyncio
import os
import threading
import weakref
from abc import ABC, abstractmethod
from collections.abc import Callable
from contextlib import AbstractAsyncContextManager
from functools import partial
from types import MethodType
from typing import TYPE_CHECKING, Any, ClassVar, Self

from oarlock.errors import OarlockError, RequestTimeout, UsageError
from oarlock.host.threads import Messenger, messenger
from oarlock.sync.background import GRACE_SECONDS, hold, soon, wait

OnLost = Callable[[], object]
"""A function that is called once, in a thread of its own, when something is lost."""


class _Exit:
    """Wraps `Held.__exit__`, to notice the end of a block in which that method was interrupted.

    A `with` statement looks up the bound method before it calls `__enter__`, and drops it when the block is
    left in any way. So `__enter__` can attach a finalizer to it.
    """

    def __init__(self, function: Callable[..., None]) -> None:
        self._function = function

    def __get__(self, held: Held | None, owner: type | None = None) -> Any:
        if held is None:
            return self._function
        held._exits[threading.get_ident()] = method = MethodType(self._function, held)
        return method


class Held(ABC):
    """Something that a task in the background holds while a `with` block runs, and that can be lost."""

    _instead: ClassVar[str]
    """The asynchronous class, for error messages."""
    _Loss: ClassVar[type[OarlockError]]

    def __init__(self, *, timeout: float | None, on_lost: OnLost | None) -> None:
        """Prepare the object for one block.

        Args:
            timeout: Seconds to wait at the beginning of the block; None: no limit.
        """
        self._timeout = timeout
        self._on_lost = on_lost
        self._process = 0
        self._lost: Exception | None = None
        self._exits: weakref.WeakValueDictionary[int, MethodType] = weakref.WeakValueDictionary()
        """The `__exit__` of the `with` statement that each thread is entering."""

    @abstractmethod
    def _holding(self) -> AbstractAsyncContextManager[object]:
        """Return the block that the task runs. If what it holds is lost, the block raises `_Loss`."""

    def check(self) -> None:
        """Raise an exception if what this object holds is lost."""
        kind = type(self).__name__
        if not self._process:
            raise UsageError(f"this {kind} is not held yet: use `with`")
        if os.getpid() != self._process:
            raise UsageError(f"this {kind} belongs to process {self._process}, which forked this one")
        if self._lost is not None:
            raise self._Loss(str(self._lost)) from self._lost
        if self._task.done():
            raise self._Loss(f"this {kind} was given back at the end of its block")

    def __enter__(self) -> Self:
        """Wait for what the block needs.

        Raises:
            RequestTimeout: The time was up.
            UsageError: This object was used for another block, perhaps by another thread.
        """
        left = asyncio.Event()
        leave = partial(_leave, os.getpid(), left)
        if (thread := threading.get_ident()) in self._exits:
            weakref.finalize(self._exits.pop(thread), leave).atexit = False
        try:
            wait(partial(self._begin, left, messenger()), self._instead, self._timeout)
        except BaseException:
            leave()
            raise
        return self

    def __exit__(self, kind: type[BaseException] | None, *_: object) -> None:
        """Give back what the block needed. Raise `_Loss` if it was lost and the block raised nothing else."""
        if os.getpid() != self._process:
            return  # a forked child leaves the block, but the parent is still in it
        wait(self._end, self._instead)
        if kind is None and self._lost is not None:
            raise self._lost

    if not TYPE_CHECKING:
        __exit__ = _Exit(__exit__)

    async def _begin(self, left: asyncio.Event, tell: Messenger) -> None:
        if self._process:
            raise UsageError(
                f"this {type(self).__name__} was used before: each `with` block needs another one"
            )
        self._process = os.getpid()
        self._left = left
        entered = asyncio.get_running_loop().create_future()
        self._task = hold(self._hold(entered, tell))
        try:
            await asyncio.wait([entered], timeout=self._timeout)
        finally:
            if not entered.done():
                self._task.cancel()
                await asyncio.wait([self._task], timeout=GRACE_SECONDS)  # the server may not answer
        if not entered.done():
            raise RequestTimeout(self._timeout or 0, outcome_unknown=False)
        entered.result()

    async def _end(self) -> None:
        self._left.set()
        await asyncio.wait([self._task])

    async def _hold(self, entered: asyncio.Future[None], tell: Messenger) -> None:
        """Run the block in a task of its own, which is cancelled when what it holds is lost."""
        try:
            async with self._holding():
                entered.set_result(None)
                await self._left.wait()
        except Exception as error:
            if not entered.done():
                entered.set_exception(error)
                return
            self._lost = error
            if self._on_lost is not None:
                tell(partial(_report, self._on_lost))


def _leave(process: int, left: asyncio.Event) -> None:
    if os.getpid() == process and not left.is_set():
        soon(left.set)


def _report(on_lost: OnLost) -> None:
    threading.Thread(target=on_lost, name="oarlock.on_lost", daemon=True).start()
