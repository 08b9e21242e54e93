"""Followers store the leader's entries, and acknowledge what is durable (dissertation 3.5)."""

from __future__ import annotations

from typing import TYPE_CHECKING

from oarlock.errors import WireError
from oarlock.raft import log_changes, reads, snapshots
from oarlock.raft.log import BATCH_ENTRIES_MAX
from oarlock.raft.membership import decode_configuration
from oarlock.raft.messages import (
    AppendEntries,
    AppendEntriesReply,
    ChangeMembership,
    ChangeMembershipReply,
    InstallSnapshot,
    Message,
    Propose,
    ProposeReply,
    ReadIndex,
    ReadIndexReply,
    TimeoutNow,
)
from oarlock.raft.reasons import Reason
from oarlock.raft.types import CONFIGURATION, NOBODY, Index

if TYPE_CHECKING:
    from oarlock.raft.raft import Raft


def step(raft: Raft, message: Message) -> None:
    """Handle a message of the current term, or one that is valid in any term."""
    match message:
        case AppendEntries():
            _append_entries(raft, message)
        case InstallSnapshot():
            raft.log.check_committed(message.snapshot.index, message.snapshot.term)
            _hear_leader(raft, message)
            snapshots.install_snapshot(raft, message)
        case TimeoutNow():
            if (
                raft.leader_id in (NOBODY, message.sender)
                and raft.may_stand()
                and not raft.durable.stalled(raft.now)
            ):
                raft.become_candidate(transfer=True)
        case ReadIndexReply():
            reads.leader_answered(raft, message)
        case Propose() | ReadIndex() | ChangeMembership():
            refuse(raft, message)
        case _:
            pass  # answers to an election that is over


def _hear_leader(raft: Raft, message: AppendEntries | InstallSnapshot) -> None:
    """Follow the sender, because only the leader of the current term sends such a message."""
    if raft.leader_id not in (NOBODY, message.sender):
        raise WireError(
            f"{message.sender:x} claims to lead term {raft.term}, in which {raft.leader_id:x} leads"
        )
    if raft.leader_id == NOBODY:
        raft.become_follower(raft.term, message.sender, Reason.LEADER_FOUND)
    raft.clock.led_at = raft.now
    raft.timer.heard_leader(raft.now)
    raft.rearm_election()
    reads.reject_unanswered(raft)


def _append_entries(raft: Raft, message: AppendEntries) -> None:
    _check_entries(message)
    if message.previous_index < raft.log.commit_index:
        raft.log.check_committed(message.previous_index, message.previous_term)
        for entry in message.entries:
            raft.log.check_committed(entry.index, entry.term)
    _hear_leader(raft, message)
    if message.previous_index < raft.log.base_index or raft.durable.out_of_space:
        # The message is about entries that are committed and no longer in memory, or the disk is full.
        # Acknowledge the committed part, which equals the leader's log in any case: after a refusal, the
        # leader would send everything again.
        _acknowledge(raft, message, raft.commit_index)
        return
    if raft.log.term_at(message.previous_index) != message.previous_term:
        raft.log.check_committed(message.previous_index, message.previous_term)
        _refuse_entries(raft, message)
    elif message.early_after and raft.durable.restarting:
        _refuse_entries(raft, message)  # see `append_early_entries`
    else:
        _accept(raft, message)


def append_early_entries(raft: Raft) -> None:
    """Handle the messages that arrived before a snapshot, as far as the log has reached them.

    They wait until the log's restart is durable, because the disk may have no space until the old log can be
    deleted. One write takes only some of them, so that it does not block the member for long.
    """
    early, log = raft.snapshots.early, raft.log
    early.forget_before(raft.term)
    if raft.leader_id == NOBODY or raft.durable.out_of_space or raft.durable.restarting:
        return
    while (
        log.last_index - log.stored_index < BATCH_ENTRIES_MAX
        and log.bytes_between(log.stored_index + 1, log.last_index) < raft.config.committed_bytes_max
        and (message := early.oldest(log.base_index)) is not None
        and log.term_at(message.previous_index) == message.previous_term
    ):
        early.drop_oldest()
        _accept(raft, message)


def _refuse_entries(raft: Raft, message: AppendEntries) -> None:
    """Say that the log cannot take the message's entries yet. Keep them if they were sent early."""
    raft.answered_round = max(raft.answered_round, message.round)
    refused, round_ = message.previous_index, message.round
    hint = raft.log.agreement_hint(refused, message.previous_term)
    kept = 0, False
    if message.early_after:
        wants_more = raft.snapshots.early.keep(message)
        kept = raft.snapshots.early.last_index, wants_more
    raft.send(AppendEntriesReply(raft.term, raft.id, message.sender, False, refused, round_, *hint, *kept))


def _accept(raft: Raft, message: AppendEntries) -> None:
    """Store and acknowledge the entries of a message. The log has the entry before them."""
    _take_entries(raft, message)
    match_index = message.previous_index + len(message.entries)
    log_changes.commit(raft, min(message.commit_index, match_index))
    _acknowledge(raft, message, match_index)


def _check_entries(message: AppendEntries) -> None:
    """Raise `WireError` if the entries cannot come from a correct leader."""
    term = message.previous_term
    for expected, entry in enumerate(message.entries, start=message.previous_index + 1):
        if entry.index != expected or not term <= entry.term <= message.term:
            raise WireError(
                f"AppendEntries from {message.sender:x}: entry {entry.index} of term {entry.term}, "
                f"where index {expected} and a term from {term} to {message.term} were expected"
            )
        if entry.kind is CONFIGURATION:
            decode_configuration(entry.data)  # an invalid configuration must not get into the log
        term = entry.term


def _take_entries(raft: Raft, message: AppendEntries) -> None:
    """Append the missing entries. Truncate only after a conflict, so that a late message removes nothing."""
    position, conflict = raft.log.first_conflict(message.entries)
    if position == len(message.entries):
        return
    entries = message.entries[position:] if position else message.entries
    if conflict:
        log_changes.truncate(raft, entries[0].index)
    log_changes.append(raft, entries)


def _acknowledge(raft: Raft, message: AppendEntries, match_index: Index) -> None:
    """Tell the leader which entries are durable here, unless it knows that already.

    Entries are acknowledged once they are stored. A new round is answered at once, for the entries that are
    already durable, so that a slow disk neither looks like a dead member nor delays reads. A message that
    only brings a new commit index needs no answer.
    """
    new_round = message.round > raft.answered_round
    raft.answered_round = max(raft.answered_round, message.round)
    stored = min(match_index, raft.log.stored_index)
    if new_round or (message.entries and stored == match_index):
        raft.send(AppendEntriesReply(raft.term, raft.id, message.sender, True, stored, message.round))
    if message.entries and stored < match_index:
        raft.send_after_stored(
            AppendEntriesReply(raft.term, raft.id, message.sender, True, match_index, message.round)
        )


def refuse(raft: Raft, message: Propose | ReadIndex | ChangeMembership) -> None:
    """Refuse a request that only a leader can handle. The answer has the current term."""
    if isinstance(message, ChangeMembership):
        raft.send(ChangeMembershipReply(raft.term, raft.id, message.sender, message.number, 0))
    elif isinstance(message, Propose):
        raft.send(ProposeReply(raft.term, raft.id, message.sender, message.batch))
    else:
        raft.send(ReadIndexReply(raft.term, raft.id, message.sender, message.context, 0))
