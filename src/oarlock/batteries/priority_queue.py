"""`PriorityQueue`: a queue whose most urgent item is handed out first."""

from typing import TypeVar

from oarlock.batteries.queue import Queue
from oarlock.machine import command
from oarlock.machine.topics import supplies

T = TypeVar("T")


class PriorityQueue(Queue[T]):
    """A `Queue` that hands out the item with the lowest priority number first: ``PriorityQueue[str]()``.

    Among items with the same number, the oldest one is first.
    """

    @command
    @supplies
    def put(self, item: T, priority: int = 0, delay: float = 0.0) -> None:  # type: ignore[override]
        """Add an item, which becomes available after `delay` seconds. Raises `Full`."""
        if delay:
            Queue._put_later(self, item, priority, delay)
        else:
            self._put(item, priority)
