"""Requests membership changes and leadership transfers for this member's callers.

A membership change is complete when its final configuration is committed, and applied by this member
(dissertation, chapter 4). The request is repeated until then, or until it times out. So callers need not care
about lost messages and new leaders. Repeating is safe, because a leader refuses a change that has already
been made. If an earlier attempt made the change, this refusal counts as success.

The request is also repeated while another change is in progress, because that change ends on its own. If too
few members answer the leader, the request is repeated for at most two election timeouts. All other refusals
are passed on to the caller.
"""

from __future__ import annotations

import asyncio
import logging
from collections import deque
from collections.abc import Callable, Collection, Sequence
from dataclasses import dataclass

import msgspec

from oarlock.errors import ChangeReason, ChangeRefused, NotLeader, RequestError, RequestTimeout, Stopped
from oarlock.raft import Configuration, Index, NodeId, Raft, Role, Term
from oarlock.raft.messages import ChangeMembershipReply
from oarlock.raft.types import NOBODY, Change, Member
from oarlock.runtime.conditions import Conditions
from oarlock.runtime.replacement import complete_replacement
from oarlock.runtime.settings import Host, MemberAttributes

_log = logging.getLogger("oarlock.runtime")


@dataclass
class _Request:
    change: Change
    deadline: float
    sent: bool = False
    """Whether the change was sent, so that a leader may have appended it."""
    quorum_until: float = 0.0
    """Until when a missing quorum is tolerated; 0 if the quorum was not missing yet."""


