"""The blocking handles of named structures. Most calls are in `oarlock.library.named.client.handles`."""

from collections.abc import Awaitable, Callable, Collection, Iterable
from functools import partial
from typing import Any, Self, overload

from oarlock.library.durations import Duration
from oarlock.library.named.client.channel_handles import ChannelCalls
from oarlock.library.named.client.consumer import ConsumerCalls, Delivery, Source
from oarlock.library.named.client.handles import Blocking, CounterCalls, DictCalls, SetCalls
from oarlock.library.named.client.queue_handles import QueueCalls
from oarlock.library.named.state.kinds import StructureInfo
from oarlock.library.named.state.structures import Structures
from oarlock.library.requests import Requests as AsyncRequests
from oarlock.sync.background import drive
from oarlock.sync.handle import Requests
from oarlock.sync.held import OnLost
from oarlock.sync.recipes import INSTEAD, Job, QueryWatch
from oarlock.sync.transaction import Transaction


class _Blocks(Blocking):
    _requests: AsyncRequests[Any]

    def _block[R](self, call: Callable[[], Awaitable[R]]) -> R:
        return drive(self._requests._access, call, INSTEAD, self._requests._timeout)


class NamedDict[V](DictCalls[V], _Blocks):
    """A replicated dictionary, returned by `Cluster.dict`."""

    def watch(self, key: str) -> QueryWatch[V | None]:
        """Iterate over the value of a key: first the current one, then each changed one."""
        return QueryWatch(self._watch(Structures.dict_get, key, convert=self._read))

    def watch_many(self, keys: Iterable[str]) -> QueryWatch[dict[str, V]]:
        """Watch several keys. Each result is a dictionary of those that exist, with their values."""
        return QueryWatch(
            self._watch(Structures.dict_get_many, self._listed(keys, "watch_many"), convert=self._read_all)
        )

    def watch_all(self) -> QueryWatch[dict[str, V]]:
        """Iterate over copies of the whole dictionary: first the current one, then each changed one."""
        return QueryWatch(self._watch(Structures.dict_copy, convert=self._read_all))


class NamedCounter(CounterCalls, _Blocks):
    """Replicated counts by key, returned by `Cluster.counter`."""

    def watch(self, key: str) -> QueryWatch[int]:
        """Iterate over the count of a key: first the current one, then each changed one."""
        return QueryWatch(self._watch(Structures.counter_get, key))


class NamedSet(SetCalls, _Blocks):
    """A replicated set of strings, returned by `Cluster.set`."""

    def watch(self, item: str) -> QueryWatch[bool]:
        """Watch whether an item is in the set: yield the current answer, then each changed one."""
        return QueryWatch(self._watch(Structures.set_contains, item))


class NamedQueue[V](QueueCalls[V], _Blocks):
    """A replicated work queue, returned by `Cluster.queue`."""

    def take(
        self,
        *,
        ttl: Duration = 60.0,
        timeout: Duration | None = None,
        attempts: int | None = 5,
        retry_delay: Duration = 1.0,
        time_limit: Duration | None = None,
        on_lost: OnLost | None = None,
    ) -> Job[V]:
        """Take one item in a block, or all items with `run`: see `oarlock.NamedQueue.take`."""
        return Job(self._take(ttl, timeout, attempts, retry_delay, time_limit), on_lost)

    def watch(self) -> QueryWatch[int]:
        """Iterate over the number of available items."""
        return QueryWatch(self._watch(Structures.queue_waiting))


class NamedChannel[V](ChannelCalls[V], _Blocks):
    """A channel for broadcasts, returned by `Cluster.channel`."""


class Consumer[V](ConsumerCalls[V], _Blocks):
    """Takes jobs from queues and messages from channels, under one lease. See `Cluster.consumer`."""

    def take(
        self, timeout: Duration | None = None, *, ack: Iterable[Delivery[V] | int] = ()
    ) -> list[Delivery[V]]:
        """Wait for deliveries, and return them: see `oarlock.Consumer.take`."""
        return self._hand_over() if self._block(partial(self._take, timeout, ack)) else []

    def __enter__(self) -> Self:
        return self

    def __exit__(self, kind: object, error: BaseException | None, traceback: object) -> None:
        """Close the consumer. After an error, the attempts at its unsettled jobs count."""
        self._block(partial(self._close, error))


class ByName(Requests[Structures]):
    """The calls of a `Cluster` for named structures."""

    @overload
    def dict[V](self, name: str, type: type[V], *, retired: Collection[str] = ()) -> NamedDict[V]: ...

    @overload
    def dict(self, name: str, type: object = ..., *, retired: Collection[str] = ()) -> NamedDict[Any]: ...

    def dict(self, name: str, type: object = Any, *, retired: Collection[str] = ()) -> NamedDict[Any]:
        """Return the dictionary with this name. `retired` lists the fields that were removed from `type`."""
        return NamedDict(self._requests, name, type, retired)

    @overload
    def queue[V](self, name: str, type: type[V], *, retired: Collection[str] = ()) -> NamedQueue[V]: ...

    @overload
    def queue(self, name: str, type: object = ..., *, retired: Collection[str] = ()) -> NamedQueue[Any]: ...

    def queue(self, name: str, type: object = Any, *, retired: Collection[str] = ()) -> NamedQueue[Any]:
        """Return the queue with this name, for items of a `type`. For `retired`, see `dict`."""
        return NamedQueue(self._requests, name, type, retired)

    @overload
    def channel[V](self, name: str, type: type[V], *, retired: Collection[str] = ()) -> NamedChannel[V]: ...

    @overload
    def channel(
        self, name: str, type: object = ..., *, retired: Collection[str] = ()
    ) -> NamedChannel[Any]: ...

    def channel(self, name: str, type: object = Any, *, retired: Collection[str] = ()) -> NamedChannel[Any]:
        """Return the channel with this name, for messages of a `type`. For `retired`, see `dict`."""
        return NamedChannel(self._requests, name, type, retired)

    def consumer[V](
        self, *sources: Source[V], prefetch: int = 1, ttl: Duration = 30.0, attempts: int | None = 5
    ) -> Consumer[V]:
        """Open a consumer of some queues and channels: see `oarlock.Cluster.consumer`."""
        consumer = Consumer[V](self._requests, prefetch, ttl, attempts)
        return consumer._block(partial(consumer._open, sources))

    def counter(self, name: str) -> NamedCounter:
        """Return the counter with this name."""
        return NamedCounter(self._requests, name)

    def set(self, name: str) -> NamedSet:
        """Return the set with this name."""
        return NamedSet(self._requests, name)

    def transaction(self, *, timeout: Duration | None = None) -> Transaction:
        """Return a transaction for one `with` block: see `oarlock.Cluster.transaction`."""
        return Transaction(self._requests, timeout)

    def structures(self) -> list[StructureInfo]:
        """Describe all structures, with the backlog of each queue."""
        return self.query(Structures.structures)

    def delete(self, name: str) -> bool:
        """Delete a structure with its contents, and return whether it existed."""
        return self.submit(Structures.delete, name)
