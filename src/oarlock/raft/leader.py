"""The leader role: accept commands, replicate and commit them, and step down without a quorum.

Handlers for proposals, replies, reads and heartbeats send no AppendEntries themselves. Instead, `flush` runs
once per Ready, and batches all updates since the previous Ready into one message per follower.
"""

from collections.abc import Sequence
from typing import TYPE_CHECKING

from oarlock.errors import Busy, ChangeRefused, WireError
from oarlock.raft import (
    buffered_entries,
    log_changes,
    reads,
    reconfiguration,
    replication,
    snapshot_permits,
    snapshot_sources,
    transfer,
)
from oarlock.raft.leader_state import LeaderState, leading_of, timestamp
from oarlock.raft.messages import (
    AppendEntries,
    AppendEntriesReply,
    ChangeMembership,
    ChangeMembershipReply,
    Heartbeat,
    HeartbeatReply,
    InstallSnapshot,
    InstallSnapshotReply,
    Message,
    Propose,
    ReadIndex,
    SnapshotPermit,
)
from oarlock.raft.progress import Progress, ProgressState
from oarlock.raft.quorum import agreed
from oarlock.raft.reasons import Reason
from oarlock.raft.types import NOBODY, Entry, EntryKind, Index, NodeId, Term

if TYPE_CHECKING:
    from oarlock.raft.raft import Raft

_IDLE_SHARE = 0.01
"""An idle leader logs the time at intervals of at least this share of the idle period. Every pending deadline
is older than that period, so its relative error stays small, and an idle year takes about 1,100 entries."""

# ---- Figure 2


def start(raft: Raft) -> None:
    """After an election, point each `next_index` past the end of the log, and send the first heartbeats."""
    next_index = raft.log.last_index + 1
    progress = {peer: Progress(next_index, raft.now) for peer in raft.configuration.ids if peer != raft.id}
    leading = LeaderState(progress, next_index, raft.now, raft.now + raft.config.heartbeat_interval)
    leading.queue_heartbeats(raft.now)
    raft.leading = leading


def tick_heartbeat(raft: Raft) -> bool:
    """Send heartbeats to all followers if the heartbeat timer has expired. Return whether it had."""
    leading = leading_of(raft)
    if raft.now < leading.heartbeat_due:
        return False
    leading.heartbeat_due = raft.now + raft.config.heartbeat_interval
    leading.queue_heartbeats(raft.now)
    return True


def append_commands(raft: Raft, commands: Sequence[bytes]) -> Index:
    """Append clients' commands to the log as entries of the current term, and return the first index."""
    first = raft.log.last_index + 1
    log_changes.append(raft, _new_entries(raft, first, raft.term, commands))
    return first


def advance_commit(raft: Raft) -> None:
    """Commit up to the last entry that a quorum has stored, if it is from the current term (3.6.2)."""
    matches = {peer: progress.match_index for peer, progress in leading_of(raft).progress.items()}
    matches[raft.id] = raft.log.stored_index
    index = agreed(raft.configuration, matches, 0)
    if index <= raft.log.commit_index or raft.log.term_at(index) != raft.term:
        return
    log_changes.commit(raft, index)


# ---- Routing


def step(raft: Raft, message: Message) -> None:
    """Dispatch a message to the leader, after its term has been checked. Late votes are dropped."""
    match message:
        case AppendEntriesReply() | InstallSnapshotReply():
            _handle_reply(raft, message)
        case HeartbeatReply():
            _handle_heartbeat_reply(raft, message)
        case Propose():
            _handle_forwarded_commands(raft, message)
        case ReadIndex():
            reads.handle_request(raft, message)
        case ChangeMembership():
            _handle_forwarded_change(raft, message)
        case SnapshotPermit():
            snapshot_permits.step(raft, message)
        case AppendEntries() | Heartbeat() | InstallSnapshot():
            raise WireError(f"{message.sender:x} claims to lead term {raft.term}, in which {raft.id:x} leads")


def flush(raft: Raft, leading: LeaderState) -> None:
    """Send each follower what it lacks: entries or a snapshot, a heartbeat, or the commit index."""
    log, policy = raft.log, leading.send_policy
    for peer, progress in leading.progress.items():
        if progress.state is ProgressState.SNAPSHOT or snapshot_sources.is_needed(raft, progress.next_index):
            snapshot_sources.send(raft, peer, progress)
            continue
        if progress.next_index <= log.last_index or progress.round_sent < leading.round:
            if policy.delays_entries(raft, leading, progress):
                continue
            replication.pipeline(raft, peer, progress)
        if progress.commit_sent < log.commit_index and not policy.delays_commit(raft, progress):
            replication.send_heartbeat(raft, peer, progress)
    policy.flushed(raft)
    leading.round_flushed = leading.round
    if leading.reconfiguring:
        reconfiguration.forget_removed(raft)


