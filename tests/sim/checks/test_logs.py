"""Violations of each property of the logs, made by hand with real cores and impossible logs."""

import random

import pytest

from oarlock.raft import Config, Configuration, Entry, EntryKind, HardState, Member, Raft, Role, log_changes
from oarlock.raft.membership import encode_configuration
from oarlock.raft.types import CompactedPrefix, Snapshot, StoredSnapshot
from oarlock.sim.checks.logs import LogChecker

CONFIGURATION = encode_configuration(
    Configuration(voters=(1, 2, 3), members=tuple(Member(number, f"n{number}") for number in (1, 2, 3)))
)


class Heard:
    """The checker, and the violations that it reports."""

    def __init__(self) -> None:
        self.violations: list[str] = []
        self.checker = LogChecker(self.violations.append)

    def started(self, raft: Raft) -> Raft:
        self.checker.started(f"n{raft.id}", raft, 0.0)
        return raft

    @property
    def only(self) -> str:
        [violation] = self.violations
        return violation


@pytest.fixture
def heard() -> Heard:
    return Heard()


def entry(index: int, term: int, data: bytes = b"x") -> Entry:
    return Entry(index, term, EntryKind.COMMAND, data)


def core(node_id: int, *entries: Entry, commit: int = 0, term: int | None = None) -> Raft:
    last = entries[-1].term if entries else 0
    hard_state = HardState(last if term is None else term, 0, commit)
    return Raft(Config(id=node_id), hard_state, entries, random=random.Random(1), now=0.0)


def core_behind(node_id: int, base: int, term: int, *entries: Entry) -> Raft:
    """Return a core whose log begins after a snapshot."""
    snapshot = StoredSnapshot(Snapshot(base, term, Configuration(voters=(1, 2, 3)), 0), 1, 0)
    return Raft(
        Config(id=node_id),
        HardState(term),
        entries,
        random=random.Random(1),
        now=0.0,
        applied_index=base,
        base=CompactedPrefix(base, term),
        snapshot=snapshot,
    )


def test_matching_logs_pass(heard: Heard) -> None:
    heard.started(core(1, entry(1, 1), entry(2, 1), commit=2))
    heard.started(core(2, entry(1, 1), entry(2, 1), entry(3, 2), commit=1))
    heard.started(core(3, entry(1, 1), entry(2, 1), entry(3, 3, b"other"), commit=2))
    heard.started(core_behind(1, 2, 1, entry(3, 3, b"other")))
    heard.checker.elected("n3", core(3, entry(1, 1), entry(2, 1)), 4)
    assert heard.violations == []
    assert heard.checker.commit_index == 2


def test_a_term_has_one_leader(heard: Heard) -> None:
    heard.checker.elected("n1", core(1), 5)
    heard.checker.elected("n1", core(1), 5)
    heard.checker.elected("n2", core(2), 6)
    assert heard.violations == []
    heard.checker.elected("n2", core(2), 5)
    assert heard.only == "election safety: n1 and n2 both lead term 5"


@pytest.mark.parametrize("log", [(), (entry(1, 1), entry(2, 2))])
def test_a_leader_must_have_all_committed_entries(heard: Heard, log: tuple[Entry, ...]) -> None:
    heard.started(core(1, entry(1, 1), entry(2, 1), commit=2))
    heard.checker.elected("n2", core(2, *log), 3)
    assert heard.only.startswith("leader completeness: n2 leads term 3 without the entry of term 1")


def test_a_leader_of_a_past_term_need_not_have_entries_committed_later(heard: Heard) -> None:
    heard.started(core(1, entry(1, 1), entry(2, 1), commit=1, term=2))
    later = core(2, entry(1, 1), entry(2, 4), term=4)
    heard.checker.appended("n2", later, 1, 2)
    heard.checker.advanced("n2", later, 2, 1.0)
    heard.checker.elected("n1", core(1, entry(1, 1), entry(2, 1)), 3)
    heard.checker.elected("n3", core(3, entry(1, 1), entry(2, 1)), 4)
    assert heard.violations == []
    heard.checker.elected("n3", core(3, entry(1, 1), entry(2, 1)), 5)
    assert heard.only.startswith("leader completeness: n3 leads term 5 without the entry of term 4")


