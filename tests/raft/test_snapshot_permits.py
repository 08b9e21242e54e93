"""At most a minority of the voters may write snapshots at the same time (dissertation 5.1.2)."""

from typing import Any

import pytest

from oarlock.raft import snapshot_permits
from oarlock.raft.messages import AppendEntries, SnapshotPermit, SnapshotPermitReply
from oarlock.raft.raft import Raft
from oarlock.raft.types import Change
from tests.raft.alone import acknowledge, core, established, sent


def ask(raft: Raft, *members: int, done: bool = False) -> list[bool]:
    """Ask the leader on behalf of these members, and return its answers."""
    for node_id in members:
        raft.step(SnapshotPermit(raft.term, node_id, raft.id, done), raft.now)
    return [message.granted for message in sent(raft) if isinstance(message, SnapshotPermitReply)]


@pytest.mark.parametrize(("size", "minority"), [(2, 1), (3, 1), (4, 1), (5, 2), (7, 3)])
def test_a_majority_never_writes_snapshots_at_the_same_time(size: int, minority: int) -> None:
    raft = established(size=size)
    assert ask(raft, *range(2, size + 1)).count(True) == min(minority, size - 1)


def test_a_member_that_asks_again_keeps_its_permit() -> None:
    raft = established()
    assert ask(raft, 2, 3, 2) == [True, False, True]


def test_a_returned_permit_goes_to_the_next_member() -> None:
    raft = established()
    ask(raft, 2)
    assert ask(raft, 2, done=True) == []
    assert ask(raft, 3) == [True]


def test_the_permit_of_a_dead_member_expires() -> None:
    raft = established()
    ask(raft, 2)
    raft.now += snapshot_permits.PERMIT_SECONDS - 0.1
    assert ask(raft, 3) == [False]
    raft.now += 0.2
    assert ask(raft, 3) == [True]


def test_a_removed_member_loses_its_permit() -> None:
    raft = established()
    assert ask(raft, 3, 2) == [True, False]
    raft.change_membership(Change(remove=(3,)), raft.now)
    acknowledge(raft, 2, 3)
    sent(raft)
    assert ask(raft, 2) == [True]


def test_the_leader_needs_a_permit_too() -> None:
    raft = established()
    ask(raft, 2)
    raft.snapshots.request_permit(raft.now)
    assert raft.ready() is None
    ask(raft, 2, done=True)
    raft.snapshots.request_permit(raft.now)
    ready: Any = raft.ready()
    assert ready.take_snapshot
    assert ask(raft, 3) == [False]
    raft.snapshots.return_permit(raft.now)
    assert ask(raft, 3) == [True]


def test_a_follower_asks_its_leader_and_may_get_no_answer() -> None:
    raft = core(term=2)
    raft.snapshots.request_permit(0.0)
    assert sent(raft) == [], "there is no leader: ask again later"
    raft.step(AppendEntries(2, 2, 1, 1, 1, 1), 0.0)
    raft.snapshots.request_permit(0.0)
    assert SnapshotPermit(2, 1, 2) in sent(raft)
    raft.step(SnapshotPermitReply(2, 2, 1, False), 0.0)
    assert raft.ready() is None
    raft.step(SnapshotPermitReply(2, 2, 1, True), 0.0)
    ready: Any = raft.ready()
    assert ready.take_snapshot
    raft.snapshots.return_permit(0.0)
    assert sent(raft) == [SnapshotPermit(2, 1, 2, done=True)]
