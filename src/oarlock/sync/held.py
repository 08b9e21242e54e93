"""`Block` and `Held`: a resource that is held for the duration of a `with` block, such as a lock.

The `with` block keeps running if the resource is lost. Call `check` regularly, which raises an exception once
the resource is lost. To react immediately, pass an `on_lost` callback, which runs in a separate thread.

A signal handler can raise an exception between any two instructions, as Celery's soft time limit does, even
before `__exit__` starts. The resource is released even if a signal handler interrupts the block: see `_Exit`.
"""

import asyncio
import itertools
import os
import threading
import weakref
from abc import ABC, abstractmethod
from collections.abc import Callable
from contextlib import AbstractAsyncContextManager, suppress
from contextvars import Context
from functools import partial
from typing import TYPE_CHECKING, Any, ClassVar, Self

from oarlock.errors import OarlockError, RequestTimeout, UsageError
from oarlock.host.concurrency.background import hold, soon
from oarlock.host.concurrency.callbacks import call_blocking, require_blocking
from oarlock.host.concurrency.threads import messenger
from oarlock.sync.background import GRACE_SECONDS, check_may_block, wait

OnLost = Callable[[], object]
"""A callback that runs once, in a separate thread, when a resource is lost."""
POLL_SECONDS = 0.25
"""How often the background thread checks whether a block was left without `__exit__`."""


class _Exit:
    """Wraps `Block.__exit__`, to detect the end of a block even if that method was interrupted.

    A `with` statement looks up the bound method before it calls `__enter__`, and drops its reference to the
    method when the block exits, for whatever reason. The background thread therefore polls a weak reference
    to the method. A weakref callback would run in the block's thread, and swallow the exception of a signal
    that arrived meanwhile.
    """

    def __init__(self, function: Callable[..., None]) -> None:
        self._function = function

    def __get__(self, held: Block | None, owner: type | None = None) -> Any:
        if held is None:
            return self._function
        # Python takes a real bound method apart to call it, so that one would be gone while it still runs.
        method = partial(self._function, held)
        held._exits[threading.get_ident()] = weakref.ref(method)
        return method


class Block(ABC):
    """One `with` block, which holds a resource that can be lost."""

    _async_advice: ClassVar[str]
    """The name of the asynchronous class that error messages recommend instead."""
    _Loss: ClassVar[type[OarlockError]]

    def __init__(self, on_lost: OnLost | None) -> None:
        if on_lost is not None:
            require_blocking(on_lost)
        self._on_lost = on_lost
        self._process = 0
        self._uses = itertools.count()
        self._lost: Exception | None = None
        self._raised: BaseException | None = BaseException()
        """The exception that ended the block; a plain `BaseException` if `__exit__` never runs."""
        self._exits: dict[int, weakref.ref[partial[None]]] = {}
        """For each thread that is entering a `with` block, a weak reference to the bound `__exit__`."""

    @abstractmethod
    def _enter(self, method: weakref.ref[partial[None]] | None) -> None:
        """Acquire the resource. It has to be released once `method`, the bound `__exit__`, is gone."""

    @abstractmethod
    def _leave(self) -> None:
        """Release the resource, and pass any error to `_lose`."""

    @property
    @abstractmethod
    def _is_released(self) -> bool: ...

    def check(self) -> None:
        """Raise an exception if the resource is lost."""
        kind = type(self).__name__
        if not self._process:
            raise UsageError(f"this {kind} is not held yet: use `with`")
        if os.getpid() != self._process:
            raise UsageError(f"this {kind} belongs to process {self._process}, which forked this one")
        if self._lost is not None:
            raise self._Loss(str(self._lost)) from self._lost
        if self._is_released:
            raise self._Loss(f"this {kind} was released at the end of its block")

    def __enter__(self) -> Self:
        """Acquire the resource.

        Raises:
            RequestTimeout: The timeout expired.
            UsageError: This object was used for another block, perhaps by another thread.
        """
        method = self._exits.pop(threading.get_ident(), None)
        if method is not None and method() is None:
            method = None  # it is not from a `with` statement
        check_may_block(self._async_advice)
        if next(self._uses):
            raise UsageError(
                f"this {type(self).__name__} was used before: each `with` block needs another one"
            )
        self._process, self._notify = os.getpid(), messenger()
        self._enter(method)
        return self

    def __exit__(
        self, kind: type[BaseException] | None, error: BaseException | None = None, *_: object
    ) -> None:
        """Release the resource. Raise `_Loss` if the resource was lost and the block did not raise."""
        if os.getpid() != self._process:
            return  # a forked child leaves the block, but the parent is still in it
        self._raised = None if kind is None else self._raised if error is None else error
        self._leave()
        if kind is None and self._lost is not None:
            raise self._lost

    if not TYPE_CHECKING:
        __exit__ = _Exit(__exit__)

    def _lose(self, error: Exception) -> None:
        """Record the loss of the resource, and call `on_lost` the first time."""
        first, self._lost = self._lost is None, error
        if first and self._on_lost is not None:
            self._notify(partial(_report, self._on_lost))


