"""`Connection`: passes what an `Inbox` has received to the callbacks of one kombu connection."""

import logging
import threading
from collections.abc import Callable
from dataclasses import dataclass, field
from heapq import heappop, heappush
from itertools import count
from time import monotonic
from typing import TYPE_CHECKING, Any, cast

from kombu import exceptions

from oarlock.celery.clusters import is_worker
from oarlock.celery.envelopes import Delivery, DeliveryDelays, Envelope, priority_in, unpack
from oarlock.celery.errors import as_connection_errors
from oarlock.celery.fatal_tasks import POSTPONED, postponement
from oarlock.celery.inbox import Inbox
from oarlock.celery.publishing import Binding, Publisher
from oarlock.errors import LockLost, OarlockError
from oarlock.sync import Cluster, NamedQueue

if TYPE_CHECKING:
    from oarlock.celery.channel import Channel

_log = logging.getLogger("oarlock.celery")

_LEASE_SECONDS = 30.0
_PREFETCH_MAX = 10_000
"""A consumer's limit, which also stands for kombu's unlimited prefetch."""
_UNREAD_MAX = 1000
"""Limit on the messages of a subscription that nobody consumes, beyond which new ones are dropped."""


@dataclass
class Receiver:
    """A callback that consumes a queue."""

    channel: Channel
    queue: str
    callback: Callable[[Any], object]
    no_ack: bool
    sources: list[NamedQueue[Envelope]]
    """Where its jobs come from. It is empty if the queue is only a subscription."""


@dataclass
class _Subscription:
    """A queue that belongs to this connection: its bindings by exchange, and its unread messages."""

    bindings: dict[tuple[str, Binding], str] = field(default_factory=dict)
    """The name of each binding's channel."""
    unread: list[tuple[int, int, Envelope]] = field(default_factory=list)
    """A heap, by priority and arrival."""

    def pop(self, channel: Channel) -> Any:
        """Return the next `Message`."""
        return unpack(heappop(self.unread)[2], channel, channel.new_tag())

    def accepts(self, channel: str, exchange: str, routing_key: str) -> bool:
        """Whether a message matches. One that arrives on two channels is only accepted from the first."""
        for (bound_to, binding), source in self.bindings.items():
            if bound_to == exchange and binding.matches(routing_key):
                return source == channel
        return False


