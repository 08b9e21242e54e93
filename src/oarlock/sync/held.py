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
_LOOK_SECONDS = 0.25
"""How often the background thread looks whether a block has ended without `__exit__`."""


class _Exit:
    """Wraps `Held.__exit__`, to notice the end of a block in which that method was interrupted.

    A `with` statement looks up the bound method before it calls `__enter__`, and drops it when the block is
    left in any way. So the background thread polls a weak reference to it. A callback of that reference would
    run in the block's thread, and swallow the exception of a signal that arrived meanwhile.
    """

    def __init__(self, function: Callable[..., None]) -> None:
        self._function = function

    def __get__(self, held: Held | None, owner: type | None = None) -> Any:
        if held is None:
            return self._function
        method = MethodType(self._function, held)
        held._exits[threading.get_ident()] = weakref.ref(method)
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
        self._exits: dict[int, weakref.ref[MethodType]] = {}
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
        method = self._exits.pop(threading.get_ident(), None)
        if method is not None and method() is None:
            method = None  # it is not from a `with` statement
        try:
            wait(partial(self._begin, left, method, messenger()), self._instead, self._timeout)
        except BaseException:
            soon(left.set)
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

    async def _begin(
        self, left: asyncio.Event, method: weakref.ref[MethodType] | None, tell: Messenger
    ) -> None:
        if self._process:
            raise UsageError(
                f"this {type(self).__name__} was used before: each `with` block needs another one"
            )
        self._process = os.getpid()
        self._left = left
        if method is not None:
            _look(method, left)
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


def _look(method: weakref.ref[MethodType], left: asyncio.Event) -> None:
    if method() is None:
        left.set()
    elif not left.is_set():
        asyncio.get_running_loop().call_later(_LOOK_SECONDS, _look, method, left)


def _report(on_lost: OnLost) -> None:
    threading.Thread(target=on_lost, name="oarlock.on_lost", daemon=True).start()
