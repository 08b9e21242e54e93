"""The dissertation's rules: where each is in the code, and which test holds it, or why it is not done.

A checklist of the mechanisms in chapters 3, 4, 5, 6 and section 10.2, with what 9 and 8 add. `test_paper.py`
holds that every rule has a test or a reason, and that the tests and the code named here exist. The tables in
`docs/internals/dissertation.md` are drawn from the rules that have a reason.

Tests are named by their files below ``tests/``, code by its module in `oarlock.raft`, or in `oarlock`.
"""

from typing import NamedTuple


class Rule(NamedTuple):
    section: str
    text: str
    code: str = ""
    """Names, with spaces between."""
    tests: tuple[str, ...] = ()
    not_done: str = ""
    """Why not; with tests: in what it differs."""


def raft(*tests: str) -> tuple[str, ...]:
    """Tests in ``tests/raft``: ``file::test``, the file without ``test_``, or a test in `test_paper.py`."""
    full = (test if "::" in test else f"paper::{test}" for test in tests)
    return tuple(f"raft/test_{file}.py::{name}" for file, name in (test.split("::") for test in full))


STORY = "scenarios::test_the_transcript_is_up_to_date"
CUT_SHORT = "interrupted_changes::test_the_next_leader_finishes_the_change_or_never_heard_of_it"
SCHEDULES = "schedules::test_random_schedules_violate_no_property"
TABLE = "transitions::test_each_message_in_each_role_does_what_the_table_says"

