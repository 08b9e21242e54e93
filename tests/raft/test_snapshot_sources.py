"""Followers get their snapshots from other followers, and only if that fails from the leader."""

from typing import Any

import pytest
from msgspec.structs import replace

from oarlock.raft import snapshot_permits
from oarlock.raft.messages import (
    AppendEntries,
    AppendEntriesReply,
    InstallSnapshot,
    InstallSnapshotReply,
    SnapshotPermit,
    SnapshotPermitReply,
)
from oarlock.raft.progress import ProgressState
from oarlock.raft.raft import Raft
from oarlock.raft.types import StoredSnapshot
from tests.raft.alone import acknowledge, core, sent
from tests.raft.test_snapshots import behind, grow, offer, stored, take


def waiting() -> Raft:
    """Return a leader of three members whose follower 3 needs a snapshot, while 2 is up to date."""
    raft = behind()
    raft.progress[3].snapshot_transfer.needs_leader = False
    return raft


def heartbeat(raft: Raft) -> tuple[list[Any], bool]:
    """Let a heartbeat pass, which both followers answer. Return the messages, and whether to write."""
    raft.timeout(raft.deadline)
    messages: list[Any] = []
    writes = False
    while (ready := raft.ready()) is not None:
        messages += [*ready.messages, *ready.messages_after_stored]
        writes |= ready.take_snapshot
        raft.stored(ready.number)
    acknowledge(raft, 2)
    for message in messages:
        if message.to == 3 and isinstance(message, AppendEntries):
            refused = AppendEntriesReply(2, 3, 1, False, message.previous_index, message.round, 2, 2)
            raft.step(refused, raft.now)
    return messages, writes


def report(raft: Raft, index: int | None = None, term: int = 2) -> StoredSnapshot:
    """Let follower 2 report a snapshot, by default of everything that was applied."""
    newest = stored(raft.applied_index if index is None else index, term)
    raft.step(SnapshotPermit(raft.term, 2, 1, True, newest), raft.now)
    return newest


def offers(messages: list[Any]) -> list[InstallSnapshot]:
    return [message for message in messages if isinstance(message, InstallSnapshot)]


def questions(messages: list[Any]) -> list[SnapshotPermitReply]:
    return [message for message in messages if isinstance(message, SnapshotPermitReply)]


# ---- What a leader does


def test_a_follower_that_has_its_snapshot_holds_no_permit_any_more() -> None:
    """The first release does not return it. The next follower would wait until the permit expires."""
    raft = waiting()
    theirs = report(raft)
    assert offers(heartbeat(raft)[0])
    request = SnapshotPermit(raft.term, 2, 1, False)
    assert not snapshot_permits.decide(raft, request)
    raft.step(InstallSnapshotReply(raft.term, 3, 1, theirs.snapshot.index), raft.now)
    assert snapshot_permits.decide(raft, request)


def test_the_leaders_regular_snapshot_waits_for_a_follower_that_needs_one_but_not_for_ever() -> None:
    raft = waiting()
    own = SnapshotPermit(raft.term, 1, 1, False)
    heartbeat(raft)
    assert not snapshot_permits.decide(raft, own)
    raft.progress[3].snapshot_transfer.waiting_since -= snapshot_permits.PERMIT_SECONDS
    assert snapshot_permits.decide(raft, own)


def test_the_leaders_regular_snapshot_does_not_wait_for_a_silent_follower() -> None:
    raft = waiting()
    raft.progress[3].heard_at = raft.now - raft.config.election_timeout
    assert snapshot_permits.decide(raft, SnapshotPermit(raft.term, 1, 1, False))


def test_the_leader_asks_another_follower_and_offers_its_snapshot() -> None:
    raft = waiting()
    take(raft)  # the leader's own snapshot would do, but sending it would slow the leader down
    messages, writes = heartbeat(raft)
    assert questions(messages) == [SnapshotPermitReply(2, 1, 2, False, raft.log.base_index)]
    assert not offers(messages)
    assert not writes
    theirs = report(raft)
    (offered,) = offers(heartbeat(raft)[0])
    assert (offered.to, offered.source, offered.holder) == (3, 2, 2)
    assert (offered.snapshot, offered.size, offered.checksum) == (
        theirs.snapshot,
        theirs.size,
        theirs.checksum,
    )


