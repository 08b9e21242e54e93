"""Lets callers wait until the core reaches a certain state, such as the end of an election.

The core's state only changes in the ready loop. All conditions are checked after each iteration of the ready
loop, so no change is missed, and no timer is needed.
"""

import asyncio
from collections.abc import Callable

from oarlock.errors import Stopped
from oarlock.host.timeouts import wait_for
from oarlock.runtime.deadlines import report


class ConditionWaiters:
    """The callers that wait until the core reaches a certain state."""

    def __init__(self) -> None:
        self.waiting: dict[asyncio.Future[None], Callable[[], bool]] = {}
        self._closed = False

    async def until(self, condition: Callable[[], bool], seconds: float | None) -> None:
        """Wait until `condition` holds, for at most `seconds`, or indefinitely if `seconds` is None.

        Raises:
            TimeoutError: the condition did not hold in time.
            Stopped: the member is stopping.
        """
        if self._closed:
            raise Stopped("the replica is stopping")
        if condition():
            return
        future: asyncio.Future[None] = asyncio.get_running_loop().create_future()
        self.waiting[future] = condition
        try:
            await wait_for(future, None if seconds is None else max(seconds, 0.0))
        finally:
            self.waiting.pop(future, None)

    def check(self) -> None:
        """Wake the callers whose condition holds, because the core may have changed."""
        for future, condition in list(self.waiting.items()):
            try:
                if not future.done() and condition():
                    future.set_result(None)
            except Exception as error:
                report(error)

    def close(self) -> None:
        self._closed = True
        for future in list(self.waiting):
            if not future.done():
                future.set_exception(Stopped("the replica is stopping"))
