"""`Waits`: parks callers until the result of a query changes, for watches, locks and queues.

A caller passes a query and a digest of the last result that it has seen. The member re-evaluates the query
after each batch of commands that can affect the result (`oarlock.machine.topics`). The query is also
re-evaluated when a relevant deadline passes, such as the expiry of a key. Callers with the same query share
one evaluation, unless their context variables differ. Locks and queues have their own `Rounds`, so they
never wait behind watches. Waiting writes nothing to the log.

To claim an item, a queue worker has to submit a `get` command. The worker is therefore woken as soon as a
`put` is proposed, so that its `get` is replicated together with the `put`
(`oarlock.library.serving.proposer`) or concurrently.

A consumer has a single wait for all its queues. That wait joins the waiting callers of each queue, so an item
still wakes only one worker. The consumer is told which of its queues have items.
"""

import asyncio
import math
from collections.abc import Callable, Hashable, Iterable, Sequence
from contextlib import suppress
from contextvars import Context, copy_context
from functools import partial
from itertools import islice
from operator import attrgetter
from typing import Any

import msgspec

from oarlock.batteries.locks import Locks
from oarlock.errors import DECODE_ERRORS, RequestError, Stopped, UsageError
from oarlock.library.long_polls import EARLY, READY_QUEUES, ZERO, digest, time_out, too_many_waits
from oarlock.library.methods import PreparedQuery
from oarlock.library.results import Draft
from oarlock.library.serving.queries import Queries
from oarlock.library.serving.queue_lists import QueueLists, QueuesWait, decode_queues_wait
from oarlock.library.serving.reads import Reads
from oarlock.library.serving.rounds import Rounds, pause_after
from oarlock.machine.backends.base import QueryInterrupted
from oarlock.machine.backends.entries import EXECUTED_PREFIX
from oarlock.machine.built_in.extensions import LOCKS
from oarlock.machine.built_in.lock_table import LockTable
from oarlock.machine.clock import QueryClock, has_passed
from oarlock.machine.topics import TopicsOf, is_claim, scope_of, supplied_with
from oarlock.machine.values.calls import Call, decode_call
from oarlock.machine.versions import BUILT_IN
from oarlock.raft.types import COMMAND
from oarlock.runtime.peer_messages import send, subscribe
from oarlock.runtime.proposals import TAG_BYTES
from oarlock.wire.framing import FRAME_BYTES_MAX

WAITERS_MAX = 100_000
"""Limit on the callers that wait on one member. A consumer counts once for each of its queues."""
_GRID_SECONDS = 0.5
"""Long waits time out at multiples of this interval, so that the callers' lease renewals are batched."""
_STOPPED = "this member has stopped"
_CHECK_SECONDS = 0.25
"""How often to check whether the member has stopped or halted."""
_TICK_SECONDS = 0.01
"""Minimum interval between log entries that only advance the cluster time, so that expiries are batched."""
_CLEANUP_SECONDS = 0.005
"""The pause between two steps of `oarlock.machine.built_in.cleanup`."""
_FOLLOWER_SECONDS = 0.5
"""How long a follower waits for the leader to expire keys before it triggers the expiry itself."""
_RATION_SECONDS = 0.1
"""How long a woken caller may take to claim a queue item before the next caller is woken."""
_UNAPPLIED_MAX = 16
"""How many unapplied entries are searched for claims of queue items."""
_ONE_ITEM = msgspec.msgpack.encode(1)
_COUNT_ITEMS = "queue_waiting"
"""The query on which the workers of a named queue wait."""
_READ_SECONDS = 60.0
"""How long the query of a group may take, which is as long as a watch waits for its first result."""
_EXPEDITED_ENTRIES, _EXPEDITE_SECONDS = 1000, 1.0
"""For how many entries a follower requests prompt commit updates, and how often it resends the request."""


class Waiting(msgspec.Struct, frozen=True, tag="waiting"):
    """Asks the leader to send commit index updates without delay, because callers wait on this follower."""


class ItemProposed(msgspec.Struct, frozen=True, tag="item"):
    """Asks another member to wake a worker for a new queue item, because the sender has no idle worker."""

    prefix: str