def test_the_leader_knows_snapshots_that_followers_wrote_earlier() -> None:
    raft = waiting()
    report(raft)
    (offered,) = offers(heartbeat(raft)[0])
    assert offered.source == 2


def test_the_leader_writes_a_snapshot_if_no_follower_answers() -> None:
    raft = waiting()
    began = raft.now
    while not heartbeat(raft)[1]:
        assert raft.now - began < 2, "it waits for an election timeout"
    own = take(raft)
    (offered,) = offers(heartbeat(raft)[0])
    assert (offered.snapshot, offered.source, offered.holder) == (own.snapshot, 0, 1)


def test_the_leader_waits_while_a_follower_writes() -> None:
    raft = waiting()
    heartbeat(raft)
    raft.step(SnapshotPermit(2, 2, 1), raft.now)
    began = raft.now
    while raft.now - began < snapshot_permits.PERMIT_SECONDS - 5:
        _, writes = heartbeat(raft)
        assert not writes
    base = raft.log.base_index
    raft.propose([b"x"] * 20, raft.now)
    sent(raft)
    acknowledge(raft, 2)
    assert raft.log.base_index == base, "the snapshot is useless without the entries after it"
    while raft.now - began < snapshot_permits.PERMIT_SECONDS + 5:
        _, writes = heartbeat(raft)
    assert writes, "the follower has probably died"


def test_the_leader_waits_for_a_follower_that_failed_to_write_and_tries_again() -> None:
    raft = waiting()
    for _ in range(5):
        raft.step(SnapshotPermit(2, 2, 1), raft.now)
        began = raft.now
        while raft.now - began < 3:
            _, writes = heartbeat(raft)
            assert not writes
        raft.step(SnapshotPermit(2, 2, 1, True), raft.now)
        _, writes = heartbeat(raft)
        assert not writes
    began = raft.now
    while not heartbeat(raft)[1]:
        assert raft.now - began < 2, "it waits for an election timeout"


def test_the_leader_does_not_wait_for_a_member_that_has_died_with_its_permit() -> None:
    raft = waiting()
    raft.step(SnapshotPermit(2, 4, 1), raft.now)
    began = raft.now
    while not heartbeat(raft)[1]:
        assert raft.now - began < 2, "it waits for an election timeout"


def test_a_follower_that_cannot_fetch_from_another_one_gets_the_leaders_snapshot() -> None:
    """Older releases always answer like this, because they only fetch from the leader."""
    raft = waiting()
    report(raft)
    (offered,) = offers(heartbeat(raft)[0])
    raft.step(InstallSnapshotReply(2, 3, 1, 0, offered.round, 0), raft.now)
    messages, writes = heartbeat(raft)
    assert writes
    assert not questions(messages)
    own = take(raft)
    (offered,) = offers(heartbeat(raft)[0])
    assert (offered.snapshot, offered.source) == (own.snapshot, 0)


def refuse_the_offer(raft: Raft) -> None:
    """Let follower 3 answer that it cannot fetch the snapshot of follower 2."""
    (offered,) = offers(heartbeat(raft)[0])
    raft.step(InstallSnapshotReply(2, 3, 1, 0, offered.round, 0), raft.now)


def test_a_leader_that_cannot_write_asks_for_a_newer_snapshot_than_the_refused_one() -> None:
    """A follower whose disk was full for a moment must not wait for such a leader for ever."""
    raft = waiting()
    refused = report(raft)
    refuse_the_offer(raft)
    assert heartbeat(raft)[1]
    raft.snapshots.backing_off = True
    messages, _ = heartbeat(raft)
    assert not offers(messages), "the follower would refuse it again"
    assert questions(messages) == [SnapshotPermitReply(2, 1, 2, False, refused.snapshot.index + 1)]
    grow(raft, 1, 2)
    newer = report(raft)
    (offered,) = offers(heartbeat(raft)[0])
    assert (offered.snapshot, offered.source) == (newer.snapshot, 2)


