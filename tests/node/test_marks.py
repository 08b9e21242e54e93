"""What members remember of each other, to notice a stale copy of a member's data."""

from oarlock.node.high_water_marks import HighWaterMark, HighWaterMarks
from oarlock.node.rules import LogPosition, is_stale
from oarlock.raft.messages import AppendEntriesReply, RequestVoteReply
from tests.raft.alone import acknowledge, established, sent


def position(term, terms, voted=True):
    """Return the position of a member whose log has entries of these terms."""
    return LogPosition(term, voted, len(terms), lambda index: terms[index - 1] if index else 0)


def position_of(raft):
    return position(raft.term, [raft.log.term_at(index + 1) for index in range(raft.log.last_index)])


def marks_after(messages, term=0, terms=()):
    marks = HighWaterMarks()
    marks.heard(messages, term, lambda index: terms[index - 1] if index <= len(terms) else None)
    return marks


def test_a_stale_copy_of_a_leaders_data_is_noticed_in_the_same_term():
    """A leader's own disk counts for the majority, so its followers have to know what it has promised."""
    leader = established()
    copy = position_of(leader)
    index = leader.propose([b"acknowledged"], leader.now)
    messages = [*sent(leader), *acknowledge(leader, 2)]
    mark = marks_after([message for message in messages if message.to == 2]).of(leader.id)
    assert leader.commit_index == index, "it is on the disks of the leader and of one follower"
    assert is_stale(copy, mark)
    assert not is_stale(position_of(leader), mark)


def test_entries_that_a_leader_has_only_sent_are_no_promise():
    """The leader may be killed before its own disk has them."""
    leader = established()
    durable = position_of(leader)
    leader.propose([b"sent"], leader.now)
    marks = marks_after([message for message in sent(leader, store=False) if message.to == 2])
    assert not is_stale(durable, marks.of(leader.id))


def test_a_copy_from_before_a_truncation_is_stale_although_its_log_is_longer():
    """The member has learned term 3, and the leader then replaces its uncommitted entries of term 2."""
    mark = marks_after([AppendEntriesReply(3, 2, 1, True, 3)], 3, [1, 1, 3]).of(2)
    assert mark == HighWaterMark(3, 3, 3)
    assert is_stale(position(3, [1, 1, 2, 2, 2]), mark)
    assert not is_stale(position(3, [1, 1, 3]), mark)
    assert not is_stale(position(4, [1, 1, 4]), mark), "a later leader may replace the entry"


def test_a_copy_from_between_learning_a_term_and_voting_in_it_is_stale():
    mark = marks_after([RequestVoteReply(3, 2, 1, True)]).of(2)
    assert is_stale(position(3, [1, 1], voted=False), mark)
    assert not is_stale(position(3, [1, 1]), mark)
    refusal = marks_after([RequestVoteReply(3, 2, 1, False)]).of(2)
    assert not is_stale(position(3, [1, 1], voted=False), refusal)
