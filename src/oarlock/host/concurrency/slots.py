"""`Slots`: a semaphore for thousands of waiting tasks.

Each release of an `asyncio.Semaphore` passes over the waiters that were woken but have not run yet. When an
overloaded member refuses a thousand calls at once, that stalls their event loop, and its leases with it.
"""

import asyncio
from collections import OrderedDict


class Slots:
    """Admits a limited number of tasks, in the order of their arrival."""

    def __init__(self, count: int) -> None:
        self._free = count
        self._asleep: OrderedDict[asyncio.Future[None], None] = OrderedDict()
        self._waiting = 0
        """Includes the tasks that were woken, which a new one must not overtake."""

    def locked(self) -> bool:
        return self._waiting > 0 or not self._free

    async def acquire(self) -> None:
        if not self.locked():
            self._free -= 1
            return
        turn = asyncio.get_running_loop().create_future()
        self._asleep[turn] = None
        self._waiting += 1
        try:
            await turn
        except asyncio.CancelledError:
            if not turn.cancelled():  # It has been given a slot.
                self._free += 1
            raise
        finally:
            self._asleep.pop(turn, None)
            self._waiting -= 1
            self._wake()

    def release(self) -> None:
        self._free += 1
        self._wake()

    def _wake(self) -> None:
        while self._free and self._asleep:
            turn, _ = self._asleep.popitem(last=False)
            if not turn.cancelled():
                self._free -= 1
                turn.set_result(None)