def test_a_leader_that_cannot_write_asks_the_followers_again_but_not_all_the_time() -> None:
    raft = waiting()
    while not heartbeat(raft)[1]:
        pass
    raft.snapshots.backing_off = True
    assert questions(heartbeat(raft)[0])
    report(raft)
    refuse_the_offer(raft)
    began = raft.now
    while not questions(heartbeat(raft)[0]):
        assert raft.now - began < 11
    assert raft.now - began > 9, "an older release refuses every snapshot that a follower writes for it"


def test_a_snapshot_that_does_not_fit_the_leaders_log_is_never_offered() -> None:
    raft = waiting()
    for index, term in ((raft.log.base_index - 1, 2), (raft.applied_index, 1), (raft.log.last_index + 1, 2)):
        report(raft, index, term)
        assert not offers(heartbeat(raft)[0])


def test_without_another_responsive_follower_the_leader_writes_at_once() -> None:
    raft = waiting()
    raft.progress[2].heard_at = raft.now - 5
    raft.timeout(raft.deadline)
    ready: Any = raft.ready()
    assert ready.take_snapshot


def test_a_member_that_needs_a_snapshot_loses_its_permit_to_write_one() -> None:
    """Otherwise, a member that died while it wrote one would prevent the others from helping it."""
    raft = waiting()
    raft.step(SnapshotPermit(2, 3, 1), raft.now)
    heartbeat(raft)
    raft.step(SnapshotPermit(2, 2, 1), raft.now)
    assert SnapshotPermitReply(2, 1, 2, True) in sent(raft)


def test_no_regular_snapshot_is_written_while_a_follower_fetches_one() -> None:
    """With one member that fetches and one that writes, the leader would have no majority at full speed."""
    raft = waiting()
    newest = report(raft)
    assert offers(heartbeat(raft)[0])
    raft.step(SnapshotPermit(2, 2, 1), raft.now)
    assert SnapshotPermitReply(2, 1, 2, False) in sent(raft)
    raft.step(SnapshotPermit(2, 3, 1, True, newest), raft.now)
    raft.step(SnapshotPermit(2, 2, 1), raft.now)
    assert SnapshotPermitReply(2, 1, 2, True) in sent(raft)


# ---- What followers do


def follower() -> Raft:
    """Return a follower of 2 that has applied everything up to index 5."""
    raft = core(1, 1, 2, 2, term=2, commit=5)
    raft.step(AppendEntries(2, 2, 1, 5, 2, 5), 0.0)
    sent(raft)
    return raft


def test_a_follower_reports_the_snapshot_that_it_has() -> None:
    raft = follower()
    raft.snapshots.taken(stored(4), 0.0)
    raft.step(SnapshotPermitReply(2, 2, 1, False, 4), 0.0)
    assert sent(raft) == [SnapshotPermit(2, 1, 2, True, stored(4))]


def test_a_follower_asks_for_a_permit_if_it_has_no_suitable_snapshot() -> None:
    raft = follower()
    raft.snapshots.taken(stored(4), 0.0)
    raft.step(SnapshotPermitReply(2, 2, 1, False, 5), 0.0)
    assert sent(raft) == [SnapshotPermit(2, 1, 2)]
    raft.snapshots.describe(5)
    raft.step(SnapshotPermitReply(2, 2, 1, False, 5), 0.0)
    assert sent(raft) == [], "it is writing one already"
    raft.snapshots.taken(stored(5), 0.0)
    raft.snapshots.return_permit(0.0)
    assert sent(raft) == [SnapshotPermit(2, 1, 2, True, stored(5))]


def test_a_follower_that_cannot_write_a_snapshot_does_not_keep_the_leader_waiting() -> None:
    raft = follower()
    raft.snapshots.backing_off = True
    raft.step(SnapshotPermitReply(2, 2, 1, False, 5), 0.0)
    assert sent(raft) == []
    raft.snapshots.backing_off = False
    raft.step(SnapshotPermitReply(2, 2, 1, False, 5), 0.0)
    assert sent(raft) == [SnapshotPermit(2, 1, 2)]


def test_a_follower_does_not_report_a_damaged_snapshot() -> None:
    raft = follower()
    raft.snapshots.taken(stored(4), 0.0)
    raft.snapshots.found_damaged(4)
    raft.step(SnapshotPermitReply(2, 2, 1, False, 4), 0.0)
    assert sent(raft) == [SnapshotPermit(2, 1, 2)]


