"""Promises that are made and broken by hand."""

import pytest

from oarlock.raft import Configuration, Entry, Member, Raft
from oarlock.raft.membership import encode_configuration
from oarlock.raft.messages import (
    AppendEntriesReply,
    Message,
    PreVote,
    PreVoteReply,
    RequestVote,
    RequestVoteReply,
)
from oarlock.raft.types import EntryKind
from oarlock.sim.checks.durability import DurabilityChecker
from tests.sim.checks.test_logs import core, core_behind, entry

LOG = tuple(entry(index, 1) for index in range(1, 6))


class Heard:
    def __init__(self) -> None:
        self.violations: list[str] = []
        self.checker = DurabilityChecker(self.violations.append)

    def sent(self, raft: Raft, message: Message) -> None:
        self.checker.sent(f"n{raft.id}", raft, message)

    def back(self, raft: Raft) -> str | None:
        """Restart the member with this core."""
        self.checker.started(f"n{raft.id}", raft)
        return self.violations.pop() if self.violations else None


@pytest.fixture
def heard() -> Heard:
    return Heard()


def voted(raft: Raft, candidate: int) -> Raft:
    raft.voted_for = candidate
    return raft


def acknowledges(raft: Raft, index: int, term: int = 1) -> AppendEntriesReply:
    return AppendEntriesReply(term, raft.id, 2, True, index)


def test_a_reported_term_must_survive_a_restart(heard: Heard) -> None:
    raft = core(1, *LOG, term=7)
    heard.sent(raft, AppendEntriesReply(7, 1, 2, False, 0))
    assert heard.back(core(1, *LOG, term=7)) is None
    assert heard.back(core(1, *LOG, term=6)) == (
        "durability: n1 restarted in term 6, but had reported term 7"
    )


def test_a_founder_whose_demotion_was_lost_is_no_new_voter(heard: Heard) -> None:
    members = tuple(Member(number, f"n{number}") for number in (1, 2, 3))
    founding = Configuration((1, 2, 3), members=members)
    heard.back(core(1, Entry(1, 1, EntryKind.CONFIGURATION, encode_configuration(founding))))
    heard.checker.configured("n1", Configuration((1, 2), learners=(3,)), 5)
    heard.checker.configured("n2", Configuration((1, 2, 3), learners=(4,)), 7)
    assert heard.violations == []
    heard.checker.configured("n2", Configuration((1, 2, 3, 4)), 8)
    assert "lets n4 vote" in heard.violations.pop()


def test_a_pre_vote_promises_no_term(heard: Heard) -> None:
    raft = core(1, *LOG, term=7)
    heard.sent(raft, PreVote(8, 1, 2, 5, 1))
    heard.sent(raft, PreVoteReply(8, 1, 2, True))
    assert heard.back(core(1, *LOG, term=1)) is None


@pytest.mark.parametrize("message", [RequestVoteReply(4, 1, 2, True), RequestVote(4, 1, 3, 5, 1)])
def test_a_granted_vote_must_survive_a_restart(heard: Heard, message: Message) -> None:
    candidate = 2 if isinstance(message, RequestVoteReply) else 1
    heard.sent(core(1, *LOG, term=4), message)
    assert heard.back(voted(core(1, *LOG, term=4), candidate)) is None
    assert heard.back(core(1, *LOG, term=5)) is None
    lost = heard.back(core(1, *LOG, term=4))
    assert lost is not None
    assert "with a vote for nobody in term 4" in lost
    assert heard.back(voted(core(1, *LOG, term=4), 3)) is not None


def test_a_second_vote_in_a_term_is_found_even_after_a_restart(heard: Heard) -> None:
    raft = core(1, *LOG, term=4)
    heard.sent(raft, RequestVoteReply(4, 1, 2, True))
    heard.sent(raft, RequestVoteReply(4, 1, 2, True))
    heard.sent(raft, RequestVoteReply(4, 1, 3, False))
    assert heard.violations == []
    heard.sent(core(1, *LOG, term=4), RequestVoteReply(4, 1, 3, True))
    assert heard.violations == ["one vote in a term: n1 votes for n3 in term 4, after n2"]


def test_an_acknowledged_log_must_survive_a_restart(heard: Heard) -> None:
    raft = core(1, *LOG)
    heard.sent(raft, acknowledges(raft, 3))
    heard.sent(raft, acknowledges(raft, 2))
    assert heard.back(core(1, *LOG[:3])) is None
    assert heard.back(core_behind(1, 3, 1)) is None
    assert heard.back(core_behind(1, 4, 1)) is None
    assert heard.back(core(1, *LOG[:2])) == (
        "durability: n1 restarted with a log that ends at 2, but had acknowledged entries up to 3"
    )
    other = heard.back(core(1, *LOG[:2], entry(3, 2)))
    assert other is not None
    assert "with an entry of term 2 at 3, where it had acknowledged one of term 1" in other


