"""Lessons about the extensions that a production cluster needs."""

from oarlock.lab.lessons.lesson import Lesson, Scene, Step

_PRE_VOTE = Scene(
    script=((0, "cluster 5"), (0.05, "time_out 1"), (1.5, "cut 3"), (6, "heal")),
    until=8,
    steps=(
        Step(
            1.3,
            "Why hold a pre-vote before every election? Consider a member that loses its connection for a "
            "while.",
            "n1",
            action="Cut off n3",
        ),
        Step(
            2.2,
            "n3 receives no heartbeats, so its timer will expire again and again. What happens to its term?",
            "n3",
            choices=("It keeps rising", "It stays at 2"),
            correct=1,
        ),
        Step(
            5.8,
            "Nobody answers its pre-votes, so n3 never starts a new term.",
            "n3",
            code="n3 starts a pre-vote",
            action="Reconnect n3",
        ),
        Step(6.4, "n3 follows n1 again, and the others are not disturbed.", "n1 n3"),
    ),
)
PRE_VOTE = Lesson(
    name="pre-vote",
    title="A member returns",
    scenes=(
        _PRE_VOTE,
        _PRE_VOTE.what_if(
            Step(
                5.8,
                "Rewind, without pre-votes: n3 has campaigned its way up to term 5. What happens when it "
                "reconnects?",
                "n3",
                choices=("n3 goes back to term 2", "n1 steps down"),
                correct=1,
            ),
            Step(
                6.25,
                "n3's later term deposes a healthy leader. The cluster is unavailable until it has held an "
                "election that nobody needed.",
                "n1",
                code="it has seen a later term",
            ),
            without="no_pre_vote",
        ),
    ),
    remember=(
        "A member starts a new term only if a majority would vote for it.",
        "A member with a flaky connection therefore cannot depose a healthy leader.",
    ),
    differs="Pre-vote is an optional extension in the dissertation (§ 9.6). Oarlock always uses it.",
)

_TRANSFER = Scene(
    script=(
        (0, "cluster 3"),
        (0.05, "time_out 1"),
        (1, "slow 1 2 0.2"),
        (1.5, "put x 1"),
        (1.52, "put y 1"),
        (1.6, "transfer 2"),
    ),
    until=4,
    steps=(
        Step(
            1.55,
            "n1 is due for maintenance. Stopping it would cost an election timeout, so it will hand over to "
            "n2, which lags behind a slow link.",
            "n1 n2",
            reveals="transfer",
            action="Transfer leadership to n2",
        ),
        Step(
            1.65,
            "n1 stops accepting commands, and waits until n2 has acknowledged every entry.",
            "n1 n2",
            code="starts to transfer",
        ),
        Step(2.1, "n2 has caught up, so n1 sends it *TimeoutNow* (“now!”).", "n1 n2"),
        Step(
            2.24,
            "n2 campaigns immediately, without waiting for its timer or holding a pre-vote.",
            "n2",
            code="n2 campaigns",
        ),
        Step(2.7, "n2 has won an ordinary election, and n1 follows it.", "n2"),
    ),
)
TRANSFER = Lesson(
    name="transfer",
    title="Transferring leadership",
    scenes=(
        _TRANSFER,
        _TRANSFER.what_if(
            Step(
                1.75,
                "Rewind, and stop n2 in the middle of the transfer. Who leads a second later?",
                "n2",
                choices=("n1", "n3", "Nobody"),
                correct=0,
            ),
            Step(
                2.7,
                "After an election timeout, n1 aborts the transfer and accepts commands again.",
                "n1",
                code="aborts",
            ),
            add=((1.7, "crash 2"),),
        ),
    ),
    remember=(
        "A leadership transfer brings the target up to date, and then makes it campaign.",
        "Transfer leadership before planned maintenance, instead of just stopping the leader.",
    ),
)

