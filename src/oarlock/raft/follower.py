"""The follower role: store the leader's entries and acknowledge what is durable (dissertation 3.5)."""

from typing import TYPE_CHECKING

from oarlock.errors import WireError
from oarlock.raft import buffered_entries, log_changes, reads, snapshots, transfer
from oarlock.raft.membership import decode_configuration
from oarlock.raft.messages import (
    AppendEntries,
    AppendEntriesReply,
    ChangeMembership,
    ChangeMembershipReply,
    Heartbeat,
    HeartbeatReply,
    InstallSnapshot,
    Message,
    Propose,
    ReadIndex,
    ReadIndexReply,
    TimeoutNow,
)
from oarlock.raft.reasons import Reason
from oarlock.raft.types import CONFIGURATION, NOBODY, Index, NodeId

if TYPE_CHECKING:
    from oarlock.raft.raft import Raft


# ---- Figure 2


def append_entries(raft: Raft, message: AppendEntries) -> None:
    """Accept an AppendEntries request if the log contains the preceding entry, and reject it otherwise."""
    if raft.log.term_at(message.previous_index) != message.previous_term:
        raft.send(_rejection(raft, message))
    else:
        accept(raft, message)


def accept(raft: Raft, message: AppendEntries) -> None:
    """Store and acknowledge the entries, and commit up to min(leader's commit index, last new entry)."""
    _store_entries(raft, message)
    match_index = message.previous_index + len(message.entries)
    log_changes.commit(raft, min(message.commit_index, match_index))
    _reply(raft, message, match_index)


def _store_entries(raft: Raft, message: AppendEntries) -> None:
    """Append the missing entries.

    The log is truncated only on a conflict, so that a delayed message is harmless.
    """
    position, conflict = raft.log.first_conflict(message.entries)
    if position == len(message.entries):
        return
    entries = message.entries[position:] if position else message.entries
    if conflict:
        log_changes.truncate(raft, entries[0].index)
    log_changes.append(raft, entries)


def acknowledge(raft: Raft, message: AppendEntries, match_index: Index, stored_index: Index) -> None:
    """Report success to the leader, but not before the entries up to `match_index` are durable."""
    if stored_index < match_index:
        raft.send_after_stored(_success(raft, message, match_index))
    else:
        raft.send(_success(raft, message, match_index))


def follow(raft: Raft, leader_id: NodeId) -> None:
    """Recognize the leader of the current term, and restart the election timer."""
    if raft.leader_id == NOBODY:
        raft.become_follower(raft.term, leader_id, Reason.LEADER_FOUND)
    elif raft.leader_id != leader_id:
        raise WireError(f"{leader_id:x} claims to lead term {raft.term}, in which {raft.leader_id:x} leads")
    raft.rearm_election()


# ---- Routing


def step(raft: Raft, message: Message) -> None:
    """Dispatch a message to a follower, after its term has been checked. Late vote replies are dropped."""
    match message:
        case AppendEntries():
            _handle_append_entries(raft, message)
        case InstallSnapshot():
            raft.log.check_committed(message.snapshot.index, message.snapshot.term)
            _on_leader_contact(raft, message.sender)
            snapshots.install_snapshot(raft, message)
        case Heartbeat():
            _handle_heartbeat(raft, message)
        case TimeoutNow():
            transfer.take_over(raft, message)
        case ReadIndexReply():
            reads.handle_reply(raft, message)
        case Propose() | ReadIndex() | ChangeMembership():
            reject_request(raft, message)


def _handle_append_entries(raft: Raft, message: AppendEntries) -> None:
    """Pass a request to `append_entries`, unless compaction, lack of space or a snapshot prevents it."""
    _validate(raft, message)
    _on_leader_contact(raft, message.sender)
    if message.time and raft.log.ends_with(message.previous_index, message.previous_term):
        raft.clock.adopt(message.time, raft.now)
    is_full = raft.durable.disk_full or raft.log.commit_index >= raft.durable.intake_end
    if message.previous_index < raft.log.base_index or is_full:
        # Acknowledge the committed prefix, which always matches the leader's log: a rejection would make the
        # leader resend everything.
        _reply(raft, message, raft.commit_index)
    elif message.early_after and buffered_entries.must_wait(raft, message):
        raft.send(raft.snapshots.buffer.hold(message, _rejection(raft, message)))
    else:
        append_entries(raft, message)


