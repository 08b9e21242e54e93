"""Replicates commands: sends them to the leader, and returns their results to the callers.

The states of a proposal::

    QUEUED ──▶ SENT in term t ──▶ applied here: the caller gets the result
      ▲            │
      └────────────┘  rejected by the receiver, or an entry of a term after t is applied here first
                      (the proposal is then sent again, in a later term)

Each proposal has a tag: a random number that identifies the process, and a sequence number. The tag lets the
process recognize its own proposals when it applies the log.

The leader appends a proposal only in the term in which the proposal was sent, and the terms in the log never
decrease. If an entry of a later term is applied before the proposal, the proposal can never be committed, so
it is safe to send it again. The outcome of a proposal is unknown if the caller times out after the proposal
was sent. The outcome is also unknown if this member installs a snapshot that may include the proposal.

A proposal that is lost for the second time waits before it is sent again, and later ones pass it: see
`oarlock.lost_commands`. A leadership transfer is only a loss for a command that a stop interrupts.

Consecutive proposals with the same timeout form a group (a *bundle*), which grows until it is sent or reaches
the batch size limit. All proposals in a group are queued, sent and completed together, which saves
bookkeeping under load. The commands in a group of proposals get consecutive log indexes. If only the first
few commands of a group are applied, the group is split in two.
"""

import asyncio
import math
import struct
from collections import deque
from collections.abc import Callable, Sequence
from functools import partial
from itertools import groupby
from typing import Any

import msgspec

from oarlock.errors import (
    Busy,
    InvariantViolated,
    NotLeader,
    OutcomeUnknown,
    RequestTimeout,
    Stopped,
    UsageError,
    invariant,
)
from oarlock.lost_commands import lost_error, pause_after
from oarlock.machine.ports import Command
from oarlock.raft import Entry, Raft
from oarlock.raft.types import COMMAND, NOBODY, Term
from oarlock.runtime.deadlines import DeadlineTimer, report
from oarlock.slots import Slotted

OnDone = Callable[[Any, BaseException | None], None]
OnFinished = Callable[[list[bytes], list[Any], Sequence[Any], bool, float], None]
"""Gets a group of proposals that has ended.

The arguments are its tagged commands, their requests, their outcomes, whether one of these is an exception,
and when the group began.
"""
Ours = dict[int, bytes]
"""Locates this member's own proposals in a committed batch.

Each key is the position at which a group of proposals starts, and the value is the tag of the group's
first proposal.
"""

_TAG = struct.Struct(">QQ")
TAG_BYTES = _TAG.size
_UNTAGGED = slice(TAG_BYTES, None)
_QUEUED: Term = 0
ANY: Term = 0
"""The value of `only_in` for a proposal that may be appended in any term."""
_BATCHES_MAX = 1024
"""Number of forwarded batches of proposals that are tracked, in case the leader rejects one.

If the leader rejects a batch that is no longer tracked, the callers time out.
"""
_GRACE_CHECK_SECONDS = 0.25
"""Interval at which overdue proposals are checked again, because their grace may end at any time."""


def settle(future: asyncio.Future[Any], result: Any, error: BaseException | None) -> None:
    """Pass a request's outcome to the coroutine that waits for it, unless it was cancelled."""
    if future.done():
        return
    if error is None:
        future.set_result(result)
    else:
        # The traceback so far leads to frames that hold the future, which would close a reference cycle.
        future.set_exception(error.with_traceback(None))


class _ProposalBundle(msgspec.Struct, gc=False):  # its deadline or `Proposals.close` ends any cycle
    """A group of proposals that are sent together and share a deadline.

    The group is identified by the tag of its first proposal.
    """

    commands: list[bytes]
    """The commands, each prefixed with its tag (a unique proposal ID)."""
    callers: list[OnDone]
    requests: list[Any]
    timeout: float
    deadline: float
    only_in: Term = ANY
    """The only term in which these proposals may be appended."""
    is_urgent: bool = False
    began: float = 0.0
    """When the first proposal was added, on `Proposals.clock`."""
    sent_in: Term = _QUEUED
    batch: int = 0
    """The number of the last `Propose` that carried these proposals; 0 if they were appended locally."""
    losses: int = 0
    """How often these proposals were lost in a change of leader that they may have caused."""
    resumes_at: float = math.inf
    """When they are queued again, if they pause after a loss."""

    def tag(self, place: int) -> bytes:
        return self.commands[place][:TAG_BYTES]

    def split(self, count: int) -> _ProposalBundle:
        """Keep the first `count` proposals, and return the rest as a new group in the same state."""
        rest = msgspec.structs.replace(
            self, commands=self.commands[count:], callers=self.callers[count:], requests=self.requests[count:]
        )
        del self.commands[count:], self.callers[count:], self.requests[count:]
        return rest


