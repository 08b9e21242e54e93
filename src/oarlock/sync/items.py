"""`Items`: passes the items of an asynchronous iterator to threads, with timeouts."""

import asyncio
from collections import deque
from collections.abc import AsyncIterator
from typing import cast

from oarlock.host.clock import monotonic
from oarlock.host.concurrency.threads import CrossThreadCall
from oarlock.sync.background import finish, prepare


class Items[T]:
    """The items of an endless iterator. Each item is delivered to one thread.

    Args:
        turns: A lock that serializes access to the iterator.
        instead: The name of the asynchronous class that error messages recommend instead.
    """

    def __init__(self, items: AsyncIterator[T], turns: asyncio.Lock, instead: str) -> None:
        self._items = items
        self._turns = turns
        self._async_advice = instead
        self._late: deque[T] = deque()
        """Items that arrived after their caller timed out. Only the background thread uses them."""

    def next(self) -> T:
        """Wait for the next item."""
        return cast(T, self.poll(None))

    def poll(self, timeout: float | None) -> T | None:
        """Wait up to `timeout` seconds for the next item. Return None if there is none."""
        deadline = None if timeout is None else monotonic() + timeout
        call: CrossThreadCall[T | None] = prepare(lambda: self._next(deadline), self._async_advice)
        try:
            if finish(call.start(), timeout):
                return call.result()
        except BaseException:
            call.cancel(self._keep)
            raise
        call.cancel(self._keep)
        return None

    async def _next(self, deadline: float | None) -> T | None:
        try:
            async with asyncio.timeout_at(deadline), self._turns:
                return self._late.popleft() if self._late else await anext(self._items)
        except TimeoutError:
            return None

    def _keep(self, item: T | None) -> None:
        if item is not None:
            self._late.appendleft(item)
