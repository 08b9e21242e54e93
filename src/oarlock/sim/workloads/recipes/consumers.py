"""The consumers, subscriptions and job histories of the workload `named`.

Each client has one consumer of two queues and a channel. All clients share a `Ledger` of what they have been
told, against which they check each delivery at once, so the checks also hold across restores.
"""

import asyncio
from collections.abc import Awaitable, Callable
from contextlib import suppress
from dataclasses import dataclass, field
from random import Random
from typing import NamedTuple

from oarlock.errors import LockLost, MessagesMissed, RequestError
from oarlock.library.named.client.consumer import Consumer, Delivery
from oarlock.library.remote.client import Cluster

_KINDS = ("put", "put", "broadcast", "take", "take", "take", "settle", "audit")
_ROUND = ("broadcast", "put", "take", "audit", "settle")
_KEYS = (None, None, "key 1", "key 2")
_DEATHS = 0.01


class Sent(NamedTuple):
    """A job or a message."""

    id: str
    at: float
    """When the call began."""
    key: str | None = None


@dataclass
class Ledger:
    """What all clients have been told. A job is identified by its queue and its ID."""

    names: dict[tuple[str, int], str] = field(default_factory=dict)
    """The key of each job, or else the ID of its item."""
    unfinished: set[str] = field(default_factory=set)
    """The names of the jobs whose `put` has returned, and that no worker has begun to acknowledge since."""
    finishing: set[str] = field(default_factory=set)
    ended: dict[tuple[str, int], tuple[float, int]] = field(default_factory=dict)
    """When each job was acknowledged, and the token of that delivery."""
    holders: dict[tuple[str, int], Delivery[Sent]] = field(default_factory=dict)
    broadcasts: list[tuple[Sent, float]] = field(default_factory=list)
    """The messages whose broadcasts have returned, and when."""


class _SimulatedConsumer(Consumer[Sent]):
    _spawn = staticmethod(asyncio.create_task)  # The process must not wait for this task when it exits.