class Proposals(metaclass=Slotted):
    """The pending commands of one member's callers.

    `ReadyLoop._propose` calls `send`. Once the entries are committed, `Applier` calls `commands`, and then
    `applied` with their results. `Runtime.__init__` passes all of the callbacks.

    Args:
        origin: 64 random bits, which distinguish this process from all others that propose commands.
        first_batch: number of the first batch that is sent to the leader. The number must be random, so that
            rejections of batches from before a restart do not match new ones.
        count_max: maximum number of pending proposals, above which `add` raises `Busy`.
        bytes_max: maximum total size of pending proposals.
        batch_bytes_max: maximum size of the commands that are sent to the leader in one message.
        grace: returns for how many seconds a proposal that was sent may currently outlast its timeout.
        on_overdue: gets the request of each proposal that times out after it was sent, and the term in which
            it was sent. It is called before the proposal's callback.
        keeps_order: whether the commands are a program's own. They then wait for those of an earlier term,
            which may have to be sent again, and pause if they are lost repeatedly.
        is_left_to_caller: returns whether a request that was lost so often fails, for its session to repeat.
        ended_with_transfer: returns whether the leader of a term is known to have transferred its leadership.
        was_interrupted: returns whether the leader of a term was running a command when it began to stop.
        is_urgent: selects the commands that a leader may let overtake. They share no message with the others.
        explain: returns why proposals time out, or "".
        wake: called when proposals are queued after a pause.
    """

    def __init__(
        self,
        origin: int,
        first_batch: int,
        *,
        count_max: int,
        bytes_max: int,
        batch_bytes_max: int,
        grace: Callable[[], float] = lambda: 0.0,
        on_overdue: Callable[[Any, Term], None] = lambda request, term: None,
        keeps_order: bool = False,
        is_left_to_caller: Callable[[Any, int], bool] = lambda request, losses: False,
        ended_with_transfer: Callable[[Term], bool] = lambda term: False,
        was_interrupted: Callable[[Term, bytes], bool] = lambda term, command: False,
        is_urgent: Callable[[bytes], bool] | None = None,
        explain: Callable[[], str] = lambda: "",
        wake: Callable[[], None] = lambda: None,
    ) -> None:
        self._is_left_to_caller, self._explain, self._wake = is_left_to_caller, explain, wake
        self._keeps_order = keeps_order
        self._ended_with_transfer, self._was_interrupted = ended_with_transfer, was_interrupted
        self._ordered_in: Term = 0
        self._grace = grace
        self._on_overdue = on_overdue
        self._origin = origin
        self._count_max = count_max
        self._bytes_max = bytes_max
        self._batch_bytes_max = batch_bytes_max
        self._number = 0
        self._is_urgent = is_urgent
        self._on_finished: OnFinished | None = None
        self._clock: Callable[[], float] | None = None
        self.count = 0
        """The number of pending proposals."""
        self.size = 0
        """The total size of the pending proposals in bytes."""
        self.awaited = 0
        """Number of pending proposals for which the next batch waits, or 0: see `Gathering`."""
        self.failed = 0
        """Number of proposals that failed or whose outcome is unknown."""
        self._waiting: dict[bytes, _ProposalBundle] = {}
        """All pending groups of proposals, keyed by the tag of their first proposal."""
        self.queued: deque[bytes] = deque()
        """The groups of proposals that are waiting to be sent, each given as its first tag.

        The queue may still contain groups that have already completed.
        """
        self._open: _ProposalBundle | None = None
        """The newest group of proposals, if more proposals can still be added to it."""
        self._open_capacity = 0
        """Number of bytes that can still be added to the newest group of proposals."""
        self._batch = first_batch
        self._batches: dict[int, tuple[bytes, ...]] = {}
        """The groups of proposals in each batch forwarded to the leader, in case the batch is rejected."""
        self._applied_term: Term = 0
        self._refused_in: Term = 0
        """The latest term in which a batch was rejected. A rejection means that the term's leader has stepped
        down, so nothing is sent until the next term."""
        self._expiry = DeadlineTimer(self._expire)

    def observe(self, on_finished: OnFinished, clock: Callable[[], float]) -> None:
        """Report each group of proposals that ends from now on. `clock` tells when a group begins."""
        self._on_finished, self._clock = on_finished, clock

    def add(
        self, data: bytes, on_done: OnDone, request: Any, timeout: float, now: float, only_in: Term = ANY
    ) -> None:
        """Queue a proposal, as the first of a new group of proposals that are sent together.

        `on_done` is called exactly once, after this method has returned.

        Args:
            only_in: restricts the proposal to one term, in which this member is the leader. In any later
                term, the proposal fails with `NotLeader`.

        Raises:
            Busy: too many proposals are pending. Nothing was queued.
            UsageError: the command is too large.
        """
        if self._open is not None:
            self._seal()
        size = len(data) + TAG_BYTES
        if size > self._batch_bytes_max:
            limit = self._batch_bytes_max - _TAG.size
            raise UsageError(f"the command has {len(data)} bytes; the limit is {limit}")
        if self.count >= self._count_max or self.size + size > self._bytes_max:
            raise Busy(f"{self.count} commands with {self.size} bytes are already pending: retry later")
        self._open_capacity = min(self._batch_bytes_max, self._bytes_max - self.size) - size
        self._number += 1
        self.count += 1
        self.size += size
        deadline = now + timeout
        tag = _TAG.pack(self._origin, self._number)
        is_urgent = self._is_urgent is not None and self._is_urgent(data)
        began = 0.0 if self._clock is None else self._clock()
        self._open = self._waiting[tag] = _ProposalBundle(
            [tag + data], [on_done], [request], timeout, deadline, only_in, is_urgent, began
        )
        self.queued.append(tag)
        if deadline < self._expiry.due:
            self._expiry.watch(deadline)

    def join(self, data: bytes, on_done: OnDone, request: Any, timeout: float, only_in: Term) -> bool:
        """Try to append a proposal to the group of proposals that the last `add` call started.

        Return whether the proposal was appended. If not, the caller must use `add`.
        """
        bundle = self._open
        if bundle is None or timeout != bundle.timeout or only_in != bundle.only_in:
            return False
        if self._is_urgent is not None and self._is_urgent(data) != bundle.is_urgent:
            return False
        # The last awaited proposal has to go through `add`: only then does the caller wake the ready loop.
        if self.count + 1 == self.awaited:
            return False
        command = _TAG.pack(self._origin, self._number + 1) + data
        size = len(command)
        if size > self._open_capacity or self.count >= self._count_max:
            return False
        self._open_capacity -= size
        self._number += 1
        self.count += 1
        self.size += size
        bundle.commands.append(command)
        bundle.callers.append(on_done)
        bundle.requests.append(request)
        return True

    def _seal(self) -> None:
        """Close the newest group of proposals, and restart its timeout so that no proposal expires early."""
        bundle, self._open = self._open, None
        if bundle is not None and len(bundle.commands) > 1:
            bundle.deadline = asyncio.get_running_loop().time() + bundle.timeout

    def count_queued(self) -> int:
        """Return the number of proposals that are waiting to be sent."""
        return sum(len(self._waiting[tag].commands) for tag in self.queued if tag in self._waiting)

    def urgent_commands(self) -> list[bytes]:
        """Return the pending commands that a leader may let overtake, each with its tag."""
        return [command for each in self._waiting.values() if each.is_urgent for command in each.commands]

    def has_urgent_queued(self) -> bool:
        return any(self._waiting[tag].is_urgent for tag in self.queued if tag in self._waiting)

    def send(self, raft: Raft, now: float) -> None:
        """Append the queued proposals if this member is the leader, or forward them to a known leader."""
        self._seal()
        if self._keeps_order and self._ordered_in != raft.term:
            if any(_QUEUED < each.sent_in < raft.term for each in self._waiting.values()):
                return
            self._ordered_in, self.queued = raft.term, deque(sorted(self.queued))
        while self.queued and raft.leader_id != NOBODY and raft.term > self._refused_in:
            bundles, commands = self._next_batch(raft.term)
            if not bundles:
                return
            batch = 0
            try:
                if raft.leader_id == raft.id:
                    raft.propose(commands, now)
                else:
                    self._batch += 1
                    batch = self._batch
                    raft.forward(batch, commands, now)
                    self._remember_batch(batch, tuple(bundles))
            except NotLeader:
                self.queued.extendleft(reversed(bundles))
                return
            except Busy as busy:
                for tag in bundles:
                    self._fail(tag, partial(Busy, str(busy)))
                continue
            for bundle in bundles.values():
                bundle.sent_in, bundle.batch = raft.term, batch

    def refused(self, batch: int, busy: bool) -> None:
        """Handle the rejection of a forwarded batch, which was definitely not appended."""
        for tag in reversed(self._batches.pop(batch, ())):
            bundle = self._waiting.get(tag)
            if bundle is None or bundle.sent_in == _QUEUED or bundle.batch != batch:
                continue  # completed or resent in the meantime, so this rejection is stale
            if busy:
                self._fail(tag, partial(Busy, "the leader has too many uncommitted entries: retry later"))
            else:
                self._refused_in = max(self._refused_in, bundle.sent_in)
                bundle.sent_in = _QUEUED
                self.queued.appendleft(tag)

    def commands(self, entries: Sequence[Entry]) -> tuple[list[Command], Ours]:
        """Return the commands among committed entries.

        Commands that this member proposed are returned with the caller's request object.

        If only some proposals of a group are committed, the group is split, so that `applied` always
        completes whole groups.
        """
        entries = [entry for entry in entries if entry.kind is COMMAND]
        requests: list[Any] = [None] * len(entries)
        ours: Ours = {}
        place = 0
        while self._waiting and place < len(entries):
            tag = entries[place].data[:TAG_BYTES]
            bundle = self._waiting.get(tag)
            if bundle is None:
                place += 1
                continue
            # The rest may be committed later, or a new leader has replaced it. It is enough to find the last
            # command that is here, because the rest is not sent again before these entries are applied.
            count = min(len(bundle.commands), len(entries) - place)
            while count > 1 and not entries[place + count - 1].data.startswith(bundle.tag(count - 1)):
                count -= 1
            if count < len(bundle.commands):
                rest = bundle.split(count)
                self._waiting[rest.tag(0)] = rest
            requests[place : place + count] = bundle.requests
            ours[place] = tag
            place += count
        commands = [
            Command(entry.index, entry.term, entry.data[_UNTAGGED], request, entry.time)
            for entry, request in zip(entries, requests, strict=True)
        ]
        return commands, ours

    def applied(self, ours: Ours, results: Sequence[Any], term: Term) -> None:
        """Deliver the results of applied entries, the last of which is from `term`.

        Args:
            ours: as returned by `commands` for these entries.
            results: the result of each command.
        """
        for place, tag in ours.items():
            if (bundle := self._waiting.get(tag)) is not None:
                self._finish(tag, results[place : place + len(bundle.commands)])
        if term > self._applied_term:
            self._lost_before(term)

    def skipped(self, term: Term) -> None:
        """Fail the proposals that an installed snapshot may include.

        The snapshot's last entry is from `term`.

        The snapshot may include any proposal that was sent in `term` or earlier, so a retry could apply that
        proposal twice.
        """
        self._applied_term = max(self._applied_term, term)
        for tag, bundle in list(self._waiting.items()):
            if _QUEUED < bundle.sent_in <= term:
                self._fail(tag, partial(OutcomeUnknown, "a snapshot may include the command"))

    def deadlines(self) -> list[tuple[float, float]]:
        """Return the deadline and the timeout of each pending group of proposals."""
        return [(bundle.deadline, bundle.timeout) for bundle in self._waiting.values()]

    def close(self) -> None:
        """Fail all proposals, because the replica is stopping."""
        self._expiry.close()
        self.fail_all(lambda sent: Stopped("the replica is stopping", outcome_unknown=sent))

    def fail_all(self, error: Callable[[bool], BaseException]) -> None:
        """Fail all proposals with `error(sent)`, where `sent` says whether the command was sent."""
        self._seal()
        for tag, bundle in list(self._waiting.items()):
            self._fail(tag, partial(error, bundle.sent_in != _QUEUED))

    def _lost_before(self, term: Term) -> None:
        """Requeue, in order, the proposals that were sent before `term` and can no longer be applied."""
        self._applied_term = term
        lost = [tag for tag, bundle in self._waiting.items() if 0 < bundle.sent_in < term]
        handed_back: list[tuple[bytes, int]] = []
        for tag in sorted(lost, reverse=True):  # the rest of a split bundle comes last in `_waiting`
            bundle = self._waiting[tag]
            sent_in, bundle.sent_in = bundle.sent_in, _QUEUED
            for part, is_loss, is_left in reversed(self._split_by_fate(bundle, sent_in)):
                part.losses += is_loss
                if is_left:
                    handed_back.append((part.tag(0), part.losses))
                elif is_loss and self._keeps_order and (pause := pause_after(part.losses, part.timeout)):
                    part.resumes_at = asyncio.get_running_loop().time() + pause
                    self._expiry.watch(part.resumes_at)
                else:
                    self.queued.appendleft(part.tag(0))
        for tag, losses in reversed(handed_back):
            self._fail(tag, partial(lost_error, losses))

    def _split_by_fate(self, bundle: _ProposalBundle, term: Term) -> list[tuple[_ProposalBundle, bool, bool]]:
        """Split a group that was lost in a term into parts whose proposals share their fate.

        Each part comes with whether it counts a loss, and whether it is then left to its callers.
        """
        is_planned, fates = self._ended_with_transfer(term), []
        for command, request in zip(bundle.commands, bundle.requests, strict=True):
            is_loss = not is_planned or self._was_interrupted(term, command)
            fates.append((is_loss, is_loss and self._is_left_to_caller(request, bundle.losses + 1)))
        parts = []
        for fate, run in groupby(fates):
            parts.append((bundle, *fate))
            if (size := len([*run])) < len(bundle.commands):
                bundle = bundle.split(size)
                self._waiting[bundle.tag(0)] = bundle
        return parts

    def _next_batch(self, term: Term) -> tuple[dict[bytes, _ProposalBundle], list[bytes]]:
        """Take the next batch of proposals from the queue.

        Return the groups of proposals, keyed by their first tag, and the list of their commands.
        """
        bundles: dict[bytes, _ProposalBundle] = {}
        commands: list[bytes] = []
        size, is_urgent = 0, False
        while self.queued:
            tag = self.queued.popleft()
            bundle = self._waiting.get(tag)
            if bundle is None:
                continue  # completed in the meantime
            if bundle is self._open:  # added by a callback during `send`
                self._seal()
            if bundle.only_in != ANY and bundle.only_in != term:
                self._fail(tag, NotLeader)
                continue
            size += sum(map(len, bundle.commands))
            if bundles and (size > self._batch_bytes_max or bundle.is_urgent != is_urgent):
                self.queued.appendleft(tag)
                break
            bundles[tag], is_urgent = bundle, bundle.is_urgent
            commands += bundle.commands
        return bundles, commands

    def _remember_batch(self, batch: int, tags: tuple[bytes, ...]) -> None:
        self._batches[batch] = tags
        # Rejections arrive soon or never, so drop the oldest batches once they complete. The limit keeps a
        # batch with a long timeout from pinning all later ones.
        while self._batches:
            oldest = next(iter(self._batches))
            unanswered = any(tag in self._waiting for tag in self._batches[oldest])
            if unanswered and len(self._batches) <= _BATCHES_MAX:
                break
            del self._batches[oldest]

    def _expire(self, now: float) -> float:
        self._seal()
        earliest, grace = math.inf, self._grace()
        for tag, bundle in list(self._waiting.items()):
            sent = bundle.sent_in != _QUEUED
            if now < bundle.deadline:
                if now >= bundle.resumes_at:
                    bundle.resumes_at = math.inf
                    self.queued.append(tag)
                    self._wake()
                earliest = min(earliest, bundle.deadline, bundle.resumes_at)
            elif sent and now < bundle.deadline + grace:
                earliest = min(earliest, now + _GRACE_CHECK_SECONDS)
            else:
                for request in bundle.requests if sent else ():
                    self._on_overdue(request, bundle.sent_in)
                self._fail(tag, partial(RequestTimeout, bundle.timeout, sent, self._explain()))
        # Without a leader, `send` does not remove them.
        self.queued = deque(tag for tag in self.queued if tag in self._waiting)
        return earliest

    def _fail(self, tag: bytes, error: Callable[[], BaseException]) -> None:
        """Give each caller its own exception object, because raising an exception mutates its traceback."""
        if (bundle := self._waiting.get(tag)) is not None:
            self._finish(tag, [error() for _ in bundle.callers])

    def _finish(self, tag: bytes, outcomes: Sequence[Any]) -> None:
        """Remove a group of proposals, and give each of its callers a result or an exception."""
        bundle = self._waiting.pop(tag)
        self.count -= len(bundle.commands)
        self.size -= sum(map(len, bundle.commands))
        invariant(len(outcomes) == len(bundle.callers), "each caller has one outcome")
        fatal, failed = None, self.failed
        bundle.callers.reverse()
        for outcome in outcomes:
            # Waking a caller allocates an object. Freeing its callback at once makes up for that, so that a
            # large group does not set off the garbage collector, which would visit every pending call.
            on_done = bundle.callers.pop()
            try:
                if isinstance(outcome, BaseException):
                    self.failed += 1
                    on_done(None, outcome)
                else:
                    on_done(outcome, None)
            except InvariantViolated as violated:
                fatal = violated  # deferred: the other callers would never get their results
            except Exception as raised:
                report(raised)
        if self._on_finished is not None:
            self._on_finished(bundle.commands, bundle.requests, outcomes, self.failed != failed, bundle.began)
        if fatal is not None:
            raise fatal
