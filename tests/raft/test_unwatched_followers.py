"""How a follower without waiting clients receives and applies entries in larger batches."""

import math

import pytest

from oarlock.errors import UsageError
from oarlock.raft.config import Config
from oarlock.raft.messages import AppendEntries, AppendEntriesReply, ReadIndex
from oarlock.raft.send_policy import UNWATCHED_ENTRIES_MAX
from oarlock.raft.types import Configuration, Entry
from tests.raft.alone import core, established, sent
from tests.raft.test_off_quorum_followers import entries, propose

SPARE, INTERVAL = 0.005, 0.025


def append(raft, count=1, commit=None):
    """Deliver new entries, by default with a commit index that covers all earlier ones."""
    last, term = raft.log.last_index, raft.log.last_term
    new = tuple(Entry(last + 1 + offset, 2) for offset in range(count))
    raft.step(AppendEntries(2, 2, 1, last, term, commit_index=commit or last, entries=new), raft.now)
    return sent(raft)


def follower(unwatched=True, **settings):
    """Return a follower that has just applied index 2, and has received commit index 3."""
    raft = core(unwatched_interval=INTERVAL, **settings)
    raft.apply_policy.unwatched = unwatched
    for _ in range(3):
        append(raft)
    return raft


def test_a_watched_follower_applies_every_commit():
    raft = follower(unwatched=False)
    assert raft.applied_index == raft.commit_index == 3
    assert [reply.unwatched for reply in append(raft)] == [False]


def test_an_unwatched_follower_acknowledges_immediately_and_applies_later():
    raft = follower()
    [reply] = append(raft)
    assert (reply.match_index, reply.unwatched) == (5, True)
    assert (raft.applied_index, raft.commit_index, raft.has_more) == (2, 4, False)


@pytest.mark.parametrize(
    "event",
    [
        lambda raft: setattr(raft, "now", raft.now + INTERVAL),
        lambda raft: setattr(raft.apply_policy, "unwatched", False),
        lambda raft: append(raft, 0),
        lambda raft: append(
            raft, UNWATCHED_ENTRIES_MAX + 1, commit=raft.log.last_index + UNWATCHED_ENTRIES_MAX
        ),
        lambda raft: raft.timeout(raft.deadline),
    ],
    ids=["interval", "client", "end of the writes", "large batch", "timer"],
)
def test_what_ends_the_delay(event):
    raft = follower()
    assert raft.applied_index < raft.commit_index
    event(raft)
    sent(raft)
    assert raft.applied_index == raft.commit_index


def test_a_backlog_that_takes_several_batches_waits_only_once():
    raft = follower(committed_bytes_max=100)
    for _ in range(5):
        last = raft.log.last_index
        large = (Entry(last + 1, 2, data=bytes(100)),)
        raft.step(AppendEntries(2, 2, 1, last, 2, commit_index=last, entries=large), raft.now)
        sent(raft)
    assert raft.applied_index == 2
    raft.now += INTERVAL
    while raft.has_more:
        sent(raft)
    assert raft.applied_index == raft.commit_index


def test_a_learner_that_loses_its_leader_applies_what_it_has():
    raft = follower(configuration=Configuration(voters=(2, 3), learners=(1,)))
    assert raft.deadline == pytest.approx(raft.now + INTERVAL)
    raft.timeout(raft.deadline)
    sent(raft)
    assert (raft.applied_index, raft.deadline) == (raft.commit_index, math.inf)


def leader(unwatched=True):
    """Return a leader whose follower 3 is off-quorum, and has not been sent index 4."""
    raft = established(spare_interval=SPARE, unwatched_interval=INTERVAL)
    raft.now += INTERVAL
    for expected in ({2: [3], 3: [3]}, {2: [4]}):
        assert propose(raft) == expected
        for peer, (index,) in expected.items():
            raft.step(AppendEntriesReply(2, peer, 1, True, index, 1, unwatched=unwatched), raft.now)
            sent(raft)
    return raft


@pytest.mark.parametrize(("unwatched", "interval"), [(False, SPARE), (True, INTERVAL)])
def test_an_unwatched_off_quorum_follower_gets_entries_less_often(unwatched, interval):
    raft, step = leader(unwatched), 0.002
    began = raft.now
    while 3 not in propose(raft):
        raft.step(AppendEntriesReply(2, 2, 1, True, raft.log.last_index, 1), raft.now)
        sent(raft)
        raft.now += step
    assert interval < raft.now - began < interval + step


def test_a_stalled_commit_only_waits_for_the_spare_interval():
    raft = leader()
    assert propose(raft) == {2: [5]}
    assert raft.deadline == pytest.approx(raft.now + SPARE)
    raft.timeout(raft.deadline)
    assert entries(sent(raft)) == {3: [4, 5]}


def test_a_large_batch_only_waits_for_the_spare_interval():
    raft = leader()
    assert propose(raft) == {2: [5]}
    raft.step(AppendEntriesReply(2, 2, 1, True, 5, 1), raft.now + SPARE)
    raft.propose([b"x"] * UNWATCHED_ENTRIES_MAX, raft.now)
    assert len(entries(sent(raft))[3]) == UNWATCHED_ENTRIES_MAX + 2


def test_a_read_on_the_follower_ends_the_leaders_delay():
    raft = leader()
    raft.step(ReadIndex(2, 3, 1, 7), raft.now)
    assert entries(sent(raft)) == {3: [4]}


def test_the_interval_is_not_negative():
    with pytest.raises(UsageError, match="unwatched_interval"):
        Config(id=1, unwatched_interval=-0.1)
