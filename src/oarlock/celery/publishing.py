"""`Publisher`: routes a message to queues and channels, and stores it once.

A kombu queue is a named queue, and its bindings are stored in a dictionary. The exception is a queue that
belongs to one process, such as those for control commands, replies and events: it is a subscription to its
exchange's channel, and so ends with the lease of that process.
"""

import logging
import re
import threading
import time
import traceback
from collections.abc import Callable, Iterator, Mapping
from contextlib import contextmanager, suppress
from contextvars import ContextVar
from typing import Any, NamedTuple
from zlib import crc32

from kombu.common import Broadcast
from kombu.transport.virtual.exchange import TopicExchange

from oarlock.celery.clusters import is_full, prefix_in, text_of
from oarlock.celery.envelopes import Envelope, Outgoing
from oarlock.errors import ConditionFailed, OarlockError, RequestError, UsageError
from oarlock.sync import Cluster, NamedChannel, NamedDict, NamedQueue, Transaction

_log = logging.getLogger("oarlock.celery")
_STALE_SECONDS = 1.0
"""How old the bindings may be with which an event or a control command is routed."""
_RETRY_SECONDS = 1.0
"""How often a binding is sent again while the cluster has no room for it."""
_Bindings = NamedDict[list[tuple[str, str, str]]]


class Binding(NamedTuple):
    """Tells which messages of an exchange a queue gets. `kind` is the type of the exchange."""

    queue: str
    kind: str
    key: str

    def matches(self, routing_key: str) -> bool:
        if self.kind == "topic":
            return re.match(TopicExchange(None).key_to_pattern(self.key), routing_key) is not None
        return self.kind == "fanout" or self.key == routing_key


class Condition(NamedTuple):
    """Adds steps to the transaction that publishes a task. If they do not hold, the task is not published."""

    cluster: Cluster
    add_steps: Callable[[Transaction], None]
    is_optional: bool
    thread: threading.Thread
    """The thread to which the condition applies. A thread that starts inside the `with` block may inherit
    the context, and outlast the block."""


_condition: ContextVar[Condition | None] = ContextVar("oarlock.celery.condition", default=None)


@contextmanager
def publishing_with(
    cluster: Cluster, add_steps: Callable[[Transaction], None], *, is_optional: bool = False
) -> Iterator[None]:
    """Publish each task of the block in one transaction with more steps, if its broker is this cluster.

    Args:
        is_optional: Whether to omit a task in silence if a condition fails, instead of raising.
    """
    token = _condition.set(Condition(cluster, add_steps, is_optional, threading.current_thread()))
    try:
        yield
    finally:
        _condition.reset(token)


def _condition_for(cluster: Cluster) -> Condition | None:
    """Return the condition under which the calling thread publishes to a cluster, if there is one."""
    condition = _condition.get()
    if condition is None or condition.cluster is not cluster:
        return None
    return condition if condition.thread is threading.current_thread() else None


def _is_broadcast() -> bool:
    """Whether Celery is publishing a task for a `Broadcast` queue.

    Neither its message nor Celery's signals tell it apart from a task whose route has no queue. If
    Celery renames this function or its variable, a broadcast that no worker gets raises instead of warning.
    """
    for frame, _ in traceback.walk_stack(None):
        if frame.f_code.co_name == "send_task_message":
            return isinstance(frame.f_locals.get("queue"), Broadcast)
    return False