class Held(Block):
    """A resource that a background task holds during a `with` block."""

    def __init__(self, *, timeout: float | None, on_lost: OnLost | None) -> None:
        """Prepare the object for one block.

        Args:
            timeout: Seconds to wait for the resource; None: indefinitely.
        """
        super().__init__(on_lost)
        self._timeout = timeout
        self._failure: Exception | None = None
        """Why the resource could not be acquired."""
        self._poll: asyncio.TimerHandle | None = None

    @abstractmethod
    def _holding(self) -> AbstractAsyncContextManager[object]:
        """Return the context manager that holds the resource. Losing the resource raises `_Loss`."""

    @property
    def _is_released(self) -> bool:
        return self._task.done()

    def _enter(self, method: weakref.ref[partial[None]] | None) -> None:
        self._left = asyncio.Event()
        try:
            wait(partial(self._begin, method), self._async_advice, self._timeout)
        except BaseException:
            soon(self._left.set)
            raise

    def _leave(self) -> None:
        wait(self._end, self._async_advice)

    async def _begin(self, method: weakref.ref[partial[None]] | None) -> None:
        self._entered, self._released = asyncio.Event(), asyncio.Event()
        self._task = hold(self._hold(method))
        try:
            with suppress(TimeoutError):
                async with asyncio.timeout(self._timeout):
                    await self._entered.wait()
        finally:
            if not self._entered.is_set():
                self._task.cancel()
                await asyncio.wait([self._task], timeout=GRACE_SECONDS)  # the server may not respond
        if not self._entered.is_set():
            raise RequestTimeout(self._timeout or 0, outcome_unknown=False)
        if self._failure is not None:
            raise self._failure

    async def _end(self) -> None:
        self._left.set()
        await self._released.wait()  # waiting for the task would take another iteration of the loop

    async def _hold(self, method: weakref.ref[partial[None]] | None) -> None:
        """Hold the resource in a separate task, which is cancelled when the resource is lost."""
        try:
            if method is not None:
                self._poll_exit(method)
            async with self._holding():
                self._entered.set()
                await self._left.wait()
        except Exception as error:
            if self._entered.is_set():
                self._lose(error)
                await self._after_loss()
            else:
                self._failure = error
                self._entered.set()
        finally:
            if self._poll is not None:
                self._poll.cancel()  # The timer would keep waking the background thread after the release.
            self._released.set()

    async def _after_loss(self) -> None:
        """Do what remains once the resource is lost, while the block may still be running."""

    def _poll_exit(self, method: weakref.ref[partial[None]]) -> None:
        if method() is None:
            self._left.set()
        else:
            self._poll = asyncio.get_running_loop().call_later(POLL_SECONDS, self._poll_exit, method)


def _report(on_lost: OnLost) -> None:
    thread = threading.Thread(target=call_blocking, args=[on_lost], name="oarlock.on_lost", daemon=True)
    Context().run(thread.start)  # On free-threaded Python, it would inherit the context of this task.
