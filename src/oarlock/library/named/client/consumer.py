"""`Consumer`: takes jobs from several queues and messages from channels, and holds the jobs under one lease.

::

    consumer = await cluster.consumer(mail, reports, prefetch=10)
    while True:
        for delivery in await consumer.take():
            await handle(delivery.item)
            await consumer.ack(delivery)

The calls are written once for clients with and without asyncio. They run in the caller's thread, where a
signal handler may interrupt them, so they use no locks, and hand things over in single operations on
dictionaries. Waits, renewals and changes of subscriptions run on the client's background loop.
"""

import asyncio
import logging
import math
import os
import weakref
from collections.abc import Callable, Coroutine, Iterable, Sequence
from contextlib import suppress
from functools import partial
from itertools import islice
from types import TracebackType
from typing import Any, NoReturn, Self, cast

import msgspec

from oarlock.errors import Busy, MessagesMissed, OarlockError, RequestError, Stopped, UsageError
from oarlock.host.concurrency.background import hold
from oarlock.host.concurrency.cleanups import uninterrupted
from oarlock.host.concurrency.relay import relay
from oarlock.host.concurrency.termination import is_shutdown
from oarlock.library.access import Claim
from oarlock.library.durations import Duration, in_seconds
from oarlock.library.named.client.channel_handles import ChannelCalls
from oarlock.library.named.client.consumer_lease import ConsumerLease
from oarlock.library.named.client.consumer_queues import FEW, ConsumerQueues
from oarlock.library.named.client.delivery import Delivery as Delivery
from oarlock.library.named.client.delivery import Holder
from oarlock.library.named.client.delivery import Source as Source
from oarlock.library.named.client.failures import error_text, this_worker
from oarlock.library.named.client.handles import Either
from oarlock.library.named.client.named_job import report_of
from oarlock.library.named.client.queue_handles import QueueCalls
from oarlock.library.named.state.job_messages import (
    BATCH_MAX,
    Batch,
    Messages,
    Report,
    Taken,
    check_attempts,
    check_delay,
    check_sources,
)
from oarlock.library.named.state.structures import Structures
from oarlock.library.recipes.verdicts import awaits_deployment, judge, judge_unreadable, log_death
from oarlock.library.recipes.watch import OUTAGE, pause_after
from oarlock.library.requests import Requests
from oarlock.machine.clock import SECONDS_MAX

_log = logging.getLogger("oarlock.library")

PREFETCH_MAX = 10_000
"""Limit on the jobs of one consumer, all of which return in one step when its lease ends."""
_REQUEST_SECONDS_MIN = 1.0
"""Minimum timeout of one request, which applies even if the caller's `timeout` is shorter."""
_CHECK_SECONDS = 1.0
"""How often the background task looks for a suspend, a restore, or a consumer that has been dropped."""

observers: list[Callable[[ConsumerCalls[Any]], None]] = []
"""Called with each consumer that is opened. The pytest fixture uses this to close it after a test."""


class _Arrival(msgspec.Struct, frozen=True):
    """The response to a take, with what was asked."""

    batch: Batch
    lease: ConsumerLease
    queues: dict[str, Source[Any]]
    cursors: dict[str, int]


class _Gap(msgspec.Struct, frozen=True):
    """The place of messages that were dropped or are unreadable, among the deliveries of a batch."""

    channel: str


