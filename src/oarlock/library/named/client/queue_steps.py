"""The calls that add steps on a queue or a channel to a transaction."""

from collections.abc import Iterable

from oarlock.library.durations import Duration, in_seconds
from oarlock.library.named.client.channel_handles import ChannelCalls
from oarlock.library.named.client.queue_handles import QueueCalls
from oarlock.library.named.client.step_handles import Plan, Step, Steps
from oarlock.library.named.state.structures import Structures


class QueueSteps[V](Steps[QueueCalls[V]]):
    """The steps on a queue."""

    def put(self, item: V, *, delay: Duration = 0.0, priority: int = 0, key: str | None = None) -> Step[int]:
        return self._add(Structures.queue_add, self._handle._encode(item), key, priority, in_seconds(delay))

    def put_many(
        self,
        items: Iterable[V],
        *,
        delay: Duration = 0.0,
        priority: int = 0,
        keys: Iterable[str | None] | None = None,
    ) -> Step[list[int]]:
        encoded, listed = self._handle._batch(items, keys)
        return self._add(Structures.queue_add_all, encoded, listed, priority, in_seconds(delay))


class ChannelSteps[V]:
    """The steps on a channel."""

    def __init__(self, plan: Plan, channel: ChannelCalls[V]) -> None:
        """Called by `Transaction`."""
        self._plan, self._channel = plan, channel

    def broadcast(self, message: V) -> Step[int]:
        name, encoded = self._channel.name, self._channel._encode(message)
        return self._plan.add(f"broadcast on {name!r}", Structures.channel_broadcast, name, encoded)