CHAPTER_3 = (
    Rule(
        "3.3",
        "a member that sees a later term adopts it and becomes a follower",
        "term_rule.adopt_term raft.Raft.become_follower",
        raft("test_f2_a_later_term_makes_a_follower_that_has_not_voted", TABLE),
    ),
    Rule(
        "3.3",
        "messages of an earlier term change nothing; requests are answered with the term",
        "term_rule.handle_earlier_term",
        raft("transitions::test_a_message_of_a_lower_term_changes_nothing"),
    ),
    Rule(
        "3.3",
        "messages may arrive twice, late and in any order",
        "raft.Raft.step",
        raft("test_f2_append_entries_3_a_late_message_removes_nothing", SCHEDULES),
    ),
    Rule(
        "3.3",
        "requests go to all members in parallel, and are retried until answered",
        "leader.flush",
        raft("test_3_3_a_leader_asks_all_members_in_parallel_and_repeats_unanswered_requests"),
    ),
    Rule(
        "3.4", "heartbeats", "leader.tick_heartbeat", raft("test_3_4_heartbeats_are_sent_at_their_interval")
    ),
    Rule(
        "3.4",
        "each election timeout is drawn uniformly at random",
        "election_timer.ElectionTimer.rearm",
        raft(
            "test_3_4_timeouts_are_spread_over_one_to_two_election_timeouts",
            "test_3_4_each_wait_has_a_new_random_length",
        ),
    ),
    Rule(
        "3.4",
        "one vote per term, first come, first served",
        "votes.request_vote",
        raft("test_f2_request_vote_2_one_vote_per_term_for_the_first_candidate"),
    ),
    Rule(
        "3.4",
        "a candidate yields to the leader of its term or a later one",
        "candidate.step",
        raft("test_3_4_a_candidate_follows_the_leader_of_its_term", TABLE),
    ),
    Rule(
        "3.5",
        "entries are accepted only after an entry with the same index and term",
        "follower.append_entries log.RaftLog.term_at",
        raft("test_f2_append_entries_2_the_previous_entry_has_to_match"),
    ),
    Rule(
        "3.5",
        "a leader probes, one message at a time, until the logs are known to agree",
        "progress.Progress.become_probe",
        raft("progress::test_probing_sends_one_message_at_a_time"),
        not_done="A probe carries entries: most guesses are right, and a wrong one costs one batch.",
    ),
    Rule(
        "3.5",
        "a rejection tells the leader how far to back off: whole terms, not single entries",
        "log.RaftLog.agreement_hint",
        raft(
            "test_3_5_refusals_skip_whole_terms",
            "log::test_the_agreement_hint_never_skips_an_index_at_which_both_logs_agree",
            f"{STORY}[log_backtracking]",
        ),
    ),
    Rule(
        "3.5",
        "the log is truncated only where it conflicts",
        "log.RaftLog.first_conflict log_changes.truncate",
        raft(
            "test_f2_append_entries_3_a_conflicting_entry_and_all_after_it_are_removed",
            "test_f2_append_entries_3_a_late_message_removes_nothing",
        ),
    ),
    Rule(
        "3.5",
        "a leader never overwrites its own log",
        "log_changes.truncate invariants.check_step",
        raft(
            "test_3_5_a_leader_never_overwrites_its_own_log",
            "invariants::test_an_impossible_step_is_detected",
        ),
    ),
    Rule(
        "3.6.1",
        "a vote goes only to a candidate whose log is at least as up-to-date",
        "log.RaftLog.up_to_date",
        raft("test_3_6_1_only_a_log_that_is_at_least_as_up_to_date_gets_a_vote"),
    ),
    Rule(
        "3.6.2",
        "a leader commits only entries of its own term by counting replicas",
        "leader.advance_commit",
        raft(
            "test_3_6_2_entries_of_earlier_terms_are_not_committed_by_counting",
            "test_3_6_figure_8_an_entry_on_a_majority_can_be_lost_until_an_entry_of_the_term_follows",
        ),
    ),
    Rule(
        "3.7",
        "an unanswered request is retried",
        "leader.flush",
        raft("test_3_3_lost_entries_are_sent_again"),
    ),
    Rule(
        "3.7",
        "entries that the log already holds are ignored",
        "log.RaftLog.first_conflict",
        raft("test_f2_append_entries_4_missing_entries_are_appended"),
    ),
    Rule(
        "3.8",
        "term, vote and log are durable before others learn of them",
        "raft.Raft.send raft.Raft.send_after_stored durability.Durability ready.Ready",
        (
            *raft(
                "test_f2_a_vote_is_sent_only_when_it_is_durable",
                "test_f2_entries_are_acknowledged_only_when_they_are_durable",
                "test_f2_a_candidate_asks_for_votes_only_when_its_own_vote_is_durable",
            ),
            "storage/test_crashes.py::test_a_power_cut_at_any_operation_loses_nothing_acknowledged",
        ),
    ),
    Rule(
        "3.8",
        "the commit index need not be durable",
        "types.HardState",
        raft("test_3_8_the_commit_index_need_not_be_durable_because_the_next_leader_finds_it"),
    ),
    Rule(
        "3.8",
        "the applied index is as durable as the state machine",
        "machine.Machine",
        (
            "runtime/test_runtime.py::test_a_state_machine_that_kept_its_state_gets_only_the_missing_entries",
            "server/kv/test_store.py::test_state_and_applied_index_survive_reopening",
        ),
    ),
    Rule(
        "3.8",
        "a server that lost its state may only return with a new identity",
        "membership.planned",
        (
            "server/test_identity.py::test_a_member_that_lost_its_data_returns_with_a_new_id",
            *raft("reconfiguration::test_a_removed_member_cannot_return_with_its_old_id"),
        ),
    ),
    Rule(
        "3.9",
        "broadcast time ≪ election timeout ≪ time between failures",
        "config.Config",
        raft("config::test_the_defaults_are_valid_and_ids_have_64_bits"),
    ),
    Rule(
        "3.10",
        "transfer: no new commands, then the target gets all entries, then TimeoutNow",
        "transfer.begin transfer.advance raft.Raft.transfer_leadership",
        (
            *raft(
                "transfer::test_3_10_no_new_commands_are_accepted_and_forwarded_ones_are_held",
                "transfer::test_3_10_a_target_that_lacks_entries_gets_them_first",
                f"{STORY}[transfer_lagging_target]",
                f"{STORY}[transfer_lost_timeout_now]",
            ),
            "integration/test_handover.py::test_a_stopped_leader_is_replaced_without_an_election_timeout",
        ),
    ),
    Rule(
        "3.10",
        "a transfer is aborted after about an election timeout",
        "transfer.cancel",
        raft(
            "transfer::test_3_10_after_an_election_timeout_the_transfer_is_cancelled_and_held_commands_are_appended",
            f"{STORY}[transfer_abort]",
        ),
    ),
    Rule(
        "3.10",
        "a leader regularly checks whether another member is better suited",
        "transfer.timeout types.Member",
        (
            *raft(
                "transfer::test_3_10_a_leader_hands_over_to_a_preferred_member_that_keeps_up",
                "transfer::test_a_leader_whose_disk_hangs_hands_over",
            ),
            "integration/test_sick_disk.py::"
            "test_a_leader_with_a_hanging_disk_is_replaced_and_returns_as_a_follower",
        ),
    ),
)

