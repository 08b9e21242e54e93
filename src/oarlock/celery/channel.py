"""`Channel`: the methods of AMQP, which kombu calls to declare, publish, consume and acknowledge."""

import logging
from collections.abc import Callable
from typing import Any
from uuid import uuid4

from amqp.protocol import queue_declare_ok_t
from celery import current_app
from kombu.transport import base

from oarlock.celery.clusters import is_worker, text_of, timeout_in
from oarlock.celery.connection import Connection, Receiver, is_lost
from oarlock.celery.envelopes import Delivery, Envelope, Outgoing, unpack
from oarlock.celery.errors import as_connection_errors, as_kombu_errors
from oarlock.celery.publishing import Binding
from oarlock.celery.settings import check_queue, warn_once
from oarlock.errors import RequestError, UsageError
from oarlock.sync import Consumer

_log = logging.getLogger("oarlock.celery")

EXCHANGE_TYPES = frozenset({"direct", "topic", "fanout"})


class Channel(base.StdChannel):  # type: ignore[misc]
    """The AMQP methods that kombu calls. This is not one of Oarlock's channels."""

    def __init__(self, connection: Connection) -> None:
        self.connection: Connection | None = connection
        """Is None once the channel is closed, as kombu expects."""
        self.channel_id = next(connection.numbers)
        self.prefetch_count = 0
        self.unacknowledged: dict[str, Delivery] = {}
        self._shared, self._publisher = connection, connection.publisher
        self._gotten: dict[str, tuple[Consumer[Envelope], Delivery]] = {}
        """The unacknowledged jobs from `basic_get`, each with a consumer of its own."""
        connection.channels.append(self)

    def close(self) -> None:
        if self.connection is None:
            return
        shared, self.connection = self._shared, None
        shared.channels.remove(self)
        for tag in [tag for tag, each in shared.receivers.items() if each.channel is self]:
            self.basic_cancel(tag)
        while self._gotten:
            self._gotten.popitem()[1][0].close()
        if self.unacknowledged:
            jobs, self.unacknowledged = list(self.unacknowledged.values()), {}
            shared.inbox.requeue_all(jobs, "the worker has stopped, or has reconnected")

    def new_tag(self) -> str:
        return str(next(self._shared.numbers))

    # ---- Exchanges and queues

    def exchange_declare(self, exchange: str, type: str | None = "direct", **_: Any) -> None:
        if (kind := type or "direct") not in EXCHANGE_TYPES:
            raise UsageError(f"the exchange {exchange!r} is of the type {kind}: use direct, topic or fanout")
        self._publisher.kinds[exchange] = kind

    def exchange_delete(self, exchange: str, **_: Any) -> None:
        with as_connection_errors():
            self._publisher.unbind(exchange, lambda _: True)

    def prepare_queue_arguments(self, arguments: dict[str, Any], **options: Any) -> dict[str, Any]:
        return dict(base.to_rabbitmq_queue_arguments(arguments, **options))

    def queue_declare(
        self,
        queue: str | None = None,
        passive: bool = False,
        durable: bool = False,
        exclusive: bool = False,
        auto_delete: bool = False,
        arguments: dict[str, Any] | None = None,
        **_: Any,
    ) -> Any:
        shared, name = self._shared, queue or f"amq.gen-{uuid4()}"
        if not passive:
            if auto_delete:
                shared.auto_deleted[name] = None
            # The second form is how Celery declares its own queues if they are not exclusive.
            if exclusive or (auto_delete and not durable and "x-expires" in (arguments or {})):
                shared.private[name] = None
                return queue_declare_ok_t(name, 0, 0)
            if arguments:
                shared.arguments[name] = arguments
        if name in shared.subscriptions:
            return queue_declare_ok_t(name, len(shared.subscriptions[name].unread), 0)
        with as_connection_errors():
            return queue_declare_ok_t(name, self._publisher.queue(name).within(self._timeout).waiting(), 0)

    def queue_bind(self, queue: str, exchange: str, routing_key: str | None = "", **_: Any) -> None:
        shared, binding = self._shared, self._binding(queue, exchange, routing_key)
        arguments = shared.arguments.pop(queue, {})
        if "x-expires" in arguments and _is_for_control_or_events(queue, exchange):
            # Even if it is durable, it holds no task, and nothing would delete it after its process.
            shared.private[queue] = shared.auto_deleted[queue] = None
        with as_connection_errors():
            if queue in shared.private or (queue in shared.auto_deleted and binding.kind == "fanout"):
                shared.subscribe(exchange, binding)
            else:
                check_queue(arguments)
                self._publisher.bind(exchange, binding, self._timeout)

    def queue_unbind(self, queue: str, exchange: str, routing_key: str | None = "", **_: Any) -> None:
        key = routing_key or ""
        if queue in self._shared.subscriptions:
            self._shared.unsubscribe(queue, lambda bound_to, each: (bound_to, each.key) == (exchange, key))
            return
        with as_connection_errors():
            self._publisher.unbind(exchange, lambda each: (each.queue, each.key) == (queue, key))

    def _binding(self, queue: str, exchange: str, routing_key: str | None) -> Binding:
        return Binding(queue, self._publisher.kinds.get(exchange, "direct"), routing_key or "")

    def queue_purge(self, queue: str, **_: Any) -> int:
        if (subscription := self._shared.subscriptions.get(queue)) is not None:
            size = len(subscription.unread)
            subscription.unread.clear()
            return size
        size = 0
        with as_connection_errors():
            for jobs in self._publisher.sources(queue):
                size += jobs.size()
                jobs.clear()
        return size

    def queue_delete(self, queue: str, if_empty: bool = False, **_: Any) -> None:
        shared = self._shared
        if queue in shared.subscriptions:
            shared.unsubscribe(queue, lambda *_: True)
            del shared.subscriptions[queue]
        else:
            with as_connection_errors():
                jobs = self._publisher.queue(queue)
                if if_empty and jobs.size():
                    return
                self._publisher.unbind_queue(queue)
                shared.cluster.delete(jobs.name)
        shared.private.pop(queue, None)
        shared.auto_deleted.pop(queue, None)

    def after_reply_message_received(self, queue: str) -> None:
        if queue in self._shared.subscriptions:
            self.queue_delete(queue)

    # ---- Publishing

    def prepare_message(
        self,
        body: str | bytes,
        priority: int | None = None,
        content_type: str | None = None,
        content_encoding: str | None = None,
        headers: dict[str, Any] | None = None,
        properties: dict[str, Any] | None = None,
    ) -> dict[str, Any]:
        return {
            "body": body,
            "content-type": content_type,
            "content-encoding": content_encoding,
            "headers": headers or {},
            "properties": {"priority": priority or 0, **(properties or {})},
        }

    def basic_publish(
        self, message: dict[str, Any], exchange: str, routing_key: str, timeout: float | None = None, **_: Any
    ) -> None:
        outgoing = Outgoing(message, text_of(exchange or ""), text_of(routing_key or ""), self._shared.delays)
        if not outgoing.is_task and current_app.conf.task_protocol == 1:
            warn_once(
                "with task_protocol = 1, a task that matches no binding is dropped, and one with a countdown "
                "waits in a worker, which holds at most 10,000: use protocol 2"
            )
        if outgoing.is_durable or not is_worker() or current_app.current_worker_task:
            with as_kombu_errors():
                self._publisher.publish(outgoing, timeout or self._timeout)
            return
        # This is an event or a reply from a worker's loop, which has to go on in an outage.
        try:
            self._publisher.publish(outgoing, self._shared.cluster.timeout, fail_fast=True)
        except RequestError as error:
            _log.debug("dropped a message for the exchange %r: %s", exchange, error)

    @property
    def _timeout(self) -> float:
        return timeout_in(self._shared.options)

    # ---- Consuming

    def basic_qos(self, prefetch_size: int = 0, prefetch_count: int = 0, apply_global: bool = False) -> None:
        self.prefetch_count = prefetch_count
        self._shared.update_prefetch()

    def basic_consume(
        self, queue: str, no_ack: bool, callback: Callable[[Any], object], consumer_tag: str, **_: Any
    ) -> str:
        shared = self._shared
        # Celery sends a task straight to its queue, even to one that is also a subscription.
        sources = [] if no_ack and queue in shared.subscriptions else self._publisher.sources(queue)
        with as_connection_errors():
            for each in sources:
                shared.inbox.add(each)
        shared.receivers[consumer_tag] = Receiver(self, queue, callback, no_ack, sources)
        shared.update_order()
        shared.update_prefetch()
        return consumer_tag

    def basic_cancel(self, consumer_tag: str) -> None:
        shared = self._shared
        receiver = shared.receivers.pop(consumer_tag, None)
        if receiver is None or shared.receiver_of(receiver.queue):
            return
        queue = receiver.queue
        shared.update_prefetch()
        for each in receiver.sources:
            shared.inbox.remove(each)
        # Any other queue may have more consumers, and tasks that must not be lost.
        if queue in shared.auto_deleted and queue in shared.subscriptions:
            self.queue_delete(queue)

    def basic_get(self, queue: str, no_ack: bool = False, **_: Any) -> Any:
        shared = self._shared
        if (subscription := shared.subscriptions.get(queue)) is not None:
            shared.inbox.requeue_all([each for each in shared.receive(0) if each.token])
            return subscription.pop(self) if subscription.unread else None
        with as_connection_errors():
            consumer = shared.cluster.consumer(self._publisher.queue(queue), ttl=shared.lease, attempts=None)
            while jobs := consumer.take(0):
                try:
                    message = unpack(jobs[0].item, self, self.new_tag(), redelivered=jobs[0].attempt > 1)
                except ValueError as error:
                    consumer.reject(jobs[0], str(error))
                    continue
                self._gotten[message.delivery_tag] = consumer, jobs[0]
                if no_ack:
                    self.basic_ack(message.delivery_tag)
                return message
            consumer.close()
            return None

    def basic_ack(self, delivery_tag: str, multiple: bool = False) -> None:
        if multiple:
            for tag in (*self.unacknowledged, *self._gotten):
                if int(tag) < int(delivery_tag):
                    self.basic_ack(tag)
        if (job := self.unacknowledged.pop(delivery_tag, None)) is not None:
            inbox = self._shared.inbox
            # A worker's loop must not wait, but another program may exit as soon as this call returns.
            (inbox.acknowledge if self._shared.hub is None else inbox.acknowledge_soon)(job)
        elif delivery_tag in self._gotten:
            consumer, job = self._gotten.pop(delivery_tag)
            with as_connection_errors(), consumer:
                consumer.ack(job)

    def basic_reject(self, delivery_tag: str, requeue: bool = False) -> None:
        why = "requeued by the worker" if requeue else "rejected by the worker, whose log has the reason"
        if (job := self.unacknowledged.pop(delivery_tag, None)) is not None:
            inbox = self._shared.inbox
            if requeue:  # It goes behind the others, as on Redis, because it may have killed its process.
                inbox.requeue(job, why, delay=0)
            else:
                inbox.reject(job, why)
        elif delivery_tag in self._gotten:
            consumer, job = self._gotten.pop(delivery_tag)
            with as_connection_errors(), consumer:
                if requeue:
                    consumer.requeue(job, delay=0, error=why)
                else:
                    consumer.reject(job, why)

    def give_up_if_lost(self, delivery_tag: str) -> bool:
        """Return whether another worker may have got an unacknowledged job, and if so, forget the job.

        This is safe in any thread, and does not wait for the cluster.
        """
        with self._shared.replacing:
            if (job := self.unacknowledged.get(delivery_tag)) is None:
                return self.connection is None  # Closing has returned the job to its queue.
            if not is_lost(job):
                return False
            self.unacknowledged.pop(delivery_tag, None)
        self._shared.requeue_soon(job)
        return True

    def basic_recover(self, requeue: bool = False) -> None:
        for tag in (*self.unacknowledged, *self._gotten):
            self.basic_reject(tag, requeue=True)


def _is_for_control_or_events(queue: str, exchange: str) -> bool:
    # The current app may be another one than that of the connection.
    is_for_events = exchange == current_app.conf.event_exchange or queue.startswith("celeryev.")
    return is_for_events or exchange.endswith(".pidbox")
