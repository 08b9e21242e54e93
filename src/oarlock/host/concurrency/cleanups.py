"""Cleanups that survive the cancellation of their caller."""

import asyncio
from collections.abc import Awaitable, Callable, Coroutine
from typing import Any

_cleanups: set[asyncio.Task[Any]] = set()


def uninterrupted[R](cleanup: Coroutine[Any, Any, R]) -> Awaitable[R]:
    """Run a cleanup that continues if its caller is cancelled again, as anyio does at every `await`."""
    _cleanups.add(task := asyncio.create_task(cleanup))
    task.add_done_callback(_cleanups.discard)
    return shielded(task)


def shielded[R](work: asyncio.Future[R]) -> asyncio.Future[R]:
    """Return a future for the outcome of `work`, which can be cancelled without cancelling `work`.

    The outcome is then of no interest. With `asyncio.shield`, the loop would log an error as never retrieved,
    even an expected one such as `Stopped`.
    """
    if work.done():
        return work
    outcome: asyncio.Future[R] = work.get_loop().create_future()

    def pass_on(work: asyncio.Future[R]) -> None:
        error = None if work.cancelled() else work.exception()  # This also marks it as retrieved.
        if outcome.cancelled():
            return
        if work.cancelled():
            outcome.cancel()
        elif error is None:
            outcome.set_result(work.result())
        else:
            outcome.set_exception(error)

    def let_go(_: object) -> None:
        # Callers may come and go for as long as the work lasts, and must leave only one callback behind.
        if not work.done():
            work.remove_done_callback(pass_on)
            work.remove_done_callback(_ignore_outcome)
            work.add_done_callback(_ignore_outcome)

    work.add_done_callback(pass_on)
    outcome.add_done_callback(let_go)
    return outcome


def _ignore_outcome(work: asyncio.Future[Any]) -> None:
    if not work.cancelled():
        work.exception()


def resumes() -> bool:
    """Take back the cancellation of the current task if it is a cleanup, and return whether it may continue.

    At its end, `asyncio.run` cancels all tasks, and waits for them.
    """
    return (task := asyncio.current_task()) is not None and task in _cleanups and not task.uncancel()


def after_cleanups(close: Callable[[], Awaitable[None]], seconds: float) -> Awaitable[None]:
    """Call `close` once this loop's cleanups, which may need what it closes, have finished or timed out."""
    loop = asyncio.get_running_loop()
    pending = [task for task in _cleanups.copy() if task.get_loop() is loop]

    async def wait_and_close() -> None:
        try:
            await asyncio.wait(pending, timeout=seconds)
        except asyncio.CancelledError:
            if not resumes():
                raise
            await asyncio.wait(pending, timeout=seconds)
        await close()

    return uninterrupted(wait_and_close()) if pending else close()
