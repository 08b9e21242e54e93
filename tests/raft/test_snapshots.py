"""Snapshots in the core: removed entries, offers and installation (dissertation 5.1)."""

import random
from typing import Any

import pytest

from oarlock.errors import InvariantViolated
from oarlock.raft import invariants
from oarlock.raft.config import Config
from oarlock.raft.messages import (
    AppendEntries,
    AppendEntriesReply,
    InstallSnapshot,
    InstallSnapshotReply,
    SnapshotPermit,
)
from oarlock.raft.progress import ProgressState
from oarlock.raft.raft import Raft
from oarlock.raft.roles import Role
from oarlock.raft.types import CompactedPrefix, Configuration, Entry, HardState, Snapshot, StoredSnapshot
from tests.raft.alone import acknowledge, core, elected, established, sent

THREE = Configuration(voters=(1, 2, 3))


def stored(index: int, term: int = 2, time: int = 0, configuration: Configuration = THREE) -> StoredSnapshot:
    return StoredSnapshot(Snapshot(index, term, configuration, 1, time), 1000, index)


def offer(index: int, term: int = 2, now_term: int = 2, sender: int = 2, round: int = 1) -> InstallSnapshot:
    snapshot = stored(index, term)
    return InstallSnapshot(now_term, sender, 1, snapshot.snapshot, snapshot.size, snapshot.checksum, round)


def grow(raft: Raft, entries: int, *followers: int, size: int = 1) -> None:
    """Let a leader commit and apply commands, one after the other."""
    for _ in range(entries):
        raft.propose([b"x" * size], raft.now)
        sent(raft)
        acknowledge(raft, *followers)


def take(raft: Raft) -> StoredSnapshot:
    """Report a snapshot of everything that was applied, as the driver does."""
    snapshot = raft.snapshots.describe(raft.applied_index)
    kept = StoredSnapshot(snapshot, 1000, snapshot.index)
    raft.snapshots.taken(kept, raft.now)
    return kept


def one(raft: Raft) -> Any:
    ready = raft.ready()
    assert ready is not None
    return ready


# ---- Removing entries from memory


def test_5_without_a_limit_the_whole_log_is_kept() -> None:
    raft = established()
    grow(raft, 50, 2, 3)
    assert raft.log.base_index == 0


def test_5_applied_entries_are_removed_except_for_the_last_ones() -> None:
    raft = established(log_entries_kept=10)
    grow(raft, 100, 2, 3)
    kept = raft.log.last_index - raft.log.base_index
    assert 10 <= kept <= 21
    assert raft.configuration.voters == (1, 2, 3)
    invariants.check(raft)


def test_5_large_entries_are_removed_by_size() -> None:
    raft = established(log_entries_kept=1000, log_bytes_kept=500)
    grow(raft, 100, 2, 3, size=100)
    assert raft.log.bytes <= 1100


def test_5_entries_that_a_responsive_follower_needs_are_kept() -> None:
    raft = established(log_entries_kept=0)
    grow(raft, 20, 2)
    assert raft.log.base_index == 2, "3 was heard a moment ago"
    for _ in range(6):
        raft.timeout(raft.deadline)
        acknowledge(raft, 2)
    grow(raft, 1, 2)
    assert raft.log.base_index > 2, "3 has been silent for an election timeout"


def test_entries_for_a_follower_that_never_catches_up_are_kept_only_up_to_a_limit() -> None:
    raft = established(log_entries_kept=0, log_bytes_kept=1, log_bytes_max=2000)
    grow(raft, 100, 2, size=100)
    assert raft.log.bytes <= 2100


def test_5_the_configuration_survives_the_removal_of_its_entry() -> None:
    raft = established(log_entries_kept=0)
    grow(raft, 10, 2, 3)
    assert raft.log.base_index > 1
    assert raft.configuration.voters == (1, 2, 3)
    assert raft.snapshots.describe(raft.applied_index).configuration == raft.configuration


# ---- 5.1: what a leader does


def behind(**settings: Any) -> Raft:
    """Return a leader of three members whose log lacks what the responsive follower 3 needs.

    The leader has to provide the snapshot: `test_snapshot_sources` has the tests of other sources.
    """
    raft = established(log_entries_kept=0, **settings)
    raft.timeout(raft.now + 0.5)
    acknowledge(raft, 2)
    for _ in range(4):
        raft.timeout(raft.deadline)
        acknowledge(raft, 2)
    grow(raft, 10, 2)
    raft.timeout(raft.deadline)
    (beat,) = [message for message in sent(raft) if message.to == 3 and not message.entries]
    refused = AppendEntriesReply(2, 3, 1, False, beat.previous_index, beat.round, 2, 2)
    raft.step(refused, raft.now)
    sent(raft)
    assert raft.progress[3].state is ProgressState.SNAPSHOT
    raft.progress[3].snapshot_transfer.needs_leader = True
    return raft


