"""`relay`: awaits a coroutine on the event loop of another thread."""

import asyncio
import threading
from collections import deque
from collections.abc import Awaitable, Callable, Generator
from contextlib import suppress
from contextvars import Context, ContextVar
from functools import partial
from types import coroutine
from typing import Any
from weakref import WeakSet

from oarlock.host.concurrency.loop_affinity import running_loop


class _Mailbox:
    """Passes callbacks from one loop to another, in order.

    The target is woken once per iteration of the source, because each wake-up hands over the GIL.
    """

    def __init__(self, source: asyncio.AbstractEventLoop, target: asyncio.AbstractEventLoop) -> None:
        self.source, self.target = source, target
        self._callbacks: deque[Callable[[], object]] = deque()
        self._news = False
        self.waiting: set[asyncio.Future[Any]] = set()
        """The answers that callers on the source wait for."""
        _mailboxes.add(self)

    def put(self, callback: Callable[[], object]) -> None:
        self._callbacks.append(callback)
        self._news = True
        self.source.call_soon(self.wake)  # each time, in case a signal handler has interrupted an earlier one

    def wake(self) -> None:
        if self._news:
            with suppress(RuntimeError):  # the target is closed, so nobody waits there
                self.target.call_soon_threadsafe(self._deliver, context=Context())
            self._news = False

    def _deliver(self) -> None:
        for _ in range(len(self._callbacks)):
            self._callbacks.popleft()()

    def fail_waiting(self, why: str) -> None:
        for future in self.waiting.copy():
            _settle(future, future.set_exception, MemoryError(why))


class _Route(threading.local):
    """The mailboxes from this thread's loop to the other loop, and back."""

    mailboxes: tuple[_Mailbox, _Mailbox] | None = None


_route = _Route()
_mailboxes: WeakSet[_Mailbox] = WeakSet()
_inline: ContextVar[bool] = ContextVar("oarlock_inline", default=False)
"""Whether this thread is in `run_inline`. Unlike a thread-local variable, it is private to each greenlet."""


def is_inline() -> bool:
    """Whether the calling coroutine runs in `run_inline`, where it may block, and may only await `relay`."""
    return _inline.get() and asyncio._get_running_loop() is None


async def relay[R](loop: asyncio.AbstractEventLoop, function: Callable[[], Awaitable[R]]) -> R:
    """Run an asynchronous function on `loop`, from any loop. Calls and cancellations keep their order."""
    if is_inline():
        return await _yield(function)
    here = running_loop()
    if here is loop:
        return await function()
    mailboxes = _route.mailboxes
    if mailboxes is None or mailboxes[0].source is not here or mailboxes[0].target is not loop:
        mailboxes = _route.mailboxes = _Mailbox(here, loop), _Mailbox(loop, here)
    out, back = mailboxes
    future: asyncio.Future[R] = here.create_future()
    tasks: list[asyncio.Task[None]] = []

    async def run(future: asyncio.Future[R]) -> None:
        try:
            try:
                back.put(partial(_settle, future, future.set_result, await function()))
            except asyncio.CancelledError:
                back.put(future.cancel)
            except Exception as error:
                back.put(partial(_settle, future, future.set_exception, error))
        except MemoryError as error:
            loop.call_exception_handler({"message": "cannot pass on an answer", "exception": error})
        tasks.clear()
        del future  # The traceback of its exception refers to this frame, which would close a cycle.

    out.put(partial(lambda answer: tasks.append(loop.create_task(run(answer))), future))
    try:
        out.waiting.add(future)
        return await future
    except asyncio.CancelledError, MemoryError:
        out.put(lambda: tasks and tasks.pop().cancel())
        out.wake()  # this may be the loop's last iteration
        raise
    finally:
        out.waiting.discard(future)
        del future  # See `run`.


def fail_relayed_calls(loop: asyncio.AbstractEventLoop, why: str) -> None:
    """Raise `MemoryError` in all callers that wait for a loop, which cancels their calls."""
    for mailbox in _mailboxes.copy():
        if mailbox.target is loop and mailbox.waiting:
            with suppress(RuntimeError):  # the source is closed
                mailbox.source.call_soon_threadsafe(mailbox.fail_waiting, why)


def run_inline[R](call: Callable[[], Awaitable[R]], wait: Callable[[Callable[[], Awaitable[Any]]], Any]) -> R:
    """Run a coroutine that only awaits `relay` in a thread without a loop. `wait` does the relaying."""
    steps, before = None, _inline.get()
    try:
        _inline.set(True)
        function = next(steps := call().__await__())
        while True:
            try:
                value = wait(function)
            except Exception as error:
                function = steps.throw(error)
            else:
                function = steps.send(value)
    except StopIteration as done:
        result: R = done.value
        return result
    finally:
        _inline.set(before)
        if steps is not None:
            steps.close()


def _settle(future: asyncio.Future[Any], settle: Callable[[Any], None], outcome: object) -> None:
    if not future.done():
        settle(outcome)


@coroutine
def _yield[R](function: Callable[[], Awaitable[R]]) -> Generator[Callable[[], Awaitable[R]], R, R]:
    return (yield function)
