"""`Follower`: lets an event loop in another thread wait for virtual time.

All remote clients, also asynchronous ones, keep their connections and timers on Oarlock's background loop.
"""

import math
import selectors
import threading
from typing import Any


class Follower:
    """Takes over the waits of a selector loop that already reads the virtual clock, until `release`.

    Attributes:
        due: when the loop has to be woken for its next timer.
        keys: its sockets, as they were when it began to wait.
        thread: the native ID of its thread, once that has waited.
    """

    def __init__(self, loop: Any) -> None:
        self.loop = loop
        self.due = math.inf
        self.keys: list[selectors.SelectorKey] = []
        self.thread = 0
        self._is_released = False
        self._select = type(loop._selector).select.__get__(loop._selector)
        loop._selector.select = self._wait
        loop._write_to_self()

    def wake_if_due(self, now: float) -> bool:
        if self.due > now:
            return False
        self.loop._write_to_self()
        return True

    def release(self) -> None:
        """Let the loop wait in real time again."""
        self._is_released = True
        vars(self.loop._selector).pop("select", None)
        self.loop._write_to_self()

    def _wait(self, timeout: float | None = None) -> Any:
        if timeout == 0 or self._is_released:
            return self._select(timeout)
        self.thread, self.keys = threading.get_native_id(), [*self.loop._selector.get_map().values()]
        self.due = math.inf if timeout is None else self.loop._scheduled[0].when()
        try:
            return self._select(None)
        finally:
            self.due = math.inf