class _Group:
    """The callers that wait on the same query, oldest first, each with the digest of its last result."""

    __slots__ = (
        *("context", "has_items", "key", "lists", "outdated", "prefix", "query", "queue", "rationed"),
        *("reading", "retry", "rounds", "topics", "valid_until", "waiters", "woken"),
    )

    def __init__(
        self,
        key: Hashable,
        query: PreparedQuery,
        prefix: str,
        topics: Sequence[Hashable | None],
        queue: str,
        rationed: bool,
        context: Context,
        rounds: Rounds[_Group],
    ) -> None:
        self.key = key
        self.rounds = rounds
        self.context = context
        """Where the query runs. A callback has the context of whoever has caused the change."""
        self.query = query
        self.prefix = prefix
        self.topics = topics
        self.queue = queue
        self.rationed = rationed
        self.waiters: dict[asyncio.Future[bytes | None], bytes] = {}
        self.valid_until = math.inf
        self.retry: asyncio.TimerHandle | None = None
        self.woken = 0
        """How many woken workers have yet to claim their item."""
        self.reading: asyncio.Task[None] | None = None
        """Runs a slow query, or encodes a long result."""
        self.outdated = False
        """Whether the result may have changed since `reading` began."""
        self.lists = 0
        """How many `QueueLists` keep the group, even without waiters."""
        self.has_items: bool | None = None
        """Whether its queue had available items at the latest evaluation. None: it may have changed since."""


