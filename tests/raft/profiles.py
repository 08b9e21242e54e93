"""The kinds of storms. Each profile concentrates on one kind of faults.

The first nine test the basic algorithm, with a fixed membership and logs that are never trimmed. The others
add membership changes, snapshots, transfers, hanging disks, sessions and leases, and trim the logs all the
time.
"""

from dataclasses import dataclass

from tests.raft.cluster import Conditions


@dataclass(frozen=True)
class Profile:
    """One kind of storm. Rates are events per second of virtual time; an election timeout is one second."""

    conditions: Conditions
    faults: dict[str, float]
    """The faults, and how likely each one is."""
    fault_rate: float = 2.0
    proposals: float = 8.0
    reads: float = 3.0
    seconds: float = 8.0
    sessions: int = 0
    """Number of clients with a session."""
    trials: tuple[str, ...] = ()
    """The trials that may follow, if logs are trimmed and members have priorities; otherwise one of
    `trials.PLAIN`."""
    leases: bool = False


PROFILES: dict[str, Profile] = {
    # Long partitions, in which leaders of several terms extend different logs.
    "partitions": Profile(
        Conditions(loss=0.02),
        {"isolate_leader": 3, "partition": 3, "one_way": 2, "heal": 5, "crash": 1},
        seconds=7.0,
    ),
    # Crashes, also of all members at once, with slow disks.
    "crashes": Profile(
        Conditions(sync=(0.01, 0.25), duplication=0.05),
        {"crash": 4, "crash_leader": 3, "crash_all": 1, "restart_all": 2, "jump": 2},
        fault_rate=3.0,
    ),
    # A very bad network, in which some messages arrive far too late.
    "network": Profile(
        Conditions(delay=(0.005, 0.2), late=0.06, loss=0.1, duplication=0.15, batching=0.2),
        {"jump": 3, "heal": 2, "one_way": 2, "pause": 1, "crash": 1},
        seconds=5.0,
    ),
    # Clocks jump, so elections collide and overtake each other.
    "elections": Profile(
        Conditions(delay=(0.005, 0.12), sync=(0.005, 0.1), late=0.1, loss=0.05, duplication=0.1),
        {"jump": 10, "jump_all": 3, "crash": 2, "restart_all": 2, "isolate_leader": 1, "heal": 3},
        fault_rate=6.0,
        seconds=6.0,
    ),
    # Short-lived leaders leave entries on a few members only: figure 8 of the paper.
    "figure_8": Profile(
        Conditions(sync=(0.002, 0.05), late=0.02),
        {"strand_leader": 6, "jump": 4, "heal": 4, "crash_leader": 2, "restart_all": 3},
        fault_rate=4.0,
        seconds=7.0,
    ),
    # Leaders are replaced without noticing, while clients still ask them for reads.
    "usurpers": Profile(
        Conditions(late=0.03, late_delay=2.0, duplication=0.03),
        {"usurp": 6, "heal": 3, "crash_leader": 1, "jump": 2},
        fault_rate=3.0,
        reads=8.0,
        seconds=5.0,
    ),
    # Leaders lose an election and win the next one, while many messages to them are late.
    "reelections": Profile(
        Conditions(late=0.3, late_delay=1.5, duplication=0.05),
        {"reelect": 5, "heal": 1, "crash": 1},
        proposals=16.0,
        seconds=5.0,
    ),
    # Disks are so slow that the next leader truncates what is still being written.
    "slow_disks": Profile(
        Conditions(sync=(0.05, 0.4)),
        {"usurp": 1, "usurp_briefly": 5, "jump": 1, "crash": 1},
        fault_rate=1.5,
        seconds=7.0,
    ),
    # A little of everything, with low limits.
    "limits": Profile(
        Conditions(
            loss=0.05,
            duplication=0.05,
            late=0.02,
            batching=0.3,
            config={
                "append_bytes_max": 24,
                "inflight_messages_max": 2,
                "inflight_bytes_max": 64,
                "uncommitted_bytes_max": 96,
                "committed_bytes_max": 20,
                "pending_reads_max": 2,
            },
        ),
        {"crash": 2, "isolate_leader": 2, "partition": 1, "heal": 4, "jump": 2, "pause": 1, "restart_all": 1},
        proposals=14.0,
        reads=8.0,
        seconds=4.0,
    ),
    # The membership changes all the time, by one member or completely, during crashes and partitions.
    "membership": Profile(
        Conditions(loss=0.02, duplication=0.02),
        {
            "change": 8,
            "change_and_crash": 6,
            "crash": 2,
            "crash_leader": 2,
            "isolate_leader": 1,
            "partition": 1,
            "heal": 4,
            "jump": 2,
        },
        fault_rate=3.5,
        seconds=6.0,
        sessions=1,
        trials=("removed_member", "newcomer", "leader_removed", "all_replaced", "bare_majority"),
    ),
    # Only a few members see a change before the next leader makes another one.
    "rival_changes": Profile(
        Conditions(sync=(0.002, 0.05), late=0.02),
        {"change": 4, "change_stranded": 6, "jump": 3, "heal": 4, "crash_leader": 2, "restart_all": 2},
        fault_rate=4.0,
        seconds=5.0,
        trials=("removal_interrupted", "leader_removed", "removed_member", "member_ahead", "stranger"),
    ),
    # Members lag and need snapshots. These are slow, fail, and are replaced by newer ones.
    "snapshots": Profile(
        Conditions(sync=(0.002, 0.06), late=0.03, duplication=0.03, fetch=(0.02, 1.0), fetch_failure=0.3),
        {"leave_behind": 6, "snapshot": 8, "heal": 2, "crash": 3, "crash_leader": 2, "usurp": 1, "change": 2},
        fault_rate=3.0,
        proposals=14.0,
        seconds=6.0,
        sessions=2,
        trials=("left_behind", "left_behind", "left_behind", "newcomer", "bare_majority"),
    ),
    # Leadership changes all the time, by transfers and by crashes.
    "transfers": Profile(
        Conditions(loss=0.02, late=0.03, duplication=0.03),
        {
            "transfer": 8,
            "transfer_cut": 3,
            "hang_disk": 2,
            "report_dead_member": 3,
            "crash_leader": 1,
            "heal": 4,
            "isolate_leader": 1,
            "change": 1,
        },
        fault_rate=3.0,
        proposals=12.0,
        seconds=5.0,
        sessions=2,
        trials=("handed_over", "handed_to_nobody", "sick_disk", "follower_isolated"),
    ),
    # Lease reads with leaders that are disconnected, replaced and paused, and with inaccurate clocks.
    "leases": Profile(
        Conditions(delay=(0.005, 0.04), late=0.1, late_delay=0.9),
        {
            "mute_leader": 5,
            "elect_isolated_member": 5,
            "hand_over_and_cut": 4,
            "isolate_leader": 1,
            "report_dead_member": 1,
            "heal": 2,
            "restart_all": 1,
            "pause": 1,
            "change": 1,
        },
        fault_rate=1.0,
        proposals=0.7,
        reads=4.0,
        seconds=14.0,
        trials=("handed_over", "leader_isolated", "left_behind"),
        leases=True,
    ),
    # Everything at once.
    "everything": Profile(
        Conditions(loss=0.03, late=0.02, duplication=0.05, batching=0.1, fetch_failure=0.1),
        {
            "change": 6,
            "change_stranded": 1,
            "transfer": 2,
            "transfer_cut": 1,
            "snapshot": 3,
            "leave_behind": 2,
            "hang_disk": 1,
            "report_dead_member": 1,
            "crash": 2,
            "crash_leader": 1,
            "restart_all": 1,
            "partition": 1,
            "one_way": 1,
            "pause": 1,
            "jump": 2,
            "heal": 6,
        },
        fault_rate=4.0,
        seconds=6.0,
        sessions=2,
        trials=(
            "newcomer",
            "all_replaced",
            "left_behind",
            "sick_disk",
            "handed_over",
            "follower_loses_leader",
        ),
    ),
}