class Consumers:
    """The operations of one client. A violation raises `AssertionError`."""

    def __init__(self, cluster: Cluster, name: str, random: Random, ledger: Ledger, ttl: float) -> None:
        self._cluster, self._name, self._random, self._ledger, self._ttl = cluster, name, random, ledger, ttl
        self._now = asyncio.get_running_loop().time
        self._queues = {each: cluster.queue(each, Sent) for each in ("left", "right")}
        self._channel = cluster.channel("news", Sent)
        self._consumer: Consumer[Sent] | None = None
        self._held: list[Delivery[Sent]] = []
        self._seen: set[str] = set()
        self._count = self._lives = 0
        self._complete_since = 0.0
        """The consumer has been promised all messages whose broadcasts began after this time."""
        self._asked_at = 0.0
        """No delivery to come was handed out before this time."""

    async def perform(self, kind: str = "") -> bool:
        """Perform one operation, by default a random one, and return whether it has completed."""
        kind = kind or ("die" if self._random.random() < _DEATHS else self._random.choice(_KINDS))
        try:
            return await getattr(self, f"_{kind}")(self._consumer or await self._open()) is not False
        except RequestError:
            return False

    async def perform_all(self, think: Callable[[], Awaitable[None]], is_idle: Callable[[], bool]) -> None:
        """Complete one operation of each kind."""
        for kind in _ROUND:
            while is_idle() or not await self.perform(kind):
                await think()
                if kind == "take" and not is_idle():
                    await self.perform("settle")
                    await self.perform("put")  # A restore may have undone the last one.

    async def close(self) -> None:
        consumer = self._consumer
        self._let_go()
        if consumer is not None:
            await consumer.close()

    async def finish(self) -> None:
        """Drain the queues and check that no job is lost, after all other clients have stopped."""
        while True:
            with suppress(RequestError):
                for queue in self._queues.values():
                    await queue.retry_dead()
                if not any([await queue.size() for queue in self._queues.values()]):
                    break
                await self.perform("take")
                while self._held:
                    await self._acknowledge(self._consumer or await self._open(), self._release())
            await asyncio.sleep(0.001)
        await self.close()
        _require(not self._ledger.unfinished, f"the jobs {sorted(self._ledger.unfinished)} are lost")

    async def _open(self) -> Consumer[Sent]:
        consumer = _SimulatedConsumer(self._cluster, self._random.randrange(1, 4), self._ttl, None)
        self._consumer = await consumer._open([*self._queues.values(), self._channel])
        self._complete_since = self._asked_at = self._now()
        self._seen = set()
        return consumer

    async def _die(self, consumer: Consumer[Sent]) -> None:
        consumer._is_closed = True  # It sends nothing more, as if its process had been killed.
        self._lives += 1
        self._let_go()

    def _let_go(self) -> None:
        while self._held:
            self._release()
        self._consumer = None

    # ---- Sending

    def _new(self, key: str | None = None) -> Sent:
        self._count += 1
        return Sent(f"{self._name}-{self._count}", self._now(), key)

    async def _put(self, consumer: Consumer[Sent]) -> None:
        queue, random = self._random.choice(list(self._queues.values())), self._random
        items = [self._new(random.choice(_KEYS)) for _ in range(random.choice((1, 1, 2)))]
        ids = await queue.put_many(
            items, keys=[each.key for each in items], delay=random.choice((0, 0, 0.05))
        )
        for item, id_ in zip(items, ids, strict=True):
            self._check_name(queue.name, id_, item)
            if item.key is None and item.id not in self._ledger.finishing:
                self._ledger.unfinished.add(item.id)

    def _check_name(self, queue: str, id_: int, item: Sent) -> None:
        known = self._ledger.names.setdefault((queue, id_), name := item.key or item.id)
        _require(known == name, f"the ID {id_} was given to {known} and to {name}")

    async def _broadcast(self, consumer: Consumer[Sent]) -> None:
        await self._channel.broadcast(message := self._new())
        self._ledger.broadcasts.append((message, self._now()))

    # ---- Receiving

    async def _take(self, consumer: Consumer[Sent]) -> bool:
        done = [self._release()] if self._held and self._random.random() < 0.5 else []
        self._note_finishing(*done)
        interruption = self._random.expovariate(100) + 1e-6 if self._random.random() < 0.3 else None
        try:
            async with asyncio.timeout(interruption):
                deliveries = await consumer.take(0.1, ack=done)
        except TimeoutError:
            return False
        except MessagesMissed:
            self._complete_since = self._now()
            return False
        for each in deliveries:
            self._check_messages(each.item)
            if each.token:
                self._check_job(each)
            else:
                _require(each.item.id not in self._seen, f"the message {each.item.id} has arrived twice")
                self._seen.add(each.item.id)
        self._asked_at = self._now()
        return any(each.token for each in deliveries)

    def _check_messages(self, received: Sent) -> None:
        """Check that nothing has overtaken a message that was broadcast before it was sent."""
        for message, returned in reversed(self._ledger.broadcasts):
            if returned < self._complete_since:
                break
            if self._complete_since < message.at and returned < received.at:
                _require(
                    message.id in self._seen, f"{received.id} has arrived without the message {message.id}"
                )

    def _check_job(self, delivery: Delivery[Sent]) -> None:
        ledger, epoch, job = self._ledger, self._cluster.epoch, (delivery.source.name, delivery.id)
        self._check_name(*job, delivery.item)
        ended_at, token = ledger.ended.get(job, (0.0, 0))
        _require(token <= epoch or ended_at >= self._asked_at, f"the job {job} is delivered after its end")
        other = ledger.holders.get(job)
        if _is_held(delivery):
            is_shared = other is not None and other.token > epoch and _is_held(other)
            _require(not is_shared, f"the job {job} is held twice")
            ledger.holders[job] = delivery
        self._held.append(delivery)

    # ---- Settling

    def _release(self) -> Delivery[Sent]:
        delivery = self._held.pop(self._random.randrange(len(self._held)))
        if self._ledger.holders.get(job := (delivery.source.name, delivery.id)) is delivery:
            del self._ledger.holders[job]
        return delivery

    def _note_finishing(self, *deliveries: Delivery[Sent]) -> None:
        for each in deliveries:
            self._ledger.finishing.add(each.item.id)
            self._ledger.unfinished.discard(each.item.id)

    async def _acknowledge(self, consumer: Consumer[Sent], delivery: Delivery[Sent]) -> None:
        self._note_finishing(delivery)
        if await consumer.ack(delivery.token):
            self._ledger.ended[delivery.source.name, delivery.id] = self._now(), delivery.token

    async def _settle(self, consumer: Consumer[Sent]) -> None:
        if not self._held:
            return
        delivery, outcome = self._release(), self._random.choice(("ack", "ack", "refund", "retry", "reject"))
        queue, error = self._queues[delivery.source.name], f"the error of {delivery.token}"
        if outcome == "ack":
            await self._acknowledge(consumer, delivery)
        elif outcome == "refund":
            await consumer.requeue(delivery)
        elif outcome == "retry" and await consumer.requeue(delivery, delay=0.05, error=error):
            await self._check_history(delivery, "delayed", error)
        elif outcome == "reject" and await consumer.reject(delivery, error):
            await self._check_history(delivery, "dead", error)
            await queue.retry(delivery.id)

    async def _check_history(self, delivery: Delivery[Sent], state: str, error: str) -> None:
        job = await self._queues[delivery.source.name].job(delivery.id)
        if self._cluster.epoch > delivery.token:  # A restore undoes writes.
            return
        is_known = job is not None or delivery.item.id in self._ledger.finishing
        _require(is_known, f"the job {delivery.id} has lost its ID")
        # Other clients may have made further attempts since, which have later tokens.
        if job is not None and job.state == state and job.worker == self._name:
            found = job.item, job.attempts, job.error
            _require(found == (delivery.item, delivery.attempt, error), f"the history is wrong: {job}")

    async def _audit(self, consumer: Consumer[Sent]) -> None:
        """Check that keys are unique, and that the consumer holds no job of which it does not know."""
        queue = self._random.choice(list(self._queues.values()))
        keys = [each.item.key async for each in queue.jobs("waiting") if each.key]
        _require(len(keys) == len(set(keys)), f"a key has not suppressed a duplicate: {keys}")
        if self._lives or consumer._unsent or consumer._lease.needs_undo or consumer._arrival:
            return
        known = {each.id for each in consumer._held.values() if each.source is queue}
        async for job in queue.jobs("running"):
            _require(job.worker != self._name or job.id in known, f"the job {job.id} is stranded")


def _is_held(delivery: Delivery[Sent]) -> bool:
    try:
        delivery.check()
    except LockLost:
        return False
    return True


def _require(holds: bool, problem: str) -> None:
    if not holds:
        raise AssertionError(f"consumers: {problem}")
