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
"""

from __future__ import annotations

import asyncio
import math
import struct
from collections import deque
from collections.abc import Callable, Sequence
from typing import Any

import msgspec

from oarlock.errors import Busy, NotLeader, OutcomeUnknown, RequestTimeout, Stopped, UsageError
from oarlock.machine import Command
from oarlock.raft import Entry, Raft
from oarlock.raft.types import COMMAND, NOBODY, Term
from oarlock.runtime.deadlines import Expiry, report

OnDone = Callable[[Any, BaseException | None], None]
Ours = dict[int, bytes]
"""The tags of this process's commands in a batch, by their positions."""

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


class _Proposal(msgspec.Struct, gc=False):  # its deadline or `Proposals.close` ends any cycle
    data: bytes
    """The command, after its tag."""
    on_done: OnDone
    request: Any
    timeout: float
    deadline: float
    only_in: Term = ANY
    """The only term in which it may be appended."""
    sent_in: Term = _QUEUED
    batch: int = 0
    """The latest batch in which it was forwarded; 0 if this member appended it as the leader."""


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
        self._bytes = 0
        self.failed = 0
        """Number of proposals that failed or whose outcome is unknown."""
        self._waiting: dict[bytes, _Proposal] = {}
        """All unanswered proposals by tag, the oldest first."""
        self._queue: deque[bytes] = deque()
        """Tags of QUEUED proposals. Some may have been answered meanwhile."""
        self._batch = first_batch
        self._batches: dict[int, tuple[bytes, ...]] = {}
        """The proposals in each forwarded batch, in case it is refused."""
        self._applied_term: Term = 0
        self._refused_in: Term = 0
        """The latest term in which a batch was refused. Its leader has stepped down, and nobody else can lead
        that term, so nothing is sent before the next one."""
        self._expiry = Expiry(self._expire)

    def __len__(self) -> int:
        return len(self._waiting)

    @property
    def queued(self) -> bool:
        return bool(self._queue)

    def add(
        self, data: bytes, on_done: OnDone, request: Any, timeout: float, now: float, only_in: Term = ANY
    ) -> None:
        """Queue a proposal. `on_done` is called exactly once, later.

        Args:
            only_in: a term in which this member leads. In a later one, the proposal fails with `NotLeader`.

        Raises:
            Busy: too many proposals wait already. Nothing was done.
            UsageError: the command is too large.
        """
        size = len(data) + TAG_BYTES
        if size > self._batch_bytes_max:
            limit = self._batch_bytes_max - _TAG.size
            raise UsageError(f"the command has {len(data)} bytes; the limit is {limit}")
        if len(self._waiting) >= self._count_max or self._bytes + size > self._bytes_max:
            raise Busy(f"{len(self._waiting)} commands with {self._bytes} bytes wait already: retry later")
        self._number += 1
        deadline = now + timeout
        tag = _TAG.pack(self._origin, self._number)
        self._waiting[tag] = _Proposal(tag + data, on_done, request, timeout, deadline, only_in)
        self._bytes += size
        self._queue.append(tag)
        if deadline < self._expiry.due:
            self._expiry.watch(deadline)

    def send(self, raft: Raft, now: float) -> None:
        """Append what is queued if this member leads, or forward it to the leader if one is known."""
        while self._queue and raft.leader_id != NOBODY and raft.term > self._refused_in:
            tags, proposals = self._next_batch(raft.term)
            if not tags:
                return
            batch, commands = 0, [proposal.data for proposal in proposals]
            try:
                if raft.leader_id == raft.id:
                    raft.propose(commands, now)
                else:
                    self._batch += 1
                    batch = self._batch
                    raft.forward(batch, commands, now)
                    self._remember_batch(batch, tuple(tags))
            except NotLeader:
                self._queue.extendleft(reversed(tags))
                return
            except Busy as busy:
                for tag in tags:
                    self._finish(tag, None, busy)
                continue
            for proposal in proposals:
                proposal.sent_in = raft.term
                proposal.batch = batch

    def refused(self, batch: int, busy: bool) -> None:
        """Handle the leader's refusal of a forwarded batch, which was certainly not appended."""
        for tag in reversed(self._batches.pop(batch, ())):
            proposal = self._waiting.get(tag)
            if proposal is None or proposal.sent_in == _QUEUED or proposal.batch != batch:
                continue  # it was answered or sent again meanwhile, so this refusal no longer matters
            if busy:
                self._finish(tag, None, Busy("the leader has too many uncommitted entries: retry later"))
            else:
                self._refused_in = max(self._refused_in, proposal.sent_in)
                proposal.sent_in = _QUEUED
                self._queue.appendleft(tag)

    def commands(self, entries: Sequence[Entry]) -> tuple[list[Command], Ours]:
        """Return the commands among committed entries. Those of this process get their request object."""
        waiting = self._waiting
        commands: list[Command] = []
        ours: Ours = {}
        for entry in entries:
            if entry.kind is not COMMAND:
                continue
            data = entry.data
            request = None
            if waiting and (proposal := waiting.get(tag := data[:TAG_BYTES])) is not None:
                request = proposal.request
                ours[len(commands)] = tag
            commands.append(Command(entry.index, entry.term, data[TAG_BYTES:], request, entry.time))
        return commands, ours

    def applied(self, ours: Ours, results: Sequence[Any], term: Term) -> None:
        """Answer the callers, because committed entries up to one of `term` were applied.

        Args:
            ours: what `commands` returned with them.
            results: the result of each command.
        """
        for place, tag in ours.items():
            result = results[place]
            if isinstance(result, BaseException):
                self._finish(tag, None, result)
            else:
                self._finish(tag, result, None)
        if term > self._applied_term:
            self._lost_before(term)

    def skipped(self, term: Term) -> None:
        """Answer callers whose outcome is unknown, because a snapshot up to an entry of `term` was installed.

        Whatever was sent in that term or before may be among the entries that the snapshot replaces. Sending
        it again could apply it twice.
        """
        self._applied_term = max(self._applied_term, term)
        for tag, proposal in list(self._waiting.items()):
            if _QUEUED < proposal.sent_in <= term:
                self._finish(tag, None, OutcomeUnknown("a snapshot may include the command"))

    def close(self) -> None:
        """Answer all callers, because the replica is stopping."""
        self._expiry.close()
        for tag, proposal in list(self._waiting.items()):
            sent = proposal.sent_in != _QUEUED
            self._finish(tag, None, Stopped("the replica is stopping", outcome_unknown=sent))

    def _lost_before(self, term: Term) -> None:
        """Queue again, in order, what was sent before `term` and not applied: it never will be."""
        self._applied_term = term
        lost = [tag for tag, proposal in self._waiting.items() if 0 < proposal.sent_in < term]
        for tag in reversed(lost):
            self._waiting[tag].sent_in = _QUEUED
            self._queue.appendleft(tag)

    def _next_batch(self, term: Term) -> tuple[list[bytes], list[_Proposal]]:
        tags: list[bytes] = []
        proposals: list[_Proposal] = []
        size = 0
        while self._queue:
            tag = self._queue.popleft()
            proposal = self._waiting.get(tag)
            if proposal is None:
                continue  # it was answered meanwhile
            if proposal.only_in != ANY and proposal.only_in != term:
                self._finish(tag, None, NotLeader())
                continue
            size += len(proposal.data)
            if size > self._batch_bytes_max and tags:
                self._queue.appendleft(tag)
                break
            tags.append(tag)
            proposals.append(proposal)
        return tags, proposals

    def _remember_batch(self, batch: int, tags: tuple[bytes, ...]) -> None:
        self._batches[batch] = tags
        # Refusals arrive soon or never, so the oldest batches are dropped once all their proposals are
        # answered. A batch whose callers have long timeouts must not keep all later ones, so their number is
        # limited.
        while self._batches:
            oldest = next(iter(self._batches))
            unanswered = any(tag in self._waiting for tag in self._batches[oldest])
            if unanswered and len(self._batches) <= _BATCHES_MAX:
                break
            del self._batches[oldest]

    def _expire(self, now: float) -> float:
        earliest = math.inf
        for tag, proposal in list(self._waiting.items()):
            if proposal.deadline <= now:
                sent = proposal.sent_in != _QUEUED
                self._finish(tag, None, RequestTimeout(proposal.timeout, outcome_unknown=sent))
            else:
                earliest = min(earliest, proposal.deadline)
        # Without a leader, `send` does not remove them.
        self._queue = deque(tag for tag in self._queue if tag in self._waiting)
        return earliest

    def _finish(self, tag: bytes, result: Any, error: BaseException | None) -> None:
        proposal = self._waiting.pop(tag, None)
        if proposal is not None:
            self._bytes -= len(proposal.data)
            if error is not None:
                self.failed += 1
            try:
                proposal.on_done(result, error)
            except Exception as raised:
                report(raised)
