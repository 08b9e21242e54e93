"""`Waits`: parks callers until the result of a query changes. Watches, locks and queues all wait this way.

A caller passes a query and a digest of the last result that it has seen. The member re-evaluates the query
after each batch of commands that can affect it (`oarlock.batteries.topics`), and when a deadline on which the
result depends has passed. Callers with the same query share one evaluation. Waiting writes nothing to the
log.
"""

from __future__ import annotations

import asyncio
import math
from collections.abc import Awaitable, Callable, Hashable, Iterable, Sequence
from contextlib import suppress
from hashlib import blake2b
from itertools import islice
from typing import TYPE_CHECKING, Any

import msgspec

from oarlock.batteries.topics import affected_by
from oarlock.errors import DECODE_ERRORS, Busy, RequestError, Stopped
from oarlock.library.methods import PreparedQuery
from oarlock.library.peer_messages import send, subscribe
from oarlock.machine.clock import QueryClock
from oarlock.machine.extensions import LOCKS

if TYPE_CHECKING:
    from oarlock.library.frontend import Frontend

WAITERS_MAX = 100_000
"""Limit on the callers that wait on one member."""
_STOPPED = "this member has stopped"
_CHECK_SECONDS = 0.25
"""How often to check whether the member has stopped or halted."""
_TICK_SECONDS = 0.01
"""Minimum interval between log entries that only advance the cluster time, so that expiries are batched."""
_FOLLOWER_SECONDS = 0.5
"""How long a follower waits for the leader to expire keys before it triggers the expiry itself."""
_RATION_SECONDS = 0.1
"""How long a woken caller may take to claim a queue item before the next caller is woken."""
_SLOW_SECONDS, _SLOW_FACTOR = 0.002, 4
"""After a slow round of query evaluations, the member pauses proportionally, so as not to starve commands."""
_EXPEDITED_ENTRIES, _EXPEDITE_SECONDS = 1000, 1.0
"""How many entries one `Waiting` message covers, and how often it is repeated in case it was lost."""


class Waiting(msgspec.Struct, frozen=True, tag="waiting"):
    """Asks the leader to send commit index updates without delay, because callers wait on this follower."""


def digest(encoded: bytes) -> bytes:
    """Return the digest of an encoded result, with which a caller identifies the last result it saw."""
    return blake2b(encoded, digest_size=16).digest()


def time_out(future: asyncio.Future[Any]) -> None:
    """Resolve a future to None, unless it is done."""
    if not future.done():
        future.set_result(None)


class _Group:
    """The callers that wait on the same query, oldest first, each with the digest of its last result."""

    __slots__ = ("prefix", "query", "rationed", "retry", "valid_until", "waiters")

    def __init__(self, query: PreparedQuery, prefix: str, rationed: bool) -> None:
        self.query = query
        self.prefix = prefix
        self.rationed = rationed
        self.waiters: dict[asyncio.Future[bytes | None], bytes] = {}
        self.valid_until = math.inf
        self.retry: asyncio.TimerHandle | None = None


