"""Bugs planted in the consensus core.

Most come from `tests.raft`, where the core's own schedules find them. Here they must become visible through a
whole member: a real log on a disk, a real store, and clients that see only answers.
"""

from oarlock.raft import backlog, leader, quorum, reads
from oarlock.raft.raft import Raft
from tests.raft.mutation import Mutation
from tests.raft.mutations_consensus import CONSENSUS
from tests.raft.mutations_extensions import EXTENSIONS
from tests.sim.planting import Needs, Planted, has

_KNOWN = {mutation.name: mutation for mutation in (*CONSENSUS, *EXTENSIONS)}

TAKEN_OVER = (
    # ---- Votes
    "vote_granted_twice",
    "vote_not_recorded",
    "vote_told_before_durable",
    "election_before_own_vote_durable",
    "vote_forgotten_in_restart",
    "half_the_votes_win",
    "no_log_check_in_votes",
    # ---- Replication
    "previous_term_not_checked",
    "conflict_not_truncated",
    "truncation_without_conflict",
    "commit_beyond_last_new_entry",
    "old_term_committed_by_counting",
    "minority_commits",
    "refusal_taken_for_success",
    "acknowledged_before_durable",
    "leader_counts_own_disk_early",
    "entries_applied_twice",
    # ---- Reads
    "read_not_confirmed",
    "read_before_first_commit",
    "follower_reads_its_own_commit_index",
    "one_echo_confirms_a_read",
    "lease_begins_with_the_echo",
    "lease_survives_a_transfer",
    "lease_too_long",
    # ---- Membership
    "two_changes_at_once",
    "incoming_half_commits",
    "outgoing_half_commits",
    "learners_commit",
    "demoted_members_forgotten",
    "laggard_promoted",
    "joint_phase_never_left",
    # ---- Snapshots
    "snapshot_keeps_the_suffix",
    "conflict_counts_as_covered",
)

OWN = (
    Mutation(
        "configuration_applied_late",
        "4.1: a configuration is in effect as soon as it is appended, not when it is committed",
        Raft.configuration.fget,  # type: ignore[attr-defined]
        "return self.configurations.current",
        "return self.configurations.at(max(self.commit_index, self.log.base_index + 1))[1]",
    ),
    Mutation(
        "leader_counts_itself_twice",
        "F2 leaders: a majority of match_index, each member counted once",
        leader.advance_commit,
        "agreed(raft.configuration, matches, 0)",
        "agreed(type(raft.configuration)((*raft.configuration.voters, raft.id)), matches, 0)",
    ),
    Mutation(
        "election_with_a_minority",
        "F2 candidates: votes of a majority; four members need three",
        quorum.majority,
        "return size // 2 + 1",
        "return (size + 1) // 2",
    ),
    Mutation(
        "answered_round_not_reset",
        "a follower answers a new leader's first round, whatever number the previous leader had reached",
        Raft._set_leader,
        "self.answered_round = 0",
        "pass",
    ),
)

_CHANGES = has("change")
_RESTARTS = has("kill", "power", "sync_error", "full_disk")
_NEEDS: dict[str, Needs] = {
    "vote_forgotten_in_restart": _RESTARTS,
    "one_echo_confirms_a_read": lambda plan: plan.parameters.members > 3,
    "lease_begins_with_the_echo": lambda plan: plan.parameters.lease_reads,
    "lease_survives_a_transfer": lambda plan: plan.parameters.lease_reads and has("transfer")(plan),
    "lease_too_long": lambda plan: plan.parameters.lease_reads,
    "two_changes_at_once": _CHANGES,
    "incoming_half_commits": _CHANGES,
    "outgoing_half_commits": _CHANGES,
    "learners_commit": _CHANGES,
    "demoted_members_forgotten": _CHANGES,
    "laggard_promoted": _CHANGES,
    "joint_phase_never_left": _CHANGES,
    "configuration_applied_late": _CHANGES,
}

# A leader that steps down without a quorum serves no stale reads, whatever else it forgets, because the ready
# loop checks the quorum before it accepts a read. Each of the two rules hides a violation of the other, so
# both are broken.
_NO_CHECK_QUORUM = _KNOWN["no_check_quorum"]
PAIRS = (
    Planted(
        Mutation(
            "read_after_partition",
            "6.4, 6.2: a leader that is cut off confirms nothing, and steps down",
            reads._register,
            "if raft.alone or has_lease(raft):",
            "if True:",
        ),
        "raft",
        has("partition", "isolate", "one_way"),
        also=(_NO_CHECK_QUORUM,),
    ),
    Planted(
        Mutation(
            "lease_read_after_partition",
            "6.4.1, 6.2: the lease of a leader that is cut off ends, and it steps down",
            reads.has_lease,
            "return raft.now < leading.lease_from + length",
            "return leading.lease_from + length > 0.0",
        ),
        "raft",
        lambda plan: plan.parameters.lease_reads and has("partition", "isolate", "one_way")(plan),
        also=(_NO_CHECK_QUORUM,),
    ),
)

SLOW_LINKS = tuple(
    Planted(mutation, "raft", lambda plan: plan.parameters.large_command_timeouts > 0)
    for mutation in (
        Mutation(
            "follower_ignores_progress",
            "a follower keeps a leader whose message is still arriving",
            backlog.receiving,
            "elif peer == raft.presumed_leader:",
            "elif False:",
        ),
        Mutation(
            "nothing_overtakes",
            "reads do not wait behind a large entry",
            backlog.overtake,
            "return [Heartbeat(each.term, each.sender, each.to, commit_index, each.round), *ahead], in_order",
            "break",
        ),
    )
)

CORE = (
    *(
        Planted(mutation, "raft", _NEEDS.get(mutation.name))
        for mutation in (*(_KNOWN[name] for name in TAKEN_OVER), *OWN)
    ),
    *PAIRS,
    *SLOW_LINKS,
)
