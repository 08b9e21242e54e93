"""`Inbox`: receives the jobs and messages of one connection, for a loop that must not block on the cluster.

One consumer serves all of a connection's queues, so a revocation never arrives after its task. A thread takes
from it, and keeps trying in an outage: Celery would answer an error by reconnecting, which returns the tasks
that are still running to their queues.
"""

import logging
import os
import socket
import threading
from collections import deque
from collections.abc import Callable
from contextlib import suppress

from oarlock.celery.envelopes import Delivery, Envelope
from oarlock.errors import MessagesMissed, OarlockError, RequestError
from oarlock.sync import Cluster, Consumer, NamedChannel, NamedQueue

_log = logging.getLogger("oarlock.celery")

Source = NamedQueue[Envelope] | NamedChannel[Envelope]


class Inbox:
    """The deliveries that have arrived, and that kombu has yet to pass to its callbacks.

    Attributes:
        bell: Is readable for as long as `get` has something to return or raise.
    """

    def __init__(self, cluster: Cluster, ttl: float) -> None:
        # Nothing becomes a dead letter because workers die: their other tasks would be counted, too.
        self._consumer: Consumer[Envelope] = cluster.consumer(prefetch=0, ttl=ttl, attempts=None)
        self._process = os.getpid()
        self._changed = threading.Condition()
        self._queues: dict[str, None] = {}
        self._messages: list[Delivery] = []
        self._jobs: deque[Delivery] = deque()
        self._done: list[Delivery] = []
        """The jobs that the next take acknowledges."""
        self._returned: list[Delivery] = []
        """The jobs that the thread requeues before the next take."""
        self._error: BaseException | None = None
        self._is_closed = self._is_ringing = False
        self.bell, self._clapper = socket.socketpair()
        self._thread: threading.Thread | None = None

    @property
    def is_ours(self) -> bool:
        """False in a forked child, which closes the connections that it inherits, but not their leases."""
        return self._process == os.getpid()

    def start(self) -> None:
        """Begin to take. Until then, jobs stay in their queues, in the order of their priorities."""
        with self._changed:
            if self._thread is None:
                self._thread = threading.Thread(target=self._run, name="oarlock-celery", daemon=True)
                self._thread.start()

    def set_prefetch(self, count: int) -> None:
        self._consumer.prefetch = count

    def set_order(self, names: list[str]) -> None:
        self._consumer.order = names

    def add(self, source: Source) -> None:
        if isinstance(source, NamedQueue):
            self._queues[source.name] = None
        self._consumer.add(source)

    def remove(self, source: Source) -> None:
        """Stop taking from a source. The jobs that kombu has not seen yet return to their queue."""
        if not self.is_ours:
            return
        with suppress(RequestError):  # The next take ends the subscription.
            self._consumer.remove(source)
        if isinstance(source, NamedQueue):
            with self._changed:
                self._queues.pop(source.name, None)
            self._return_unwanted()

    def get(self, timeout: float | None) -> list[Delivery]:
        """Return all messages, or one job, or nothing at the timeout. Raises what has ended the thread."""
        self.start()
        with self._changed:
            self._changed.wait_for(self._has_news, timeout)
            if self._error is not None:
                raise self._error
            # Messages come first, so that a revocation also stops a task that has been prefetched.
            deliveries, self._messages = self._messages, []
            if self._jobs and not deliveries:
                deliveries.append(self._jobs.popleft())
            self._announce()
            return deliveries

    def acknowledge_soon(self, delivery: Delivery) -> None:
        """Acknowledge a job with the next take, without waiting."""
        with self._changed:
            self._done.append(delivery)
            self._changed.notify_all()
        self._consumer.wake()

    def requeue_soon(self, delivery: Delivery) -> None:
        """Return a job to its queue before the next take, without waiting."""
        with self._changed:
            self._returned.append(delivery)
            self._changed.notify_all()
        self._consumer.wake()

    def acknowledge(self, delivery: Delivery) -> None:
        with suppress(RequestError):  # The consumer keeps trying.
            self._consumer.ack(delivery)

    def reject(self, delivery: Delivery, why: str) -> None:
        with suppress(RequestError):  # The consumer keeps trying.
            self._consumer.reject(delivery, why)

    def requeue(self, delivery: Delivery, why: str | None = None, delay: float | None = None) -> None:
        """Return a job to its queue. With a reason, it counts as delivered."""
        with suppress(RequestError):  # The consumer keeps trying.
            self._consumer.requeue(delivery, delay=delay, error=why)

    def requeue_all(self, deliveries: list[Delivery], why: str | None = None) -> None:
        """Like `requeue`. In an outage, give up the lease rather than wait for each job."""
        if not self.is_ours:
            return
        try:
            for each in deliveries:
                self._consumer.requeue(each, error=why)
        except RequestError as error:
            self._fail(error)

    def close(self) -> None:
        """Send the last acknowledgements, and end the lease."""
        if self.is_ours:
            with self._changed:
                self._is_closed = True
                self._changed.notify_all()
            self._consumer.wake()
            if self._thread is not None:
                self._thread.join()
            self._consumer.prefetch = 0
            with suppress(OarlockError):  # `close` tries again, and logs a warning.
                if self._done:
                    self._consumer.take(0, ack=self._done)
            self._consumer.close()
        self.bell.close()
        self._clapper.close()

    # ---- The thread

    def _run(self) -> None:
        try:
            while self._wait_until(lambda: self._done or self._returned or not self._messages):
                while self._returned and not self._is_closed:
                    self.requeue(self._returned.pop())
                self._take()
        except BaseException as error:  # Otherwise, the worker would stay alive and consume nothing.
            self._fail(error)

    def _wait_until(self, condition: Callable[[], object]) -> bool:
        """Wait for a condition. Return False if the inbox is closed."""
        with self._changed:
            self._changed.wait_for(lambda: self._is_closed or condition())
            return not self._is_closed

    def _take(self) -> None:
        with self._changed:
            done = self._done.copy()
        deliveries: list[Delivery] = []
        try:
            deliveries = self._consumer.take(ack=done)
        except MessagesMissed as error:
            _log.warning("control commands, such as revocations, or events may be lost: %s", error)
        with self._changed:
            # The consumer has them now, even if it was woken before it sent them.
            del self._done[: len(done)]
            for each in deliveries:
                (self._jobs if each.token else self._messages).append(each)
            self._announce()
        self._return_unwanted()

    def _return_unwanted(self) -> None:
        with self._changed:
            unwanted = [each for each in self._jobs if each.source.name not in self._queues]
            if unwanted:
                self._jobs = deque(each for each in self._jobs if each.source.name in self._queues)
                self._announce()
        self.requeue_all(unwanted)

    def _fail(self, error: BaseException) -> None:
        with self._changed:
            self._error = self._error or error
            self._announce()

    def _has_news(self) -> bool:
        return bool(self._messages or self._jobs or self._error)

    def _announce(self) -> None:
        """Tell those who wait on the condition or on the bell about a change."""
        self._changed.notify_all()
        if self._is_ringing != self._has_news() and not self._is_closed:
            self._is_ringing = not self._is_ringing
            if self._is_ringing:
                self._clapper.send(b"\0")
            else:
                self.bell.recv(1)