class ConsumerCalls[V]:
    """The calls of a consumer. Only one `take` can run at a time; any thread may make the other calls."""

    _spawn: Callable[[Coroutine[Any, Any, None]], asyncio.Task[None]] = staticmethod(hold)

    def __init__(self, requests: Requests[Any], prefetch: int, ttl: Duration, attempts: int | None) -> None:
        """Called by `Cluster`."""
        if not 0 < (ttl := in_seconds(ttl)) <= SECONDS_MAX:
            raise UsageError(f"ttl must be more than 0 s and at most a day, not {ttl} s")
        check_attempts(attempts)
        self._requests = requests._with(requests.machine, "")
        self._ttl, self._attempts = float(ttl), attempts
        self._loop = cast("asyncio.AbstractEventLoop", requests._access.loop())
        self._process = os.getpid()
        self._lease = self._new_lease()
        self._queues: dict[str, Source[V]] = {}
        self._choosing = ConsumerQueues()
        self._channels: dict[str, Source[V]] = {}
        self._held: dict[int, Delivery[V]] = {}
        """The jobs that have not been settled, by token. They include those of lost leases."""
        self._unsent: dict[int, Report] = {}
        """The reports that the cluster has yet to confirm, by token."""
        self._taker: dict[None, object] = {}
        self._arrival: _Arrival | None = None
        self._ready: list[Delivery[V] | _Gap] = []
        """What is left of the latest batch, in order. Its jobs come last."""
        self._missed: dict[str, None] = {}
        """The channels whose subscriptions were interrupted. These gaps follow all messages in `_ready`."""
        self._is_drained = self._is_woken = self._is_closed = self._is_full = False
        self._changed = asyncio.Event()
        """Ends a wait, because it may be waiting for the wrong things."""
        self._overdue = asyncio.Event()
        """Tells the background task that something has to be sent."""
        self._subscribing = asyncio.Lock()
        self._keeping: asyncio.Task[None] | None = None
        self.prefetch = prefetch

    def __reduce__(self) -> Any:
        raise TypeError("a consumer belongs to its process: open one in each")

    @property
    def prefetch(self) -> int:
        """How many unsettled jobs the consumer may hold. With 0, it only receives messages."""
        return self._prefetch

    @prefetch.setter
    def prefetch(self, count: int) -> None:
        if not (type(count) is int and 0 <= count <= PREFETCH_MAX):
            raise UsageError(f"prefetch must be an integer from 0 to {PREFETCH_MAX:,}, not {count!r}")
        self._prefetch = count
        self._notify(self._changed)

    @property
    def order(self) -> Sequence[str]:
        """Queue names in order of preference: a queue is served only while those before it are empty.

        Other queues come last. If it is empty, all queues take turns.
        """
        return self._choosing.order

    @order.setter
    def order(self, names: Sequence[str]) -> None:
        if not (isinstance(names, list | tuple) and all(isinstance(each, str) for each in names)):
            raise UsageError(f"order must be a list of the names of queues, not {names!r:.50}")
        self._choosing.order = tuple(names)

    # ---- Sources

    @Either
    async def add(self, source: Source[Any]) -> None:
        """Also take from a queue, or subscribe to a channel. Messages arrive from when this call returns."""
        self._check_open()
        sources = self._sources_like(source)
        check_sources(len(sources.keys() | {source.name}))
        if sources is self._queues:
            await self._check_kind(source.name)
            sources[source.name] = source
            self._notify(self._changed)
        else:
            await relay(self._loop, partial(self._subscribe, source))

    @Either
    async def remove(self, source: Source[Any]) -> None:
        """Stop taking from a queue, or end a subscription. The jobs that the consumer holds stay with it."""
        self._check_open()
        sources = self._sources_like(source)
        sources.pop(source.name, None)
        self._notify(self._changed)
        if sources is self._channels:
            await relay(self._loop, self._resume)
        else:
            self._choosing.last_tokens.pop(source.name, None)

    async def _check_kind(self, name: str) -> None:
        """Raise `UsageError` if another kind of structure has a queue's name."""
        await self._requests.query(Structures.queue_size, name)

    def _sources_like(self, source: object) -> dict[str, Source[V]]:
        if not isinstance(source, QueueCalls | ChannelCalls):
            raise UsageError(
                f"a consumer takes from cluster.queue(…) or cluster.channel(…), not {source!r:.50}"
            )
        if source._requests._access is not self._requests._access:
            raise UsageError(f"{source!r} belongs to another client than this consumer: use one for both")
        return self._queues if isinstance(source, QueueCalls) else self._channels

    # ---- Taking

    async def _take(self, timeout: Duration | None, ack: Iterable[Delivery[V] | int]) -> bool:
        """Return whether there is something to hand over."""
        self._check_open()
        if (timeout := in_seconds(timeout)) is not None and not timeout >= 0:
            raise UsageError(f"timeout must be None or a number of seconds, 0 or more, not {timeout}")
        caller = object()
        try:
            if self._taker.setdefault(None, caller) is not caller:
                raise UsageError(
                    "another `take` of this consumer is running: give each taker its own consumer"
                )
            for delivery in filter(None, map(self._find, ack)):
                self._unsent[delivery.token] = self._report(delivery)
                self._held.pop(delivery.token, None)
            return await self._take_until(timeout)
        finally:
            if self._taker.get(None) is caller:
                self._taker.clear()
                if self._unsent or self._lease.needs_undo:
                    self._notify(self._overdue)

    async def _take_until(self, timeout: float | None) -> bool:
        deadline = math.inf if timeout is None else self._loop.time() + timeout
        while True:
            self._unpack()
            self._drop_lost()
            if (self._ready or self._missed) and not self._needs_resuming:
                return True
            if self._is_woken or self._is_closed:
                self._is_woken = False
                return False
            try:
                is_last = await self._advance(deadline, once=timeout == 0)
            except OUTAGE as error:
                if self._loop.time() >= deadline or (isinstance(error, Busy) and error._lasting):
                    raise
                await relay(self._loop, partial(pause_after, error))
            else:
                if is_last and self._arrival is None:
                    return False

    async def _advance(self, deadline: float, *, once: bool) -> bool:
        """Take the next step towards a delivery. Return whether the time is up."""
        left = deadline - self._loop.time()
        requests = self._requests
        if not once and left < requests.timeout:
            requests = requests.within(max(left, _REQUEST_SECONDS_MIN))
        # Another thread may have resumed just now. A new batch would replace what is ready to be handed over.
        if self._needs_resuming or self._ready or self._missed:
            await relay(self._loop, partial(self._resume, requests))
            return False
        if self._lease.needs_undo:
            await self._lease.undo(requests)
        is_idle = self._is_drained or self._room <= 0
        woken: list[str] | None = []
        if is_idle and not (once or self._unsent):
            woken = await relay(self._loop, partial(self._wait, left)) if left > 0 else None
        if woken is None:
            return self._loop.time() >= deadline
        is_complete = await self._request(requests, woken)
        return is_complete and self._loop.time() >= deadline and not self._needs_resuming

    @property
    def _room(self) -> int:
        return self._prefetch - len(self._held)

    async def _request(self, requests: Requests[Any], woken: list[str]) -> bool:
        """Send the reports and take a batch. Return False if queues with jobs were left out.

        If the response does not reach `_arrival`, the lease's `undo` returns its jobs.

        Args:
            woken: The queues that a wait has just reported.
        """
        await self._send_failures(requests)
        queues, choosing = self._queues.copy(), self._choosing
        # A take gets a job from each queue in turn, so an `order` allows only one job.
        count = min(max(self._room, 0), 1 if choosing.order and len(queues) > 1 else BATCH_MAX)
        if len(queues) <= FEW:
            names, is_complete = choosing.in_order(queues), True
        else:
            names, is_complete = await choosing.choose_among_many(requests, queues, woken, count)
        lease, cursors = self._lease, self._lease.cursors.copy()
        if self._missed:  # Another thread has subscribed again, and the notice precedes the new messages.
            return True
        done = self._unsent_done()
        lease.serial = serial = lease.serial + 1
        try:
            arguments = names, lease.id, serial, count, self._attempts, done, cursors
            # A large item may take longer than a request's timeout to arrive.
            batch = await Claim(self._ttl).during(requests.submit(Structures.consumer_take, *arguments))
            if batch is None:
                lease.has_ended = True
            else:
                self._is_drained = batch.is_complete and is_complete
                if batch.jobs or batch.messages:
                    self._arrival = _Arrival(batch, lease, queues, cursors)
        except BaseException:
            if self._arrival is None:
                lease.abandoned = serial
            raise
        self._confirm(done)
        return is_complete

    def _unpack(self) -> None:
        """Decode the latest batch. If this is interrupted, it can run again."""
        if (arrival := self._arrival) is None:
            return
        cursors = arrival.lease.cursors
        # A channel with another cursor has been removed, and perhaps added again, since the request.
        current = {
            name: each
            for name, each in arrival.batch.messages.items()
            if cursors.get(name) in (arrival.cursors[name], each.first + len(each.items))
        }
        ready: list[Delivery[V] | _Gap] = [
            _Gap(name)
            for name, each in current.items()
            if each.first != arrival.cursors[name] and name in self._channels
        ]
        for name, messages in current.items():
            ready += self._unpack_messages(name, messages)
        ready += filter(None, (self._unpack_job(each, arrival) for each in arrival.batch.jobs))
        self._ready = ready
        for name, messages in current.items():
            if messages.first < 0:
                cursors.pop(name, None)
            else:
                cursors[name] = messages.first + len(messages.items)
        self._arrival = None

    def _unpack_messages(self, name: str, messages: Messages) -> list[Delivery[V] | _Gap]:
        if (channel := self._channels.get(name)) is None:
            return []
        ready: list[Delivery[V] | _Gap] = []
        for message in messages.items:
            try:
                ready.append(Delivery(channel, channel._item(message)))
            except UsageError as error:
                _log.error("this consumer cannot read a message: %s", error)
                ready.append(_Gap(name))
        return ready

    def _unpack_job(self, taken: Taken, arrival: _Arrival) -> Delivery[V] | None:
        queue = arrival.queues[taken.queue]
        self._choosing.last_tokens[taken.queue] = taken.token
        try:
            item = queue._item(taken.item)
        except UsageError as error:
            verdict = judge_unreadable(error, taken.job, taken.attempt, self._attempts)
            if verdict.outcome == "bury":
                log_death(taken.job, taken.attempt, verdict.error)
            self._unsent[taken.token] = report_of(taken.queue, taken.token, taken.job, verdict)
            return None
        self._held[taken.token] = delivery = Delivery(queue, item, taken, Holder(self, arrival.lease))
        return delivery

    def _drop_lost(self) -> None:
        """Forget the jobs that were lost before the caller has seen them."""
        for each in self._ready:
            if isinstance(each, Delivery) and each._holder is not None and each._holder.lease.is_lost:
                self._held.pop(each.token, None)
        self._ready = [
            each
            for each in self._ready
            if isinstance(each, _Gap) or not each.token or each.token in self._held
        ]

    def _hand_over(self) -> list[Delivery[V]]:
        """Return the deliveries up to the next gap, or raise the notice of that gap.

        A subscriber reloads its data at a notice, so a message from before the gap must not follow it. This
        is the last step of `take`, so that an interruption loses nothing.
        """
        deliveries: list[Delivery[V]] = []
        for each in self._ready:
            # A job waits for every notice, because one of the missed messages may have revoked it.
            if isinstance(each, _Gap) or (each.token and self._missed):
                break
            deliveries.append(each)
        if not deliveries:
            self._raise_notice()
        self._ready = self._ready[len(deliveries) :]
        return deliveries

    def _raise_notice(self) -> NoReturn:
        """Raise `MessagesMissed` for all gaps that no message precedes."""
        channels: list[str] = []
        for each in self._ready:
            if not isinstance(each, _Gap):
                break
            channels.append(each.channel)
        rest, missed = self._ready[len(channels) :], self._missed
        if not any(isinstance(each, Delivery) and not each.token for each in rest):
            channels, missed = [*channels, *missed], {}
        error, self._ready, self._missed = MessagesMissed(list(dict.fromkeys(channels))), rest, missed
        raise error

    async def _wait(self, seconds: float) -> list[str] | None:
        """Wait until a take is due, and return the queues that have jobs. After a change, return None."""
        self._changed.clear()
        self._is_full = True  # This comes first, so that another thread cannot make room unnoticed.
        self._is_full = self._room <= 0
        if self._is_woken or self._is_closed or self._unsent or self._missed or self._needs_resuming:
            return None
        names = [] if self._is_full else list(self._queues)
        waits = self._choosing.waits(self._requests, names, self._lease, seconds)
        tasks = list(map(self._loop.create_task, waits))
        changed = self._loop.create_task(self._changed.wait())
        try:
            timeout = None if tasks or seconds == math.inf else seconds
            await asyncio.wait([changed, *tasks], timeout=timeout, return_when=asyncio.FIRST_COMPLETED)
        finally:
            self._is_full = False
            errors = [
                task.exception() for task in (changed, *tasks) if not (task.cancel() or task.cancelled())
            ]
        for error in filter(None, errors):
            raise error
        results = (task.result() for task in tasks if task.done())
        return next((each for each in results if each is not None), None)

    def wake(self) -> None:
        """Make the running `take` return, or else the next one. Safe in any thread or signal handler."""
        self._is_woken = True
        self._notify(self._changed)

    def _notify(self, event: asyncio.Event) -> None:
        if self._keeping is not None and os.getpid() == self._process:
            with suppress(RuntimeError):  # the loop is closed
                self._loop.call_soon_threadsafe(event.set)

    # ---- Settling

    @Either
    async def ack(self, delivery: Delivery[Any] | int) -> bool:
        """End a job, given its delivery or token. Return False if it had been settled or has ended already.

        This also succeeds after the lease was lost, so that nobody repeats finished work.
        """
        found = self._find(delivery)
        return found is not None and await self._settle(self._report(found))

    @Either
    async def requeue(
        self,
        delivery: Delivery[Any] | int,
        *,
        delay: Duration | None = None,
        error: BaseException | str | None = None,
    ) -> bool:
        """Return a job to its queue. Return False if this consumer no longer holds it.

        Args:
            delay: When the job is available again, behind the others. None: it regains its position now.
            error: Makes this a failed attempt, after the last of which the job becomes a dead letter. Without
                an error, or with `WrongVersion`, the attempt does not count.
        """
        if (seconds := in_seconds(delay)) is not None:
            check_delay(seconds)
            seconds = float(seconds)  # A report that cannot be encoded would be retried for ever.
        if (found := self._find(delivery)) is None:
            return False
        if error is None:
            return await self._settle(Report(found.source.name, found.token, "refund", delay=seconds))
        if awaits_deployment(error):
            verdict = judge(error, found.attempt, self._attempts, seconds)
            return await self._settle(report_of(found.source.name, found.token, found.id, verdict))
        return await self._fail(found, self._report(found, error_text(error), seconds))

    @Either
    async def reject(self, delivery: Delivery[Any] | int, error: BaseException | str = "rejected") -> bool:
        """Make a job a dead letter. Return False if this consumer no longer holds it."""
        if (found := self._find(delivery)) is None:
            return False
        return await self._fail(
            found, Report(found.source.name, found.token, "bury", error=error_text(error))
        )

    async def _fail(self, delivery: Delivery[Any], report: Report) -> bool:
        is_applied = await self._settle(report)
        if is_applied and report.outcome == "bury":
            log_death(delivery.id, delivery.attempt, report.error)
        return is_applied

    def _find(self, delivery: Delivery[Any] | int) -> Delivery[V] | None:
        self._check_process()
        if type(delivery) is int:
            return self._held.get(delivery)
        if not isinstance(delivery, Delivery):
            raise UsageError(f"pass a delivery or its token, not {delivery!r:.50}")
        if delivery._holder is not None and delivery._holder.consumer is not self:
            raise UsageError(f"{delivery!r} belongs to another consumer")
        return self._held.get(delivery.token)

    def _report(
        self, delivery: Delivery[Any], error: str | None = None, delay: float | None = None
    ) -> Report:
        """Return the report of an attempt, which has succeeded unless there is an error."""
        verdict = judge(
            error, delivery.attempt, self._attempts, delay, may_be_incomplete=delivery._may_be_incomplete
        )
        return report_of(delivery.source.name, delivery.token, delivery.id, verdict)

    async def _settle(self, report: Report) -> bool:
        """Send a report. If that fails or is interrupted, the background task keeps trying."""
        try:
            if report.outcome == "done":
                submit = self._requests.submit(
                    Structures.queue_finish, report.queue, report.token, report.job
                )
            else:
                submit = self._requests.submit(Structures.job_report, report)
            is_applied = await submit
        except BaseException:
            self._unsent[report.token] = report
            self._notify(self._overdue)
            raise
        finally:
            self._forget(report.token)
        return is_applied

    def _forget(self, token: int) -> None:
        self._held.pop(token, None)
        if self._is_full:
            self._notify(self._changed)

    # ---- The lease, on the background loop

    def _new_lease(self) -> ConsumerLease:
        return ConsumerLease(self._requests, self._ttl, self._loop.time)

    async def _open(self, sources: Iterable[Source[V]]) -> Self:
        for source in sources:
            self._sources_like(source)[source.name] = source
        check_sources(max(len(self._queues), len(self._channels)))
        for name in self._queues:
            await self._check_kind(name)
        await relay(self._loop, self._start)
        for observe in observers:
            observe(self)
        return self

    async def _start(self) -> None:
        await self._resume()  # If this fails, the lease holds no job, and expires.
        self._missed.clear()
        self._keeping = self._spawn(_keep(weakref.ref(self), self._overdue))

    @property
    def _needs_resuming(self) -> bool:
        lease = self._lease
        return not self._is_closed and (lease.is_lost or lease.cursors.keys() != self._channels.keys())

    async def _subscribe(self, channel: Source[V]) -> None:
        await self._resume()
        async with self._subscribing:
            lease, name = self._lease, channel.name
            if name not in lease.cursors:
                await lease.subscribe(self._requests, name)
            self._channels[name] = channel
        self._changed.set()
        await self._resume()

    async def _resume(self, requests: Requests[Any] | None = None) -> None:
        """Replace a lost lease, and make the subscriptions match the channels."""
        requests = requests or self._requests
        async with self._subscribing:
            while self._needs_resuming:
                if self._lease.is_lost:
                    await self._replace_lease(requests)
                lease = self._lease
                for name in [each for each in self._channels.copy() if each not in lease.cursors]:
                    self._missed[name] = None
                    await lease.subscribe(requests, name)
                for name in [each for each in lease.cursors.copy() if each not in self._channels]:
                    await lease.unsubscribe(requests, name)
                self._changed.set()

    async def _replace_lease(self, requests: Requests[Any]) -> None:
        lost, lease = self._lease, self._new_lease()
        await lease.open(requests, this_worker(requests._access))
        if lost.id:
            _log.warning("a consumer continues with a new lease, and its jobs are lost: %s", lost.why_lost())
        self._lease, self._is_drained = lease, False

    async def _maintain(self) -> float:
        """Send what is due, and return the time until the next renewal."""
        lease = self._lease
        if not lease.is_lost and lease.renew_in <= 0:
            await lease.renew()
        if lease.is_lost:
            self._changed.set()  # The next `take` replaces it.
        elif lease.needs_undo:
            await lease.undo(self._requests)
        if self._unsent and self._taker:
            self._changed.set()  # The running `take` sends them.
        elif self._unsent:
            await self._send_reports()
            return 0.0
        return math.inf if lease.is_lost else lease.renew_in

    async def _send_reports(self) -> None:
        await self._send_failures(self._requests)
        if done := self._unsent_done():  # A take that belongs to no lease takes nothing.
            await self._requests.submit(Structures.consumer_take, [], 0, 0, 0, None, done, {})
            self._confirm(done)

    async def _send_failures(self, requests: Requests[Any]) -> None:
        for report in self._unsent.copy().values():
            if report.outcome != "done":
                await requests.submit(Structures.job_report, report)
                self._unsent.pop(report.token, None)

    def _unsent_done(self) -> list[tuple[str, int, int]]:
        done = (each for each in self._unsent.copy().values() if each.outcome == "done")
        return [(each.queue, each.token, each.job) for each in islice(done, BATCH_MAX)]

    def _confirm(self, done: list[tuple[str, int, int]]) -> None:
        for _, token, _ in done:
            self._unsent.pop(token, None)

    # ---- Closing

    @Either
    async def close(self) -> None:
        """End the lease and the subscriptions. Unsettled jobs return, and their attempts do not count."""
        await self._close(None)

    async def _close(self, error: BaseException | None) -> None:
        if os.getpid() == self._process and not self._is_closed:  # A forked child leaves it to its parent.
            is_stopping = error is None or isinstance(error, asyncio.CancelledError) or is_shutdown(error)
            await relay(self._loop, lambda: uninterrupted(self._end(refund=is_stopping)))

    async def _end(self, *, refund: bool) -> None:
        if self._is_closed:
            return
        self._is_closed = True
        self._changed.set()
        self._overdue.set()
        with suppress(RequestError):  # The lease then expires.
            async with self._subscribing:
                lease = self._lease
                lease.has_ended = True
                while self._unsent:
                    await self._send_reports()
                await lease.undo(self._requests)
                await self._requests.submit(Structures.consumer_close, lease.id, refund)
        if self._unsent:
            _log.warning(
                "a closed consumer could not settle %d of its jobs, which may run again", len(self._unsent)
            )

    def _check_process(self) -> None:
        if os.getpid() != self._process:
            raise UsageError(f"this consumer belongs to process {self._process}, which forked this one")

    def _check_open(self) -> None:
        self._check_process()
        if self._is_closed:
            raise Stopped("the consumer was closed")


