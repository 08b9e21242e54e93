"""Requests membership changes and leadership transfers for this member's callers.

A membership change is complete when its final configuration is committed, and applied by this member
(dissertation, chapter 4). The request is retried until it completes or times out, which hides lost messages
and leader changes from the caller. Retries are safe, because a leader rejects a change that is already in
effect. If a retry is rejected because an earlier attempt already made the change, the request succeeds.

The request is also retried while another change is in progress. If too few members respond to the leader, the
request is retried for up to two election timeouts. All other rejections are raised to the caller.
"""

import asyncio
import logging
from collections import deque
from collections.abc import Callable, Collection
from contextlib import suppress
from dataclasses import dataclass

from oarlock.errors import ChangeReason, ChangeRefused, NotLeader, RequestError, RequestTimeout, Stopped
from oarlock.host.timeouts import wait_for
from oarlock.raft import Configuration, Index, NodeId, Raft, Role, Term
from oarlock.raft.messages import ChangeMembershipReply
from oarlock.raft.reconfiguration import check_change
from oarlock.raft.transfer import choose_target
from oarlock.raft.types import NOBODY, Change, Eviction
from oarlock.runtime.conditions import ConditionWaiters
from oarlock.runtime.owner import Owner
from oarlock.runtime.proposals import settle
from oarlock.runtime.settings import Host

_log = logging.getLogger("oarlock.runtime")


@dataclass
class _Request:
    change: Change
    deadline: float
    sent: bool = False
    """Whether the change was sent, so that a leader may have appended it."""
    quorum_until: float = 0.0
    """Deadline for retries after `NO_QUORUM`; 0 before the first such rejection."""