class ChangeRequests:
    """Changes membership and leadership on behalf of one member's callers.

    Args:
        first_number: number of the first request. It has to be random, so that after a restart, answers to
            old requests do not match new ones.
        removed: a future that is done once this member was removed from the cluster.
        peers: the members with the addresses that were given when this one started.
    """

    def __init__(
        self,
        raft: Raft,
        host: Host,
        conditions: Conditions,
        *,
        first_number: int,
        removed: asyncio.Future[str],
        peers: Sequence[Member] = (),
    ) -> None:
        self._raft = raft
        self._conditions = conditions
        self._number = first_number
        self._clock = host.clock
        self._wake = host.wake
        self._removed = removed
        # A vacant seat has no address in the log, so then the one from the settings counts.
        entries = (member for member in (*raft.configuration.members, *peers) if member.id == raft.id)
        self._peer_urls = next((member.peer_urls for member in entries if member.peer_urls), ())
        self._asked: dict[int, asyncio.Future[ChangeMembershipReply]] = {}
        self._applied: deque[tuple[Index, Term]] = deque(maxlen=64)
        """The latest configuration entries that were applied here."""

    def answered(self, reply: ChangeMembershipReply) -> None:
        """Handle the leader's answer to a change that was forwarded."""
        future = self._asked.pop(reply.number, None)
        if future is not None and not future.done():
            future.set_result(reply)

    def configuration_applied(self, index: Index, term: Term) -> None:
        """Remember a configuration entry that was applied here."""
        self._applied.append((index, term))

    # ── membership ─────────────────────────────────────────────────────────────────────────────────

    async def change(self, change: Change, timeout: float) -> Configuration:
        """Make a change: see `Runtime.change_membership`."""
        request = _Request(change, self._clock() + timeout)
        try:
            while True:
                place = await self._append(request)
                if place is not None and await self._made(request, *place):
                    return self._raft.committed_configuration
        except TimeoutError:
            raise RequestTimeout(timeout, request.sent) from None
        except _AlreadyApplied:
            return self._raft.committed_configuration

    async def _append(self, request: _Request) -> tuple[Index, Term] | None:
        """Let the leader append the change. Return the entry's index and term, or None to try again."""
        raft = self._raft
        await self._until(request, lambda: raft.leader_id != NOBODY and not raft.transferring)
        sent_before = request.sent
        try:
            if raft.leader_id == raft.id:
                index, term = raft.change_membership(request.change, self._clock()), raft.term
                self._wake()
            else:
                reply = await self._forward(request)
                if reply is None:
                    return None
                request.sent = sent_before  # the answer settles this attempt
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
            if refusal.reason is not ChangeReason.IN_PROGRESS and not self._may_pass(request, refusal):
                raise
            await self._pause(request)
            return None
        request.sent = True
        return index, term

    def _may_pass(self, request: _Request, refusal: ChangeRefused) -> bool:
        """Return whether the reason is a missing quorum that may still answer."""
        if refusal.reason is not ChangeReason.NO_QUORUM:
            return False
        now = self._clock()
        seconds = 2 * self._raft.config.election_timeout
        request.quorum_until = request.quorum_until or min(now + seconds, (now + request.deadline) / 2)
        return now < request.quorum_until

    async def _made_before(self, request: _Request) -> bool:
        """Return whether an earlier attempt made the change, so that the leader refuses this one.

        The leader may know that sooner than this member.
        """
        seconds = min(2 * self._raft.config.election_timeout, request.deadline - self._clock())
        try:
            await self._conditions.until(
                lambda: is_made(request.change, self._raft.committed_configuration), seconds
            )
        except TimeoutError:
            return False
        return True

    async def _forward(self, request: _Request) -> ChangeMembershipReply | None:
        self._number += 1
        number = self._number
        future: asyncio.Future[ChangeMembershipReply] = asyncio.get_running_loop().create_future()
        self._asked[number] = future
        try:
            self._raft.forward_change(number, request.change, self._clock())
            request.sent = True
            self._wake()
            seconds = min(2 * self._raft.config.election_timeout, request.deadline - self._clock())
            return await asyncio.wait_for(future, max(seconds, 0.0))
        except TimeoutError:
            if self._clock() >= request.deadline:
                raise
            return None  # a message was lost
        finally:
            self._asked.pop(number, None)

    async def _made(self, request: _Request, index: Index, term: Term) -> bool:
        """Wait until an entry is applied at this index. Return False if another entry has replaced ours."""
        raft = self._raft
        leaving = raft.id in request.change.remove

        def applied() -> bool:
            return raft.applied_index >= index or (leaving and self._removed.done())

        def settled() -> bool:
            return not raft.committed_configuration.joint or (leaving and self._removed.done())

        await self._until(request, applied)
        ours = (index, term) in self._applied
        await self._until(request, settled)
        made = ours or is_made(request.change, raft.committed_configuration)
        return made or (leaving and self._removed.done())

    async def _until(self, request: _Request, condition: Callable[[], bool]) -> None:
        await self._conditions.until(condition, request.deadline - self._clock())

    async def _pause(self, request: _Request) -> None:
        """Wait for a moment before the next attempt."""
        seconds = self._raft.config.heartbeat_interval
        if self._clock() + seconds >= request.deadline:
            raise TimeoutError
        await asyncio.sleep(seconds)

    # ── leadership ─────────────────────────────────────────────────────────────────────────────────

    async def hand_over(self, timeout: float, gone: Callable[[], list[NodeId]]) -> NodeId:
        """Hand leadership over: see `Runtime.hand_over`. Return early if nobody is left to take over.

        Args:
            gone: returns the members that are not connected.
        """
        raft, clock = self._raft, self._clock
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
                _log.warning("leadership was not handed over: %s", refusal)  # another member may respond
            except Stopped:
                break  # this member has failed meanwhile, and can no longer wait for anything
            except RequestError:
                _log.info("leadership was handed over, but no member has taken over within %.3g s", timeout)
        return NOBODY

    async def transfer(
        self,
        target: NodeId,
        timeout: float,
        gone: Collection[NodeId],
        hopeless: Callable[[], bool] = lambda: False,
    ) -> NodeId:
        """Transfer leadership: see `Runtime.transfer_leadership`. Stop waiting once it is `hopeless`."""
        raft = self._raft
        if raft.role is not Role.LEADER:
            raise NotLeader(raft.leader_id)
        term = raft.term
        successor = raft.transfer_leadership(target, self._clock(), gone)
        self._wake()

        def over() -> bool:
            aborted = raft.role is Role.LEADER and raft.term == term and not raft.transferring
            return aborted or (raft.term > term and raft.leader_id != NOBODY) or hopeless()

        try:
            await self._conditions.until(over, timeout)
        except TimeoutError:
            raise RequestTimeout(timeout, outcome_unknown=True) from None
        if raft.leader_id in (raft.id, NOBODY):
            raise ChangeRefused(
                ChangeReason.ABORTED,
                f"member {successor:x} did not take over in time: {raft.id:x} remains the leader",
            )
        return raft.leader_id

    # ── this member's own entry ────────────────────────────────────────────────────────────────────

    async def publish(self, own: MemberAttributes) -> None:
        """Update this member's entry in the configuration to match its settings, however long that takes."""
        raft = self._raft
        delay = 2 * raft.config.election_timeout
        refused = ""
        fields = {field: value for field, value in msgspec.structs.asdict(own).items() if value is not None}
        while True:
            try:
                await self._conditions.until(self._knows_itself, delay)
                member = raft.configuration.member(raft.id)
                if member is not None:
                    changed = msgspec.structs.replace(member, **fields)
                    if changed != member:
                        # Only if nothing else has changed: an operator may be changing our addresses.
                        seen = raft.configuration_index
                        await self.change(Change(update=(changed,), expected_index=seen), 2 * delay)
                    return
            except TimeoutError:
                continue
            except Stopped:
                return
            except ChangeRefused as refusal:
                if refusal.reason is ChangeReason.OUTDATED:
                    await asyncio.sleep(raft.config.heartbeat_interval)
                    continue
                if str(refusal) != refused:
                    refused = str(refusal)
                    _log.warning("cannot publish this member's name and addresses: %s", refusal)
                await asyncio.sleep(delay)
            except RequestError as error:
                _log.debug("this member's name and addresses are not published yet: %s", error)
                await asyncio.sleep(delay)

    def _knows_itself(self) -> bool:
        """Return whether this member's entry in the configuration is committed and applied.

        Then it is durable here: a member with a name has started before, and if it returns without data, it
        has lost something.
        """
        raft = self._raft
        applied = raft.configuration_index <= raft.applied_index
        return applied and raft.configuration.member(raft.id) is not None

    def seats_to_take(self) -> Change | None:
        """Return the change that `take_seats` would make now."""
        return complete_replacement(self._raft.configuration, self._raft.id, self._peer_urls)

    async def take_seats(self) -> None:
        """Take the seat of this member's lost predecessor after catching up, or its own one back, if any."""
        raft = self._raft
        delay = raft.config.election_timeout
        while True:
            try:
                await self._conditions.until(self._knows_itself, delay)
                change = self.seats_to_take()
                if change is None:
                    return
                await self.change(change, 2 * delay)
                took = "its own seat back" if change.update else "the seat of its lost predecessor"
                _log.info("this member has taken %s", took)
            except TimeoutError:
                continue
            except Stopped:
                return
            except RequestError as error:
                _log.debug("this member does not vote yet: %s", error)
                await asyncio.sleep(delay)


class _AlreadyApplied(Exception):
    """The membership already is as requested, because an earlier attempt of the same request succeeded."""


def is_made(change: Change, configuration: Configuration) -> bool:
    """Return whether the configuration is the result of the change."""
    taking_part = configuration.ids
    return (
        (not change.history or configuration.history != 0)
        and all(member.id in taking_part for member in change.add)
        and all(node_id in configuration.voters for node_id in change.promote)
        and all(node_id in configuration.learners for node_id in change.demote)
        and all(node_id not in taking_part for node_id in change.remove)
        and all(
            configuration.member(member.id) == member
            for member in change.update
            if member.id not in change.remove
        )
    )