CHAPTER_4 = (
    Rule(
        "4.1",
        "a single server at a time needs no joint phase: the majorities overlap",
        "membership.planned",
        raft(
            "planning::test_4_1_adding_or_removing_one_voter_takes_one_step",
            "planning::test_any_sequence_of_changes_is_valid_and_safe_at_every_step",
        ),
    ),
    Rule(
        "4.1",
        "a configuration is in effect as soon as it is appended",
        "membership.ConfigurationHistory",
        raft("reconfiguration::test_4_1_a_configuration_is_in_effect_as_soon_as_it_is_appended"),
    ),
    Rule(
        "4.1",
        "one uncommitted configuration at a time",
        "reconfiguration.change",
        raft("reconfiguration::test_4_1_one_change_at_a_time"),
    ),
    Rule(
        "4.1",
        "when a configuration is truncated, the previous one is in effect again",
        "membership.ConfigurationHistory.truncated",
        raft(
            "reconfiguration::test_4_1_after_a_truncation_the_previous_configuration_is_in_effect",
            "membership::test_after_a_truncation_the_previous_configuration_is_in_effect",
        ),
    ),
    Rule(
        "4.1",
        "messages are accepted from members that are not in the local configuration",
        "raft.Raft.step",
        raft("reconfiguration::test_4_1_a_leader_that_is_not_in_the_local_configuration_is_followed"),
    ),
    Rule(
        "4.1",
        "the leader commits an entry of its own term before any change (found after the text was written)",
        "reconfiguration.change",
        raft("reconfiguration::test_4_1_erratum_a_leader_commits_an_entry_of_its_own_term_first"),
    ),
    Rule(
        "4.1",
        "a change survives the loss of its leader in every phase",
        "reconfiguration.advance",
        (
            *raft(CUT_SHORT),
            "integration/test_growth.py::"
            "test_nothing_is_lost_while_a_cluster_grows_from_one_to_five_and_shrinks_to_three",
        ),
    ),
    Rule(
        "4.2.1",
        "new servers catch up without a vote, in rounds, until one takes less than an election timeout",
        "progress.CatchUpTracker reconfiguration.check_learner",
        raft(
            "catch_up::test_a_round_ends_at_the_entry_that_was_last_when_it_began",
            "catch_up::test_a_fast_round_counts_after_a_slow_one",
            "reconfiguration::test_4_2_1_a_new_member_is_promoted_when_it_has_caught_up",
            f"{STORY}[learner_rounds]",
        ),
    ),
    Rule(
        "4.2.1",
        "a fixed number of rounds; a new server that makes no progress is dropped",
        not_done="A learner delays nobody, so it may take any number of rounds. The status shows that it "
        "lags, and the operator removes it.",
    ),
    Rule(
        "4.2.1",
        "a rejection reports how long the follower's log is, so that a new server needs one probe",
        "leader.step log.RaftLog.agreement_hint",
        raft("reconfiguration::test_4_2_1_a_new_member_is_promoted_when_it_has_caught_up"),
    ),
    Rule(
        "4.2.2",
        "a leader that removes itself continues, without counting itself, until C_new is committed",
        "reconfiguration.advance",
        raft(
            "reconfiguration::"
            "test_4_2_2_a_leader_that_removes_itself_leads_without_counting_itself_and_then_steps_down",
            CUT_SHORT,
        ),
    ),
    Rule(
        "4.2.2",
        "a member that is not in its own newest configuration may have to campaign",
        "raft.Raft.may_stand",
        raft(
            "reconfiguration::test_4_2_2_a_removed_voter_may_stand_until_its_removal_is_committed",
            f"{STORY}[removed_leader_must_campaign]",
        ),
    ),
    Rule(
        "4.2.3",
        "requests for votes are ignored within an election timeout of contact with a leader",
        "pre_vote.reason_to_keep_leader pre_vote.has_live_leader",
        raft(
            "test_4_2_3_a_voter_that_hears_a_leader_refuses_candidates_for_an_election_timeout",
            f"{STORY}[removed_member_returns]",
        ),
    ),
    Rule(
        "4.2.3",
        "except for elections that the leader itself asked for",
        "messages.RequestVote",
        raft("transfer::test_3_10_the_target_stands_at_once_and_says_why"),
    ),
    Rule(
        "4.2.3",
        "a removed server is notified",
        "reconfiguration.forget_removed types.Configuration",
        (
            *raft(
                "reconfiguration::test_4_2_2_a_removed_member_gets_the_removal_and_its_commit_and_then_nothing"
            ),
            "runtime/test_changes.py::test_a_member_that_was_removed_while_it_was_down_learns_it_when_it_returns",
        ),
        not_done="The paper does not tell removed servers. Here the removed member receives the entry and "
        "its commit if it is reachable; if it returns later, the other members refuse its "
        "connection and say why.",
    ),
    Rule(
        "4.3",
        "in the joint phase, elections and commits need both majorities",
        "quorum.agreed quorum.vote_result",
        raft(
            "reconfiguration::test_4_3_in_the_joint_phase_both_majorities_are_needed",
            "quorum::test_agreed_is_the_highest_value_that_some_quorum_has_reached",
            "quorum::test_vote_result_follows_from_the_quorums",
        ),
    ),
    Rule(
        "4.3",
        "members of both configurations may lead in the joint phase",
        "raft.Raft.may_stand",
        raft(
            "reconfiguration::test_4_3_a_new_leader_finishes_the_joint_phase_that_it_finds",
            CUT_SHORT,
        ),
    ),
    Rule(
        "4.3",
        "no other change begins in the joint phase",
        "reconfiguration.change",
        raft("reconfiguration::test_4_3_no_other_change_begins_in_the_joint_phase"),
    ),
    Rule(
        "4.3",
        "once C_old,new is committed, the leader appends C_new automatically",
        "membership.after_joint",
        raft(
            "reconfiguration::test_4_3_the_leader_leaves_the_joint_phase_automatically",
            "planning::test_4_3_larger_changes_go_through_a_joint_configuration",
        ),
    ),
    Rule(
        "4.4",
        "one server begins, with a configuration entry that holds only itself, and the others are added",
        "membership.bootstrap",
        (
            "runtime/test_changes.py::test_a_cluster_grows_from_one_to_five_members_and_shrinks_to_three_others_during_writes",
            *raft("membership::test_all_initial_members_start_with_the_same_committed_entry"),
        ),
        not_done="Possible here as well; but as in etcd, several servers may also start together with the "
        "same first entry.",
    ),
    Rule(
        "4.4",
        "servers are added before others are removed",
        "reconfiguration.change",
        raft(
            "reconfiguration::test_a_change_that_would_leave_no_responsive_quorum_is_refused_unless_configured"
        ),
        not_done="One joint change does both. Removing first is refused if the remaining voters would have "
        "no reachable majority.",
    ),
    Rule(
        "4.4",
        "failed servers are replaced automatically, toward a configured size",
        not_done="The core leaves that to its driver. With `bootstrap_expect`, a `Replica` gives a dead "
        "voter's vote to a learner, but only an operator or an orchestrator can start machines.",
    ),
)