@dataclass(eq=False)
class ChangeRequests:
    """Changes membership and leadership on behalf of one member's callers.

    Args:
        number: the counter that numbers the requests. The counter's initial value must be random, so that
            replies to requests from before a restart do not match new ones.
        removed: a future that completes when this member is removed from the cluster.
    """

    raft: Raft
    host: Host
    conditions: ConditionWaiters
    number: int
    removed: asyncio.Future[str]
    owner: Owner

    def __post_init__(self) -> None:
        self._clock = self.host.clock
        self._requested: dict[int, asyncio.Future[ChangeMembershipReply]] = {}
        self._applied: deque[tuple[Index, Term]] = deque(maxlen=64)
        """The latest configuration entries that were applied locally."""

    def answered(self, reply: ChangeMembershipReply) -> None:
        """Handle the leader's reply to a forwarded change."""
        if (future := self._requested.pop(reply.number, None)) is not None:
            settle(future, reply, None)

    def has_applied(self, index: Index) -> bool:
        """Whether the configuration at an index is applied. A member that stands by applies nothing else."""
        return self.raft.applied_index >= index or any(each >= index for each, _ in self._applied)

    def configuration_applied(self, index: Index, term: Term) -> None:
        """Record that a configuration entry was applied."""
        self._applied.append((index, term))

    # ---- Membership

    async def change(self, change: Change, timeout: float) -> Configuration:
        """Make a change: see `Runtime.change_membership`."""
        request = _Request(change, self._clock() + timeout)
        try:
            while True:
                place = await self._append(request)
                if place is not None and await self._made(request, *place):
                    return self.raft.committed_configuration
        except TimeoutError:
            raise RequestTimeout(timeout, request.sent, self.owner.explain_timeout()) from None
        except _AlreadyApplied:
            return self.raft.committed_configuration

    async def check_change(self, change: Change, timeout: float) -> None:
        """Raise `ChangeRefused` if this member leads, and would refuse a change. Nothing is appended."""
        began = self._clock()
        request = _Request(change, began + timeout)
        # The core judges silence by the time of its latest input, which may be a heartbeat interval ago.
        with suppress(TimeoutError):
            await self.conditions.until(lambda: self.raft.now >= began, self.raft.config.election_timeout)
        while self.raft.role is Role.LEADER:
            try:
                return check_change(self.raft, change)
            except ChangeRefused as refusal:
                if not self._is_transient(request, refusal):
                    raise
            await asyncio.sleep(self.raft.config.heartbeat_interval)

    async def _append(self, request: _Request) -> tuple[Index, Term] | None:
        """Have the leader append the change. Return the entry's index and term, or None to retry."""
        raft = self.raft

        def has_left() -> bool:
            """A removed member gets no further replies, so the one to its request may never arrive."""
            return request.sent and raft.id in request.change.remove and self.removed.done()

        await self._until(request, lambda: (raft.leader_id != NOBODY and not raft.transferring) or has_left())
        if has_left():
            raise _AlreadyApplied
        sent_before = request.sent
        try:
            if raft.leader_id == raft.id:
                index, term = raft.change_membership(request.change, self._clock()), raft.term
                self.host.wake()
            elif isinstance(request.change, Eviction):
                raise ChangeRefused(ChangeReason.OUTDATED, "only the leader evicts a member")
            else:
                reply = await self._forward(request)
                if reply is None:
                    return None
                request.sent = sent_before  # the reply decides this attempt
                if not reply.index and not reply.reason:
                    raise NotLeader(NOBODY)
                if not reply.index:
                    raise ChangeRefused(ChangeReason(reply.reason), reply.text)
                index, term = reply.index, reply.term
        except NotLeader:
            await self._pause(request)
            return None
        except ChangeRefused as refusal:
            if sent_before and await self._made_before(request):
                raise _AlreadyApplied from None
            if refusal.reason is not ChangeReason.IN_PROGRESS and not self._is_transient(request, refusal):
                raise
            await self._pause(request)
            return None
        request.sent = True
        return index, term

    def _is_transient(self, request: _Request, refusal: ChangeRefused) -> bool:
        """Return whether to retry a change that was rejected for lack of a quorum, which may be transient."""
        if refusal.reason is not ChangeReason.NO_QUORUM:
            return False
        now = self._clock()
        seconds = 2 * self.raft.config.election_timeout
        request.quorum_until = request.quorum_until or min(now + seconds, (now + request.deadline) / 2)
        return now < request.quorum_until

    async def _made_before(self, request: _Request) -> bool:
        """Return whether an earlier attempt made the change, which would explain a rejection.

        This method waits briefly, because the leader learns of the commit before this member does.
        """
        seconds = min(2 * self.raft.config.election_timeout, request.deadline - self._clock())
        try:
            await self.conditions.until(
                lambda: is_made(request.change, self.raft.committed_configuration), seconds
            )
        except TimeoutError:
            return False
        return True

    async def _forward(self, request: _Request) -> ChangeMembershipReply | None:
        self.number += 1
        number = self.number
        future: asyncio.Future[ChangeMembershipReply] = asyncio.get_running_loop().create_future()
        self._requested[number] = future
        try:
            self.raft.forward_change(number, request.change, self._clock())
            request.sent = True
            self.host.wake()
            seconds = min(2 * self.raft.config.election_timeout, request.deadline - self._clock())
            return await wait_for(future, max(seconds, 0.0))
        except TimeoutError:
            if self._clock() >= request.deadline:
                raise
            return None  # a message was lost
        finally:
            self._requested.pop(number, None)

    async def _made(self, request: _Request, index: Index, term: Term) -> bool:
        """Wait until an entry is applied at this index. Return False if the change was overwritten."""
        raft = self.raft
        leaving = raft.id in request.change.remove

        def applied() -> bool:
            return self.has_applied(index) or (leaving and self.removed.done())

        def settled() -> bool:
            return not raft.committed_configuration.joint or (leaving and self.removed.done())

        await self._until(request, applied)
        ours = (index, term) in self._applied
        await self._until(request, settled)
        made = ours or is_made(request.change, raft.committed_configuration)
        return made or (leaving and self.removed.done())

    async def _until(self, request: _Request, condition: Callable[[], bool]) -> None:
        await self.conditions.until(condition, request.deadline - self._clock())

    async def _pause(self, request: _Request) -> None:
        """Back off before the next attempt."""
        seconds = self.raft.config.heartbeat_interval
        if self._clock() + seconds >= request.deadline:
            raise TimeoutError
        await asyncio.sleep(seconds)

    # ---- Leadership

    async def hand_over(self, timeout: float, gone: Callable[[], list[NodeId]]) -> NodeId:
        """Transfer leadership to any voter: see `Runtime.hand_over`. Return early if no voter is connected.

        Args:
            gone: returns the members that are not connected.
        """
        raft, clock = self.raft, self._clock
        deadline = clock() + timeout

        def alone() -> bool:
            return {raft.id, *gone()}.issuperset(raft.configuration.voters)

        while raft.role is Role.LEADER and not alone() and clock() < deadline:
            before = gone()
            try:
                return await self.transfer(NOBODY, deadline - clock(), before, alone)
            except ChangeRefused as refusal:
                if gone() != before:
                    continue  # the target has just stopped, too: another member may take over
                if refusal.reason is ChangeReason.NO_TARGET:
                    break
                _log.warning("leadership transfer failed: %s", refusal)  # another member may respond
            except Stopped:
                break  # this member has failed meanwhile, and can no longer wait for anything
            except RequestError:
                _log.info(
                    "stepped down for a leadership transfer, but no leader was elected within %.3g s", timeout
                )
        return NOBODY

    def check_transfer(self, target: NodeId, gone: Collection[NodeId]) -> None:
        """Raise `NotLeader` or `ChangeRefused` if `transfer` would find no target."""
        if self.raft.role is not Role.LEADER:
            raise NotLeader(self.raft.leader_id)
        choose_target(self.raft, target, gone)

    async def transfer(
        self,
        target: NodeId,
        timeout: float,
        gone: Collection[NodeId],
        abort: Callable[[], bool] = lambda: False,
    ) -> NodeId:
        """Transfer leadership: see `Runtime.transfer_leadership`.

        The wait for the transfer ends early if `abort` returns True.
        """
        raft = self.raft
        if raft.role is not Role.LEADER:
            raise NotLeader(raft.leader_id)
        term = raft.term
        successor = raft.transfer_leadership(target, self._clock(), gone)
        self.host.wake()

        def over() -> bool:
            aborted = raft.role is Role.LEADER and raft.term == term and not raft.transferring
            return aborted or (raft.term > term and raft.leader_id != NOBODY) or abort()

        try:
            await self.conditions.until(over, timeout)
        except TimeoutError:
            raise RequestTimeout(timeout, outcome_unknown=True) from None
        if raft.leader_id in (raft.id, NOBODY):
            raise ChangeRefused(
                ChangeReason.ABORTED,
                f"member {successor:x} did not take over in time: {raft.id:x} remains the leader",
            )
        return raft.leader_id


class _AlreadyApplied(Exception):
    """An earlier attempt of the same request has already made the change."""


def is_made(change: Change, configuration: Configuration) -> bool:
    """Return whether the configuration already reflects the membership change."""
    ids = {*configuration.ids}
    updated = [member for member in change.update if member.id not in change.remove]
    return (
        (not change.history or configuration.history != 0)
        and ids.issuperset(member.id for member in change.add)
        and ids.isdisjoint(change.remove)
        and {*change.promote} <= {*configuration.voters}
        and {*change.demote} <= {*configuration.learners}
        and all(configuration.member(member.id) == member for member in updated)
    )
