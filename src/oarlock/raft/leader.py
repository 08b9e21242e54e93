"""A leader replicates entries, commits them, and steps down if it has no quorum.

Nothing is sent immediately. Proposals, acknowledgements, reads and heartbeats only change state. Then
`flush`, which runs once per Ready, sends each follower what it lacks. So everything that happened since the
last Ready travels in one message per follower. The message has the entries and the commit index, and a number
by which the leader confirms reads.

Other modules do the rest of a leader's work: `reads` (linearizable reads), `reconfiguration` (membership
changes), `transfer` (leadership transfer), `snapshots` and `snapshot_permits`.
"""

from __future__ import annotations

import math
from collections.abc import Sequence
from typing import TYPE_CHECKING

from oarlock.errors import Busy, ChangeRefused, WireError, invariant
from oarlock.raft import (
    log_changes,
    reads,
    reconfiguration,
    snapshot_permits,
    snapshot_sources,
    snapshots,
    transfer,
)
from oarlock.raft.leader_state import LeaderState, leading_of, stamp
from oarlock.raft.messages import (
    AppendEntries,
    AppendEntriesReply,
    ChangeMembership,
    ChangeMembershipReply,
    InstallSnapshot,
    InstallSnapshotReply,
    Message,
    Propose,
    ProposeReply,
    ReadIndex,
    SnapshotPermit,
)
from oarlock.raft.progress import Progress, ProgressState
from oarlock.raft.quorum import agreed
from oarlock.raft.reasons import Reason
from oarlock.raft.types import NOBODY, Entry, EntryKind, Index, NodeId

if TYPE_CHECKING:
    from oarlock.raft.raft import Raft

LARGE_COMMIT = 200
"""Number of entries whose commit is announced at once. A follower then applies them while the leader does,
and not while the leader waits for it to acknowledge the next ones."""


def start(raft: Raft) -> None:
    """Begin to lead. The no-op entry is needed to commit entries of earlier terms (3.6.2)."""
    next_index = raft.log.last_index + 1
    progress = {peer: Progress(next_index, raft.now) for peer in raft.configuration.ids if peer != raft.id}
    leading = LeaderState(progress, next_index, raft.now, raft.now + raft.config.heartbeat_interval)
    leading.uncommitted_bytes = raft.log.bytes_between(raft.commit_index + 1, raft.log.last_index)
    raft.leading = leading
    raft.clock.resume(raft.now)
    log_changes.append(raft, (Entry(next_index, raft.term, EntryKind.NOOP, b"", raft.clock.read(raft.now)),))
    advance_commit(raft)


def stop(raft: Raft) -> None:
    """Stop leading, and tell the members that wait for an answer of this leader."""
    reads.reject_all(raft)
    transfer.refuse_held(raft)
    raft.leading = None


def step(raft: Raft, message: Message) -> None:
    """Handle a message of the current term, or one that is valid in any term."""
    match message:
        case AppendEntriesReply() | InstallSnapshotReply():
            _answered(raft, message)
        case Propose():
            _propose_for_another(raft, message)
        case ReadIndex():
            try:
                reads.read(raft, message.context, message.sender)
            except Busy:
                reads.answer(raft, message.context, message.sender, 0)
        case ChangeMembership():
            _change_for_another(raft, message)
        case SnapshotPermit():
            snapshot_permits.step(raft, message)
        case AppendEntries() | InstallSnapshot():
            raise WireError(f"{message.sender:x} claims to lead term {raft.term}, in which {raft.id:x} leads")
        case _:
            pass  # votes that arrived after the election was won


def timeout(raft: Raft) -> None:
    """Send heartbeats if they are due, and step down if no quorum answers any more (6.2)."""
    if raft.now < leading_of(raft).work_due:
        return  # only something that `flush` has held back is due
    if not has_quorum(raft):
        raft.become_follower(raft.term, NOBODY, Reason.QUORUM_LOST)
        return
    stamp(raft)
    raft.clock.led_at = _quorum_heard_at(raft)
    leading = leading_of(raft)
    if raft.now >= leading.heartbeat_due:
        leading.heartbeat_due = raft.now + raft.config.heartbeat_interval
        leading.new_round(raft.now)
        snapshot_sources.seek(raft)
    transfer.timeout(raft)


def has_quorum(raft: Raft) -> bool:
    """Whether the leader heard from a quorum within the last election timeout."""
    return raft.now - _quorum_heard_at(raft) < raft.config.election_timeout


def _quorum_heard_at(raft: Raft) -> float:
    """Return the latest time by which a quorum had been heard from, counting this member as heard now."""
    heard = {peer: progress.heard_at for peer, progress in leading_of(raft).progress.items()}
    heard[raft.id] = raft.now
    return agreed(raft.configuration, heard, float("-inf"))


