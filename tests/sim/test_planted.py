"""The simulator finds bugs that were planted in production code.

Each test runs the stored plan that found the bug before. If that plan no longer finds it, other plans
are tried, which is slow: `--rewrite` then stores the one that did. `python -m tests.sim.mutations --measure`
searches further.
"""

import pytest

from tests.raft.mutations import MUTATIONS
from tests.sim.mutations import PLANTED
from tests.sim.planting import Planted, caught, store, stored

SEEDS = 3
"""Number of seeds with which each stored plan is tried."""
DRAWS = 30
"""Number of default plans that are tried after it."""
FOUND = [planted for planted in PLANTED if planted.path.exists()]

LEFT_TO_THE_CORE = (
    "previous_term_not_checked",
    "commit_beyond_last_new_entry",
    "read_not_confirmed",
    "one_echo_confirms_a_read",
    "lease_begins_with_the_echo",
    "lease_too_long",
    "two_changes_at_once",
    "incoming_half_commits",
    "outgoing_half_commits",
    "demoted_members_forgotten",
    "laggard_promoted",
    "joint_phase_never_left",
    "conflict_counts_as_covered",
)
"""Bugs without a plan that the schedules in `tests.raft.test_schedules` have to find."""

MISSED = {
    "answered_round_not_reset": "needs a new leader's round to equal the last one that a follower answered",
    "first_vote_of_a_batch_kept": "needs two hard states in one write, and a restart before the next one",
    "sent_again_over_a_snapshot": "needs a command whose entry reaches its proposer only in a snapshot",
    "compacted_ahead_of_the_snapshot": "needs a new segment while a snapshot is written, and then a rebuild",
    "compacted_before_the_snapshot": "needs a crash between a segment's removal and the snapshot",
    "use_does_not_keep_alive": "the simulated clients keep their sessions alive, and accept that they expire",
}
"""Bugs for which no plan is known, and what makes them hard to find."""

ASKED_FOR = (
    "vote_not_persisted",
    "vote_granted_twice",
    "old_term_committed_by_counting",
    "acknowledged_before_sync",
    "truncation_without_conflict",
    "follower_reads_its_own_commit_index",
    "read_before_first_commit",
    "read_after_partition",
    "lease_survives_a_transfer",
    "lease_read_after_partition",
    "snapshot_without_sessions",
    "configuration_applied_late",
    "torn_record_read_as_valid",
    "store_kept_after_power_loss",
)


@pytest.mark.mutations
@pytest.mark.parametrize("planted", FOUND, ids=lambda planted: planted.name)
def test_a_planted_bug_is_caught(planted: Planted, rewrite: bool) -> None:
    report = caught(planted, SEEDS, DRAWS)
    assert report is not None, f"no checker notices that {planted.mutation.rule!r} is broken"
    if rewrite and report.plan != stored(planted):
        store(planted, report.plan)


def test_each_planted_bug_has_a_plan_or_is_an_expected_miss() -> None:
    without_plan = [planted.name for planted in PLANTED if planted not in FOUND]
    assert sorted(without_plan) == sorted([*LEFT_TO_THE_CORE, *MISSED])


def test_the_bugs_that_are_left_to_the_core_are_in_its_own_test() -> None:
    assert not [
        each.name for each in PLANTED if each.name in LEFT_TO_THE_CORE and each.mutation not in MUTATIONS
    ]


def test_there_are_enough_planted_bugs_including_the_essential_ones() -> None:
    names = {planted.name for planted in FOUND}
    assert len(names) >= 35
    assert sum(planted.part != "raft" for planted in FOUND) >= 12
    assert not [name for name in ASKED_FOR if name not in names]