CHAPTER_5 = (
    Rule(
        "5",
        "each server compacts its log independently",
        "snapshots.SnapshotState.taken snapshots.trim",
        (
            "runtime/test_snapshots.py::test_every_member_writes_snapshots_and_deletes_the_log_before_them",
            *raft("snapshots::test_5_applied_entries_are_removed_except_for_the_last_ones"),
        ),
    ),
    Rule(
        "5",
        "index and term of the last discarded entry, and the latest configuration, are kept",
        "types.Snapshot types.CompactedPrefix",
        raft(
            "snapshots::test_5_the_configuration_survives_the_removal_of_its_entry",
            "log::test_a_log_knows_the_term_of_its_base_and_nothing_before_it",
        ),
    ),
    Rule(
        "5",
        "the state machine serves a restart and a slow follower",
        "runtime.recovery.recover snapshot_sources.send",
        (
            "runtime/test_snapshots.py::test_a_member_starts_from_its_snapshot_and_the_log_after_it",
            "runtime/test_snapshots.py::test_a_member_that_was_away_for_long_gets_a_snapshot_during_writes",
        ),
    ),
    Rule(
        "5.1",
        "snapshots are sent in chunks, in order",
        "runtime.snapshot_fetcher.SnapshotFetcher",
        (
            "runtime/test_snapshots.py::test_an_interrupted_transfer_resumes",
            "integration/test_lagging.py::test_members_catch_up_by_snapshots",
            "storage/test_snapshots.py::"
            "test_any_transfer_with_any_interruptions_results_in_the_bytes_that_were_sent",
        ),
        not_done="The follower fetches the chunks over a separate connection, and InstallSnapshot only "
        "names the snapshot. So chunks do not delay heartbeats, and an interrupted transfer "
        "resumes.",
    ),
    Rule(
        "5.1",
        "each chunk resets the election timer",
        "snapshots.install_snapshot",
        raft("snapshots::test_5_1_each_offer_restarts_the_election_timer"),
        not_done="InstallSnapshot is repeated like a heartbeat, and each message resets the timer.",
    ),
    Rule(
        "5.1",
        "a snapshot that is ahead of the log replaces it",
        "snapshots.SnapshotState.fetched log_changes.replace_by_snapshot",
        raft(
            "snapshots::test_5_1_a_snapshot_that_is_ahead_replaces_the_whole_log",
            f"{STORY}[new_member_snapshot]",
        ),
    ),
    Rule(
        "5.1",
        "a log that holds the snapshot's last entry keeps the entries after it",
        "snapshots.install_snapshot",
        raft("snapshots::test_5_1_a_snapshot_that_the_log_covers_changes_nothing"),
    ),
    Rule(
        "5.1",
        "client sessions are part of the snapshot",
        "machine.built_in.sessions machine.snapshots.methods",
        ("machine/snapshots/test_snapshot.py::test_a_snapshot_contains_the_sessions_and_the_clock",),
    ),
    Rule(
        "5.1",
        "a follower may be far behind during a membership change",
        "snapshots.SnapshotState.describe",
        raft(f"{STORY}[snapshot_during_change]"),
    ),
    Rule(
        "5.1.1",
        "writing a snapshot does not delay commands: copy-on-write or immutable structures",
        "server.kv.file.snapshot machine.Capture",
        (
            "server/kv/file/test_snapshot.py::test_a_copy_is_the_state_when_it_was_captured_whatever_is_written_meanwhile",
            "server/kv/file/test_snapshot.py::test_copying_in_a_thread_while_batches_are_applied",
            "machine/snapshots/test_snapshot.py::test_later_commands_do_not_change_a_capture",
        ),
    ),
    Rule(
        "5.1.1",
        "a snapshot is streamed, not built in memory",
        "machine.Capture",
        (
            "server/kv/file/test_snapshot.py::test_pieces_are_small_and_all_of_the_pages_in_use",
            "machine/snapshots/test_snapshot.py::test_chunks_are_at_most_a_megabyte",
        ),
    ),
    Rule(
        "5.1.1",
        "a server that runs out of space refuses writes instead of crashing",
        "server.kv.file.snapshot",
        (
            "server/kv/file/test_snapshot.py::test_a_write_that_needs_room_ends_the_capture_and_does_not_wait_for_it",
            "runtime/test_snapshots.py::test_on_a_full_disk_the_log_is_kept_and_the_member_continues",
        ),
    ),
    Rule(
        "5.1.2",
        "a snapshot is due when the log is several times as large as the last one",
        "runtime.snapshot_writer",
        ("runtime/test_snapshots.py::test_it_depends_on_entries_bytes_and_the_size_of_the_last_snapshot",),
    ),
    Rule(
        "5.1.2",
        "only a minority writes snapshots at once",
        "snapshot_permits.decide",
        (
            *raft(
                "snapshot_permits::test_a_majority_never_writes_snapshots_at_the_same_time",
                f"{STORY}[snapshot_permits]",
            ),
            "runtime/test_snapshots.py::test_a_majority_never_writes_snapshots_at_the_same_time",
        ),
    ),
    Rule(
        "5.1.2",
        "a leader steps down before it writes one",
        not_done="Writing a snapshot rarely blocks the leader, and a change of leader would cost more. A "
        "`Replica` that cannot fork does transfer its leadership before a long capture.",
    ),
    Rule(
        "5.1.3",
        "snapshots are written to a temporary file, synced and renamed; they have a checksum",
        "storage.snapshots",
        (
            "storage/test_snapshots.py::test_a_power_cut_at_any_operation_leaves_only_complete_snapshots",
            "storage/test_snapshots.py::test_any_flipped_byte_is_noticed_when_loading_and_when_reading",
        ),
    ),
    Rule(
        "5.1.3",
        "snapshots are compressed",
        not_done="The store's pages are sent as they are: on a local network, compressing takes longer "
        "than sending.",
    ),
    Rule(
        "5.1.3",
        "every access to the log tolerates compaction",
        "log.RaftLog",
        raft("log::test_a_log_with_a_base_answers_like_a_complete_list", SCHEDULES),
    ),
    Rule(
        "5.2",
        "disk-based state machines: a consistent image is sent while writes go on",
        "server.kv.file.snapshot",
        ("server/kv/file/test_snapshot.py::test_copying_in_a_thread_while_batches_are_applied",),
        not_done="The image is a read transaction of the store; its blocks are not sent twice.",
    ),
    Rule(
        "5.3",
        "incremental cleaning, log-structured merge trees",
        not_done="The store is a B+ tree on disk: a snapshot is a copy of its pages, with nothing to clean.",
    ),
    Rule(
        "5.4",
        "the leader writes snapshots for all, or in the log",
        not_done="According to the chapter, this suits very small state machines only.",
    ),
)