class Publisher:
    """The exchanges and bindings of one connection.

    Attributes:
        kinds: The type of each exchange that the connection has declared.
    """

    def __init__(self, cluster: Cluster, options: Mapping[str, Any]) -> None:
        self.cluster = cluster
        self.kinds: dict[str, str] = {}
        self._prefix = prefix_in(options)
        self._stored: _Bindings = cluster.dict(f"{self._prefix}-bindings", list[tuple[str, str, str]])
        self._declared: dict[str, dict[Binding, None]] = {}
        """The connection's own bindings by exchange, which apply even if a restore has lost them."""
        self._queues: dict[str, NamedQueue[Envelope]] = {}
        self._refused: dict[tuple[str, Binding], None] = {}
        """The bindings for which the cluster had no room. A thread keeps trying to store them."""
        self._retrying = threading.Lock()
        """Guards `_refused`, so that a retry cannot bring back a binding that has been removed."""

    def close(self) -> None:
        """Stop retrying. This takes no lock, because a forked child may have inherited a held one."""
        self._refused.clear()

    def queue(self, name: str) -> NamedQueue[Envelope]:
        if name not in self._queues:
            self._queues[name] = self.cluster.queue(f"{self._prefix}/{text_of(name)}")
        return self._queues[name]

    def sources(self, name: str) -> list[NamedQueue[Envelope]]:
        """Return the queues from which a consumer takes."""
        # compat-data: 0.4, which stores the tasks for an enum's member under a name such as "Queues.MAIL".
        return list(map(self.queue, dict.fromkeys([text_of(name), f"{name}"])))

    def channel(self, exchange: str, kind: str, key: str) -> NamedChannel[Envelope]:
        """Return the channel for a binding. Each key of a direct exchange has its own, as for replies."""
        suffix = f"/{crc32(key.encode()):08x}" if kind == "direct" else ""
        return self.cluster.channel(f"{self._prefix}/{text_of(exchange)}{suffix}")

    # ---- Bindings

    def bind(self, exchange: str, binding: Binding, timeout: float) -> None:
        self._declared.setdefault(exchange, {})[binding] = None
        try:
            _add(self._stored.within(timeout), exchange, binding)
        except RequestError as error:
            if not is_full(error):
                raise
            # A worker has to start all the same, or nobody would drain the backlog.
            _log.warning("until there is room, the queue %r misses others' tasks: %s", binding.queue, error)
            with self._retrying:
                if not self._refused:
                    threading.Thread(target=self._retry, name="oarlock-celery-bindings", daemon=True).start()
                self._refused[exchange, binding] = None

    def _retry(self) -> None:
        while True:
            time.sleep(_RETRY_SECONDS)
            with self._retrying:
                with suppress(OarlockError):
                    for exchange, binding in list(self._refused):
                        _add(self._stored.within(_RETRY_SECONDS), exchange, binding)
                        self._refused.pop((exchange, binding), None)
                if not self._refused:
                    return

    def unbind(self, exchange: str, is_meant: Callable[[Binding], bool]) -> None:
        with self._retrying:
            for bound_to, binding in list(self._refused):
                if bound_to == exchange and is_meant(binding):
                    self._refused.pop((bound_to, binding), None)
        declared = self._declared.get(exchange, ())
        self._declared[exchange] = {each: None for each in declared if not is_meant(each)}
        _change(self._stored, exchange, lambda bindings: [each for each in bindings if not is_meant(each)])

    def unbind_queue(self, queue: str) -> None:
        for exchange in dict.fromkeys([*self._stored.copy(), *self._declared]):
            self.unbind(exchange, lambda each: each.queue == queue)

    # ---- Publishing

    def publish(self, message: Outgoing, timeout: float, *, fail_fast: bool = False) -> None:
        """Store a message in all its queues and channels with one command. Raises `OarlockError`."""
        queues, channels = self._route(message, timeout, fail_fast)
        try:
            is_received = self._store(message, queues, channels, timeout, fail_fast)
        except UsageError:
            message.check_size(len(queues) + len(channels))  # The cluster's refusal only speaks of a command.
            raise
        if message.is_task and not is_received:
            self._report_unrouted(message.exchange, message.routing_key)

    def _store(
        self,
        message: Outgoing,
        queues: list[NamedQueue[Envelope]],
        channels: list[NamedChannel[Envelope]],
        timeout: float,
        fail_fast: bool,
    ) -> bool:
        """Store a message. Return False if it turns out to have neither a queue nor a subscriber."""
        envelope, delay, priority = message.envelope, message.delay, message.priority
        condition = _condition_for(self.cluster) if message.is_durable else None
        if condition is None and len(queues) == 1 and not channels:
            queues[0].within(timeout, fail_fast=fail_fast).put(envelope, delay=delay, priority=priority)
            return True
        if not message.is_durable and len(channels) == 1 and not queues:
            channels[0].within(timeout, fail_fast=fail_fast).broadcast(envelope)
            return True
        try:
            with self.cluster.transaction(timeout=timeout) as tx:
                if condition is not None:
                    condition.add_steps(tx)
                for queue in queues:
                    tx.on(queue).put(envelope, delay=delay, priority=priority)
                audiences = [tx.on(each).broadcast(envelope) for each in channels]
        except ConditionFailed:
            if condition is None or not condition.is_optional:
                raise
            return True
        return bool(queues) or any(each.result for each in audiences)

    def _report_unrouted(self, exchange: str, key: str) -> None:
        """Refuse a task that nobody has got, unless it was only meant for those who are listening."""
        if not (_is_broadcast() or self.kinds.get(exchange) == "fanout"):
            # After one of kombu's errors, a scheduler would take the broker for unreachable, and step down.
            raise UsageError(
                f"the task was not sent, because no queue is bound to the exchange {exchange!r} with the key "
                f"{key!r}: correct its route, or first start a worker that declares its queue"
            )
        _log.warning("no worker has got a task that was broadcast to the exchange %r", exchange)

    def _route(
        self, message: Outgoing, timeout: float, fail_fast: bool
    ) -> tuple[list[NamedQueue[Envelope]], list[NamedChannel[Envelope]]]:
        exchange, key = message.exchange, message.routing_key
        if message.is_task and not (exchange or key):
            raise UsageError("the task was not sent, because its route has neither a queue nor a routing key")
        if not exchange:
            return [self.queue(key)], []
        stored = self._stored.within(timeout, fail_fast=fail_fast)
        if not message.is_durable:
            stored = stored.stale(_STALE_SECONDS)
        bindings = [*self._declared.get(exchange, ()), *map(Binding._make, stored.get(exchange) or ())]
        queues = list(dict.fromkeys(each.queue for each in bindings if each.matches(key)))
        kind = self.kinds.get(exchange)
        if kind is None:  # Celery does not declare the exchange of a `Broadcast` queue.
            kinds = ["direct", "fanout"]
        elif kind == "direct" and queues:  # A broadcast would double the size of an ordinary task.
            kinds = []
        else:
            kinds = [kind]
        return list(map(self.queue, queues)), [self.channel(exchange, each, key) for each in kinds]


def _add(stored: _Bindings, exchange: str, binding: Binding) -> None:
    _change(stored, exchange, lambda bindings: list(dict.fromkeys([*bindings, binding])))


def _change(stored: _Bindings, exchange: str, change: Callable[[list[Binding]], list[Binding]]) -> None:
    """Change an exchange's stored bindings, although other processes may do the same."""
    while True:
        before = stored.get(exchange)
        after = [(each.queue, each.kind, each.key) for each in change(list(map(Binding._make, before or ())))]
        if after == (before or []) or stored.replace(exchange, before, after or None):
            return