class Waits:
    """The callers that wait on one member. Also proposes the log entries that expire keys and leases.

    Args:
        has_same_code: Returns whether the leader of a term is known to have this member's class.

    Attributes:
        workers: The callers that wait for an item, by their queue: see `_queue`. A group may be empty.
        queries: Runs the queries of callers that do not wait, too.
        context: That of the member's start, for the queries that have none from their caller.
    """

    def __init__(self, reads: Reads, has_same_code: Callable[[int], bool]) -> None:
        self._reads, self._has_same_code = reads, has_same_code
        self.queries = Queries(reads)
        self._machine = reads.machine
        self._loop = asyncio.get_running_loop()
        self.context = copy_context()
        self._machines = reads.methods.machines
        self._named = {
            prefix: find
            for prefix, each in self._machines.items()
            if (find := getattr(each, "__oarlock_named__", None))
        }
        self._scopes: dict[str, TopicsOf | None] = {}
        self._supplies: dict[str, tuple[str, int]] = {}
        """The prefix of each command that supplies an item, and its argument count without a delay."""
        self._claims: dict[str, str] = {}
        """The prefix of each command that claims an item."""
        for name, command in self._machine.commands.by_name.items():
            prefix = command.name.removesuffix(command.spec.name)
            if (count := supplied_with(self._machines.get(prefix), command.spec.name)) is not None:
                self._supplies[name] = prefix, count
            if is_claim(self._machines.get(prefix), command.spec.name):
                self._claims[name] = prefix
        self.workers: dict[str, _Group] = {}
        self._groups: dict[Hashable, _Group] = {}
        clock = reads.runtime.pace.clock
        self._turns = Rounds[_Group](self._evaluate, clock)
        """The groups that wait for a lock or an item."""
        self._watches = Rounds[_Group](self._evaluate, clock, ahead=self._turns)
        self._queue_lists = QueueLists(self._observe_queue, self._release_queue)
        self._count = 0
        self._due = math.inf
        """A lower bound on `valid_until` of all groups."""
        self._alarm = asyncio.Event()
        self._alarm_at = 0.0
        self._stopped = False
        self._expedited = (0, 0, 0.0)
        """The leader that was last asked for prompt commit updates, and the index and time to ask again."""
        self._machine.extensions.report_deadlines_to(self._set_alarm)
        runtime = reads.runtime
        subscribe(runtime, Waiting, lambda sender, _: runtime.raft.expedite(sender, _EXPEDITED_ENTRIES))
        subscribe(runtime, ItemProposed, lambda _, message: self._wake_worker(message.prefix))

    def __len__(self) -> int:
        return self._count

    def idle_workers(self) -> dict[str, int]:
        """Return how many workers wait for an item, for each queue that has any."""
        return {queue: len(group.waiters) for queue, group in self.workers.items() if group.waiters}

    async def wait(
        self,
        call: bytes,
        known: bytes,
        rationed: bool,
        timeout: float,
        writable: asyncio.Event | None = None,
        variables: Hashable = None,
    ) -> bytes | None:
        """Return the encoded result of a query once it differs from a known result, or None at the timeout.

        Args:
            call: An encoded query, or a `ready_queues_call`.
            known: The `digest` of the known result. b"": return the current result, linearizably.
            rationed: The query returns a number of available items, and only that many callers are woken.
                The number may include an item that is not committed yet.
            timeout: The timeout in seconds: see `EARLY`.
            writable: For a caller in another process: is set while it can receive a result.
            variables: Unless it is None, the query keeps the current context, and only callers with an
                equal value share its results.
        """
        if call.startswith(READY_QUEUES):
            return await self._wait_for_queues(decode_queues_wait(call), bool(known), timeout, writable)
        reads = self._reads
        # The workers of a queue form one group, wherever they run.
        query = reads.methods.prepare_query(call, FRAME_BYTES_MAX if writable or rationed else None)
        if not known:
            deadline = self._loop.time() + timeout
            await reads.barrier(timeout)
            timeout = max(deadline - self._loop.time(), 0.001)
        while writable is not None and not writable.is_set():
            await writable.wait()
        if not known:
            return (await self.queries.result_of(query, timeout, writable=writable)).value
        if self._stopped:
            raise Stopped(_STOPPED)
        result = self._draft(query, clock := QueryClock(self._machine.time))
        read_at = self._machine.changed_at
        if result is not None and not isinstance(result, bytes):
            del result  # The draft would use memory while this caller waits for its turn.
            result = await self._read_large(query, writable)
        if result is not None and digest(result) != known:
            return result
        self._check_room(1)
        group = self._group(query, rationed, variables)
        self._set_validity(group, min(group.valid_until, clock.valid_until))  # others may be due already
        # The group runs a slow query. And a command may have run while a long result was encoded.
        if result is None or self._machine.changed_at != read_at:
            group.rounds.mark(group)
        return await self._park({group: known}, timeout)

    def _draft(self, query: PreparedQuery, clock: QueryClock) -> Draft | None:
        """Run a query, or return None if it is too slow for the event loop."""
        try:
            return self._reads.read_briefly(query.run, clock)
        except QueryInterrupted:
            return None

    def _check_room(self, count: int) -> None:
        if self._stopped:
            raise Stopped(_STOPPED)
        if self._count + count > WAITERS_MAX:
            raise too_many_waits(f"{WAITERS_MAX:,} callers are already waiting on this member")

    async def _park(self, groups: dict[_Group, bytes], timeout: float) -> bytes | None:
        """Join groups, each with the digest of a known result, until one of them has another result."""
        future: asyncio.Future[bytes | None] = self._loop.create_future()
        if EARLY * timeout >= _GRID_SECONDS:
            timeout -= (self._reads.time + timeout) % _GRID_SECONDS
        timer = self._loop.call_later(timeout, time_out, future)
        for group, known in groups.items():
            group.waiters[future] = known
        self._count += len(groups)
        try:
            self._expedite()
            return await future
        finally:
            timer.cancel()
            self._count -= len(groups)
            for group in groups:
                del group.waiters[future]
                if not (group.waiters or group.lists):
                    self._remove(group)
            del future  # The traceback of the future's exception refers to this frame.

    def anticipate(self, call: Call) -> bool:
        """Wake a queue worker early if the command about to be proposed enqueues an undelayed item.

        Returns:
            Whether a worker of this member was woken.
        """
        prefix, count = self._supplies.get(call.name, ("", -1))
        if len(call.arguments) > count:
            return False
        if self._wake_worker(queue := self._queue(prefix, call.arguments)):
            return True
        battery = (
            self._named[prefix](queue[len(prefix) :]) if prefix in self._named else self._machines[prefix]
        )
        if not battery:  # otherwise, the workers are probably busy
            send(self._reads.runtime, ItemProposed(queue), self._reads.runtime.others)
        return False

    async def run(self) -> None:
        """Advance the cluster time at deadlines; fail waiters if the member stops. Runs until cancelled."""
        reads, runtime, cleanup = self._reads, self._reads.runtime, self._machine.extensions.cleanup
        try:
            while not (runtime.failed.done() or runtime.removed.done()):
                seconds = min(max(self._next_tick() - reads.time, _TICK_SECONDS), _CHECK_SECONDS)
                if cleanup.pending:  # An idle member applies no batches, after which it would clean up.
                    cleanup.run()
                    seconds = _CLEANUP_SECONDS
                self._alarm_at = reads.time + seconds
                self._alarm.clear()
                with suppress(TimeoutError):
                    async with asyncio.timeout(seconds):
                        await self._alarm.wait()
                self._queue_lists.drop_expired()
                try:
                    reads.check_readable()
                except RequestError as error:
                    self._fail(self._groups.values(), error)
                    continue
                if self._count:
                    self._expedite()
                self._evaluate_due()  # first, because most deadlines have been extended in the meantime
                if self._next_tick() <= reads.time:
                    with suppress(RequestError):
                        await reads.tick(_CHECK_SECONDS)
                    self._evaluate_due()
        finally:
            self._stopped = True
            self._fail(self._groups.values(), Stopped(_STOPPED))

    # ---- Groups

    def _group(self, query: PreparedQuery, rationed: bool, variables: Hashable = None) -> _Group:
        """Return the group of a query, and create it if there is none."""
        key = query.call, rationed, query.bytes_max, variables
        if (group := self._groups.get(key)) is not None:
            return group
        scope = self._scope(query.prefix, query.name)
        machine = self._machines[query.prefix]
        topics = None if scope is None else scope(machine, query.arguments)
        is_turn = rationed or (query.name == "turn" and isinstance(machine, LockTable | Locks))
        group = _Group(
            key,
            query,
            "" if scope is None else query.prefix,
            topics or [None],
            self._queue(query.prefix, query.arguments),
            rationed,
            self.context if variables is None else copy_context(),
            self._turns if is_turn else self._watches,
        )
        self._groups[group.key] = group
        group.rounds.add(group)
        if rationed:
            self.workers[group.queue] = group
        self._machine.watch(self._on_change)
        return group

    def _remove(self, group: _Group) -> None:
        del self._groups[group.key]
        if group.reading is not None:
            group.reading.cancel()
        if self.workers.get(group.queue) is group:
            del self.workers[group.queue]
        if group.retry is not None:
            group.retry.cancel()
        group.rounds.remove(group)
        if not self._groups:
            self._machine.unwatch(self._on_change)  # commands cost nothing extra while nobody waits

    def _fail(self, groups: Iterable[_Group], error: Exception) -> None:
        for group in groups:
            for future in group.waiters:
                if not future.done():
                    future.set_exception(error)

    # ---- Changes

    def _on_change(self, name: str, arguments: Sequence[Any]) -> None:
        """Mark the queries that a command may have affected. Called while a batch is being applied."""
        part, dot, command = name.rpartition(".")
        prefix = part + dot
        if name in self._claims:
            for workers in filter(None, map(self.workers.get, self._claimed(prefix, arguments))):
                workers.woken = max(workers.woken - 1, 0)
        scope = self._scope(prefix, command) if self._knows_effect else None
        if scope is None:
            self.mark_all(with_locks=not name or name.startswith(BUILT_IN))
            return
        for rounds in (self._turns, self._watches):
            if prefix not in ("", LOCKS):
                rounds.mark_prefix("")
            if prefix in rounds.index:
                self._mark_affected(rounds, prefix, scope, arguments)

    @property
    def _knows_effect(self) -> bool:
        """Whether this member's class tells what the running entry touches. Other code may have run it."""
        entry = self._machine.running
        return entry is None or not entry.data.startswith(EXECUTED_PREFIX) or self._has_same_code(entry.term)

    def _mark_affected(
        self, rounds: Rounds[_Group], prefix: str, scope: TopicsOf, arguments: Sequence[Any]
    ) -> None:
        # Decoding and comparing arguments runs the application's code, which must not stop the batch.
        with suppress(Exception):
            if (affected := scope(self._machines[prefix], arguments)) is not None:
                rounds.mark_topics(prefix, affected)
                return
        rounds.mark_prefix(prefix)

    def mark_all(self, *, with_locks: bool = False) -> None:
        """Have all queries of the application evaluated again."""
        for rounds in (self._turns, self._watches):
            for prefix in rounds.index:
                if with_locks or prefix != LOCKS:
                    rounds.mark_prefix(prefix)

    def _scope(self, prefix: str, method: str) -> TopicsOf | None:
        if (name := prefix + method) not in self._scopes:
            machine = self._machines.get(prefix)
            scope = scope_of(machine, method)
            if method == "expire":  # the expiry of a key, unless the class has a method of this name
                scope = None if hasattr(machine, method) else scope_of(machine, "__oarlock_expire__")
            self._scopes[name] = scope
        return self._scopes[name]

    def _expedite(self) -> None:
        runtime, index, now = self._reads.runtime, self._machine.applied_index, self._loop.time()
        leader, due_index, due = self._expedited
        if runtime.leader_id != leader or index >= due_index or now >= due:
            self._expedited = runtime.leader_id, index + _EXPEDITED_ENTRIES // 2, now + _EXPEDITE_SECONDS
            if runtime.leader_id in runtime.others:
                send(runtime, Waiting(), [runtime.leader_id])

    def _evaluate(self, group: _Group, overdue: bool = False) -> None:
        group.has_items = None
        if not group.waiters:
            group.valid_until = math.inf
            return
        if group.reading is not None:
            group.outdated, group.valid_until = True, math.inf
            return
        try:
            result = group.context.run(self._draft, group.query, clock := QueryClock(self._machine.time))
        except Exception as error:
            group.valid_until = math.inf
            self._fail([group], error)
            return
        self._set_validity(group, clock.valid_until)
        if not isinstance(result, bytes):
            group.reading = self._loop.create_task(self._evaluate_large(group), context=group.context.copy())
            return
        limit = _available(result) if group.rationed else None
        group.has_items = limit != 0
        if limit:
            self._retry_later(group)
            if not overdue:
                limit = max(limit - max(group.woken, self._unapplied_claims(group.queue)), 0)
        self._wake(group, result, limit)

    async def _read_large(self, query: PreparedQuery, writable: asyncio.Event | None = None) -> bytes:
        """Return a result that has to be encoded in slices, or raise `UsageError` if it is too large."""
        timeout = max(self._reads.runtime.limits.request_timeout, _READ_SECONDS)
        return (await self.queries.result_of(query, timeout, writable=writable)).value

    async def _evaluate_large(self, group: _Group) -> None:
        """Finish `_evaluate` for a large or slow result. Later callers may know a newer one."""
        waiters, began = group.waiters.copy(), self._loop.time()
        try:
            result = await self._read_large(group.query)
        except Exception as error:
            self._fail([group], error)
        else:
            current = digest(result)
            for future, known in waiters.items():
                if known != current and not future.done():
                    future.set_result(result)
        waiters.clear()
        await asyncio.sleep(pause_after(self._loop.time() - began))
        group.reading = None
        if group.outdated:
            group.outdated = False
            group.rounds.mark(group)

    def _wake(self, group: _Group, result: bytes, limit: int | None) -> int:
        """Send a query result to at most `limit` callers that have not seen it, and return their number."""
        current = digest(result)
        outdated = (
            future for future, known in group.waiters.items() if known != current and not future.done()
        )
        woken = list(islice(outdated, limit))
        for future in woken:
            future.set_result(result)
        group.woken += len(woken)
        return len(woken)

    # ---- Queue workers

    def _queue(self, prefix: str, arguments: Sequence[Any]) -> str:
        """Identify the queue of a call: by its prefix, followed by its name if it is a named structure."""
        if prefix not in self._named or not arguments:
            return prefix
        name = arguments[0]
        return f"{prefix}{msgspec.msgpack.decode(name) if isinstance(name, msgspec.Raw) else name}"

    def _claimed(self, prefix: str, arguments: Sequence[Any]) -> list[str]:
        """Identify the queues of a claim. The first argument of a consumer's claim is a list of names."""
        if prefix not in self._named or not arguments:
            return [prefix]
        names = msgspec.msgpack.decode(first) if isinstance(first := arguments[0], msgspec.Raw) else first
        return [f"{prefix}{name}" for name in (names if isinstance(names, list) else [names])]

    def _wake_worker(self, prefix: str) -> bool:
        """Wake a worker for an item that is being committed. Return whether a worker was waiting."""
        if (group := self.workers.get(prefix)) is None or not group.waiters:
            return False
        self._retry_later(group)
        return bool(self._wake(group, _ONE_ITEM, 1))

    def _unapplied_claims(self, queue: str) -> int:
        """Count the claims of a queue's items that are in the log, but not applied yet."""
        log, count = self._reads.runtime.raft.log, 0
        first = max(self._machine.applied_index + 1, log.first_index, log.last_index + 1 - _UNAPPLIED_MAX)
        for entry in map(log.entry, range(first, log.last_index + 1)):
            with suppress(*DECODE_ERRORS):
                if (
                    entry.kind is COMMAND
                    and (call := decode_call(entry.data[TAG_BYTES:])).name in self._claims
                ):
                    count += queue in self._claimed(self._claims[call.name], call.arguments)
        return count

    def _retry_later(self, group: _Group) -> None:
        if group.retry is None:
            group.retry = self._loop.call_later(_RATION_SECONDS, self._retry, group)

    def _retry(self, group: _Group) -> None:
        """Wake workers for the items that are still available, in case their claims have failed."""
        group.retry, group.woken = None, 0
        self._evaluate(group, overdue=True)

    # ---- Consumers

    async def _wait_for_queues(
        self, request: QueuesWait, waits: bool, timeout: float, writable: asyncio.Event | None
    ) -> bytes | None:
        """Return the encoded names of the queues that have items: once there are any, or linearizably."""
        reads = self._reads
        if not waits:
            await reads.barrier(timeout)
        while writable is not None and not writable.is_set():
            await writable.wait()
        queues, ready = self._ready_queues(request)
        if not waits and min(self._due, self._machine.extensions.next_expiry) <= reads.time:
            due = min(map(attrgetter("valid_until"), queues), default=math.inf)
            await reads.read_current(partial(has_passed, due), timeout)  # A delay or a lease may have ended.
            queues, ready = self._ready_queues(request)
        if ready or not waits:
            return msgspec.msgpack.encode(ready)
        self._check_room(len(queues) + 1)
        groups = dict.fromkeys(queues, ZERO)
        if request.other:
            other = self._group(reads.methods.prepare_query(request.other, FRAME_BYTES_MAX), False)
            groups[other] = request.known
            other.rounds.mark(other)  # Its result may differ already.
        if not groups:
            raise UsageError("a wait for queues needs at least one")
        if await self._park(groups, timeout) is None:
            return None
        # A worker may be woken for an item that is not committed yet.
        ready = [name for group, name in queues.items() if group.has_items or group.woken]
        return msgspec.msgpack.encode(ready)

    def _ready_queues(self, request: QueuesWait) -> tuple[dict[_Group, str], list[str]]:
        """Return the groups of a consumer's queues with their names, and the names of those with items."""
        if self._stopped:
            raise Stopped(_STOPPED)
        self._reads.check_readable()
        queues, now = self._queue_lists.find(request.names), self._machine.time
        if not self._turns.is_idle or self._due <= now:  # Some groups have yet to be evaluated.
            for group in queues:
                if self._turns.is_marked(group) or group.valid_until <= now:
                    group.has_items = None
        candidates = [group for group in queues if group.has_items is not False]
        for group in candidates:
            if group.has_items is None:
                self._count_items(group)
        return queues, [queues[group] for group in candidates if group.has_items]

    def _count_items(self, group: _Group) -> None:
        result = self._reads.read(group.query.run, clock := QueryClock(self._machine.time))
        group.has_items = not (isinstance(result, bytes) and _available(result) == 0)
        if group.waiters and group.has_items:
            group.rounds.mark(group)  # Their wake-up may depend on the deadline that is replaced here.
        self._set_validity(group, clock.valid_until)

    def _observe_queue(self, name: str) -> _Group:
        call = msgspec.msgpack.encode((_COUNT_ITEMS, (name,)))
        group = self._group(self._reads.methods.prepare_query(call, FRAME_BYTES_MAX), True)
        group.lists += 1
        group.has_items = None
        return group

    def _release_queue(self, group: _Group) -> None:
        group.lists -= 1
        if not (group.waiters or group.lists):
            self._remove(group)

    # ---- Deadlines

    def _set_validity(self, group: _Group, until: float) -> None:
        group.valid_until = until
        if until < self._due:
            self._due = until
            self._set_alarm(until)

    def _set_alarm(self, until: float) -> None:
        if until < self._alarm_at:
            self._alarm.set()

    def _next_tick(self) -> float:
        runtime = self._reads.runtime
        grace = 0.0 if runtime.leader_id == runtime.node_id else _FOLLOWER_SECONDS
        return min(self._due, self._machine.extensions.next_expiry + grace)

    def _evaluate_due(self) -> None:
        now = self._reads.time
        if self._due <= now:
            for group in [each for each in self._groups.values() if each.valid_until <= now]:
                self._evaluate(group)
            self._due = min((each.valid_until for each in self._groups.values()), default=math.inf)


def _available(result: bytes) -> int | None:
    """Decode a query result as a count of available items. Return None if it is not a number."""
    try:
        return min(max(msgspec.msgpack.decode(result, type=int), 0), WAITERS_MAX)
    except DECODE_ERRORS:
        return None
