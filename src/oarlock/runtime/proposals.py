"""Replicates commands: sends them to the leader, and returns their results to the callers.

The states of a proposal::

    QUEUED ──▶ SENT in term t ──▶ applied here: the caller gets the result
      ▲            │
      └────────────┘  refused by the receiver, or an entry of a term after t is applied here first
                      (the proposal is then sent again, in a later term)

Each proposal has a tag: a random number that identifies the process, and a sequence number. By this tag, the
process recognizes its own proposals when it applies the log.

The receiver appends a proposal only in the term in which it was sent, and the terms in the log never
decrease. So if an entry of a later term is applied before the proposal, the proposal is not in the log, and
can safely be sent again. The outcome remains unknown if the caller's time runs out while the proposal is
SENT, or if this member gets a snapshot in place of entries that may include the proposal.

Proposals that are made together form a *group*, which passes through these states as a whole. So a busy
member keeps its books once per group, and not once per command. The commands of a group follow each other in
the log. If only the first ones are applied, the group is split.
"""

from __future__ import annotations

import asyncio
import math
import struct
from collections import deque
from collections.abc import Callable, Sequence
from functools import partial
from typing import Any

import msgspec

from oarlock.errors import Busy, NotLeader, OutcomeUnknown, RequestTimeout, Stopped, UsageError
from oarlock.machine import Command
from oarlock.raft import Entry, Raft
from oarlock.raft.types import COMMAND, NOBODY, Term
from oarlock.runtime.deadlines import Expiry, report

OnDone = Callable[[Any, BaseException | None], None]
Ours = dict[int, bytes]
"""The tags of this process's groups in a batch, by the positions of their first commands."""

_TAG = struct.Struct(">QQ")
TAG_BYTES = _TAG.size
_QUEUED: Term = 0
ANY: Term = 0
"""A proposal that may be appended in any term."""
_BATCHES_MAX = 1024
"""Number of forwarded batches that are remembered. If an older one is refused, its callers time out."""


def settle(future: asyncio.Future[Any], result: Any, error: BaseException | None) -> None:
    """Pass a request's outcome to the coroutine that waits for it, unless it was cancelled."""
    if future.done():
        return
    if error is None:
        future.set_result(result)
    else:
        future.set_exception(error)


class _Group(msgspec.Struct, gc=False):  # its deadline or `Proposals.close` ends any cycle
    """Proposals that share their state and their limits. The first one's tag is the tag of the group."""

    commands: list[bytes]
    """Each one after its tag."""
    callers: list[OnDone]
    requests: list[Any]
    timeout: float
    deadline: float
    only_in: Term = ANY
    """The only term in which it may be appended."""
    sent_in: Term = _QUEUED
    batch: int = 0
    """The latest batch in which it was forwarded; 0 if this member appended it as the leader."""

    def tag(self, place: int) -> bytes:
        return self.commands[place][:TAG_BYTES]

    def split(self, count: int) -> _Group:
        """Keep the first `count` proposals, and return the others as a group in the same state."""
        rest = msgspec.structs.replace(
            self, commands=self.commands[count:], callers=self.callers[count:], requests=self.requests[count:]
        )
        del self.commands[count:], self.callers[count:], self.requests[count:]
        return rest