def test_entries_of_equal_index_and_term_must_be_equal(heard: Heard) -> None:
    heard.started(core(1, entry(1, 1), entry(2, 1, b"one")))
    heard.started(core(2, entry(1, 1), entry(2, 1, b"other")))
    assert heard.only == "log matching: the entries of term 1 at 2 in the logs of n1 and n2 differ"


def test_the_predecessors_of_equal_entries_must_be_equal(heard: Heard) -> None:
    heard.started(core(1, entry(1, 1), entry(2, 3)))
    heard.started(core(2, entry(1, 2), entry(2, 3)))
    assert "the same entry of term 3 at 2, but before it one of term 1 and one of term 2" in heard.only


def test_appended_entries_are_checked(heard: Heard) -> None:
    heard.started(core(1, entry(1, 1), entry(2, 1, b"one")))
    raft = heard.started(core(2, entry(1, 1)))
    log_changes.append(raft, [entry(2, 1, b"other")])
    heard.checker.appended("n2", raft, 2, 2)
    assert heard.only.startswith("log matching")


def test_only_one_entry_may_ever_be_committed_at_an_index(heard: Heard) -> None:
    many = [entry(index, 1) for index in range(1, 30)]
    heard.started(core(1, *many, commit=29))
    heard.started(
        core(2, entry(1, 1), entry(2, 2, b"other"), *[entry(i, 2) for i in range(3, 30)], commit=29)
    )
    assert heard.only == (
        "state machine safety: n2 has an entry of term 2 committed at 2, where one of term 1 was committed "
        "before"
    )


def test_committed_entries_must_not_be_dropped(heard: Heard) -> None:
    raft = heard.started(core(1, entry(1, 1), entry(2, 1), commit=1))
    heard.checker.truncated("n1", raft, 2)
    assert heard.violations == []
    heard.checker.truncated("n1", raft, 1)
    assert heard.only.startswith("state machine safety: n1 drops its log from 1 on")


def test_a_leader_must_only_append(heard: Heard) -> None:
    raft = heard.started(core(1, entry(1, 1), entry(2, 1), commit=1))
    raft.role = Role.LEADER
    heard.checker.truncated("n1", raft, 2)
    assert heard.only.startswith("leader append-only: n1 leads term 1 and drops its log from 2 on")


def test_a_leader_must_not_replace_its_log_with_a_snapshot(heard: Heard) -> None:
    raft = heard.started(core(1, entry(1, 1), commit=1))
    raft.role = Role.LEADER
    heard.checker.installed("n1", raft, 1, 1)
    assert heard.only.startswith("leader append-only")


@pytest.mark.parametrize(("index", "term"), [(3, 1), (2, 2)])
def test_a_snapshot_must_hold_only_committed_entries(heard: Heard, index: int, term: int) -> None:
    heard.started(core(1, entry(1, 1), entry(2, 1), commit=2))
    behind = heard.started(core(2, entry(1, 1)))
    heard.checker.installed("n2", behind, 2, 1)
    assert heard.violations == []
    heard.checker.installed("n2", behind, index, term)
    assert f"installs a snapshot up to {index} of term {term}, which was not committed" in heard.only


def test_a_leader_must_have_only_one_uncommitted_configuration(heard: Heard) -> None:
    change = [Entry(index, 1, EntryKind.CONFIGURATION, CONFIGURATION) for index in (2, 3)]
    raft = heard.started(core(1, entry(1, 1), change[0]))
    raft.role = Role.LEADER
    heard.checker.appended("n1", raft, 2, 2)
    assert heard.violations == []
    log_changes.append(raft, [change[1]])
    heard.checker.appended("n1", raft, 3, 3)
    assert heard.only == "membership: n1 leads and has 2 uncommitted changes in its log, at 2 and 3"


def test_the_checker_records_when_entries_were_committed(heard: Heard) -> None:
    raft = core(1, *[entry(index, 1) for index in range(1, 6)])
    for index, time in ((1, 0.5), (2, 1.0), (4, 1.0), (5, 3.0)):
        heard.checker.advanced("n1", raft, index, time)
    at = heard.checker.commit_index_at
    assert [at(time) for time in (-1.0, 0.4, 0.5, 0.9, 1.0, 2.9, 3.0, 9.0)] == [-1, 0, 1, 1, 4, 4, 5, 5]
