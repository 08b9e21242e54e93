"""`ByName`: the calls with which a `Cluster` returns and lists named structures."""

from collections.abc import Collection
from typing import Any, overload

from oarlock.library.durations import Duration
from oarlock.library.named.client.channel_handles import NamedChannel
from oarlock.library.named.client.consumer import Consumer, Source
from oarlock.library.named.client.handles import NamedCounter, NamedDict, NamedSet
from oarlock.library.named.client.queue_handles import NamedQueue
from oarlock.library.named.client.transaction import Transaction
from oarlock.library.named.state.kinds import (
    StructureInfo,
)
from oarlock.library.named.state.structures import Structures
from oarlock.library.requests import Requests


class ByName(Requests[Structures]):
    """The calls of a `Cluster` for named structures."""

    @overload
    def dict[V](self, name: str, type: type[V], *, retired: Collection[str] = ()) -> NamedDict[V]: ...

    @overload
    def dict(self, name: str, type: object = ..., *, retired: Collection[str] = ()) -> NamedDict[Any]: ...

    def dict(self, name: str, type: object = Any, *, retired: Collection[str] = ()) -> NamedDict[Any]:
        """Return the dictionary with this name. `retired` lists the fields that were removed from `type`."""
        return NamedDict(self, name, type, retired)

    @overload
    def queue[V](self, name: str, type: type[V], *, retired: Collection[str] = ()) -> NamedQueue[V]: ...

    @overload
    def queue(self, name: str, type: object = ..., *, retired: Collection[str] = ()) -> NamedQueue[Any]: ...

    def queue(self, name: str, type: object = Any, *, retired: Collection[str] = ()) -> NamedQueue[Any]:
        """Return the queue with this name, for items of a `type`. For `retired`, see `dict`."""
        return NamedQueue(self, name, type, retired)

    @overload
    def channel[V](self, name: str, type: type[V], *, retired: Collection[str] = ()) -> NamedChannel[V]: ...

    @overload
    def channel(
        self, name: str, type: object = ..., *, retired: Collection[str] = ()
    ) -> NamedChannel[Any]: ...

    def channel(self, name: str, type: object = Any, *, retired: Collection[str] = ()) -> NamedChannel[Any]:
        """Return the channel with this name, for messages of a `type`. For `retired`, see `dict`."""
        return NamedChannel(self, name, type, retired)

    async def consumer[V](
        self, *sources: Source[V], prefetch: int = 1, ttl: Duration = 30.0, attempts: int | None = 5
    ) -> Consumer[V]:
        """Open a consumer of some queues and channels. Its subscriptions exist when this call returns.

        Args:
            prefetch: How many unsettled jobs it may hold.
            ttl: Seconds after which its jobs return to their queues if this process dies or is cut off.
            attempts: Failed attempts after which a job becomes a dead letter; None: no limit.
        """
        return await Consumer[V](self, prefetch, ttl, attempts)._open(sources)

    def counter(self, name: str) -> NamedCounter:
        """Return the counter with this name."""
        return NamedCounter(self, name)

    def set(self, name: str) -> NamedSet:
        """Return the set with this name."""
        return NamedSet(self, name)

    def transaction(self, *, timeout: Duration | None = None) -> Transaction:
        """Return a transaction, which applies all steps of an `async with` block at its end, or none.

        Raises (at the end of the block):
            ConditionFailed: A condition does not hold.
            CommandFailed: A step has failed, for example at a limit.
            RequestTimeout: There was no response within `timeout`. See `submit`.
        """
        return Transaction(self, timeout)

    async def structures(self) -> list[StructureInfo]:
        """Describe all structures, with the backlog of each queue."""
        return await self.query(Structures.structures)

    async def delete(self, name: str) -> bool:
        """Delete a structure with its contents, and return whether it existed."""
        return await self.submit(Structures.delete, name)