CHAPTER_6 = (
    Rule(
        "6.1",
        "clients find the cluster by a directory or DNS",
        "client.Client",
        ("client/test_client.py::test_an_unreachable_endpoint_is_skipped_even_for_writes",),
        not_done="Clients are configured with endpoints; a DNS name with several addresses counts as one "
        "endpoint.",
    ),
    Rule(
        "6.2",
        "a server that is not the leader forwards requests, or names the leader",
        "raft.Raft.forward",
        ("runtime/test_runtime.py::test_every_member_accepts_commands_and_all_apply_the_same",),
    ),
    Rule(
        "6.2",
        "clients try others at random",
        "client.endpoints",
        ("client/test_client.py::test_a_write_that_a_server_refused_to_start_is_repeated_at_another",),
        not_done="Clients try the endpoints in order: every member accepts every request, so any member "
        "that answers will do.",
    ),
    Rule(
        "6.2",
        "a leader that has not heard from a quorum for an election timeout steps down",
        "leader.has_quorum",
        raft("test_6_2_a_leader_without_a_responsive_quorum_steps_down", f"{STORY}[check_quorum]"),
    ),
    Rule(
        "6.2",
        "a member forgets the leader when a new term or election begins",
        "raft.Raft.become_pre_candidate",
        raft("test_6_2_a_member_forgets_the_leader_when_a_new_election_begins"),
    ),
    Rule(
        "6.3",
        "a session is opened through the log; its ID is the entry's index",
        "machine.built_in.sessions",
        ("machine/built_in/test_sessions.py::test_the_id_of_a_session_is_the_index_at_which_it_was_opened",),
    ),
    Rule(
        "6.3",
        "a command has a number; sent twice, it is executed once and answered twice",
        "machine.built_in.sessions",
        ("machine/built_in/test_sessions.py::test_a_repeated_command_is_answered_again_but_not_executed",),
    ),
    Rule(
        "6.3",
        "a client may have several commands in flight, and acknowledges the answers it received",
        "machine.built_in.sessions",
        (
            "machine/built_in/test_sessions.py::test_commands_of_one_session_may_arrive_in_any_order",
            "machine/built_in/test_sessions.py::test_an_acknowledged_command_is_forgotten_but_never_executed_again",
        ),
    ),
    Rule(
        "6.3",
        "sessions expire on all members alike, by the time that leaders timestamp entries with",
        "cluster_clock.ClusterClock",
        (
            "machine/built_in/test_sessions.py::test_a_session_expires_after_its_timeout_without_use",
            *raft(
                "cluster_clock::test_6_3_a_new_leader_continues_from_the_last_timestamp_in_its_log",
                "cluster_clock::test_the_clock_never_goes_below_a_timestamp_whatever_the_members_own_clock_does",
                "cluster_clock::test_after_an_outage_the_clock_continues_from_when_the_last_leader_was_heard",
            ),
        ),
    ),
    Rule(
        "6.3",
        "a running client keeps its session alive",
        "machine.built_in.sessions",
        ("machine/built_in/test_sessions.py::test_a_keep_alive_command_prevents_expiry",),
    ),
    Rule(
        "6.3",
        "a command of an unknown session is an error and is never executed",
        "errors.SessionExpired",
        ("machine/built_in/test_sessions.py::test_a_command_in_an_unknown_session_is_not_executed",),
    ),
    Rule(
        "6.4",
        "a leader begins its term with a no-op, and reads wait until it is committed",
        "leader.append_noop reads.read",
        raft(
            "test_6_4_a_leader_begins_its_term_with_a_no_op_that_it_sends_at_once",
            "test_6_4_at_a_new_leader_reads_wait_for_the_first_commit_of_its_term",
        ),
    ),
    Rule(
        "6.4",
        "a read takes the commit index, then a round of heartbeats confirms leadership",
        "reads.confirm",
        raft(
            "test_6_4_the_read_index_is_the_commit_index_at_the_arrival_of_the_read",
            "test_6_4_a_read_is_confirmed_by_a_round_that_began_after_it",
            f"{STORY}[read_index]",
            f"{STORY}[read_index_leader_change]",
        ),
    ),
    Rule(
        "6.4",
        "the leader also sends heartbeats for a follower's read",
        "reads.handle_request",
        raft("test_6_4_a_read_needs_no_round_if_its_sender_completes_a_quorum"),
        "Not if the two form a quorum: the request shows that the follower was still in the leader's term.",
    ),
    Rule(
        "6.4",
        "many reads share a round",
        "reads.read",
        (
            *raft("test_6_4_simultaneous_reads_share_a_round"),
            "runtime/test_reads.py::test_reads_that_arrive_together_share_one_confirmation",
        ),
    ),
    Rule(
        "6.4",
        "a read waits until the state machine has applied the read index",
        "types.ReadState",
        ("runtime/test_reads.py::test_a_confirmed_read_waits_until_its_index_is_applied",),
    ),
    Rule(
        "6.4",
        "a follower asks the leader for a read index, and serves the read itself",
        "reads.forward",
        (
            *raft("test_6_4_a_follower_asks_the_leader_and_rejects_the_read_when_the_leader_changes"),
            "runtime/test_runtime.py::test_after_a_read_barrier_any_member_has_every_answered_write",
        ),
    ),
    Rule(
        "6.4.1",
        "a lease is an election timeout from the beginning of a confirmed round, less the clocks' drift",
        "reads.has_lease",
        raft(
            "leases::test_6_4_1_a_lease_lasts_an_election_timeout_less_the_clock_drift",
            "leases::test_6_4_1_a_lease_begins_with_the_round_and_not_with_its_confirmation",
            f"{STORY}[lease_reads]",
            f"{STORY}[lease_voters]",
        ),
    ),
    Rule(
        "6.4.1",
        "a leader gives up its lease before a transfer",
        "transfer.advance",
        raft("leases::test_6_4_1_after_asking_a_member_to_stand_a_leader_has_no_lease_in_this_term"),
    ),
    Rule(
        "6.4.1",
        "a client sends the last index it saw, so that its reads never go backwards",
        "library.remote.protocol.seen.Seen",
        ("library/remote/test_shortcuts.py::test_a_cached_read_includes_own_writes_and_ends_at_its_bound",),
        not_done="Only the library's clients do. In the etcd API, the revision reveals an older answer.",
    ),
)