def test_5_1_a_follower_that_needs_removed_entries_is_offered_a_snapshot() -> None:
    raft = behind()
    kept = take(raft)
    raft.timeout(raft.deadline)
    (message,) = [message for message in sent(raft) if message.to == 3]
    assert isinstance(message, InstallSnapshot)
    assert (message.snapshot, message.size, message.checksum) == (kept.snapshot, kept.size, kept.checksum)


def test_5_1_without_a_suitable_snapshot_a_new_one_is_requested_and_heartbeats_continue() -> None:
    raft = behind()
    raft.timeout(raft.deadline)
    ready = one(raft)
    assert ready.take_snapshot
    assert [type(message).__name__ for message in ready.messages if message.to == 3] == ["AppendEntries"]


def test_a_damaged_snapshot_is_not_offered_and_another_one_is_requested() -> None:
    raft = behind()
    damaged = take(raft)
    raft.timeout(raft.deadline)
    assert any(isinstance(message, InstallSnapshot) for message in sent(raft))
    raft.snapshots.found_damaged(damaged.snapshot.index)
    raft.timeout(raft.deadline)
    ready = one(raft)
    assert ready.take_snapshot
    assert [type(message).__name__ for message in ready.messages if message.to == 3] == ["AppendEntries"]
    grow(raft, 1, 2)
    good = take(raft)
    raft.timeout(raft.deadline)
    (message,) = [message for message in sent(raft) if message.to == 3]
    assert isinstance(message, InstallSnapshot)
    assert message.snapshot == good.snapshot


def test_no_snapshot_is_written_for_a_silent_follower() -> None:
    """Regression: while a member was down, the leader wrote a complete snapshot for every 10,000 entries."""
    raft = behind()
    take(raft)
    for _ in range(8):
        raft.timeout(raft.deadline)
        acknowledge(raft, 2)
    grow(raft, 10, 2)
    raft.timeout(raft.deadline)
    ready = one(raft)
    assert not ready.take_snapshot
    (beat,) = [message for message in ready.messages if message.to == 3]
    acknowledge(raft, 2)
    raft.step(AppendEntriesReply(2, 3, 1, False, beat.previous_index, beat.round, 2, 2), raft.now)
    raft.timeout(raft.deadline)
    assert one(raft).take_snapshot, "3 is back"


def test_entries_after_a_snapshot_are_kept_however_long_it_takes_to_write() -> None:
    """Regression: later entries were trimmed, so the snapshot was useless, and so was the next one."""
    raft = behind()
    raft.timeout(raft.deadline)
    assert one(raft).take_snapshot
    named = raft.snapshots.describe(raft.applied_index)
    grow(raft, 30, 2)
    raft.snapshots.taken(StoredSnapshot(named, 1000, 1), raft.now)
    grow(raft, 1, 2)  # before the next heartbeat, which offers it
    raft.timeout(raft.deadline)
    (message,) = [message for message in sent(raft) if message.to == 3]
    assert isinstance(message, InstallSnapshot)
    assert message.snapshot == named


def test_entries_after_a_snapshot_are_kept_while_its_installation_keeps_a_follower_silent() -> None:
    """Regression: a follower that took longer than an election timeout had to start again each time."""
    raft = behind()
    kept = take(raft)
    raft.timeout(raft.deadline)
    (message,) = [message for message in sent(raft) if message.to == 3]
    raft.step(InstallSnapshotReply(2, 3, 1, 0, message.round, 1000), raft.now)
    fetched = raft.now
    while raft.now < fetched + 5:
        raft.timeout(raft.deadline)
        acknowledge(raft, 2)
        grow(raft, 10, 2)
        assert raft.log.base_index <= kept.snapshot.index
    while raft.now < fetched + 11:
        raft.timeout(raft.deadline)
        acknowledge(raft, 2)
        grow(raft, 10, 2)
    assert raft.log.base_index > kept.snapshot.index, "3 may never return"


def test_5_1_offers_are_repeated_like_heartbeats_and_their_answers_count() -> None:
    raft = behind()
    take(raft)
    for _ in range(8):
        raft.timeout(raft.deadline)
        (message,) = [message for message in sent(raft) if message.to == 3]
        raft.step(InstallSnapshotReply(2, 3, 1, 0, message.round, 500), raft.now)
    assert raft.role is Role.LEADER, "2 is silent; 3, which fetches, and the leader are a quorum"
    assert raft.progress[3].snapshot_transfer.received == 500
    raft.read(7, raft.now)
    (message,) = [message for message in sent(raft) if message.to == 3]
    raft.step(InstallSnapshotReply(2, 3, 1, 0, message.round, 600), raft.now)
    assert [state.context for state in one(raft).reads] == [7]


