"""Leadership transfer to another voter (dissertation 3.10).

A transfer starts on request, when the leader's disk stalls, when its commits keep waiting for the network, or
when a voter with a higher priority has caught up.

::

    begin ──▶ no new commands; the target gets all entries ──▶ TimeoutNow ──▶ the target is elected
                          │
                          └─ not finished within an election timeout: aborted, the old leader continues

TimeoutNow makes the target campaign immediately, without PreVote. The target's RequestVote is marked as a
transfer, so voters may grant it even though they have a live leader (4.2.3).

New commands are delayed until the leadership transfer ends. Local commands wait in the driver, because
`propose` raises `NotLeader`. The leader holds forwarded commands, and appends them if the transfer is
aborted. If the transfer succeeds, the leader rejects the held commands, and their senders retry.
"""

from collections.abc import Collection
from typing import TYPE_CHECKING

from oarlock.errors import ChangeReason, ChangeRefused
from oarlock.raft import trace
from oarlock.raft.backlog import HAND_OVER_TIMEOUTS
from oarlock.raft.leader_state import LeadershipTransfer, leading_of, responsive
from oarlock.raft.messages import Propose, TimeoutNow
from oarlock.raft.progress import ProgressState
from oarlock.raft.reasons import Reason
from oarlock.raft.types import NOBODY, NodeId

if TYPE_CHECKING:
    from oarlock.raft.raft import Raft

_PREFERENCE_TIMEOUTS = 4
"""Delay, in election timeouts, before a leader transfers leadership to a member with a higher priority.

The delay starts when the leader is elected, and restarts after each attempted transfer.
"""


def begin(raft: Raft, target: NodeId, gone: Collection[NodeId] = (), *, disk_stalled: bool = False) -> NodeId:
    """Start a transfer and return the target.

    If the target is `NOBODY`, the best voter that is not listed in `gone` is chosen.

    Raises:
        ChangeRefused: no member is suitable, or another transfer is in progress.
    """
    leading = leading_of(raft)
    if leading.transfer is not None:
        if target in (NOBODY, leading.transfer.target):
            return leading.transfer.target
        raise ChangeRefused(
            ChangeReason.IN_PROGRESS,
            f"the leader is already transferring leadership to {leading.transfer.target:x}",
        )
    target = choose_target(raft, target, gone)
    leading.transfer = LeadershipTransfer(target, raft.now + raft.config.election_timeout, disk_stalled)
    raft.tell(trace.TransferBegan(raft.id, target))
    advance(raft)
    return target


def choose_target(raft: Raft, target: NodeId, gone: Collection[NodeId]) -> NodeId:
    """Return the member to which `begin` would transfer, or raise `ChangeRefused` if none is suitable."""
    leading = leading_of(raft)
    if target == NOBODY:
        target = best_target(raft, gone)
        if target == NOBODY:
            raise ChangeRefused(ChangeReason.NO_TARGET, "no other voter is responding to the leader")
    elif target == raft.id:
        raise ChangeRefused(ChangeReason.NO_TARGET, f"{target:x} is already the leader")
    elif target not in raft.configuration.voters:
        raise ChangeRefused(ChangeReason.NO_TARGET, f"{target:x} is not a voter")
    elif not responsive(raft, leading.progress[target]):
        raise ChangeRefused(ChangeReason.NO_TARGET, f"{target:x} is not responding to the leader")
    return target


def advance(raft: Raft) -> None:
    """Send TimeoutNow once the target has all entries, and again with each heartbeat."""
    leading = leading_of(raft)
    transfer = leading.transfer
    if transfer is None:
        return
    progress = leading.progress.get(transfer.target)
    if progress is None or transfer.target not in raft.configuration.voters:
        cancel(raft, Reason.TARGET_REMOVED)
    elif progress.match_index == raft.log.last_index and not transfer.timeout_now_sent:
        transfer.timeout_now_sent = True
        leading.lease_given_up = True
        raft.send(TimeoutNow(term=raft.term, sender=raft.id, to=transfer.target))


def take_over(raft: Raft, message: TimeoutNow) -> None:
    """Campaign immediately at the leader's request, if this follower is able to lead."""
    if raft.leader_id in (NOBODY, message.sender) and raft.may_stand() and not raft.durable.stalled(raft.now):
        raft.become_candidate(transfer=True)


