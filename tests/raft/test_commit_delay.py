"""When followers learn that an entry is committed."""

from typing import Any

import pytest

from oarlock.errors import UsageError
from oarlock.raft.config import Config
from oarlock.raft.messages import AppendEntries, AppendEntriesReply, ChangeMembership, Propose, ReadIndex
from oarlock.raft.raft import Raft
from oarlock.raft.send_policy import LARGE_COMMIT, LARGE_COMMIT_BYTES
from oarlock.raft.types import Change
from tests.raft.alone import established, sent

DELAY = 0.01


def leader(**settings: Any) -> Raft:
    """Return a leader whose followers know that index 2, the last one, is committed."""
    raft = established(commit_delay=DELAY, **settings)
    raft.now = raft.deadline
    assert commits(sent(raft)) == {2: 2, 3: 2}
    return raft


def commits(messages: list[Any]) -> dict[int, int]:
    """Return the commit index in the last message to each follower."""
    return {message.to: message.commit_index for message in messages if type(message) is AppendEntries}


def commit(raft: Raft) -> list[Any]:
    """Let follower 2 acknowledge everything. Return what the leader sends then."""
    raft.step(AppendEntriesReply(2, 2, 1, True, raft.log.last_index, 1), raft.now)
    return sent(raft)


def test_a_commit_index_travels_with_the_next_entries() -> None:
    raft = leader()
    raft.propose([b"a"], raft.now)
    sent(raft)
    assert commits(commit(raft)) == {}
    raft.propose([b"b"], raft.now + DELAY / 2)
    assert commits(sent(raft)) == {2: 3, 3: 3}
    raft.timeout(raft.now + DELAY)
    assert commits(sent(raft)) == {}, "there was nothing left to send"


def test_a_commit_index_travels_alone_after_the_delay() -> None:
    raft = leader()
    raft.propose([b"a"], raft.now)
    sent(raft)
    commit(raft)
    assert raft.deadline == pytest.approx(raft.now + DELAY)
    raft.timeout(raft.deadline)
    assert commits(sent(raft)) == {2: 3, 3: 3}
    assert raft.deadline > raft.now + DELAY


@pytest.mark.parametrize(("count", "told"), [(LARGE_COMMIT - 1, []), (LARGE_COMMIT, [2, 3])])
def test_a_large_commit_is_announced_at_once(count: int, told: list[int]) -> None:
    raft = leader()
    raft.propose([b"a"] * count, raft.now)
    sent(raft)
    assert commits(commit(raft)) == dict.fromkeys(told, 2 + count)


@pytest.mark.parametrize(("size", "told"), [(LARGE_COMMIT_BYTES // 4, []), (LARGE_COMMIT_BYTES // 2, [2, 3])])
def test_a_commit_of_many_bytes_is_announced_at_once(size: int, told: list[int]) -> None:
    raft = leader()
    raft.propose([bytes(size)] * 2, raft.now)
    sent(raft)
    assert commits(commit(raft)) == dict.fromkeys(told, 4)


def test_a_follower_learns_at_once_that_its_own_command_is_committed() -> None:
    raft = leader()
    raft.step(Propose(2, 3, 1, 1, (b"a",)), raft.now)
    sent(raft)
    assert commits(commit(raft)) == {3: 3}


def test_a_follower_learns_at_once_that_the_change_it_forwarded_is_committed() -> None:
    raft = leader()
    raft.step(ChangeMembership(2, 3, 1, 1, Change(remove=(2,))), raft.now)
    sent(raft)
    raft.step(AppendEntriesReply(2, 3, 1, True, 3, 1), raft.now)
    assert commits(sent(raft))[3] == 3


def test_a_follower_learns_at_once_what_its_read_has_to_wait_for() -> None:
    raft = leader(lease_reads=True)
    raft.propose([b"a"], raft.now)
    sent(raft)
    commit(raft)
    raft.step(ReadIndex(2, 3, 1, 7), raft.now)
    assert commits(sent(raft)) == {3: 3}


def test_without_a_delay_every_follower_learns_it_at_once() -> None:
    raft = established()
    raft.propose([b"a"], raft.now)
    sent(raft)
    assert commits(commit(raft)) == {2: 3, 3: 3}


def test_the_delay_is_not_negative() -> None:
    with pytest.raises(UsageError, match="commit_delay"):
        Config(id=1, commit_delay=-0.1)
