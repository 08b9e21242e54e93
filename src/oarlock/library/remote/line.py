"""`Line`: holds a client's commands while it has no member for them, so that none overtakes another."""

import asyncio
from collections.abc import Callable


class Line:
    """The commands that wait until `is_open` returns True. They continue in the order of their numbers."""

    def __init__(self, is_open: Callable[[], bool]) -> None:
        self._loop, self._is_open = asyncio.get_running_loop(), is_open
        self._waiting: dict[asyncio.Future[None], int] = {}
        self._is_scheduled = False

    def is_clear(self) -> bool:
        return not self._waiting and self._is_open()

    async def wait(self, number: int) -> None:
        """Return when the line is open, and the commands ahead have continued."""
        while True:
            self._waiting[turn := self._loop.create_future()] = number
            self.wake()
            try:
                await turn
            finally:
                del self._waiting[turn]
            if self._is_open():
                return

    def wake(self) -> None:
        """Note that the line may have opened."""
        if self._waiting and not self._is_scheduled:
            self._is_scheduled = True
            self._loop.call_soon(self._release)

    def _release(self) -> None:
        self._is_scheduled = False
        if self._is_open():
            for turn in sorted(self._waiting, key=self._waiting.__getitem__):
                if not turn.done():
                    turn.set_result(None)
