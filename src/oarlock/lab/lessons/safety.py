"""Lessons about the rules that keep committed entries safe."""

from oarlock.lab.lessons.lesson import Lesson, Scene, Step

_WHO_MAY_WIN = Scene(
    script=(
        (0, "cluster 3"),
        (0.05, "time_out 1"),
        (1.5, "cut 3"),
        (1.6, "put x 1"),
        (2, "crash 1"),
        (2.1, "heal"),
        (3.01, "time_out 3"),
        (3.3, "time_out 2"),
    ),
    until=5,
    steps=(
        Step(
            1.3,
            "A leader overwrites entries that differ from its own, so it matters who may lead. (The legend "
            "at the top explains every sign from here on.)",
            "n1",
            reveals="tools",
            action="Cut off n3, and write x=1",
        ),
        Step(
            1.8,
            "x=1 is on n1 and n2, two of three. It is committed, and the client has its reply.",
            "3",
            action="Stop n1, and reconnect n3",
        ),
        Step(
            2.9,
            "n3 lacks x=1, and its timer will expire first. Will n2 support it?",
            "n2 n3",
            choices=("Yes, n3 asks first", "No"),
            correct=1,
        ),
        Step(
            3.06,
            "n2 says no, because n3's log is less *up to date*: its last entry has the same term as n2's, "
            "but a lower index.",
            "n2 3",
            code="n2 would not vote",
        ),
        Step(
            3.65,
            "n2 wins instead, and replicates x=1 to n3. Every majority includes a member that has x=1, so "
            "no candidate can win without it.",
            "n2 3",
        ),
    ),
)
WHO_MAY_WIN = Lesson(
    name="who-may-win",
    title="Who may win",
    scenes=(
        _WHO_MAY_WIN,
        _WHO_MAY_WIN.what_if(
            Step(
                2.9,
                "The lab can disable a rule by patching the real code. Rewind, and let voters skip the "
                "comparison of logs.",
                "n3",
                reveals="rules",
                action="Let n3 campaign",
            ),
            Step(
                3.17,
                "n3 leads without x=1, although the client was told that it is stored. This violates "
                "*leader completeness*, one of Raft's safety properties.",
                "n3 3",
                code="n2 votes for n3",
            ),
            without="no_log_check_in_votes",
        ),
    ),
    remember=(
        "A member votes only for a candidate whose log is at least as up to date as its own.",
        "Every leader therefore has every committed entry.",
    ),
)

_REPAIR = Scene(
    script=(
        (0, "cluster 5"),
        (0.05, "time_out 3"),
        (1, "split 3 4 | 1 2 5"),
        (1.1, "put a 1 3"),
        (1.3, "put b 2 3"),
        (1.5, "put c 3 3"),
        (2.2, "time_out 1"),
        (3, "put x 1 1"),
        (4, "heal"),
    ),
    until=6,
    steps=(
        Step(
            1.02,
            "n3 is the leader, but it has just been cut off together with n4.",
            "n3 n4",
            action="Write three values to n3",
        ),
        Step(1.7, "The three entries are on two of five members, so none is committed.", "3 4 5"),
        Step(
            3.2,
            "The majority elects n1 and commits x=1. n3 and n4 now have the longest logs. Whose entries "
            "survive when the partition heals?",
            "n1 3 4",
            choices=("The longest log's", "The current leader's"),
            correct=1,
        ),
        Step(
            4.256,
            "Each AppendEntries names the index and term of the preceding entry. n3 and n4 have the same "
            "entry 2 as the leader, so their logs match up to there.",
            "n1 2",
        ),
        Step(
            4.35,
            "They truncate everything from the first conflict on, and append the leader's entries. All logs "
            "are identical.",
            "3 4",
            code="n3 truncates",
        ),
    ),
)
REPAIR = Lesson(
    name="log-repair",
    title="Repairing logs",
    scenes=(
        _REPAIR,
        _REPAIR.what_if(
            Step(
                4.05,
                "Rewind, and stop n1 just before the partition heals. Can n3 win an election with its "
                "longer log?",
                "n3",
                choices=("Yes", "No"),
                correct=1,
            ),
            Step(
                5.245,
                "n2 and n5 say no. Logs are compared by the term of their last entry first, and by length "
                "only if those terms are equal.",
                "n2 n5",
                code="n2 would not vote for n3 in term 4: the candidate's log",
            ),
            add=((3.95, "crash 1"), (5.2, "time_out 3")),
        ),
    ),
    remember=(
        "If two logs have an entry with the same index and term, they are identical up to that entry.",
        "A follower replaces whatever conflicts with the leader's log, however long its own log is.",
    ),
    differs="One message carries many entries, and a rejection includes a hint, so the leader does not "
    "move next_index back one entry at a time.",
)

