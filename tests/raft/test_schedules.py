"""Random schedules of a cluster violate no property, and each broken rule makes them fail.

On a failure the seed is in the message. To watch it happen::

    python -c "from tests.raft.schedules import run_schedule; run_schedule(1234, log=print)"
"""

import hashlib
import os
import subprocess
import sys
from pathlib import Path

import pytest

from oarlock.raft import leader
from tests.raft.mutation import NONSENSE
from tests.raft.mutations import HARMLESS, MUTATIONS, Mutation, broken
from tests.raft.profiles import PROFILES
from tests.raft.schedules import Outcome, profile_of, run_schedule
from tests.settings import scaled, seed_or

SCHEDULES = int(os.environ.get("OARLOCK_SCHEDULES", scaled(100, nightly=2000)))
CHUNK = 50
"""Number of schedules per test, so that pytest-xdist can distribute them."""

NOTICED_BY = {
    "append_entries_of_lower_term_accepted": 5,
    "vote_of_earlier_term_counts": 22,
    "match_index_from_stale_reply": 2,
    "no_log_check_in_votes": 3,
    "log_check_ignores_terms": 4,
    "log_check_ignores_length": 12,
    "candidate_ignores_new_leader": 2,
    "election_never_starts_again": 20,
    "previous_term_not_checked": 10,
    "late_message_cuts_the_tail": 2,
    "no_heartbeats": 3,
    "pre_vote_against_live_leader": 5,
    "no_stickiness": 16,
    "no_check_quorum": 5,
    "read_not_confirmed": 3,
    "read_before_first_commit": 3,
    "read_joins_a_round_under_way": 3,
    "follower_reads_its_own_commit_index": 3,
    "refused_batch_appended": 2,
    "change_before_own_commit": 2,
    "incoming_half_commits": 12,
    "incoming_half_elects": 18,
    "learners_commit": 2,
    "leader_counts_itself_though_no_voter": 6,
    "newcomer_never_promoted": 2,
    "demoted_members_forgotten": 2,
    "truncated_configuration_stays": 149,
    "snapshot_keeps_the_configuration": 7,
    "snapshot_of_later_configuration": 2,
    "conflict_counts_as_covered": 47,
    "failed_fetch_not_repeated": 3,
    "expired_session_begins_anew": 14,
    "held_forgotten": 8,
    "target_never_told": 3,
    "transfer_refused_by_voters": 3,
    "preferred_member_ignored": 2,
    "lease_survives_a_transfer": 10,
    "lease_begins_with_the_echo": 11,
    "lease_too_long": 9,
    "lease_forgotten_in_restart": 25,
    "rumour_ends_a_promise": 16,
    "read_by_lease_before_first_commit": 2,
}
"""Broken rule → a seed that notices it. This seed is tried first, which only saves time."""


@pytest.mark.slow
@pytest.mark.parametrize("first", range(0, SCHEDULES, CHUNK))
def test_random_schedules_violate_no_property(first: int) -> None:
    outcomes: list[Outcome] = []
    first += seed_or(0)
    for seed in range(first, first + CHUNK):
        try:
            outcomes.append(run_schedule(seed))
        except Exception as error:
            pytest.fail(f"seed {seed}: {type(error).__name__}: {error}")
    # A schedule in which nothing happens would prove nothing.
    assert sum(outcome.acknowledged for outcome in outcomes) > 20 * CHUNK
    assert sum(outcome.reads for outcome in outcomes) > 8 * CHUNK
    assert sum(outcome.terms for outcome in outcomes) > 2 * CHUNK
    assert sum(outcome.restarts for outcome in outcomes) > 2 * CHUNK
    assert sum(outcome.configurations for outcome in outcomes) > CHUNK // 2
    assert sum(outcome.installed for outcome in outcomes) > CHUNK // 4
    assert sum(outcome.executed for outcome in outcomes) > CHUNK // 2