def timeout(raft: Raft) -> None:
    """Run the leader's periodic work, or step down if no quorum responds (CheckQuorum, 6.2)."""
    leading = leading_of(raft)
    if raft.now < leading.work_due:
        return  # only a delayed send is due, which `flush` handles
    if not has_quorum(raft):
        raft.become_follower(raft.term, NOBODY, Reason.QUORUM_LOST)
        return
    timestamp(raft)
    active_at = _quorum_active_at(raft)
    leading.awaits_paused_quorum = raft.now - active_at >= raft.config.election_timeout
    # After a pause, `timestamp` has resumed the clock, and must not subtract the same period again.
    raft.clock.led_at = max(raft.clock.led_at, active_at)
    if tick_heartbeat(raft):
        snapshot_sources.seek(raft)
        _tick_clock(raft)
    transfer.timeout(raft)


def stop(raft: Raft) -> None:
    """Drop the leader's state, and reject the reads and commands that are still waiting."""
    reads.reject_all(raft)
    transfer.reject_held(raft)
    raft.leading = None


def _handle_reply(raft: Raft, message: AppendEntriesReply | InstallSnapshotReply) -> None:
    leading = leading_of(raft)
    progress = leading.progress.get(message.sender)
    if progress is None:
        return  # a removed member
    if message.match_index > raft.log.last_index or message.round > leading.round:
        raise WireError(
            f"{type(message).__name__} from {message.sender:x}: index {message.match_index}, "
            f"round {message.round}, but the leader has only sent {raft.log.last_index} and {leading.round}"
        )
    progress.heard_at = progress.active_at = raft.now
    progress.round = max(progress.round, message.round)
    if isinstance(message, AppendEntriesReply):
        progress.unwatched = message.unwatched
        if message.success:
            _on_match(raft, message.sender, progress, message.match_index)
        elif progress.state is not ProgressState.SNAPSHOT:
            replication.backtrack(raft, progress, message)
        elif progress.snapshot_transfer.buffer_after:
            buffered_entries.handle_rejection(raft, progress, message)
    elif message.match_index:
        _on_match(raft, message.sender, progress, message.match_index)
    elif progress.state is ProgressState.SNAPSHOT:
        progress.snapshot_transfer.record_reply(message)
    if raft.leading is not None:  # a leader steps down when its own removal commits
        reads.confirm(raft)


def _handle_heartbeat_reply(raft: Raft, message: HeartbeatReply) -> None:
    leading = leading_of(raft)
    progress = leading.progress.get(message.sender)
    if progress is None:
        return  # a removed member
    if message.round > leading.round:
        raise WireError(
            f"HeartbeatReply from {message.sender:x}: round {message.round}, but the leader has only sent "
            f"{leading.round}"
        )
    if raft.now - progress.backlog_at >= raft.config.election_timeout:
        progress.backlog_since = raft.now
    progress.heard_at = progress.active_at = progress.backlog_at = raft.backlog_at = raft.now
    progress.round = max(progress.round, message.round)
    reads.confirm(raft)


def _on_match(raft: Raft, peer: NodeId, progress: Progress, match_index: Index) -> None:
    progress.release(match_index)
    advanced = progress.acknowledged(match_index)
    # The reply may be stale, so a follower only leaves state SNAPSHOT once its log reaches the leader's.
    needs_snapshot = snapshot_sources.is_needed(raft, progress.match_index + 1)
    if progress.state is ProgressState.PROBE or (
        progress.state is ProgressState.SNAPSHOT and not needs_snapshot
    ):
        if progress.snapshot_transfer.offered is not None:
            leading_of(raft).permits.pop(peer, None)  # the message that returns it may be lost
        progress.become_replicate()
    if advanced:
        update_commit(raft)
        if raft.leading is not None:
            reconfiguration.check_learner(raft, peer, progress)
            transfer.advance(raft)


def update_commit(raft: Raft) -> None:
    """Call `advance_commit`, and release whatever waited for the newly committed entries."""
    leading, previous = leading_of(raft), raft.log.commit_index
    advance_commit(raft)
    if (index := raft.log.commit_index) == previous:
        return
    leading.send_policy.committed_at = raft.now
    leading.uncommitted_bytes -= raft.log.bytes_between(previous + 1, index)
    for progress in leading.progress.values():
        progress.off_quorum = progress.match_index < index
    if leading.reads_before_first_commit:
        reads.first_entry_committed(raft)
    if leading.reconfiguring:
        reconfiguration.advance(raft)