_OLD_TERMS = Scene(
    script=(
        (0, "cluster 5 single_entries"),
        (0.05, "time_out 1"),
        (1, "split 1 2 | 3 | 4 | 5"),
        (1.1, "put x 1 1"),
        (1.4, "crash 1"),
        (2.1, "split 1 2 | 3 4 5"),
        (2.1, "time_out 5"),
        (2.27, "cut 5"),
        (2.4, "crash 5"),
        (2.6, "split 1 2 3 | 4 | 5"),
        (2.6, "restart 1"),
        (2.7, "time_out 1"),
        (2.95, "time_out 1"),
        (3.15, "slow 1 3 0.2"),
        (4.05, "crash 1"),
        (4.05, "split 1 2 | 3 | 4 | 5"),
        (4.4, "restart 5"),
        (5.5, "split 1 2 | 3 4 5"),
        (5.5, "time_out 5"),
        (5.75, "time_out 5"),
        (7, "heal"),
        (7.2, "restart 1"),
    ),
    until=9,
    steps=(
        Step(
            1.25,
            "This is the subtlest case in Raft: Figure 8 of the paper. n1 leads term 2, and its entry x=1 "
            "reaches only n2.",
            "n1 n2 3",
            action="Stop n1",
        ),
        Step(
            2.25,
            "n3 and n4 have never seen x=1, and elect n5. It appends a different entry at index 3.",
            "n5 3",
            action="Stop n5",
        ),
        Step(2.5, "n5 has stopped before anyone received that entry.", "n5 3", action="Restart n1"),
        Step(
            3.2,
            "n1 wins term 4, and resumes replicating x=1. Will the entry be committed as soon as n3 "
            "acknowledges it?",
            "n1 3",
            choices=("Yes, that is three of five", "No"),
            correct=1,
        ),
        Step(
            3.91,
            "match_index shows x=1 on three of five, yet n1 does not commit it: the entry is from an "
            "earlier term. To see why that matters:",
            "n1 n2 n3 3",
            action="Stop n1, and restart n5",
        ),
        Step(
            5.93,
            "n5's log ends with term 3, which is later than the term of x=1. So n3 and n4 vote for n5.",
            "n5 3",
        ),
        Step(
            6.1,
            "x=1 is overwritten on n3, although a majority had it. No harm is done, because nobody had "
            "committed or applied it.",
            "n3 3",
            code="n3 truncates",
        ),
    ),
)
OLD_TERMS = Lesson(
    name="old-terms",
    title="On a majority, but not committed",
    scenes=(
        _OLD_TERMS,
        _OLD_TERMS.what_if(
            Step(
                3.95,
                "Rewind, with the rule disabled: n1 counts the three copies, and commits and applies x=1.",
                "n1 3",
                code="n1 advances",
                action="Stop n1, and restart n5",
            ),
            Step(
                6.15,
                "n5 wins as before. Members have now applied different entries at index 3, and their state "
                "machines differ for good.",
                "n2 n5 3",
            ),
            without="old_term_committed_by_counting",
        ),
    ),
    remember=(
        "A leader commits by counting copies only if the entry is from its own term.",
        "Earlier entries are committed along with it. That is why a new leader appends a no-op.",
    ),
)