_READS = Scene(
    script=(
        (0, "cluster 3 leases"),
        (1.1, "time_out 1"),
        (2, "put x 1"),
        (2.5, "read x 1"),
        (3, "transfer 2"),
        (3.05, "cut 1"),
        (3.4, "put x 2 2"),
        (3.6, "read x 1"),
        (3.7, "read x 1 local"),
        (3.8, "read x 2"),
        (5, "heal"),
    ),
    until=6,
    steps=(
        Step(
            2.3,
            "Reads bypass the log, yet they must be *linearizable*: a read reflects every write that was "
            "done before it started.",
            "n1",
            reveals="reads",
            action="Read x from n1",
        ),
        Step(
            2.6,
            "n1 replies immediately because it holds a *lease*: its followers have recently heard from it, "
            "and will elect nobody else for a while.",
            "n1",
        ),
        Step(3.06, "n1 transfers leadership to n2, which ends the lease, and is then cut off.", "n1 n2"),
        Step(
            3.52,
            "n2 has committed x=2, but n1 still considers itself the leader. What does n1 do with a read?",
            "n1 n2",
            choices=("It returns 1", "It first contacts a majority"),
            correct=1,
        ),
        Step(
            3.63,
            "Without a lease, n1 must confirm with a majority that it still leads. The client waits.",
            "n1",
        ),
        Step(
            3.73,
            "A *local read* skips that check and returns the stale value 1. Some applications can accept "
            "that.",
            "n1",
        ),
        Step(4.15, "No confirmation arrives. n1 steps down, and refuses the first read.", "n1"),
    ),
)
READS = Lesson(
    name="reads",
    title="Reads",
    scenes=(
        _READS,
        _READS.what_if(
            Step(
                3.52,
                "Rewind, with the rule disabled: a leader now trusts its own state machine.",
                "n1",
                action="Read x from n1",
            ),
            Step(3.63, "The client reads x=1 after x=2 was done. The read is not linearizable.", "n1"),
            without="read_not_confirmed",
        ),
    ),
    remember=(
        "A leader may have been replaced without knowing it.",
        "Before it serves a read, it needs either a majority's confirmation or a valid lease.",
    ),
    differs="Leases are optional in Oarlock, because they rely on the members' clocks.",
)

_SNAPSHOTS = Scene(
    script=(
        (0, "cluster 3 short_logs"),
        (0.05, "time_out 1"),
        (1, "crash 3"),
        *((round(2 + 0.2 * number, 1), f"put x {number + 1}") for number in range(9)),
        (4.5, "restart 3"),
    ),
    until=7,
    steps=(
        Step(
            1.5,
            "n3 has stopped, with a log that ends at index 2.",
            "n3 2",
            reveals="snapshots",
            action="Write nine values",
        ),
        Step(
            3.9,
            "A log cannot grow forever. *Compaction* discards old entries (▤), whose effect is already in "
            "the state machine.",
            "n1 n2 6",
            action="Restart n3",
        ),
        Step(
            4.52,
            "n3 needs entry 3, which nobody has any more. How does it catch up?",
            "n3 2 3",
            choices=("It skips the missing entries", "It copies a state machine", "It cannot"),
            correct=1,
        ),
        Step(
            5.05,
            "n2 takes a *snapshot*: a copy of its state machine, labelled with the index and term of the "
            "last applied entry. It replaces n2's log up to that entry, 11.",
            "n2 11",
        ),
        Step(
            5.5,
            "n3 has installed the snapshot, and its log continues after index 11.",
            "n3 11",
            code="installs a snapshot",
        ),
    ),
)
SNAPSHOTS = Lesson(
    name="snapshots",
    title="Snapshots",
    scenes=(_SNAPSHOTS,),
    remember=(
        "A snapshot replaces the log up to its index.",
        "A follower needs a snapshot only if the entries that it lacks have been compacted.",
    ),
    differs="In the paper, the leader sends the snapshot. In Oarlock, a follower can serve it, which "
    "takes load off the leader.",
)

