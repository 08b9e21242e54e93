"""A member adopts a peer's commit only as far as the two logs are known to be equal."""

import pytest

from oarlock.raft.log import RaftLog
from oarlock.raft.messages import AppendEntries
from oarlock.raft.raft import Raft
from oarlock.raft.roles import Role
from oarlock.raft.types import Entry
from tests.raft.alone import established, sent
from tests.raft.checkers import Violation
from tests.raft.member import Member
from tests.raft.mutation import Mutation, broken
from tests.raft.profiles import PROFILES
from tests.raft.schedules import profile_of, run_schedule
from tests.raft.storms import Storm
from tests.raft.test_log import entries
from tests.settings import scaled, seed_or


@pytest.mark.parametrize(
    ("index", "term", "shared"),
    [(2, 1, 2), (3, 3, 3), (4, 3, 4), (9, 3, 4), (3, 1, 0), (3, 2, 0), (4, 4, 0), (9, 4, 0), (9, 1, 0)],
)
def test_a_log_shares_a_prefix_only_with_an_entry_of_the_same_term(index, term, shared) -> None:
    assert RaftLog(entries(1, 1, 3, 3), 0).shared_with(index, term) == shared


def test_a_leader_steps_down_only_if_it_learns_of_a_commit() -> None:
    raft = established()
    committed, term = raft.commit_index, raft.term
    raft.propose([b"a", b"b"], raft.now)
    sent(raft)
    for known in ((committed, term), (committed + 1, term + 1)):
        raft.adopt_commit(*known, term + 1)
        assert (raft.role, raft.term, raft.commit_index) == (Role.LEADER, term, committed)
    raft.adopt_commit(committed + 1, term, term)
    assert (raft.role, raft.commit_index) == (Role.FOLLOWER, committed + 1)


def test_a_deposed_leader_that_lacks_an_adopted_commit_is_rejected() -> None:
    raft = established()
    previous, term = raft.log.last_index, raft.term
    index = raft.propose([b"a"], raft.now)
    sent(raft)
    raft.adopt_commit(index, term, term + 2)
    stale = AppendEntries(
        term=term + 1,
        sender=2,
        to=raft.id,
        previous_index=previous,
        previous_term=term,
        commit_index=previous,
        entries=(Entry(index, term + 1),),
        round=1,
    )
    raft.step(stale, raft.now)
    assert (raft.term, raft.commit_index, raft.log.term_at(index)) == (term + 2, index, term)


class AdoptingStorm(Storm):
    """Members also adopt each other's commits, up to two election timeouts late, and across partitions."""

    RATE = 30.0

    def start(self) -> None:
        super().start()
        self._later(self._in(self.RATE), self._tell_commit)

    def _tell_commit(self) -> None:
        adopter = self._anyone()
        if (raft := self._anyone().raft) is not None:
            index = raft.commit_index
            if adopter.raft is not None and self.rng.random() < 0.5:
                # A member that has missed an election only shares an earlier entry with the others.
                index = max(min(index, adopter.raft.commit_index + 1), raft.log.base_index)
            commit = (index, raft.log.term_at(index), raft.term)
            delay = self.rng.choice((0.0, self.rng.uniform(0.0, 2.0)))
            self._later(self.cluster.now + delay, self._adopt, adopter, commit)
        self._later(self._in(self.RATE), self._tell_commit)

    def _adopt(self, member: Member, commit: tuple[int, int, int]) -> None:
        if (raft := member.raft) is not None:
            before = raft.commit_index
            raft.adopt_commit(*commit)
            if raft.commit_index > before:
                self.cluster.observer.adopted(raft)
            member.touched()


@pytest.mark.slow
def test_random_adoptions_violate_no_property() -> None:
    first = seed_or(0)
    seeds = range(first, first + scaled(21, nightly=420))
    assert {*map(profile_of, seeds)} == {*PROFILES}
    for seed in seeds:
        try:
            run_schedule(seed, storm_class=AdoptingStorm)
        except Exception as error:
            pytest.fail(f"seed {seed}: {type(error).__name__}: {error}")


WITHOUT_THE_TERM = Mutation(
    "adopted_without_the_term",
    "3.5: logs are equal up to an entry only if it has the same index and term",
    RaftLog.shared_with,
    "self.term_at(index) == term",
    "True",
    profile="figure_8",
)
WITHOUT_THE_CHECK = Mutation(
    "adopted_without_checking_known_in",
    "3.6.2: a follower, too, has to leave a term whose leader may lack the entry",
    Raft.adopt_commit,
    " or known_in > self.term",
    "",
    profile="leases",
)
WITHOUT_THE_ADVANCE = Mutation(
    "adopted_without_advancing_the_term",
    "3.6.2: stepping down is not enough, because the leader of an earlier term may lack the entry",
    Raft.adopt_commit,
    "max(self.term, known_in)",
    "self.term",
    profile="leases",
)


@pytest.mark.mutations
@pytest.mark.parametrize(
    ("mutation", "violated"),
    [
        pytest.param(mutation, violated, id=mutation.name)
        for mutation, violated in (
            (WITHOUT_THE_TERM, "state machine safety"),
            (WITHOUT_THE_CHECK, "leader completeness"),
            (WITHOUT_THE_ADVANCE, "leader completeness"),
        )
    ],
)
def test_the_schedules_detect_a_broken_adoption(mutation: Mutation, violated: str) -> None:
    def run_schedules() -> None:
        for seed in range(mutation.seeds):
            run_schedule(seed, profile=mutation.profile, storm_class=AdoptingStorm)

    with broken(mutation), pytest.raises(Violation, match=violated):
        run_schedules()