def test_a_completed_write_is_a_promise(heard: Heard) -> None:
    heard.checker.stored("n1", core(1, *LOG, term=3))
    assert heard.back(core(1, *LOG[:4], term=3)) is not None
    assert heard.back(core(1, *LOG, term=2)) is not None


def test_replaced_entries_need_not_survive_a_restart(heard: Heard) -> None:
    raft = core(1, *LOG)
    heard.sent(raft, acknowledges(raft, 5))
    heard.checker.truncated("n1", 4)
    assert heard.back(core(1, *LOG[:3])) is None
    assert heard.back(core(1, *LOG[:3], entry(4, 2), entry(5, 2))) is None
    assert heard.back(core(1, *LOG[:2])) is not None


def test_a_snapshot_that_replaced_the_log_is_a_promise(heard: Heard) -> None:
    raft = core(1, *LOG)
    heard.sent(raft, acknowledges(raft, 5))
    heard.checker.installed("n1", 9, 3)
    assert heard.back(core_behind(1, 9, 3)) is None
    assert heard.back(core(1, *LOG)) is not None


def test_an_acknowledgement_before_the_write_is_found(heard: Heard) -> None:
    raft = core(1, *LOG)
    raft.log.append([entry(6, 1)])
    heard.sent(raft, acknowledges(raft, 5))
    assert heard.violations == []
    heard.sent(raft, acknowledges(raft, 6))
    assert heard.violations == [
        "durability: n1 acknowledges its log up to 6, but its disk confirmed it only up to 5"
    ]


def test_an_acknowledgement_of_a_past_term_is_no_promise_about_the_current_log(heard: Heard) -> None:
    raft = core(1, *LOG[:2], term=2)
    heard.sent(raft, acknowledges(raft, 5, term=1))
    assert heard.violations == []
    assert heard.back(core(1, *LOG[:2], term=2)) is None


@pytest.mark.parametrize(
    ("voters", "outgoing", "marks", "enough"),
    [
        ((1, 2, 3), (), {1: 5, 2: 5}, True),
        ((1, 2, 3), (), {1: 5, 2: 4, 3: 4}, False),
        ((1, 2, 3, 4), (), {1: 5, 2: 5}, False),
        ((1, 2, 3), (3, 4, 5), {1: 5, 2: 5, 3: 5}, False),
        ((1, 2, 3), (3, 4, 5), {1: 5, 3: 5, 4: 5}, True),
        ((1,), (), {1: 5}, True),
    ],
)
def test_a_commit_without_the_promises_of_a_majority_is_found(
    heard: Heard,
    voters: tuple[int, ...],
    outgoing: tuple[int, ...],
    marks: dict[int, int],
    enough: bool,
) -> None:
    configuration = Configuration(
        voters=voters,
        outgoing=outgoing,
        members=tuple(Member(number, f"n{number}") for number in sorted({*voters, *outgoing})),
    )
    first = Entry(1, 1, EntryKind.CONFIGURATION, encode_configuration(configuration))
    log = (first, *LOG[1:])
    for node_id, mark in marks.items():
        raft = core(node_id, *log)
        heard.sent(raft, acknowledges(raft, mark))
    leader = core(1, *log)
    assert leader.configuration == configuration
    heard.checker.committed("n1", leader, 5)
    assert (heard.violations == []) is enough
    assert all("n1 leads term 1 and commits up to 5, which no majority" in each for each in heard.violations)


def test_each_member_has_its_own_promises(heard: Heard) -> None:
    raft = core(1, *LOG)
    heard.sent(raft, acknowledges(raft, 5))
    assert heard.back(core(2, *LOG[:1])) is None


def test_only_a_member_that_was_never_a_voter_may_pass_for_new(heard: Heard) -> None:
    heard.checker.configured("n2", Configuration((1, 2), learners=(3,)), 2)
    heard.checker.configured("n2", Configuration((2,), learners=(1, 3)), 3)
    for number in (1, 3):
        raft = core(number, *LOG, term=7)
        heard.sent(raft, acknowledges(raft, 5, term=7))
    assert [heard.checker.release_learner(number) for number in (1, 3)] == [False, True]
    assert heard.back(core(3, term=0)) is None
    assert "had acknowledged entries up to 5" in heard.back(core(1, term=0))
    heard.checker.configured("n2", Configuration((2, 3), learners=(1,)), 6)
    assert "lets n3 vote" in heard.violations.pop()