_NEW_MEMBER = Scene(
    script=((0, "cluster 3"), (0.05, "time_out 1"), (1, "put x 1"), (2, "add 4")),
    until=4,
    steps=(
        Step(
            1.5,
            "The list of members is called the *configuration*. It is stored in the log, and changes "
            "through new entries.",
            "1",
            reveals="membership",
            action="Add n4",
        ),
        Step(
            2.04,
            "n4 starts with an empty log, and would hold up commits if it counted. So it joins as a "
            "*learner*, which receives the log but does not vote.",
            "n4 4",
        ),
        Step(
            2.18,
            "n4 has caught up, so n1 appends a configuration in which n4 votes. It takes effect on n1 "
            "immediately, even before it is committed.",
            "n1 5",
            code="n1 switches",
        ),
        Step(2.5, "Every member has the new configuration. A majority is now three of four.", "5"),
    ),
)
NEW_MEMBER = Lesson(
    name="new-member",
    title="Adding a member",
    scenes=(
        _NEW_MEMBER,
        _NEW_MEMBER.what_if(
            Step(
                3.05,
                "n3 and n4 stop. Can the other two still commit a write?",
                "n3 n4",
                choices=("Yes, they are half", "No"),
                correct=1,
            ),
            Step(3.75, "Half is not a majority. Four members tolerate one failure, just like three.", "6"),
            add=((3, "crash 3"), (3, "crash 4"), (3.2, "put y 1")),
        ),
    ),
    remember=(
        "A membership change is a log entry. Adding or removing one voter is safe, because the old and new "
        "majorities overlap.",
        "An even number of voters tolerates no more failures than one voter fewer.",
    ),
)

_JOINT_CONSENSUS = Scene(
    script=(
        (0, "cluster 3"),
        (0.05, "time_out 1"),
        (1, "put x 1"),
        (1.5, "learn 4 5 6"),
        (2.49, "split 1 4 5 6 | 2 3"),
        (2.5, "replace 4 5 6 | 1 2 3"),
        (6, "heal"),
        (7, "replace 4 5 6 | 1 2 3"),
    ),
    until=9,
    steps=(
        Step(
            2.2,
            "The learners n4, n5 and n6 are to replace n1, n2 and n3. The old and new majorities have no "
            "member in common.",
            "n4 n5 n6",
            action="Replace all three",
        ),
        Step(
            2.51,
            "At the worst moment, n2 and n3 are cut off. n1 and all three new members will have the change. "
            "Is that enough to commit it?",
            "n1 5",
            choices=("Yes, four of six", "No"),
            correct=1,
        ),
        Step(
            3.05,
            "The change goes through *joint consensus*, in which every decision needs a majority of the old "
            "voters and a majority of the new. Of the old, only n1 has it.",
            "5",
            code="n1 enters joint",
        ),
        Step(
            4.1,
            "n2 and n3 know only the old configuration, and elect n2. That is safe, because the other side "
            "cannot decide anything.",
            "n2 n3",
            action="Restore the links",
        ),
        Step(6.4, "The uncommitted change has been overwritten.", "5", action="Try again"),
        Step(
            7.6,
            "This time both majorities agree, and a second entry leaves the new voters on their own.",
            "n4 n5 n6 6 7",
        ),
    ),
)
JOINT_CONSENSUS = Lesson(
    name="joint-consensus",
    title="Replacing several members",
    scenes=(
        _JOINT_CONSENSUS,
        _JOINT_CONSENSUS.what_if(
            Step(
                2.4,
                "Rewind, with the rule disabled: n1 will switch straight to the new voters.",
                action="Replace all three",
            ),
            Step(
                4.2,
                "Two groups with no member in common each elect a leader for term 3. Their logs differ for "
                "good.",
                "n2 n4",
            ),
            without="joint_change_made_at_once",
        ),
    ),
    remember=(
        "During joint consensus, elections and commits need both an old and a new majority.",
        "Whenever the leader fails, the cluster ends up with either the old voters or the new ones.",
    ),
)