class Proposals:
    """The commands of one member's callers that have no result yet.

    Args:
        origin: 64 random bits, which distinguish this process from all others that propose commands.
        first_batch: number of the first batch that is sent to the leader. It has to be random, so that after
            a restart, refusals of old batches do not match new ones.
        count_max: number of proposals that may wait; above it, `add` raises `Busy`.
        bytes_max: total size of the proposals that may wait.
        batch_bytes_max: size of the commands that are sent to the leader in one message.
    """

    def __init__(
        self, origin: int, first_batch: int, *, count_max: int, bytes_max: int, batch_bytes_max: int
    ) -> None:
        self._origin = origin
        self._count_max = count_max
        self._bytes_max = bytes_max
        self._batch_bytes_max = batch_bytes_max
        self._number = 0
        self._count = 0
        self._bytes = 0
        self.failed = 0
        """Number of proposals that failed or whose outcome is unknown."""
        self._waiting: dict[bytes, _Group] = {}
        """All unanswered groups by tag."""
        self._queue: deque[bytes] = deque()
        """Tags of QUEUED groups. Some may have been answered meanwhile."""
        self._open: _Group | None = None
        """The newest group, until `_seal`. The proposals that have joined it are not tagged or counted."""
        self._open_bytes = self._open_count_max = 0
        """The bytes that may still join that group, and the number of proposals that it may have."""
        self._batch = first_batch
        self._batches: dict[int, tuple[bytes, ...]] = {}
        """The groups in each forwarded batch, in case it is refused."""
        self._applied_term: Term = 0
        self._refused_in: Term = 0
        """The latest term in which a batch was refused. Its leader has stepped down, and nobody else can lead
        that term, so nothing is sent before the next one."""
        self._expiry = Expiry(self._expire)

    def __len__(self) -> int:
        return self._count + (0 if self._open is None else len(self._open.commands) - 1)

    @property
    def queued(self) -> bool:
        return bool(self._queue)

    def add(
        self, data: bytes, on_done: OnDone, request: Any, timeout: float, now: float, only_in: Term = ANY
    ) -> None:
        """Queue a proposal, as the first of a new group. `on_done` is called exactly once, later.

        Args:
            only_in: a term in which this member leads. In a later one, the proposal fails with `NotLeader`.

        Raises:
            Busy: too many proposals wait already. Nothing was done.
            UsageError: the command is too large.
        """
        self._seal()
        size = len(data) + TAG_BYTES
        if size > self._batch_bytes_max:
            limit = self._batch_bytes_max - _TAG.size
            raise UsageError(f"the command has {len(data)} bytes; the limit is {limit}")
        if self._count >= self._count_max or self._bytes + size > self._bytes_max:
            raise Busy(f"{self._count} commands with {self._bytes} bytes wait already: retry later")
        self._open_bytes = min(self._batch_bytes_max, self._bytes_max - self._bytes) - size
        self._open_count_max = self._count_max - self._count
        self._number += 1
        self._count += 1
        self._bytes += size
        deadline = now + timeout
        tag = _TAG.pack(self._origin, self._number)
        self._open = self._waiting[tag] = _Group(
            [tag + data], [on_done], [request], timeout, deadline, only_in
        )
        self._queue.append(tag)
        if deadline < self._expiry.due:
            self._expiry.watch(deadline)

    def join(self, data: bytes, on_done: OnDone, request: Any, timeout: float, only_in: Term) -> bool:
        """Queue a proposal in the group of the last `add`, if that is possible. Return whether it was."""
        group = self._open
        if group is None or timeout != group.timeout or only_in != group.only_in:
            return False
        left = self._open_bytes - TAG_BYTES - len(data)
        if left < 0 or len(group.commands) >= self._open_count_max:
            return False
        self._open_bytes = left
        group.commands.append(data)
        group.callers.append(on_done)
        group.requests.append(request)
        return True

    def _seal(self) -> None:
        """Let no more proposals join the open group. Tag and count those that have joined it."""
        group, self._open = self._open, None
        if group is None or len(group.commands) == 1:
            return
        pack, origin = _TAG.pack, self._origin
        numbered = enumerate(group.commands[1:], self._number + 1)
        group.commands[1:] = joined = [pack(origin, number) + data for number, data in numbered]
        self._number += len(joined)
        self._count += len(joined)
        self._bytes += sum(map(len, joined))
        group.deadline = asyncio.get_running_loop().time() + group.timeout  # so the last one gets its time

    def send(self, raft: Raft, now: float) -> None:
        """Append what is queued if this member leads, or forward it to the leader if one is known."""
        self._seal()
        while self._queue and raft.leader_id != NOBODY and raft.term > self._refused_in:
            groups, commands = self._next_batch(raft.term)
            if not groups:
                return
            batch = 0
            try:
                if raft.leader_id == raft.id:
                    raft.propose(commands, now)
                else:
                    self._batch += 1
                    batch = self._batch
                    raft.forward(batch, commands, now)
                    self._remember_batch(batch, tuple(groups))
            except NotLeader:
                self._queue.extendleft(reversed(groups))
                return
            except Busy as busy:
                for tag in groups:
                    self._fail(tag, partial(Busy, str(busy)))
                continue
            for group in groups.values():
                group.sent_in, group.batch = raft.term, batch

    def refused(self, batch: int, busy: bool) -> None:
        """Handle the leader's refusal of a forwarded batch, which was certainly not appended."""
        for tag in reversed(self._batches.pop(batch, ())):
            group = self._waiting.get(tag)
            if group is None or group.sent_in == _QUEUED or group.batch != batch:
                continue  # it was answered or sent again meanwhile, so this refusal no longer matters
            if busy:
                self._fail(tag, partial(Busy, "the leader has too many uncommitted entries: retry later"))
            else:
                self._refused_in = max(self._refused_in, group.sent_in)
                group.sent_in = _QUEUED
                self._queue.appendleft(tag)

    def commands(self, entries: Sequence[Entry]) -> tuple[list[Command], Ours]:
        """Return the commands among committed entries. Those of this process get their request object."""
        entries = [entry for entry in entries if entry.kind is COMMAND]
        requests: list[Any] = [None] * len(entries)
        ours: Ours = {}
        place = 0
        while self._waiting and place < len(entries):
            tag = entries[place].data[:TAG_BYTES]
            group = self._waiting.get(tag)
            if group is None:
                place += 1
                continue
            # The rest of the group may be committed later, or a new leader has replaced it.
            count = min(len(group.commands), len(entries) - place)
            while count > 1 and not entries[place + count - 1].data.startswith(group.tag(count - 1)):
                count -= 1
            if count < len(group.commands):
                rest = group.split(count)
                self._waiting[rest.tag(0)] = rest
            requests[place : place + count] = group.requests
            ours[place] = tag
            place += count
        commands = [
            Command(entry.index, entry.term, entry.data[TAG_BYTES:], request, entry.time)
            for entry, request in zip(entries, requests, strict=True)
        ]
        return commands, ours

    def applied(self, ours: Ours, results: Sequence[Any], term: Term) -> None:
        """Answer the callers, because committed entries up to one of `term` were applied.

        Args:
            ours: what `commands` returned with them.
            results: the result of each command.
        """
        for place, tag in ours.items():
            if (group := self._waiting.get(tag)) is not None:
                self._finish(tag, results[place : place + len(group.commands)])
        if term > self._applied_term:
            self._lost_before(term)

    def skipped(self, term: Term) -> None:
        """Answer callers whose outcome is unknown, because a snapshot up to an entry of `term` was installed.

        Whatever was sent in that term or before may be among the entries that the snapshot replaces. Sending
        it again could apply it twice.
        """
        self._applied_term = max(self._applied_term, term)
        for tag, group in list(self._waiting.items()):
            if _QUEUED < group.sent_in <= term:
                self._fail(tag, partial(OutcomeUnknown, "a snapshot may include the command"))

    def close(self) -> None:
        """Answer all callers, because the replica is stopping."""
        self._seal()
        self._expiry.close()
        for tag, group in list(self._waiting.items()):
            sent = group.sent_in != _QUEUED
            self._fail(tag, partial(Stopped, "the replica is stopping", outcome_unknown=sent))

    def _lost_before(self, term: Term) -> None:
        """Queue again, in order, what was sent before `term` and not applied: it never will be."""
        self._applied_term = term
        lost = [tag for tag, group in self._waiting.items() if 0 < group.sent_in < term]
        for tag in sorted(lost, reverse=True):
            self._waiting[tag].sent_in = _QUEUED
            self._queue.appendleft(tag)

    def _next_batch(self, term: Term) -> tuple[dict[bytes, _Group], list[bytes]]:
        """Take groups from the queue. Return them by tag, and all their commands."""
        groups: dict[bytes, _Group] = {}
        commands: list[bytes] = []
        size = 0
        while self._queue:
            tag = self._queue.popleft()
            group = self._waiting.get(tag)
            if group is None:
                continue  # it was answered meanwhile
            if group is self._open:  # a caller that was answered during `send` has added it
                self._seal()
            if group.only_in != ANY and group.only_in != term:
                self._fail(tag, NotLeader)
                continue
            size += sum(map(len, group.commands))
            if size > self._batch_bytes_max and groups:
                self._queue.appendleft(tag)
                break
            groups[tag] = group
            commands += group.commands
        return groups, commands

    def _remember_batch(self, batch: int, tags: tuple[bytes, ...]) -> None:
        self._batches[batch] = tags
        # Refusals arrive soon or never, so the oldest batches are dropped once all their groups are answered.
        # A batch whose callers have long timeouts must not keep all later ones, so their number is limited.
        while self._batches:
            oldest = next(iter(self._batches))
            unanswered = any(tag in self._waiting for tag in self._batches[oldest])
            if unanswered and len(self._batches) <= _BATCHES_MAX:
                break
            del self._batches[oldest]

    def _expire(self, now: float) -> float:
        self._seal()
        earliest = math.inf
        for tag, group in list(self._waiting.items()):
            if group.deadline <= now:
                sent = group.sent_in != _QUEUED
                self._fail(tag, partial(RequestTimeout, group.timeout, outcome_unknown=sent))
            else:
                earliest = min(earliest, group.deadline)
        # Without a leader, `send` does not remove them.
        self._queue = deque(tag for tag in self._queue if tag in self._waiting)
        return earliest

    def _fail(self, tag: bytes, error: Callable[[], BaseException]) -> None:
        """Give each caller in a group an exception of its own, because raising one changes it."""
        if (group := self._waiting.get(tag)) is not None:
            self._finish(tag, [error() for _ in group.callers])

    def _finish(self, tag: bytes, outcomes: Sequence[Any]) -> None:
        """Remove a group, and give each of its callers a result or an exception."""
        group = self._waiting.pop(tag)
        self._count -= len(group.commands)
        self._bytes -= sum(map(len, group.commands))
        for on_done, outcome in zip(group.callers, outcomes, strict=True):
            try:
                if isinstance(outcome, BaseException):
                    self.failed += 1
                    on_done(None, outcome)
                else:
                    on_done(outcome, None)
            except Exception as raised:
                report(raised)
