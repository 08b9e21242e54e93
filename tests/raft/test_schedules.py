"""Hundreds of random schedules of a cluster hold; and each broken rule makes them fail.

On a failure the seed is in the message. To watch it happen::

    python -c "from tests.raft.schedules import run_schedule; run_schedule(1234, log=print)"
"""

from __future__ import annotations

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

SCHEDULES = int(os.environ.get("OARLOCK_SCHEDULES", scaled(150, nightly=2000)))
CHUNK = 50
"""Number of schedules per test, so that pytest-xdist can distribute them."""

NOTICED_BY = {
    "vote_of_earlier_term_counts": 22,
    "log_check_ignores_length": 12,
    "election_never_starts_again": 20,
    "previous_term_not_checked": 10,
    "no_stickiness": 16,
    "incoming_half_commits": 16,
    "incoming_half_elects": 18,
    "removed_voter_cannot_stand": 16,
    "conflict_counts_as_covered": 47,
    "failed_fetch_not_repeated": 19,
    "expired_session_begins_anew": 14,
    "sick_member_stands": 9,
    "lease_begins_with_the_echo": 11,
    "lease_forgotten_in_restart": 23,
    "rumour_ends_a_promise": 28,
    "read_by_lease_before_first_commit": 11,
}
"""Broken rule → a seed that notices it. This seed is tried first, which only saves time."""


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


@pytest.mark.parametrize("size", [3, 4, 7])
def test_clusters_of_other_sizes_violate_no_property(size: int) -> None:
    for seed in range(14):
        try:
            run_schedule(seed, size=size)
        except Exception as error:
            pytest.fail(f"seed {seed}, {size} members: {type(error).__name__}: {error}")


@pytest.mark.parametrize("size", [1, 2])
def test_clusters_that_start_small_violate_no_property(size: int) -> None:
    for name in [name for name, profile in PROFILES.items() if profile.trials]:
        for seed in range(5):
            try:
                run_schedule(seed, size=size, profile=name)
            except Exception as error:
                pytest.fail(f"seed {seed}, {name}, {size} members: {type(error).__name__}: {error}")


@pytest.mark.parametrize("mutation", MUTATIONS, ids=[mutation.name for mutation in MUTATIONS])
def test_the_schedules_detect_a_broken_rule(mutation: Mutation) -> None:
    with broken(mutation):
        for seed in (NOTICED_BY.get(mutation.name, 0), *range(mutation.seeds)):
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


@pytest.mark.parametrize("mutation", HARMLESS, ids=[mutation.name for mutation in HARMLESS])
def test_harmless_mutations_violate_no_property(mutation: Mutation) -> None:
    with broken(mutation):
        for seed in range(7):
            run_schedule(seed)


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