_DURABILITY = Scene(
    script=(
        (0, "cluster 3"),
        (0.01, "cut 1 3"),
        (0.01, "slow_disk 2 0.5"),
        (0.02, "time_out 1"),
        (0.25, "power_cut 2"),
        (0.3, "cut 1"),
        (0.4, "restart 2"),
        (0.4, "fast_disk 2"),
        (0.5, "time_out 3"),
        (2, "heal"),
    ),
    until=4,
    steps=(
        Step(
            0.09,
            "n1 campaigns, and can reach only n2, whose disk is slow. n2 will vote for n1. When does it "
            "send its reply?",
            "n1 n2",
            reveals="disks",
            choices=("Immediately", "Once the vote is on disk"),
            correct=1,
        ),
        Step(
            0.2,
            "n2 has decided, but stays silent until the vote is *durable*: written and synced, so that it "
            "survives a power cut.",
            "n2",
            selects=2,
            code="n2 votes",
            action="Cut n2's power",
        ),
        Step(
            0.45,
            "n2 has restarted in term 1, and has forgotten its vote. That is harmless, because nobody heard "
            "of it.",
            "n2",
            selects=2,
        ),
        Step(
            0.65, "n3 campaigns in the same term, and n2 votes for it. Term 2 has exactly one leader.", "n3"
        ),
    ),
)
DURABILITY = Lesson(
    name="durability",
    title="Disks and power cuts",
    scenes=(
        _DURABILITY,
        _DURABILITY.what_if(
            Step(
                0.2,
                "Rewind, with the rule disabled: n2 has replied early, and n1 leads term 2. What can the "
                "same power cut cause now?",
                "n1 n2",
                choices=("Only a delay", "A second leader in term 2"),
                correct=1,
            ),
            Step(
                0.64,
                "n2 forgot its vote and voted again. Term 2 has two leaders, which violates *election "
                "safety*.",
                "n1 n3",
            ),
            without="vote_told_before_durable",
        ),
    ),
    remember=(
        "A member syncs its term, its vote and its entries to disk before it tells anyone about them.",
    ),
)

_NO_MAJORITY = Scene(
    script=(
        (0, "cluster 9"),
        (0.02, "time_out 1"),
        (2, "split 1 2 3 | 4 5 6 | 7 8 9"),
        (2.2, "put x 1 1"),
        (5, "split 1 2 3 | 4 5 6 7 8 9"),
        (9, "put x 2"),
        (10, "heal"),
    ),
    until=12,
    steps=(
        Step(
            1.5,
            "Of nine members, five are a majority, also called a *quorum*.",
            action="Split them into three groups",
        ),
        Step(
            2.05,
            "Each group has three members. Which group can still commit?",
            choices=("The leader's", "All three", "None"),
            correct=2,
        ),
        Step(
            3.2,
            "x=1 reached only three members, and n1 has stepped down. No group can elect a leader. The "
            "cluster is unavailable, but nothing is inconsistent.",
            "n1 3",
            action="Join two groups",
        ),
        Step(6.5, "Six members are a quorum, and elect a leader.", "n4 n5 n6 n7 n8 n9", action="Write x=2"),
        Step(9.2, "x=2 is committed.", "4", action="Restore all links"),
        Step(10.5, "All nine logs are identical again."),
    ),
)
NO_MAJORITY = Lesson(
    name="no-majority",
    title="Without a majority",
    scenes=(_NO_MAJORITY,),
    remember=(
        "Being the largest group is not enough: it takes more than half of all members.",
        "Without a quorum, Raft stops serving rather than risk inconsistency.",
    ),
)

_CHALLENGE = Scene(
    script=((0, "cluster 5"), (0.05, "time_out 1"), (1, "put x 1")),
    until=3,
    steps=(
        Step(
            1.3,
            "x=1 is committed. Make the cluster forget it! Stop members, cut their power or their links, "
            "and slow down their disks. Come back when you have an answer.",
            "3",
        ),
        Step(
            1.3,
            "Can these faults make the cluster lose a committed entry?",
            "3",
            choices=("Yes, with enough bad luck", "No"),
            correct=1,
        ),
        Step(
            1.3,
            "Not while all rules are enabled. Every future leader needs the vote of a member that has the "
            "entry on disk.",
            "3",
        ),
    ),
)
CHALLENGE = Lesson(
    name="challenge",
    title="Lose a committed entry",
    scenes=(
        _CHALLENGE,
        _CHALLENGE.what_if(
            Step(
                1.3,
                "Disable one rule, so that two of five copies suffice to commit, and a single partition is "
                "enough.",
                action="Cut off n1 and n2, and write x=2",
            ),
            Step(
                2.9,
                "n1 has reported x=2 as done, and the others have elected a leader that has never seen it.",
                "n1 n5 4",
            ),
            add=((1.5, "split 1 2 | 3 4 5"), (1.6, "put x 2 1")),
            without="minority_commits",
        ),
    ),
    remember=(
        "Crashes, delays and partitions can make Raft unavailable, but cannot make it lose a committed "
        "entry.",
        "Every rule is needed. The list of rules has an example for each.",
    ),
)