class Connection:
    """What the channels of one kombu connection share.

    Attributes:
        client: The `kombu.Connection`.
        private: The declared queues that belong to this connection.
        auto_deleted: The declared queues that may end with their consumers.
        arguments: The arguments of the declared queues, such as `x-expires`, until they are bound.
        receivers: The receivers by their consumer tags.
        replacing: Is held while an unacknowledged job that is lost gets replaced or given up.
    """

    def __init__(self, client: Any, cluster: Cluster) -> None:
        self.client, self.cluster, self.options = client, cluster, client.transport_options
        self.publisher = Publisher(cluster, self.options)
        self.delays = DeliveryDelays()
        self.channels: list[Channel] = []
        self.private: dict[str, None] = {}
        self.auto_deleted: dict[str, None] = {}
        self.arguments: dict[str, dict[str, Any]] = {}
        self.subscriptions: dict[str, _Subscription] = {}
        self.receivers: dict[str, Receiver] = {}
        self.replacing = threading.Lock()
        self.hub: Any = None
        self.numbers = count(1)
        self._inbox: Inbox | None = None

    @property
    def lease(self) -> float:
        return float(self.options.get("lease") or _LEASE_SECONDS)

    @property
    def inbox(self) -> Inbox:
        """The inbox, which is opened on first use, because most connections only publish."""
        if self._inbox is None:
            with as_connection_errors():
                self._inbox = Inbox(self.cluster, self.lease)
        return self._inbox

    def close(self) -> None:
        for channel in list(self.channels):
            channel.close()
        self.publisher.close()
        if self._inbox is not None:
            if self.hub is not None:
                self.hub.remove(self._inbox.bell)
            self._inbox.close()
            self._inbox = None

    def requeue_soon(self, job: Delivery) -> None:
        if (inbox := self._inbox) is not None:  # Otherwise, the lease has ended.
            inbox.requeue_soon(job)

    # ---- Subscriptions and receivers

    def subscribe(self, exchange: str, binding: Binding) -> None:
        channel = self.publisher.channel(exchange, binding.kind, binding.key)
        subscription = self.subscriptions.setdefault(binding.queue, _Subscription())
        if (exchange, binding) not in subscription.bindings:
            self.inbox.add(channel)
            subscription.bindings[exchange, binding] = channel.name

    def unsubscribe(self, queue: str, is_meant: Callable[[str, Binding], bool]) -> None:
        bindings = self.subscriptions[queue].bindings
        for exchange, binding in [each for each in bindings if is_meant(*each)]:
            name = bindings.pop((exchange, binding))
            if not any(name in each.bindings.values() for each in self.subscriptions.values()):
                self.inbox.remove(self.publisher.channel(exchange, binding.kind, binding.key))

    def receiver_of(self, queue: str) -> Receiver | None:
        return next((each for each in self.receivers.values() if each.queue == queue), None)

    def update_prefetch(self) -> None:
        channels = {each.channel for each in self.receivers.values() if each.sources}
        if self._inbox is not None:
            total = sum(each.prefetch_count or _PREFETCH_MAX for each in channels)
            self._inbox.set_prefetch(min(total, _PREFETCH_MAX))

    def update_order(self) -> None:
        """Apply Redis's `queue_order_strategy`. With any other value, the queues take turns."""
        strategy = self.options.get("queue_order_strategy")
        if strategy in ("priority", "sorted") and self._inbox is not None:
            names = [source.name for each in self.receivers.values() for source in each.sources]
            self._inbox.set_order(sorted(names) if strategy == "sorted" else names)

    # ---- Receiving

    def drain(self, timeout: float | None) -> bool:
        """Pass one message to its callback. Return False if none has arrived in time."""
        deadline = None if timeout is None else monotonic() + timeout
        while not self._deliver_unread():
            deliveries = self.receive(None if deadline is None else max(deadline - monotonic(), 0))
            if not deliveries:
                return False
            if deliveries[0].token and self._deliver_job(deliveries[0]):
                break
        return True

    def receive(self, timeout: float | None) -> list[Delivery]:
        """Return one job, or some messages, which are also added to the subscriptions that they match."""
        inbox = self.inbox
        try:
            deliveries = inbox.get(timeout)
        except OarlockError as error:
            raise exceptions.ConnectionError(f"cannot receive from the cluster: {error}") from error
        for each in deliveries:
            if not each.token:
                self._distribute(each)
        return deliveries

    def _distribute(self, delivery: Delivery) -> None:
        try:
            message = unpack(delivery.item, None, "")
            exchange, key = message.delivery_info["exchange"], message.delivery_info["routing_key"]
            entry = priority_in(message.properties), next(self.numbers), delivery.item
        except (ValueError, TypeError, KeyError) as error:
            _log.warning("dropped a message of the channel %r: %s", delivery.source.name, error)
            return
        for name, each in self.subscriptions.items():
            has_room = len(each.unread) < _UNREAD_MAX or self.receiver_of(name)
            if has_room and each.accepts(delivery.source.name, exchange, key):
                heappush(each.unread, entry)

    def has_unread(self) -> bool:
        return any(each.unread and self.receiver_of(name) for name, each in self.subscriptions.items())

    def _deliver_unread(self) -> bool:
        for name, each in self.subscriptions.items():
            if each.unread and (receiver := self.receiver_of(name)):
                receiver.callback(each.pop(receiver.channel))
                return True
        return False

    def _deliver_job(self, job: Delivery) -> bool:
        """Return whether a job was passed to a callback."""
        receiver = next((each for each in self.receivers.values() if job.source in each.sources), None)
        if receiver is None or is_lost(job):
            self.inbox.requeue(job)
            return False
        channel = receiver.channel
        try:
            message = unpack(job.item, channel, channel.new_tag(), redelivered=job.attempt > 1)
        except ValueError as error:
            _log.error("the job %d of %r is now a dead letter: %s", job.id, job.source.name, error)
            self.inbox.reject(job, str(error))
            return False
        if (delay := self.delays.delay(message.headers)) and not _is_revoked(message.headers.get("id")):
            self.inbox.requeue(job, delay=delay)
            return False
        if job.attempt > 1 and self._adopt(channel, job):
            return False
        if delay := postponement(cast("NamedQueue[Envelope]", job.source), job):
            why = "the job %d of %r may have killed its worker, so it waits for %d seconds"
            _log.warning(why, job.id, job.source.name, delay)
            self.inbox.requeue(job, POSTPONED, delay)
            return False
        channel.unacknowledged[message.delivery_tag] = job
        if receiver.no_ack:
            channel.basic_ack(message.delivery_tag)
        receiver.callback(message)
        return True

    def _adopt(self, channel: Channel, job: Delivery) -> bool:
        """If Celery still has a job from a lease that was lost, let it settle the new delivery instead."""
        with self.replacing:
            for tag, lost in channel.unacknowledged.copy().items():
                if (lost.source, lost.id) == (job.source, job.id):
                    channel.unacknowledged[tag] = job
                    self.requeue_soon(lost)  # This only frees its room.
                    return True
        return False


def _is_revoked(task_id: object) -> bool:
    """Whether this process is a worker that will discard a task."""
    if not is_worker():
        return False
    from celery.worker.state import revoked

    return isinstance(task_id, str) and task_id in revoked


def is_lost(job: Delivery) -> bool:
    """Return whether a job was settled, or its lease may have ended."""
    try:
        job.check()
    except LockLost:
        return True
    return False
