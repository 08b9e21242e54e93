"""The blocking handles of named structures. Most of their calls are in `oarlock.library.named.handles`."""

from __future__ import annotations

from collections.abc import Awaitable, Callable, Collection
from typing import Any, TypeVar, overload

from oarlock.library.durations import Duration
from oarlock.library.named.handles import Blocking, CounterCalls, DictCalls, Named, SetCalls
from oarlock.library.named.kinds import StructureInfo
from oarlock.library.named.queue_handles import QueueCalls
from oarlock.library.named.structures import Structures
from oarlock.sync.background import drive
from oarlock.sync.handle import Requests
from oarlock.sync.held import OnLost
from oarlock.sync.recipes import INSTEAD, Job, QueryWatch
from oarlock.sync.transaction import Transaction

R = TypeVar("R")
V = TypeVar("V")


class _Blocks(Named, Blocking):
    def _block(self, call: Callable[[], Awaitable[R]]) -> R:
        return drive(self._requests._access, call, INSTEAD, self._requests.timeout)


class NamedDict(DictCalls[V], _Blocks):
    """A replicated dictionary, returned by `Cluster.dict`."""

    def watch(self, key: str) -> QueryWatch[V | None]:
        """Iterate over the value of a key: first the current one, then each changed one."""
        return QueryWatch(self._watch("get", key, convert=self._read))

    def watch_all(self) -> QueryWatch[dict[str, V]]:
        """Like `watch`, for all items."""
        return QueryWatch(self._watch("copy", convert=self._read_all))


class NamedCounter(CounterCalls, _Blocks):
    """Replicated counts by key, returned by `Cluster.counter`."""

    def watch(self, key: str) -> QueryWatch[int]:
        """Iterate over the count of a key: first the current one, then each changed one."""
        return QueryWatch(self._watch("get", key))


class NamedSet(SetCalls, _Blocks):
    """A replicated set of strings, returned by `Cluster.set`."""

    def watch(self, item: str) -> QueryWatch[bool]:
        """Iterate over whether an item is in the set: first now, then after each change."""
        return QueryWatch(self._watch("contains", item))


class NamedQueue(QueueCalls[V], _Blocks):
    """A replicated work queue, returned by `Cluster.queue`."""

    def take(
        self,
        *,
        ttl: Duration = 60.0,
        timeout: Duration | None = None,
        attempts: int | None = 5,
        retry_delay: Duration = 1.0,
        on_lost: OnLost | None = None,
    ) -> Job[V]:
        """Take one item in a block, or all items with `run`: see `oarlock.Replica.take`."""
        return Job(self._take(ttl, timeout, attempts, retry_delay), on_lost)

    def watch(self) -> QueryWatch[int]:
        """Iterate over the number of available items."""
        return QueryWatch(self._watch("waiting"))


class ByName(Requests[Structures]):
    """The calls of a `Cluster` for named structures."""

    @overload
    def dict(self, name: str, type: type[V], *, retired: Collection[str] = ()) -> NamedDict[V]: ...

    @overload
    def dict(self, name: str, type: object = ..., *, retired: Collection[str] = ()) -> NamedDict[Any]: ...

    def dict(self, name: str, type: object = Any, *, retired: Collection[str] = ()) -> NamedDict[Any]:
        """Return the dictionary with this name. `retired` lists the fields that `type` has given up."""
        return NamedDict(self._requests, name, type, retired)

    @overload
    def queue(self, name: str, type: type[V], *, retired: Collection[str] = ()) -> NamedQueue[V]: ...

    @overload
    def queue(self, name: str, type: object = ..., *, retired: Collection[str] = ()) -> NamedQueue[Any]: ...

    def queue(self, name: str, type: object = Any, *, retired: Collection[str] = ()) -> NamedQueue[Any]:
        """Return the queue with this name, for items of a `type`. For `retired`, see `dict`."""
        return NamedQueue(self._requests, name, type, retired)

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