def _handle_heartbeat(raft: Raft, message: Heartbeat) -> None:
    """Confirm a heartbeat round that has overtaken the leader's entries, and commit what is already here."""
    _on_leader_contact(raft, message.sender)
    raft.backlog_at = raft.now
    if not message.round:
        raft.slow_forwarding.note(raft.now)
    # Only this leader creates entries of its term, so a log that ends with one is a prefix of its log (3.5).
    if raft.log.last_term == message.term:
        log_changes.commit(raft, min(message.commit_index, raft.log.last_index))
    raft.send(HeartbeatReply(term=raft.term, sender=raft.id, to=message.sender, round=message.round))


def _on_leader_contact(raft: Raft, leader_id: NodeId) -> None:
    follow(raft, leader_id)
    raft.clock.led_at = raft.now
    raft.timer.heard_leader(raft.now)
    reads.reject_unanswered(raft)


def _validate(raft: Raft, message: AppendEntries) -> None:
    """Raise `WireError` if the entries are malformed, and `LogForked` if they contradict committed ones."""
    term = message.previous_term
    for expected, entry in enumerate(message.entries, start=message.previous_index + 1):
        if entry.index != expected or not term <= entry.term <= message.term:
            raise WireError(
                f"AppendEntries from {message.sender:x}: entry {entry.index} of term {entry.term}, "
                f"where index {expected} and a term from {term} to {message.term} were expected"
            )
        if entry.time < 0:
            raise WireError(
                f"AppendEntries from {message.sender:x}: entry {entry.index} of time {entry.time}"
            )
        if entry.kind is CONFIGURATION:
            decode_configuration(entry.data)  # an invalid configuration must not reach the log
        term = entry.term
    if message.previous_index < raft.log.commit_index:
        raft.log.check_committed(message.previous_index, message.previous_term)
        for entry in message.entries:
            raft.log.check_committed(entry.index, entry.term)


# ---- Replies


def _reply(raft: Raft, message: AppendEntries, match_index: Index) -> None:
    """Pass a request to `acknowledge`, early for a new heartbeat round, or not at all for a bare commit.

    The early reply has the index that is already durable. A slow disk therefore does not delay reads, or make
    the follower appear to be down.
    """
    stored = min(match_index, raft.log.stored_index)
    if message.round > raft.answered_round:
        raft.answered_round = message.round
        if not message.entries or stored < match_index:
            acknowledge(raft, message, stored, stored)
    if message.entries:
        acknowledge(raft, message, match_index, stored)


def _success(raft: Raft, message: AppendEntries, match_index: Index) -> AppendEntriesReply:
    return AppendEntriesReply(
        term=raft.term,
        sender=raft.id,
        to=message.sender,
        success=True,
        match_index=match_index,
        round=message.round,
        unwatched=raft.apply_policy.unwatched,
    )


def _rejection(raft: Raft, message: AppendEntries) -> AppendEntriesReply:
    """Return the reply that rejects `message`, with a hint at the last index where the logs may match."""
    raft.log.check_committed(message.previous_index, message.previous_term)
    raft.answered_round = max(raft.answered_round, message.round)
    hint_index, hint_term = raft.log.agreement_hint(message.previous_index, message.previous_term)
    return AppendEntriesReply(
        term=raft.term,
        sender=raft.id,
        to=message.sender,
        success=False,
        match_index=message.previous_index,
        round=message.round,
        hint_index=hint_index,
        hint_term=hint_term,
    )


def reject_request(raft: Raft, message: Propose | ReadIndex | ChangeMembership) -> None:
    """Reject a request that only a leader can handle."""
    term, to = raft.term, message.sender
    if isinstance(message, ChangeMembership):
        raft.send(ChangeMembershipReply(term=term, sender=raft.id, to=to, number=message.number, index=0))
    elif isinstance(message, Propose):
        raft.reject_batch(message)
    else:
        raft.send(ReadIndexReply(term=term, sender=raft.id, to=to, context=message.context, index=0))
