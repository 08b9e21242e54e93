"""When a follower gets entries if the latest commit did not need it."""

from typing import Any

import pytest

from oarlock.errors import UsageError
from oarlock.raft.config import Config
from oarlock.raft.messages import AppendEntries, AppendEntriesReply, Propose, ReadIndex
from oarlock.raft.raft import Raft
from oarlock.raft.types import Change
from tests.raft.alone import established, sent

INTERVAL = 0.01


def entries(messages: list[Any]) -> dict[int, list[int]]:
    """Return the indexes that each follower gets."""
    appends = [message for message in messages if type(message) is AppendEntries and message.entries]
    return {message.to: [entry.index for entry in message.entries] for message in appends}


def propose(raft: Raft) -> dict[int, list[int]]:
    raft.propose([b"x"], raft.now)
    return entries(sent(raft))


def acknowledge(raft: Raft, *followers: int) -> None:
    for follower in followers:
        raft.step(AppendEntriesReply(2, follower, 1, True, raft.log.last_index, 1), raft.now)
        sent(raft)


def leader(interval: float = INTERVAL) -> Raft:
    """Return a leader that has committed index 3 with follower 2, before follower 3 acknowledged it."""
    raft = established(spare_interval=interval)
    raft.now += INTERVAL
    assert propose(raft) == {2: [3], 3: [3]}
    acknowledge(raft, 2, 3)
    return raft


def test_a_spare_follower_gets_several_batches_in_one_message() -> None:
    raft = leader()
    for index in (4, 5):
        assert propose(raft) == {2: [index]}
        acknowledge(raft, 2)
        assert raft.commit_index == index
    assert raft.deadline == pytest.approx(raft.now + INTERVAL)
    raft.timeout(raft.deadline)
    [message] = sent(raft)
    assert (entries([message]), message.commit_index) == ({3: [4, 5]}, 5)
    assert raft.deadline > raft.now + INTERVAL


def test_after_a_pause_all_followers_get_entries_at_once() -> None:
    raft = leader()
    raft.now += INTERVAL
    assert propose(raft) == {2: [4], 3: [4]}


def test_a_spare_follower_takes_the_place_of_a_silent_one() -> None:
    raft = leader()
    propose(raft)
    raft.timeout(raft.deadline)
    assert entries(sent(raft)) == {3: [4]}
    acknowledge(raft, 3)
    assert raft.commit_index == 4
    assert propose(raft)[3] == [5]


@pytest.mark.parametrize(
    "need",
    [
        lambda raft: raft.step(Propose(2, 3, 1, 1, (b"a",)), raft.now),
        lambda raft: raft.read(7, raft.now),
        lambda raft: raft.transfer_leadership(3, raft.now),
        lambda raft: raft.change_membership(Change(remove=(2,)), raft.now),
    ],
    ids=["its write", "the leader's read", "transfer", "membership change"],
)
def test_nothing_waits_for_the_interval(need: Any) -> None:
    raft = leader()
    assert propose(raft) == {2: [4]}
    need(raft)
    assert entries(sent(raft))[3][0] == 4


def test_a_follower_gets_the_entries_that_its_read_needs_at_once() -> None:
    raft = leader()
    assert propose(raft) == {2: [4]}
    acknowledge(raft, 2)
    raft.step(ReadIndex(2, 3, 1, 7), raft.now)
    [append] = [message for message in sent(raft) if type(message) is AppendEntries]
    assert (entries([append]), append.commit_index) == ({3: [4]}, 4)


def test_without_an_interval_nothing_is_held_back() -> None:
    assert propose(leader(0.0)) == {2: [4], 3: [4]}


def test_the_interval_is_not_negative() -> None:
    with pytest.raises(UsageError, match="spare_interval"):
        Config(id=1, spare_interval=-0.1)
