"""The same calls on two state machines: a class with batteries, and named structures."""

from collections.abc import Awaitable

from oarlock.batteries import Counter, Dict, Locks, Parts, Queue
from oarlock.library.handle import ClusterHandle
from oarlock.library.recipes.watch import QueryWatch
from oarlock.library.remote.client import Cluster


class Workshop(Parts):
    """The state machine of the workload `recipes`."""

    def __init__(self) -> None:
        self.counter = Counter[str]()
        self.jobs = Queue[str]()
        self.locks = Locks()
        self.cache = Dict[str, int]()


class OnParts:
    """Calls the batteries of a `Workshop`."""

    def __init__(self, handle: ClusterHandle[Workshop]) -> None:
        machine = handle.machine
        self._counter, self._cache = handle.part(machine.counter), handle.part(machine.cache)
        self.jobs, self.locks = handle.part(machine.jobs), handle.part(machine.locks)

    def add(self) -> Awaitable[int]:
        return self._counter.submit(Counter.add, "total")

    def total(self, staleness: float = 0.0) -> Awaitable[int]:
        return (self._counter.stale(staleness) if staleness else self._counter).query(Counter.get, "total")

    def watch(self) -> QueryWatch[int]:
        return self._counter.watch(Counter.get, "total")

    def put(self, item: str, delay: float) -> Awaitable[object]:
        return self.jobs.submit(Queue.put, item, delay)

    def remember(self, key: str, ttl: float) -> Awaitable[object]:
        return self._cache.submit(Dict.set, key, 1, ttl)

    def recall(self, key: str) -> Awaitable[object]:
        return self._cache.query(Dict.get, key)

    async def is_drained(self) -> bool:
        return not (await self.jobs.query(Queue.size) or await self._cache.query(Dict.size))


class OnNames:
    """Calls named structures. They have no `Locks` battery, so a built-in lock takes its place."""

    def __init__(self, cluster: Cluster) -> None:
        self._counter, self._cache = cluster.counter("counter"), cluster.dict("cache", int)
        self.jobs, self.locks = cluster.queue("jobs", str), cluster

    def add(self) -> Awaitable[int]:
        return self._counter.add("total")

    def total(self, staleness: float = 0.0) -> Awaitable[int]:
        return (self._counter.stale(staleness) if staleness else self._counter).get("total")

    def watch(self) -> QueryWatch[int]:
        return self._counter.watch("total")

    def put(self, item: str, delay: float) -> Awaitable[object]:
        return self.jobs.put(item, delay=delay)

    def remember(self, key: str, ttl: float) -> Awaitable[object]:
        return self._cache.set(key, 1, ttl)

    def recall(self, key: str) -> Awaitable[object]:
        return self._cache.get(key)

    async def is_drained(self) -> bool:
        return not (await self.jobs.size() or await self._cache.size())