def test_a_member_in_doubt_provides_no_snapshot() -> None:
    raft = follower()
    raft.snapshots.taken(stored(5), 0.0)
    raft.set_unverified(True)
    raft.step(SnapshotPermitReply(2, 2, 1, False, 4), 0.0)
    assert sent(raft) == [SnapshotPermit(2, 1, 2, True, None, in_doubt=True)]


def test_the_leader_offers_no_snapshot_of_a_follower_in_doubt() -> None:
    raft = waiting()
    report(raft)
    raft.step(SnapshotPermit(2, 2, 1, True, None, in_doubt=True), raft.now)
    assert not offers(heartbeat(raft)[0])


def test_a_leader_in_doubt_waits_longer_for_another_members_snapshot() -> None:
    raft = waiting()
    take(raft)
    raft.set_unverified(True)
    began = raft.now
    while raft.now - began < snapshot_permits.PERMIT_SECONDS - 5:
        messages, writes = heartbeat(raft)
        assert (offers(messages), writes) == ([], False)
    raft.set_unverified(False)
    assert offers(heartbeat(raft)[0])


def test_a_leader_in_doubt_does_not_wait_if_its_quorum_needs_the_follower(
    monkeypatch: pytest.MonkeyPatch,
) -> None:
    """No doubt can end while nothing is committed."""
    raft = waiting()
    take(raft)
    raft.set_unverified(True)
    without_2 = replace(raft.configuration, voters=(1, 3), learners=(2,))
    monkeypatch.setattr(Raft, "configuration", without_2)
    assert any(offers(heartbeat(raft)[0]) for _ in range(10))


def test_a_follower_cannot_provide_what_it_has_not_applied() -> None:
    raft = follower()
    raft.step(SnapshotPermitReply(2, 2, 1, False, 6), 0.0)
    assert sent(raft) == []


def from_another(round: int = 1, sender: int = 2, term: int = 2) -> InstallSnapshot:
    """Return a leader's offer of the snapshot that member 3 has."""
    offered = offer(9, now_term=term, sender=sender, round=round)
    return InstallSnapshot(
        term, sender, 1, offered.snapshot, offered.size, offered.checksum, offered.round, source=3
    )


def test_a_follower_tells_the_leader_if_the_source_does_not_serve_it() -> None:
    raft = core(term=2)
    raft.step(from_another(), 0.1)
    ready: Any = raft.ready()
    assert ready.fetch.holder == 3
    assert ready.messages == (InstallSnapshotReply(2, 1, 2, 0, 1, 0, 3),)
    raft.stored(ready.number)
    raft.snapshots.fetch_failed(0.2)
    raft.step(from_another(2), 0.3)
    ready = raft.ready()
    assert ready.fetch is None
    assert ready.messages == (InstallSnapshotReply(2, 1, 2, 0, 2, 0, 0),)
    raft.step(offer(9, round=3), 0.4)
    ready = raft.ready()
    assert ready.fetch.holder == 2


def test_a_transfer_from_another_follower_survives_a_change_of_leader() -> None:
    raft = core(term=2)
    raft.step(from_another(), 0.1)
    sent(raft)
    raft.snapshots.fetch_progress(300)
    raft.step(from_another(sender=4, term=3), 0.2)
    ready: Any = raft.ready()
    assert ready.fetch is None
    assert [message.received for message in ready.messages_after_stored] == [300]


def test_a_source_that_becomes_leader_is_asked_again() -> None:
    raft = core(term=2)
    raft.step(from_another(), 0.1)
    sent(raft)
    raft.snapshots.fetch_failed(0.2)
    raft.step(offer(9, now_term=3, sender=3), 0.3)
    ready: Any = raft.ready()
    assert ready.fetch.holder == 3


def test_the_leader_forgets_why_a_follower_needed_it_when_that_has_caught_up() -> None:
    raft = behind()
    assert raft.progress[3].snapshot_transfer.needs_leader
    acknowledge(raft, 3)
    assert raft.progress[3].state is ProgressState.REPLICATE
    assert not raft.progress[3].snapshot_transfer.needs_leader