async def _keep(find: Callable[[], ConsumerCalls[Any] | None], overdue: asyncio.Event) -> None:
    """Renew a consumer's lease until it is closed. If the program drops the consumer, the lease expires."""
    try:
        while (consumer := find()) is not None and not consumer._is_closed:
            overdue.clear()
            try:
                seconds = await consumer._maintain()
            except Stopped:
                return
            except OUTAGE as error:
                await pause_after(error)
                continue
            except OarlockError as error:
                _log.warning("a consumer cannot renew its lease: %s", error)
                seconds = _CHECK_SECONDS
            del consumer
            with suppress(TimeoutError):
                async with asyncio.timeout(min(max(seconds, 0.001), _CHECK_SECONDS)):
                    await overdue.wait()
    except asyncio.CancelledError:  # The program is exiting, perhaps because of a job.
        if (consumer := find()) is not None:
            await consumer._end(refund=False)
        raise


class Consumer[V](ConsumerCalls[V]):
    """Takes jobs from queues and messages from channels, under one lease. See `Cluster.consumer`."""

    async def take(
        self, timeout: Duration | None = None, *, ack: Iterable[Delivery[V] | int] = ()
    ) -> list[Delivery[V]]:
        """Wait for deliveries, and return them: all new messages, then jobs up to `prefetch`.

        The list is empty at the timeout, after `wake`, or if the consumer is closed meanwhile.

        Args:
            timeout: Seconds to wait; 0: try once; None: no limit, also in an outage.
            ack: Jobs to acknowledge first, in the same log entry.

        Raises:
            MessagesMissed: A subscription has a gap. The next call continues after it.
            RequestTimeout, OutcomeUnknown, Busy: An outage has lasted until the timeout. Call again.
            Stopped: The consumer or its client was closed.
        """
        return self._hand_over() if await self._take(timeout, ack) else []

    async def __aenter__(self) -> Self:
        return self

    async def __aexit__(
        self, kind: type[BaseException] | None, error: BaseException | None, traceback: TracebackType | None
    ) -> None:
        """Close the consumer. After an error, the attempts at its unsettled jobs count."""
        await self._close(error)