def _handle_forwarded_commands(raft: Raft, message: Propose) -> None:
    if leading_of(raft).transfer is not None:
        transfer.hold(raft, message)
        return
    try:
        if raft.interceptor is not None and raft.interceptor(message.commands, message.sender):
            return
        propose(raft, message.commands)
    except Busy:
        raft.reject_batch(message, busy=True)
    else:
        leading_of(raft).awaited_by(message.sender, raft.log.last_index)


def _handle_forwarded_change(raft: Raft, message: ChangeMembership) -> None:
    index, reason, text = 0, 0, ""
    try:
        index = reconfiguration.change(raft, message.change)
        leading_of(raft).awaited_by(message.sender, index)
    except ChangeRefused as refused:
        reason, text = refused.reason, str(refused)
    raft.send(
        ChangeMembershipReply(
            term=raft.term,
            sender=raft.id,
            to=message.sender,
            number=message.number,
            index=index,
            reason=reason,
            text=text,
        )
    )


# ---- The no-op entry, backpressure and CheckQuorum


def append_noop(raft: Raft) -> None:
    """Append the no-op entry that starts the term, so that entries of earlier terms can commit (3.6.2)."""
    log = raft.log
    leading_of(raft).uncommitted_bytes = log.bytes_between(log.commit_index + 1, log.last_index)
    raft.clock.resume(raft.now)
    noop = Entry(log.last_index + 1, raft.term, EntryKind.NOOP, b"", raft.clock.read(raft.now))
    log_changes.append(raft, (noop,))
    update_commit(raft)


def extend_log(raft: Raft) -> None:
    """Append a no-op in the middle of a term."""
    log_changes.append(
        raft, (Entry(raft.log.last_index + 1, raft.term, EntryKind.NOOP, b"", timestamp(raft)),)
    )


def _tick_clock(raft: Raft) -> None:
    """Log the cluster time if there has been no entry for too long."""
    leading = leading_of(raft)
    if leading.clock_index != raft.log.last_index:
        leading.idle_since = raft.clock.time
    idle = (raft.clock.time - leading.idle_since) / 1000
    log_time(raft, max(raft.config.clock_interval, _IDLE_SHARE * idle))


def log_time(raft: Raft, seconds: float) -> bool:
    """Append a no-op if the last entry is committed and at least `seconds` old. Return whether it did."""
    leading, log, time = leading_of(raft), raft.log, timestamp(raft)
    if not raft.config.clock_interval or time - raft.clock.time < 1000 * seconds:
        return False
    if log.commit_index < log.last_index or leading.transfer is not None or raft.durable.disk_full:
        return False
    leading.clock_index = log.last_index + 1
    log_changes.append(raft, (Entry(leading.clock_index, raft.term, EntryKind.NOOP, b"", time),))
    return True


def propose(raft: Raft, commands: Sequence[bytes]) -> Index:
    """Append commands and return the first index, or raise `Busy` if too many bytes are uncommitted."""
    leading, size = leading_of(raft), sum(map(len, commands))
    # An idle leader admits a batch of any size. Otherwise one above the limit could never be appended.
    if leading.uncommitted_bytes and leading.uncommitted_bytes + size > raft.config.uncommitted_bytes_max:
        raise Busy(
            f"{leading.uncommitted_bytes} bytes are already uncommitted, "
            f"and the limit is {raft.config.uncommitted_bytes_max}"
        )
    leading.uncommitted_bytes += size
    return append_commands(raft, commands)


def _new_entries(raft: Raft, first: Index, term: Term, commands: Sequence[bytes]) -> list[Entry]:
    """Return an entry for each command, with the cluster time as its timestamp."""
    kind, time = EntryKind.COMMAND, timestamp(raft)
    return [Entry(index, term, kind, command, time) for index, command in enumerate(commands, first)]


def has_quorum(raft: Raft) -> bool:
    """Whether a quorum has shown a sign of life within the last election timeout, not counting pauses."""
    silent_since = {peer: progress.silent_since for peer, progress in leading_of(raft).progress.items()}
    return raft.now - _latest_of_quorum(raft, silent_since) < raft.config.election_timeout


def quorum_has_replied(raft: Raft) -> bool:
    """Whether a quorum has confirmed this term within the last election timeout, in complete messages."""
    heard = {peer: progress.heard_at for peer, progress in leading_of(raft).progress.items()}
    return raft.now - _latest_of_quorum(raft, heard) < raft.config.election_timeout


def _quorum_active_at(raft: Raft) -> float:
    active = {peer: progress.active_at for peer, progress in leading_of(raft).progress.items()}
    return _latest_of_quorum(raft, active)


def _latest_of_quorum(raft: Raft, times: dict[NodeId, float]) -> float:
    """Return the latest time that a quorum has reached, counting the leader itself as present now."""
    return agreed(raft.configuration, {**times, raft.id: raft.now}, float("-inf"))
