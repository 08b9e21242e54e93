"""`Line`: lets commands wait for a condition without overtaking each other."""

from __future__ import annotations

import asyncio
from collections.abc import Callable


class Line:
    """The commands that wait at one place. They continue in the order of their numbers."""

    def __init__(self) -> None:
        self._loop = asyncio.get_running_loop()
        self._waiting: dict[asyncio.Future[None], tuple[int, Callable[[], bool]]] = {}
        self._is_scheduled = False

    def __len__(self) -> int:
        return len(self._waiting)

    async def until(self, condition: Callable[[], bool], number: int, deadline: float) -> None:
        """Return when a condition holds, and the commands ahead have continued. Raises `TimeoutError`."""
        if not self._waiting and condition():
            return
        async with asyncio.timeout_at(deadline):
            while True:
                turn: asyncio.Future[None] = self._loop.create_future()
                self._waiting[turn] = number, condition
                if condition():
                    self.wake()
                try:
                    await turn
                finally:
                    del self._waiting[turn]
                if condition():
                    return

    def wake(self) -> None:
        """Have the conditions checked again."""
        if self._waiting and not self._is_scheduled:
            self._is_scheduled = True
            self._loop.call_soon(self._release)

    def _release(self) -> None:
        self._is_scheduled = False
        for turn, (_, condition) in sorted(self._waiting.items(), key=lambda each: each[1][0]):
            if not turn.done() and condition():
                turn.set_result(None)