class Waits:
    """The callers that wait on one member. Also proposes the log entries that expire keys and leases."""

    def __init__(self, frontend: Frontend) -> None:
        self._frontend = frontend
        self._machine = frontend.machine
        self._loop = asyncio.get_running_loop()
        machines = frontend.methods.machines.items()
        self._batteries = {name: each for name, each in machines if _is_ours(each)}
        """The built-in batteries, which are self-contained. Other methods may touch the whole state."""
        self._groups: dict[tuple[bytes, bool], _Group] = {}
        self._index: dict[str, dict[Hashable | None, dict[_Group, None]]] = {}
        """The groups of waiting callers, indexed by the prefix of the queried part and by topic."""
        self._count = 0
        self._dirty: dict[_Group, None] = {}
        self._dirty_prefixes: dict[str, None] = {}
        self._scheduled = False
        self._not_before = 0.0
        self._due = math.inf
        """A lower bound on `valid_until` of all groups."""
        self._alarm = asyncio.Event()
        self._alarm_at = 0.0
        self._stopped = False
        self._expedited = (0, 0, 0.0)
        """The recipient of the last `Waiting` message, and the index and time at which to resend it."""
        self._machine.extensions.on_deadline = self._set_alarm
        runtime = frontend.runtime
        subscribe(runtime, Waiting, lambda sender, _: runtime.raft.expedite(sender, _EXPEDITED_ENTRIES))

    def __len__(self) -> int:
        return self._count

    async def wait(
        self,
        call: bytes,
        known: bytes,
        rationed: bool,
        timeout: float,
        after: int = 0,
        drain: Callable[[], Awaitable[None]] | None = None,
    ) -> bytes | None:
        """Return the encoded result of a query once it differs from a known result, or None at the timeout.

        Args:
            known: The `digest` of the known result. b"": return the current result, linearizably.
            rationed: The query returns a number of available items, and only that many callers are woken.
            after: A log index that the caller has seen, perhaps on another member. The query never reads a
                state older than this index.
            drain: Waits until the caller can receive a result.
        """
        frontend = self._frontend
        query = frontend.methods.prepare_query(call)
        if not known or self._machine.applied_index < after:
            await frontend.barrier(timeout)
        if drain is not None:
            await drain()
        if not known:
            return await frontend.read_current(query.run, timeout)
        if self._stopped:
            raise Stopped(_STOPPED)
        result = frontend.read(query.run, clock := QueryClock(self._machine.time))
        if digest(result) != known:
            return result
        if self._count >= WAITERS_MAX:
            raise Busy(f"{WAITERS_MAX:,} callers are already waiting on this member")
        group = self._groups.get((call, rationed)) or self._add(call, query, rationed)
        self._set_validity(group, min(group.valid_until, clock.valid_until))  # others may be due already
        future: asyncio.Future[bytes | None] = self._loop.create_future()
        timer = self._loop.call_later(timeout, time_out, future)
        group.waiters[future] = known
        self._count += 1
        self._expedite()
        try:
            return await future
        finally:
            timer.cancel()
            self._count -= 1
            del group.waiters[future]
            if not group.waiters:
                self._remove(call, group)

    async def run(self) -> None:
        """Advance the cluster time at deadlines; fail waiters if the member stops. Runs until cancelled."""
        frontend, runtime = self._frontend, self._frontend.runtime
        try:
            while not (runtime.failed.done() or runtime.removed.done()):
                seconds = min(max(self._next_tick() - frontend.time, _TICK_SECONDS), _CHECK_SECONDS)
                self._alarm_at = frontend.time + seconds
                self._alarm.clear()
                with suppress(TimeoutError):
                    async with asyncio.timeout(seconds):
                        await self._alarm.wait()
                try:
                    frontend.check_readable()
                except RequestError as error:
                    self._fail(self._groups.values(), error)
                    continue
                if self._count:
                    self._expedite()
                self._evaluate_due()  # first, because most deadlines have been extended in the meantime
                if self._next_tick() <= frontend.time:
                    with suppress(RequestError):
                        await frontend.tick(_CHECK_SECONDS)
                    self._evaluate_due()
        finally:
            self._stopped = True
            self._fail(self._groups.values(), Stopped(_STOPPED))

    # ---- Groups

    def _add(self, call: bytes, query: PreparedQuery, rationed: bool) -> _Group:
        group = _Group(query, query.prefix if query.prefix in self._batteries else "", rationed)
        self._groups[call, rationed] = group
        self._index.setdefault(group.prefix, {}).setdefault(query.topic, {})[group] = None
        self._machine.on_change = self._on_change
        return group

    def _remove(self, call: bytes, group: _Group) -> None:
        del self._groups[call, group.rationed]
        if group.retry is not None:
            group.retry.cancel()
        topics = self._index[group.prefix]
        del topics[group.query.topic][group]
        if not topics[group.query.topic]:
            del topics[group.query.topic]
        if not topics:
            del self._index[group.prefix]
        if not self._groups:
            self._machine.on_change = None  # commands cost nothing extra while nobody waits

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
        if not name or prefix not in self._batteries:
            self._dirty_prefixes.update((each, None) for each in self._index if each != LOCKS or not name)
        else:
            if prefix not in ("", LOCKS) and "" in self._index:
                self._dirty_prefixes[""] = None
            if (topics := self._index.get(prefix)) is not None:
                affected = affected_by(self._batteries[prefix], command, arguments)
                if affected is None:
                    self._dirty_prefixes[prefix] = None
                for topic in () if affected is None else (None, *affected):
                    self._dirty.update(topics.get(topic, ()))
        if self._dirty or self._dirty_prefixes:
            self._schedule()

    def _expedite(self) -> None:
        runtime, index, now = self._frontend.runtime, self._machine.applied_index, self._loop.time()
        leader, due_index, due = self._expedited
        if runtime.leader_id != leader or index >= due_index or now >= due:
            self._expedited = runtime.leader_id, index + _EXPEDITED_ENTRIES // 2, now + _EXPEDITE_SECONDS
            if runtime.leader_id in runtime.others:
                send(runtime, Waiting(), [runtime.leader_id])

    def _schedule(self) -> None:
        if not self._scheduled:
            self._scheduled = True
            if self._loop.time() < self._not_before:
                self._loop.call_at(self._not_before, self._evaluate_dirty)
            else:
                self._loop.call_soon(self._evaluate_dirty)

    def _evaluate_dirty(self) -> None:
        groups, self._dirty, self._scheduled = self._dirty, {}, False
        for prefix in self._dirty_prefixes:
            for each in self._index.get(prefix, {}).values():
                groups.update(each)
        self._dirty_prefixes.clear()
        began = self._loop.time()
        for group in groups:
            self._evaluate(group)
        if (seconds := self._loop.time() - began) > _SLOW_SECONDS:
            self._not_before = began + seconds + min(_SLOW_FACTOR * seconds, _CHECK_SECONDS)

    def _evaluate(self, group: _Group) -> None:
        if not group.waiters:
            return
        try:
            result = self._frontend.read(group.query.run, clock := QueryClock(self._machine.time))
        except Exception as error:
            group.valid_until = math.inf
            self._fail([group], error)
            return
        self._set_validity(group, clock.valid_until)
        current, limit = digest(result), None
        if group.rationed:
            limit = _available(result)
            if limit != 0 and group.retry is None:
                group.retry = self._loop.call_later(_RATION_SECONDS, self._retry, group)
        outdated = (
            future for future, known in group.waiters.items() if known != current and not future.done()
        )
        for future in islice(outdated, limit):
            future.set_result(result)

    def _retry(self, group: _Group) -> None:
        group.retry = None
        self._evaluate(group)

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
        runtime = self._frontend.runtime
        grace = 0.0 if runtime.leader_id == runtime.node_id else _FOLLOWER_SECONDS
        return min(self._due, self._machine.extensions.next_expiry + grace)

    def _evaluate_due(self) -> None:
        now = self._frontend.time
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


def _is_ours(machine: object) -> bool:
    """Whether a machine is an unmodified battery, or the built-in lock table."""
    return type(machine).__module__.startswith(("oarlock.batteries.", "oarlock.machine.lock_table"))