@pytest.mark.sampled(1)
@pytest.mark.slow
@pytest.mark.parametrize("size", [3, 4, 7])
def test_clusters_of_other_sizes_violate_no_property(size: int) -> None:
    for seed in range(14):
        try:
            run_schedule(seed, size=size)
        except Exception as error:
            pytest.fail(f"seed {seed}, {size} members: {type(error).__name__}: {error}")


@pytest.mark.slow
@pytest.mark.parametrize("size", [1, 2])
def test_clusters_that_start_small_violate_no_property(size: int) -> None:
    for name in [name for name, profile in PROFILES.items() if profile.trials]:
        for seed in range(scaled(2, nightly=5)):
            try:
                run_schedule(seed, size=size, profile=name)
            except Exception as error:
                pytest.fail(f"seed {seed}, {name}, {size} members: {type(error).__name__}: {error}")


@pytest.mark.mutations
@pytest.mark.parametrize("mutation", MUTATIONS, ids=[mutation.name for mutation in MUTATIONS])
def test_the_schedules_detect_a_broken_rule(mutation: Mutation) -> None:
    with broken(mutation):
        for seed in dict.fromkeys((NOTICED_BY.get(mutation.name, 0), *range(mutation.seeds))):
            try:
                run_schedule(seed, profile=mutation.profile)
            except Exception as error:
                report = f"{mutation.name}: seed {seed}: {type(error).__name__}: {error}"
                assert not NONSENSE.search(report), f"the mutation is invalid code: {report}"
                print(report)
                return
    pytest.fail(f"{mutation.seeds} schedules did not notice that this is broken: {mutation.rule}")


def test_a_mutation_that_is_invalid_code_does_not_count_as_detected() -> None:
    invalid = Mutation("invalid", "none", leader.start, "raft.leading = leading", "raft.leading = renamed")
    with pytest.raises(AssertionError, match=r"invalid code: .* NameError"):
        test_the_schedules_detect_a_broken_rule(invalid)


@pytest.mark.mutations
@pytest.mark.parametrize("mutation", HARMLESS, ids=[mutation.name for mutation in HARMLESS])
def test_harmless_mutations_violate_no_property(mutation: Mutation) -> None:
    with broken(mutation):
        for seed in range(7):
            run_schedule(seed)


@pytest.mark.slow
def test_each_mutation_has_one_name_and_can_be_undone() -> None:
    assert len({mutation.name for mutation in MUTATIONS}) == len(MUTATIONS)
    before = run_schedule(3)
    with broken(MUTATIONS[0]), pytest.raises(Exception, match=r"\w"):
        run_schedule(3)
    assert run_schedule(3) == before


def test_every_profile_is_used() -> None:
    assert {profile_of(seed) for seed in range(2 * len(PROFILES))} == set(PROFILES)
    assert run_schedule(3).profile == profile_of(3)


DIGEST = """
import hashlib
from tests.raft.schedules import run_schedule
digest = hashlib.sha256()
for seed in (0, 1, 4, 10, 12, 14):
    run_schedule(seed, log=lambda line: digest.update(line.encode()))
print(digest.hexdigest())
"""


@pytest.mark.processes
def test_equal_seeds_give_equal_runs_whatever_the_hash_seed() -> None:
    """Two processes with different hash seeds produce the same messages, transitions and crashes."""
    root = Path(__file__).resolve().parents[2]
    digests = []
    for hash_seed in ("1", "4242"):
        environment = {**os.environ, "PYTHONHASHSEED": hash_seed}
        environment["PYTHONPATH"] = os.pathsep.join([str(root), str(root / "src")])
        done = subprocess.run(
            [sys.executable, "-c", DIGEST], env=environment, capture_output=True, text=True, check=True
        )
        digests.append(done.stdout.strip())
    assert len(digests[0]) == hashlib.sha256().digest_size * 2
    assert digests[0] == digests[1]