CHAPTERS_8_TO_10 = (
    Rule(
        "8.1",
        "a formal specification",
        not_done="Oarlock has no formal specification. Tests check the properties that it would prove "
        "after every step of random schedules.",
    ),
    Rule(
        "8.3",
        "all transitions in one module without side effects, and whole clusters in one process",
        "raft.Raft",
        raft(SCHEDULES, "schedules::test_equal_seeds_give_equal_runs_whatever_the_hash_seed"),
    ),
    Rule(
        "8.3",
        "properties are asserted in every state and at every step",
        "invariants.check invariants.check_step",
        raft(
            "invariants::test_an_impossible_state_is_detected",
            "invariants::test_an_impossible_step_is_detected",
        ),
    ),
    Rule(
        "9.3",
        "shorter timeouts after a split vote",
        not_done="PreVote and randomized timeouts make split votes rare.",
    ),
    Rule(
        "9.3",
        "a candidate's own vote is written while it asks the others",
        not_done="The request shows a log and a term that the candidate must not forget, so they are "
        "durable first.",
    ),
    Rule(
        "9.6",
        "PreVote: a majority would vote, and has had no contact with a leader for an election timeout",
        "raft.Raft.become_pre_candidate votes.request_vote",
        raft(
            "test_9_6_a_pre_vote_changes_nothing_at_the_voter_and_is_not_stored",
            "test_9_6_without_a_quorum_of_pre_votes_the_term_stays",
            "test_9_6_a_pre_vote_is_refused_for_an_outdated_log_or_while_a_leader_is_heard",
            f"{STORY}[pre_vote_partitioned]",
        ),
    ),
    Rule(
        "10.1",
        "threads: one that writes the log, timers that make a leader step down",
        "storage.disk leader.timeout",
        ("storage/test_disk.py::test_appends_that_wait_for_the_disk_share_one_write",),
    ),
    Rule(
        "10.2.1",
        "the leader's disk writes in parallel with replication",
        "ready.Ready",
        ("runtime/test_ready_loop.py::test_a_leader_replicates_while_its_own_disk_writes",),
    ),
    Rule(
        "10.2.1",
        "an entry may be committed before the leader's own disk has it",
        "leader.advance_commit",
        raft(
            "test_10_2_1_a_majority_of_followers_commits_before_the_leaders_own_disk",
            "test_10_2_1_the_leaders_own_disk_counts_as_one_member",
        ),
    ),
    Rule(
        "10.2.2",
        "entries are sent in batches, of about a megabyte so that heartbeats flow",
        "log.RaftLog.batch_end config.Config",
        raft("test_10_2_2_a_message_has_as_many_entries_as_fit_but_at_least_one"),
    ),
    Rule(
        "10.2.2",
        "pipelining: the next index moves when entries are sent",
        "progress.Progress.sent",
        raft(
            "test_10_2_2_a_leader_sends_entries_without_waiting_for_answers",
            "progress::test_replicating_sends_up_to_the_message_limit",
            "progress::test_replicating_sends_up_to_the_byte_limit",
        ),
    ),
    Rule(
        "10.2.2",
        "the next index moves back when entries were lost",
        "leader.step progress.Progress.become_probe",
        raft("test_10_2_2_lost_entries_are_sent_again_after_a_refusal"),
    ),
    Rule(
        "10.2.2",
        "adaptive double buffering: entries that arrive during a disk write form the next batch",
        "storage.disk",
        (
            "storage/test_disk.py::test_appends_that_wait_for_the_disk_share_one_write",
            "runtime/test_runtime.py::test_the_commands_of_one_iteration_take_one_message_and_one_write",
        ),
    ),
    Rule(
        "11.7",
        "witnesses; servers without stable storage",
        not_done="Chapters 3 to 6 describe neither. A tie-breaker has the whole log, and a member "
        "without a disk gets a new ID at each start.",
    ),
)

RULES = (*CHAPTER_3, *CHAPTER_4, *CHAPTER_5, *CHAPTER_6, *CHAPTERS_8_TO_10)
