"""`Tasks`: runs the background tasks of a member, and stops the member if one of them fails."""

import asyncio
from collections.abc import Awaitable, Callable
from contextlib import AsyncExitStack

from oarlock.runtime.runtime import Runtime


class Tasks:
    """The background tasks of one member.

    Args:
        parts: Cancels each task when it is closed, in the opposite order of their start.
    """

    def __init__(self, runtime: Runtime, parts: AsyncExitStack) -> None:
        self._runtime, self._parts = runtime, parts
        self.running: list[asyncio.Task[None]] = []

    def spawn(self, task: Callable[[], Awaitable[None]]) -> None:
        self.running.append(asyncio.create_task(self._run(task)))
        self._parts.push_async_callback(_cancel, self.running[-1])

    async def _run(self, task: Callable[[], Awaitable[None]]) -> None:
        try:
            await task()
        except Exception as error:  # Without its checks, the member could diverge silently.
            self._runtime.fail(error)


async def _cancel(task: asyncio.Task[None]) -> None:
    task.cancel()
    await asyncio.wait([task])
