"""The transactions, keys and budgets of the workload `named`.

Each job moves an amount from one dictionary to another, in the transaction that acknowledges it. The books
are kept in the same transactions, so they have to balance in every state, even in one from a backup.
"""

import asyncio
from collections.abc import Awaitable, Callable
from contextlib import suppress
from random import Random
from typing import NamedTuple

from oarlock.errors import CommandFailed, ConditionFailed, LockLost, RequestError
from oarlock.library.named.client.consumer import Delivery
from oarlock.library.recipes.job import Job
from oarlock.library.remote.client import Cluster

_KINDS = ("order", "move", "consume", "audit", "use_keys", "budget")
_ACCOUNTS = "ab"
_BACKLOG_MAX = 3
"""A longer queue could not be drained over a slow network in the time that the last client has."""
_BUDGET = 900
_KEY_SECONDS = 1000.0
_JOB_SECONDS = 0.5


class Order(NamedTuple):
    id: str
    account: str
    amount: int


class Transfers:
    """The operations of one client. A violation raises `AssertionError`.

    Args:
        placed: Whether each order is known to have been placed, or not to have been. All clients share it.
    """

    def __init__(self, cluster: Cluster, name: str, random: Random, placed: dict[str, bool]) -> None:
        self._cluster, self._name, self._random, self._placed = cluster, name, random, placed
        self._count = 0
        self._orders = cluster.queue("orders", Order)
        self._source, self._target = cluster.dict("source", int), cluster.dict("target", int)
        self._moved = cluster.dict("moved", bool)
        """Whether each order has taken effect."""
        self._books = cluster.counter("books")
        self._keys, self._notes = cluster.dict("keys", int), cluster.dict("notes", str)

    async def perform(self, kind: str = "") -> bool:
        """Perform one operation, by default a random one, and return whether it has completed."""
        self._count += 1
        try:
            await getattr(self, f"_{kind or self._random.choice((*_KINDS, 'order'))}")()
        except CommandFailed as error:
            if error.code != "full":
                raise
        except RequestError, LockLost, ConditionFailed:
            return False
        return True

    async def perform_all(self, pause: Callable[[], Awaitable[None]], is_idle: Callable[[], bool]) -> None:
        """Complete one operation of each kind, but begin none while the cluster is to be idle."""
        for kind in _KINDS:
            while is_idle() or not await self.perform(kind):
                await pause()
                if kind == "move" and not is_idle():
                    await self.perform("order")  # A restore may have undone the last one.

    async def finish(self) -> None:
        """Carry out all orders and check the books, after all other clients have stopped."""
        while True:
            with suppress(RequestError):
                if not await self._orders.size():
                    await self._audit()
                    moved = {key: value async for key, value in self._moved.scan()}
                    break
                await self.perform("move")
            await asyncio.sleep(0.001)
        _require(all(moved.values()), "an order has left the queue without taking effect")
        for order, is_placed in self._placed.items():
            _require(
                (order in moved) == is_placed, f"the order {order} is {'lost' if is_placed else 'there'}"
            )

    async def _order(self) -> None:
        if await self._orders.size() >= _BACKLOG_MAX:
            return
        order = Order(self._new_id(), self._random.choice(_ACCOUNTS), self._random.randrange(1, 100))
        try:
            async with self._cluster.transaction() as tx:
                tx.on(self._orders).put(order)
                is_new = tx.on(self._moved).add(order.id, False)
                tx.on(self._books).add("ordered", order.amount)
                tx.on(self._books).add("open", order.amount)
                tx.on(self._books).add("open orders")
        except RequestError as error:
            if not error.outcome_unknown:
                self._placed[order.id] = False
            raise
        self._placed[order.id] = True
        _require(is_new.result, f"the order {order.id} was placed twice")

    async def _move(self) -> None:
        async with self._orders.take(ttl=_JOB_SECONDS, timeout=0.1, attempts=None, retry_delay=0.01) as job:
            await self._carry_out(job)

    async def _consume(self) -> None:
        async with await self._cluster.consumer(self._orders, ttl=_JOB_SECONDS, attempts=None) as consumer:
            for delivery in await consumer.take(0.1):
                await self._carry_out(delivery)

    async def _carry_out(self, job: Job[Order] | Delivery[Order]) -> None:
        order, random = job.item, self._random
        async with self._cluster.transaction() as tx:
            source, target = tx.on(self._source).get(order.account), tx.on(self._target).get(order.account)
        await asyncio.sleep(random.expovariate(50))
        async with self._cluster.transaction() as tx:
            tx.on(self._source).require(order.account, source.result)
            tx.on(self._source).set(order.account, (source.result or 0) - order.amount)
            tx.acknowledge(job)
            if random.random() < 0.3:  # This often fails on the budget, in the middle of the transaction.
                tx.on(self._notes).set(order.id, "x" * random.randrange(300), ttl=0.3)
            tx.on(self._target).set(order.account, (target.result or 0) + order.amount)
            was_moved = tx.on(self._moved).get(order.id)
            tx.on(self._moved).set(order.id, True)
            tx.on(self._books).add("open", -order.amount)
            tx.on(self._books).add("open orders", -1)
        _require(was_moved.result is False, f"the order {order.id} has taken effect twice")

    async def _audit(self) -> None:
        async with self._cluster.transaction() as tx:
            sources = [tx.on(self._source).get(each) for each in _ACCOUNTS]
            targets = [tx.on(self._target).get(each) for each in _ACCOUNTS]
            books = [tx.on(self._books).get(each) for each in ("ordered", "open", "open orders")]
            size = tx.on(self._orders).size()
        taken, given = (sum(each.result or 0 for each in steps) for steps in (sources, targets))
        ordered, still_open, open_orders = (each.result for each in books)
        _require(taken + given == 0, f"the total is {taken + given}, not 0")
        _require(given == ordered - still_open, f"{given} was moved, but {ordered - still_open} was booked")
        _require(size.result == open_orders, f"{open_orders} orders are open, but {size.result} are queued")

    async def _keys_of(self, key: str) -> tuple[object, ...]:
        keys = self._keys
        added = await keys.add(key, 1, ttl=_KEY_SECONDS), await keys.add(key, 1)
        await keys.set(key, 2, keep_ttl=True)
        expires = (await keys.ttl(key) or 0.0) <= _KEY_SECONDS
        found = await keys.get_many([key]), [each async for each in keys.scan(key)]
        await keys.expire(key, 0.05)
        return added, expires, found

    async def _use_keys(self) -> None:
        key = f"{self._new_id()}."
        epoch = self._cluster.epoch
        seen = await self._keys_of(key)
        if self._cluster.epoch == epoch:  # A restore undoes writes.
            _require(seen == ((True, False), True, ({key: 2}, [(key, 2)])), f"the key {key} gave {seen}")

    async def _budget(self) -> None:
        notes = self._notes
        await notes.budget(self._random.choice((0, _BUDGET, _BUDGET)))
        epoch = self._cluster.epoch
        with suppress(CommandFailed):
            await notes.add("flag", "a")
        try:
            async with self._cluster.transaction() as tx:
                tx.on(notes).require("flag", "a")
                tx.on(notes).set("flag", "a")
        except CommandFailed as error:
            _require(False, f"a write that adds nothing was refused: {error}")
        except ConditionFailed:
            pass
        try:
            await notes.set(self._new_id(), "x" * _BUDGET, ttl=0.3)
        except CommandFailed:
            return
        _require(self._cluster.epoch != epoch, "a write has exceeded the budget")

    def _new_id(self) -> str:
        return f"{self._name}-{self._count}"


def _require(holds: bool, problem: str) -> None:
    if not holds:
        raise AssertionError(f"transfers: {problem}")
