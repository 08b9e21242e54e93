"""Cleanups that survive the cancellation of their caller."""

from __future__ import annotations

import asyncio
from collections.abc import Awaitable, Callable, Coroutine
from typing import Any, TypeVar

R = TypeVar("R")

_cleanups: set[asyncio.Task[Any]] = set()


def uninterrupted(cleanup: Coroutine[Any, Any, R]) -> Awaitable[R]:
    """Run a cleanup that continues if its caller is cancelled again, as anyio does at every `await`."""
    _cleanups.add(task := asyncio.create_task(cleanup))
    task.add_done_callback(_cleanups.discard)
    return asyncio.shield(task)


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