def test_5_1_entries_after_an_offered_snapshot_are_kept_until_it_is_installed() -> None:
    raft = behind()
    kept = take(raft)
    raft.timeout(raft.deadline)
    offered = next(message for message in sent(raft) if message.to == 3)
    raft.step(InstallSnapshotReply(2, 3, 1, 0, offered.round, 5), raft.now)
    grow(raft, 30, 2)
    assert raft.log.base_index <= kept.snapshot.index
    raft.step(InstallSnapshotReply(2, 3, 1, kept.snapshot.index, 1), raft.now)
    assert raft.progress[3].state is ProgressState.REPLICATE
    (message,) = [message for message in sent(raft) if message.to == 3]
    assert message.previous_index == kept.snapshot.index
    assert len(message.entries) == 30


def test_an_offered_snapshot_is_replaced_when_the_entries_after_it_are_gone() -> None:
    raft = behind(log_bytes_kept=1, log_bytes_max=1)
    take(raft)
    raft.timeout(raft.deadline)
    sent(raft)
    grow(raft, 10, 2, size=10)
    raft.timeout(raft.deadline)
    assert one(raft).take_snapshot
    newer = take(raft)
    raft.timeout(raft.deadline)
    (message,) = [message for message in sent(raft) if message.to == 3]
    assert message.snapshot == newer.snapshot