def propose(raft: Raft, commands: Sequence[bytes]) -> Index:
    """Append commands to the log, and return the index of the first one. Raise `Busy` at the limit."""
    leading = leading_of(raft)
    size = sum(map(len, commands))
    # An idle leader accepts a batch of any size: otherwise one above the limit could never be appended.
    if leading.uncommitted_bytes and leading.uncommitted_bytes + size > raft.config.uncommitted_bytes_max:
        raise Busy(
            f"{leading.uncommitted_bytes} bytes are already uncommitted, "
            f"and the limit is {raft.config.uncommitted_bytes_max}"
        )
    leading.uncommitted_bytes += size
    first, term, kind, time = raft.log.last_index + 1, raft.term, EntryKind.COMMAND, stamp(raft)
    log_changes.append(
        raft, [Entry(index, term, kind, command, time) for index, command in enumerate(commands, first)]
    )
    return first


def _propose_for_another(raft: Raft, message: Propose) -> None:
    if leading_of(raft).transfer is not None:
        transfer.hold(raft, message)
        return
    try:
        propose(raft, message.commands)
    except Busy:
        raft.send(ProposeReply(raft.term, raft.id, message.sender, message.batch, True))
    else:
        leading_of(raft).awaited_by(message.sender, raft.log.last_index)


def _change_for_another(raft: Raft, message: ChangeMembership) -> None:
    index, reason, text = 0, 0, ""
    try:
        index = reconfiguration.change(raft, message.change)
        leading_of(raft).awaited_by(message.sender, index)
    except ChangeRefused as refused:
        reason, text = refused.reason, str(refused)
    raft.send(ChangeMembershipReply(raft.term, raft.id, message.sender, message.number, index, reason, text))


def flush(raft: Raft) -> None:
    """Send each follower the entries that it lacks, or a new round or commit index if it lacks none.

    A new commit index may wait for the next entries (`Config.commit_delay`), and entries for a spare follower
    may wait for more (`Config.spare_interval`).
    """
    leading, log = leading_of(raft), raft.log
    delay = raft.config.commit_delay
    send_commit = not delay or raft.now >= leading.commit_due
    delayed = False
    leading.spare_due = math.inf
    for peer, progress in leading.progress.items():
        if progress.next_index <= log.base_index and progress.state is not ProgressState.SNAPSHOT:
            progress.become_snapshot()
        if progress.state is ProgressState.SNAPSHOT:
            if progress.round_sent < leading.round:
                _send_before_snapshot(raft, peer, progress)
            continue
        if progress.spare and progress.next_index <= log.last_index:
            due = progress.entries_sent_at + raft.config.spare_interval
            if raft.now < due and _can_wait(leading, progress):
                leading.spare_due = min(leading.spare_due, due)
                continue
        _send_entries(raft, peer, progress)
        if progress.round_sent < leading.round:
            _send_append(raft, peer, progress, ())
        elif progress.state is ProgressState.REPLICATE and progress.commit_sent < log.commit_index:
            large = log.commit_index - progress.commit_sent >= LARGE_COMMIT
            if send_commit or large or progress.commit_sent < progress.awaits:
                _send_append(raft, peer, progress, ())
            else:
                delayed = True
    if not delayed:
        leading.commit_due = math.inf
    elif leading.commit_due == math.inf:
        leading.commit_due = raft.now + delay
    leading.round_flushed = leading.round
    if leading.reconfiguring:
        reconfiguration.forget_removed(raft)


def _can_wait(leading: LeaderState, progress: Progress) -> bool:
    """Whether nothing waits for a follower: neither its clients, nor a round, nor a change of the cluster."""
    return (
        progress.state is ProgressState.REPLICATE
        and progress.commit_sent >= progress.awaits
        and progress.round_sent == leading.round
        and leading.transfer is None
        and not leading.reconfiguring
    )


def _send_before_snapshot(raft: Raft, peer: NodeId, progress: Progress) -> None:
    """Send a follower that needs a snapshot the messages of a round: early entries, and the offer."""
    if raft.config.early_bytes_max:
        if progress.early_index < raft.log.base_index:
            progress.pause_early(progress.early_index, raft.log.base_index)
        _send_entries(raft, peer, progress)
        if progress.round_sent < leading_of(raft).round:
            _send_append(raft, peer, progress, ())  # the answer says whether early entries were lost
        snapshots.offer(raft, peer, progress)
    elif not snapshots.offer(raft, peer, progress):
        _send_append(raft, peer, progress, ())


def _send_entries(raft: Raft, peer: NodeId, progress: Progress) -> None:
    log = raft.log
    while progress.next_index <= log.last_index and progress.may_send(raft.config):
        entries, size = log.batch(progress.next_index, log.last_index, raft.config.append_bytes_max)
        _send_append(raft, peer, progress, entries)
        progress.sent(entries[-1].index, size)
        progress.entries_sent_at = raft.now


