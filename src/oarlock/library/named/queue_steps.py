"""The calls that add steps on a queue to a transaction."""

from __future__ import annotations

from typing import TypeVar

from oarlock.library.durations import Duration, in_seconds
from oarlock.library.named.queue_handles import QueueCalls
from oarlock.library.named.step_handles import Step, Steps

V = TypeVar("V")


class QueueSteps(Steps[QueueCalls[V]]):
    """The steps on a queue."""

    def put(self, item: V, *, delay: Duration = 0.0, priority: int = 0) -> Step[None]:
        return self._add("put", self._handle._encode(item), priority, in_seconds(delay))