@pytest.mark.parametrize(("usual", "limit"), [(2000, 2000), (500, 1000), (100, 400)])
def test_a_leader_keeps_more_entries_after_a_large_snapshot(usual: int, limit: int) -> None:
    raft = behind(log_bytes_kept=1, log_bytes_max=usual)
    offered = take(raft)
    assert offered.size == 1000
    raft.timeout(raft.deadline)
    sent(raft)
    grow(raft, limit // 50 - 1, 2, size=50)
    assert raft.log.base_index <= offered.snapshot.index
    grow(raft, 2, 2, size=50)
    assert raft.log.base_index > offered.snapshot.index


def test_an_old_answer_does_not_end_the_need_for_a_snapshot() -> None:
    raft = behind()
    raft.step(AppendEntriesReply(2, 3, 1, True, 2, 1), raft.now)
    assert raft.progress[3].state is ProgressState.SNAPSHOT


# ---- 5.1: what a follower does


def test_5_1_an_offer_is_fetched_once_and_answered_each_time() -> None:
    raft = core(term=2)
    raft.step(offer(9), 0.1)
    ready = one(raft)
    assert ready.fetch == offer(9)
    raft.stored(ready.number)
    raft.snapshots.fetch_progress(300)
    raft.step(offer(9, round=2), 0.2)
    ready = one(raft)
    assert ready.fetch is None
    assert ready.messages == (InstallSnapshotReply(2, 1, 2, 0, 2, 300),)


def test_5_1_each_offer_restarts_the_election_timer() -> None:
    raft = core(term=2)
    for tenths in range(1, 60):
        raft.step(offer(9, round=tenths), tenths / 10)
        raft.timeout(tenths / 10)
        assert raft.role is Role.FOLLOWER


def test_5_1_a_snapshot_that_is_ahead_replaces_the_whole_log() -> None:
    raft = core(1, 1, 2, term=2)
    raft.step(offer(9), 0.1)
    sent(raft)
    raft.snapshots.fetched(stored(9, time=777), 0.2)
    ready = one(raft)
    assert ready.install == stored(9, time=777).snapshot
    assert ready.must_store
    assert ready.messages == (SnapshotPermit(2, 1, 2, True, stored(9, time=777)),)
    assert [message.match_index for message in ready.messages_after_stored] == [9]
    assert (raft.log.base_index, raft.log.last_index, raft.commit_index) == (9, 9, 9)
    assert raft.applied_index == 1
    invariants.check(raft)
    assert raft.snapshots.installing == 9
    raft.stored(ready.number)
    raft.applied(9)
    assert raft.snapshots.installing == 0
    assert raft.clock.read(0.2) == 777
    raft.step(AppendEntries(2, 2, 1, 9, 2, 10, (Entry(10, 2),)), 0.3)
    assert raft.commit_index == 10


def test_5_1_a_snapshot_that_the_log_covers_changes_nothing() -> None:
    """The log has the snapshot's last entry, so it keeps that and all later entries (3.5)."""
    raft = core(1, 1, 2, term=2)
    raft.step(offer(3, term=1), 0.1)
    ready = one(raft)
    assert (ready.fetch, ready.install) == (None, None)
    assert raft.commit_index == 3
    assert raft.log.last_index == 4
    assert [message.match_index for message in ready.messages] == [3]


def test_5_1_a_log_that_catches_up_during_the_transfer_is_kept() -> None:
    raft = core(term=2)
    raft.step(offer(3), 0.1)
    sent(raft)
    raft.step(AppendEntries(2, 2, 1, 1, 1, 1, (Entry(2, 2), Entry(3, 2), Entry(4, 2))), 0.2)
    sent(raft)
    raft.snapshots.fetched(stored(3), 0.3)
    ready = raft.ready()
    assert ready is None or ready.install is None
    assert (raft.log.last_index, raft.commit_index) == (4, 3)


def test_a_failed_transfer_starts_again_with_the_next_offer() -> None:
    raft = core(term=2)
    raft.step(offer(9), 0.1)
    sent(raft)
    raft.snapshots.fetch_failed(0.2)
    raft.step(offer(9, round=2), 0.3)
    assert one(raft).fetch == offer(9, round=2)


def test_a_new_leaders_snapshot_replaces_the_one_that_is_being_fetched() -> None:
    raft = core(term=2)
    raft.step(offer(9), 0.1)
    sent(raft)
    raft.step(offer(12, now_term=3, sender=3), 0.2)
    assert one(raft).fetch == offer(12, now_term=3, sender=3)


def test_a_write_of_the_replaced_log_does_not_count_for_the_new_one() -> None:
    raft = core(term=2)
    doomed = tuple(Entry(index, 2) for index in range(2, 13))
    raft.step(AppendEntries(2, 2, 1, 1, 1, 1, doomed), 0.1)
    slow = one(raft)
    raft.step(offer(9, term=3, now_term=3, sender=3), 0.1)
    raft.snapshots.fetched(stored(9, term=3), 0.2)
    install = one(raft)
    assert install.install is not None
    raft.stored(slow.number)
    assert (raft.log.last_index, raft.log.stored_index) == (9, 9)
    raft.stored(install.number)
    raft.applied(9)
    invariants.check(raft)


def test_removed_entries_are_acknowledged_up_to_the_commit_index() -> None:
    raft = core(term=2, log_entries_kept=0)
    raft.step(AppendEntries(2, 2, 1, 1, 1, 4, (Entry(2, 2), Entry(3, 2), Entry(4, 2)), 1), 0.1)
    sent(raft)
    assert raft.log.base_index == 4
    raft.step(AppendEntries(2, 2, 1, 1, 1, 4, (Entry(2, 2),), 2), 0.2)
    assert [message.match_index for message in sent(raft)] == [4]


# ---- Restarts


def restarted(
    entries: tuple[Entry, ...], base: CompactedPrefix, snapshot: StoredSnapshot | None, applied: int
) -> Raft:
    return Raft(
        Config(id=1),
        HardState(3, 0, 0),
        entries,
        random=random.Random(1),
        now=0.0,
        applied_index=applied,
        base=base,
        snapshot=snapshot,
    )


def test_5_a_member_starts_from_a_snapshot_and_the_entries_after_it() -> None:
    learner = Configuration(voters=(1, 2), learners=(3,))
    raft = restarted(
        (Entry(8, 2), Entry(9, 3)),
        CompactedPrefix(7, 2),
        stored(8, time=50, configuration=learner),
        applied=8,
    )
    assert (raft.commit_index, raft.log.last_index, raft.configuration) == (8, 9, learner)
    assert raft.clock.read(0.0) == 50


def test_5_a_member_starts_from_a_snapshot_without_entries() -> None:
    raft = restarted((), CompactedPrefix(8, 2), stored(8), applied=8)
    assert (raft.log.last_index, raft.log.last_term, raft.commit_index) == (8, 2, 8)
    raft.timeout(raft.deadline)
    assert [message.last_log_index for message in sent(raft)] == [8, 8]


def test_5_a_log_without_its_beginning_needs_a_state_machine_that_has_applied_it() -> None:
    with pytest.raises(InvariantViolated, match="the log starts at or before the applied index"):
        restarted((), CompactedPrefix(8, 2), stored(8), applied=5)


def test_only_an_applied_entry_that_is_in_memory_can_be_described() -> None:
    raft = established(log_entries_kept=0)
    grow(raft, 10, 2, 3)
    assert raft.snapshots.describe(raft.applied_index).index == raft.applied_index
    for index in (raft.applied_index + 1, raft.log.base_index - 1):
        with pytest.raises(InvariantViolated, match="cannot be described"):
            raft.snapshots.describe(index)


def test_a_leader_that_has_applied_nothing_removes_nothing() -> None:
    raft = elected(log_entries_kept=0)
    assert raft.log.base_index <= raft.applied_index