def _send_append(raft: Raft, peer: NodeId, progress: Progress, entries: tuple[Entry, ...]) -> None:
    # A follower that needs a snapshot may need entries that are gone. Until the snapshot is written, it gets
    # heartbeats from the beginning of this log, and refuses them.
    previous = max(progress.next_index - 1, raft.log.base_index)
    term = raft.log.term_at(previous)
    invariant(term is not None, "a leader's log has the entry before those that it sends")
    round_, commit = leading_of(raft).round, raft.commit_index
    progress.round_sent, progress.commit_sent = round_, commit
    stored, early = raft.log.stored_index, progress.early_after
    raft.send(
        AppendEntries(raft.term, raft.id, peer, previous, term or 0, commit, entries, round_, stored, early)
    )


def _answered(raft: Raft, message: AppendEntriesReply | InstallSnapshotReply) -> None:
    """Handle a follower's answer: it repeats a round, and says how far both logs are equal."""
    leading = leading_of(raft)
    progress = leading.progress.get(message.sender)
    if progress is None:
        return  # it was removed, and has been told so
    if message.match_index > raft.log.last_index or message.round > leading.round:
        raise WireError(
            f"{type(message).__name__} from {message.sender:x}: index {message.match_index}, "
            f"round {message.round}, but the leader has only sent {raft.log.last_index} and {leading.round}"
        )
    progress.heard_at = raft.now
    progress.round = max(progress.round, message.round)
    if isinstance(message, AppendEntriesReply):
        if message.success:
            _matched(raft, message.sender, progress, message.match_index)
        elif progress.state is not ProgressState.SNAPSHOT:
            _refused(raft, progress, message)
        elif progress.early_after:
            _kept_early(raft, progress, message)
    elif message.match_index:
        _matched(raft, message.sender, progress, message.match_index)
    elif progress.state is ProgressState.SNAPSHOT:
        snapshot_sources.fetches(progress, message)
    if raft.leading is not None:  # a leader that was removed stops when that is committed
        reads.confirm(raft)


def _matched(raft: Raft, peer: NodeId, progress: Progress, match_index: Index) -> None:
    """Take note that the follower's durable log equals the leader's up to `match_index`."""
    news = progress.acknowledged(match_index)
    # The answer may be old. So a follower that needs a snapshot needs it until its log reaches the leader's.
    if progress.state is ProgressState.PROBE or (
        progress.state is ProgressState.SNAPSHOT and progress.match_index >= raft.log.base_index
    ):
        if progress.snapshot is not None:
            leading_of(raft).permits.pop(peer, None)  # the first release does not return it after fetching
        progress.become_replicate()
    if news:
        advance_commit(raft)
        if raft.leading is not None:
            reconfiguration.check_learner(raft, peer, progress)
            transfer.advance(raft)


def _refused(raft: Raft, progress: Progress, message: AppendEntriesReply) -> None:
    """Go back to where both logs may agree, because the follower lacks the entry before those that it got.

    The refusal may be an old one that arrives late. A follower in the state REPLICATE has acknowledged
    everything up to its match index, so only a refusal after that is news. In the state PROBE there is one
    question at a time, and only its answer counts.
    """
    refused = message.match_index
    if progress.state is ProgressState.REPLICATE:
        outdated = refused <= progress.match_index
    else:
        outdated = refused != progress.next_index - 1
    if outdated:
        return
    # The follower has `hint_term` at `hint_index`, the last place at which it could agree. If this log has a
    # later term there, the follower cannot have that entry, so both can agree only before it.
    agreement, _ = raft.log.agreement_hint(min(message.hint_index, refused - 1), message.hint_term)
    progress.become_probe(agreement + 1)


def _kept_early(raft: Raft, progress: Progress, message: AppendEntriesReply) -> None:
    """Take note of the early entries that a follower keeps, or has lost."""
    if message.early_index > raft.log.last_index:
        raise WireError(
            f"AppendEntriesReply from {message.sender:x}: early entries up to {message.early_index}, "
            f"but the leader has only sent {raft.log.last_index}"
        )
    index = message.early_index
    if index > progress.early_index:
        progress.early_round = leading_of(raft).round
    elif message.round <= progress.early_round:
        index = progress.early_index  # the answer was overtaken: only one of a later round proves a loss
    if message.wants_early:
        progress.keeps_early(index)
    else:
        progress.pause_early(index, raft.log.base_index)


def advance_commit(raft: Raft) -> None:
    """Commit what is durable on a quorum, which may include this member, if it is of this term (3.6.2)."""
    leading = leading_of(raft)
    matches = {peer: progress.match_index for peer, progress in leading.progress.items()}
    matches[raft.id] = raft.log.stored_index
    index = agreed(raft.configuration, matches, 0)
    if index <= raft.commit_index or raft.log.term_at(index) != raft.term:
        return
    leading.uncommitted_bytes -= raft.log.bytes_between(raft.commit_index + 1, index)
    log_changes.commit(raft, index)
    for progress in leading.progress.values():
        progress.spare = progress.match_index < index
    if leading.reads_before_first_commit:
        reads.first_entry_committed(raft)
    if leading.reconfiguring:
        reconfiguration.advance(raft)