def timeout(raft: Raft) -> None:
    """Continue or abort the transfer in progress, or start one if needed."""
    leading = leading_of(raft)
    if leading.transfer is not None:
        if leading.transfer.draining:
            _await_backlog(raft, leading.transfer)
        if raft.now < leading.transfer.deadline:
            leading.transfer.timeout_now_sent = False
            advance(raft)
            return
        if leading.transfer.disk_stalled and not raft.alone:
            raft.become_follower(raft.term, NOBODY, Reason.DISK_STALLED)
        else:
            cancel(raft, Reason.TARGET_TIMED_OUT)
        return
    if raft.durable.stalled(raft.now):
        target = best_target(raft)
        if target != NOBODY:
            begin(raft, target, disk_stalled=True)
    elif raft.slow_commits.persist(raft.now):
        _hand_over_slow_commits(raft)
    elif raft.follows_priorities:
        target = preferred_leader(raft)
        if target != NOBODY:
            leading.preferred_at = raft.now
            begin(raft, target)


def _hand_over_slow_commits(raft: Raft) -> None:
    """Let another member try to lead, because this member's own link may be the slow one."""
    target = best_target(raft)
    if target == NOBODY or raft.now < raft.handed_over_at + HAND_OVER_TIMEOUTS * raft.config.election_timeout:
        return
    raft.handed_over_at = raft.now
    deadline = raft.now + raft.config.election_timeout
    leading_of(raft).transfer = LeadershipTransfer(target, deadline, disk_stalled=False, draining=True)
    raft.tell(trace.TransferBegan(raft.id, target))


def _await_backlog(raft: Raft, transfer: LeadershipTransfer) -> None:
    """Extend a transfer while the entries are on their way, and aim it at the voter that gets them first.

    New commands could not be committed sooner if the transfer were aborted.
    """
    transfer.draining = raft.commit_index < raft.log.last_index and raft.has_backlog(raft.now)
    transfer.deadline = raft.now + raft.config.election_timeout
    if not leading_of(raft).lease_given_up:  # otherwise, a target may have been told to campaign
        transfer.target = best_target(raft) or transfer.target


def hold(raft: Raft, message: Propose) -> None:
    """Hold forwarded commands until the transfer ends."""
    transfer = leading_of(raft).transfer
    size = sum(map(len, message.commands))
    if transfer is None or transfer.held_bytes + size > raft.config.uncommitted_bytes_max:
        raft.reject_batch(message, busy=True)
        return
    # A rejection would tell the sender that these commands cannot be appended in this term.
    transfer.held.append(message)
    transfer.held_bytes += size


def cancel(raft: Raft, reason: Reason) -> None:
    """Abort the transfer, remain leader, and append the commands that were queued during the transfer."""
    leading = leading_of(raft)
    transfer, leading.transfer = leading.transfer, None
    if transfer is None:
        return
    raft.tell(trace.TransferGivenUp(raft.id, transfer.target, reason.value, reason))
    for message in transfer.held:
        raft.step(message, raft.now)


def peer_lost(raft: Raft, peer: NodeId) -> None:
    """Abort the transfer immediately if its target is down."""
    transfer = leading_of(raft).transfer
    if transfer is not None and transfer.target == peer:
        cancel(raft, Reason.TARGET_DOWN)


def reject_held(raft: Raft) -> None:
    """Reject the commands that were queued during the transfer, because this member steps down."""
    transfer = leading_of(raft).transfer
    if transfer is not None:
        for message in transfer.held:
            raft.reject_batch(message)


def best_target(raft: Raft, gone: Collection[NodeId] = ()) -> NodeId:
    """Return the responsive voter that could serve soonest, breaking ties by priority, or `NOBODY`."""
    candidates = [
        (
            peer not in raft.unfit_to_lead,
            -raft.apply_lag.get(peer, 0),
            progress.match_index,
            _priority(raft, peer),
            -peer,  # The lowest ID wins if all else is equal.
        )
        for peer, progress in leading_of(raft).progress.items()
        if peer in raft.configuration.voters and peer not in gone and responsive(raft, progress)
    ]
    return -max(candidates)[-1] if candidates else NOBODY


def preferred_leader(raft: Raft) -> NodeId:
    """Return an up-to-date voter that should take over now because of its priority, or `NOBODY`."""
    if raft.now - leading_of(raft).preferred_at < _PREFERENCE_TIMEOUTS * raft.config.election_timeout:
        return NOBODY
    if raft.commit_index < raft.configuration_index or raft.configuration.joint:
        return NOBODY
    own = _priority(raft, raft.id)
    candidates = [
        (_priority(raft, peer), progress.match_index, -peer)
        for peer, progress in leading_of(raft).progress.items()
        if peer in raft.configuration.voters
        and _priority(raft, peer) > own
        and peer not in raft.unfit_to_lead
        and peer not in raft.apply_lag
        and responsive(raft, progress)
        and progress.state is ProgressState.REPLICATE
        and progress.match_index >= raft.commit_index  # as a leader, a slow disk would delay all writes
    ]
    return -max(candidates)[-1] if candidates else NOBODY


def _priority(raft: Raft, node_id: NodeId) -> int:
    member = raft.configuration.member(node_id)
    return 0 if member is None else member.priority
