"""The first five lessons, for readers who have never heard of Raft.

These lessons explain each technical term and on-screen symbol before using it, which
`tests/lab/browser/test_novice.py` checks.
"""

from oarlock.lab.lessons.lesson import Lesson, Scene, Step

_ONE_SERVER = Scene(
    script=((0, "cluster 1"), (1, "put x 1"), (1.5, "crash 1"), (2, "read x 1")),
    until=2.5,
    steps=(
        Step(
            0.8,
            "*Raft* lets several computers keep the same data, even if some of them fail. Start with just "
            "one: the circle is a *server* named n1. The box is a *client*, a program that uses the "
            "server.",
            aside="Five short lessons explain the basics: why one server is not enough, how servers put "
            "one in charge, how they copy data, how they break a tie, and how they survive a broken "
            "network.",
        ),
        Step(
            0.8,
            "The client can *write* a value under a name, and *read* it back: x=1 gives the name x the "
            "value 1. Each request and its reply will travel along a blue line, and be listed below the "
            "client.",
            action="Write x=1",
        ),
        Step(
            1.2,
            "n1 has stored x=1 on its *disk* and replied “done”. The circle shows the stored data. But "
            "every machine stops sooner or later. A stopped server will be drawn as an empty circle.",
            action="Stop the server, and read x",
        ),
        Step(
            2.2,
            "n1 has stopped, so the client gets no reply. x=1 is still on the disk, but out of reach. If "
            "the disk fails too, x is gone for good.",
        ),
    ),
)
_TWO_COPIES = Scene(
    script=(
        (0, "cluster 2"),
        (0.05, "time_out 1"),
        (1, "put x 1"),
        (1.5, "cut 1 2"),
        (1.8, "put x 2 1"),
        (2.2, "read x 2 local"),
    ),
    without="minority_commits",
    until=2.5,
    steps=(
        Step(
            0.8,
            "So keep a copy on a second server, n2. The grey line is a network *link*. n1 replies to each "
            "write immediately, and passes it on to n2 in a *message*: a small box that will move along the "
            "link.",
            reveals="commands",
            action="Write x=1",
        ),
        Step(
            1.3,
            "Both servers now have x=1. But networks fail too. A red line with a ✕ will mark a *cut* link. "
            "Every message on it gets lost before it arrives, and is then marked with a ✕ as well.",
            action="Cut the link",
        ),
        Step(
            1.6,
            "The client will write x=2 to n1, and then read x from n2. What will it get?",
            choices=("x=2", "x=1", "An error"),
            correct=1,
        ),
        Step(
            2.4,
            "The client was told that x=2 is done, yet it reads x=1: the two copies disagree. (A violet "
            "highlight marks what the text is about.)",
            "n1 n2",
        ),
        Step(
            2.4,
            "n1 could wait for n2 before it replies, but then a failure of either server would block every "
            "write. Getting servers to agree despite failures is called *distributed consensus*.",
        ),
    ),
)
_A_MAJORITY = Scene(
    script=(
        (0, "cluster 3"),
        (0.05, "time_out 1"),
        (1, "put x 1"),
        (1.5, "cut 3"),
        (1.8, "put x 2 1"),
        (3.6, "read x 3"),
        (4, "heal"),
    ),
    until=5,
    steps=(
        Step(
            0.8,
            "Raft achieves consensus in a *cluster*: a group of servers, called *members* or *nodes*. A "
            "write is done once a *majority*, more than half of the members, has stored it.",
            action="Write x=1",
        ),
        Step(
            1.6,
            "All three have x=1, and now both links of n3 are cut. The client will write x=2 to n1. Can "
            "that succeed?",
            "n3",
            choices=("Yes", "No, it needs n3"),
            correct=0,
        ),
        Step(
            2.1,
            "n1 and n2 are two of three, so the write is done. n3 still has the old value. What happens if "
            "the client reads x from n3?",
            "n1 n2",
            choices=("It gets x=1", "It gets x=2", "n3 refuses"),
            correct=2,
        ),
        Step(
            3.8,
            "Before a member answers a read, it makes sure, with the help of a majority, that it has every "
            "write that is done. n3 cannot reach a majority, so it refuses rather than risk a "
            "wrong answer.",
            "n3",
            action="Restore the links",
        ),
        Step(
            4.5,
            "n3 catches up by itself. Any two majorities share a member, so no majority can miss a write "
            "that is done. To the client, the cluster behaves like a single server that survives failures.",
            "n3",
        ),
        Step(
            4.5,
            "Raft does this in two parts, which the next two lessons show. In an *election*, the members "
            "vote to put one of them in charge: the *leader*. In *replication*, the leader puts the writes "
            "in order and copies them to the others.",
        ),
    ),
)
WHY = Lesson(
    name="why",
    title="Why Raft?",
    scenes=(_ONE_SERVER, _TWO_COPIES, _A_MAJORITY),
    remember=(
        "One server can fail, and simple copies can disagree.",
        "Raft waits for a majority, because any two majorities overlap.",
        "Three members tolerate one failure, and five tolerate two.",
    ),
)

_ELECTION = Scene(
    script=((0, "cluster 5"), (2, "crash 1")),
    seed=1857,
    until=5,
    steps=(
        Step(
            0,
            "Each member has a role. It starts as a *follower*, which only responds to others. If there is "
            "no leader, it can become a *candidate* and ask for votes. The winner is the leader, and will "
            "be marked with ★ and a thick outline.",
            reveals="roles",
            aside="From here on, the circles no longer show the stored data.",
        ),
        Step(
            0,
            "Raft counts elections in *terms*: each election starts a new term, with the next number. "
            "Members and messages have the colour of their term. In Oarlock, this implementation of Raft, "
            "all start in term 1 (blue).",
            reveals="terms",
        ),
        Step(
            0.05,
            "The shrinking arc around each member is its *election timer*. If the timer expires before a "
            "message from a leader arrives, the member tries to become the leader itself.",
            reveals="timers",
        ),
        Step(
            0.05,
            "Each time a timer starts, it is set to a random length, the *election timeout*: here 1 to 2 "
            "seconds, and less when a member has just started. The randomness usually lets one member go "
            "first.",
            aside="Raft's authors suggest 0.15 to 0.3 seconds. The lessons play in slow motion.",
        ),
        Step(
            0.222,
            "n1's timer expires first. As a *pre-candidate*, it asks whether the others would vote for it "
            "in term 2 (orange). This trial round is the *pre-vote*. Its messages are outlined: “pre?”, "
            "answered by “yes” or “no”.",
            "n1",
            reveals="pre-votes",
            aside="Pre-vote is an optional extension of Raft. It keeps a member that cannot win from "
            "disrupting a working leader.",
        ),
        Step(
            0.244,
            "The others have no leader either, so they say yes. A pre-vote binds nobody, and all members "
            "are still in term 1.",
            "n1",
        ),
        Step(
            0.283,
            "n1 now *campaigns*: it becomes a candidate in term 2, votes for itself and sends "
            "*RequestVote* messages (“vote?”). These and their replies are filled. How many votes does n1 "
            "need, counting its own?",
            "n1",
            reveals="votes",
            choices=("Two", "Three", "All five"),
            correct=1,
        ),
        Step(
            0.338,
            "Each member that votes moves to term 2 and restarts its timer. Three of five are a majority, "
            "so n1 is the leader without waiting for the rest. With one vote per member and term, only one "
            "candidate can win.",
            "n1",
        ),
        Step(
            0.77,
            "A leader does not campaign, so it has no arc. It sends *heartbeats* (small dots) every 0.2 "
            "seconds to show that it is alive. Each one restarts a follower's timer, and the follower "
            "replies with an *acknowledgement* (a small ring).",
            "n1",
            reveals="heartbeats",
        ),
        Step(
            1.9,
            "As long as heartbeats arrive, no timer expires and n1 remains the leader. A term lasts until "
            "the next election.",
            "n1",
            action="Stop the leader",
        ),
        Step(
            2.5,
            "The heartbeats have stopped, and the timers are running down. All four followers have the same "
            "data. Who will lead next?",
            choices=("n2, the next in line", "Whoever's timer expires first", "Nobody, until n1 returns"),
            correct=1,
        ),
        Step(
            3.43,
            "n3's timer expired first, and n3 has won term 3 (green). The cluster replaced its leader in "
            "under two seconds, with no outside help.",
            "n3",
            aside="Being first is not always enough: a member votes only for a candidate whose latest "
            "write is at least as recent as its own.",
        ),
    ),
)
ELECTION = Lesson(
    name="election",
    title="Electing a leader",
    scenes=(
        _ELECTION,
        _ELECTION.what_if(
            Step(
                4.1,
                "Now n3 and n4 stop as well. Can n2 and n5 elect a leader?",
                "n2 n5",
                choices=("Yes", "No"),
                correct=1,
            ),
            Step(
                5.7,
                "Two of five are not a majority: stopped members still count. Both keep holding pre-votes, "
                "and the cluster waits until a third member returns.",
                "n2 n5",
            ),
            add=((4, "crash 3"), (4, "crash 4")),
        ),
    ),
    remember=(
        "A follower that gets no heartbeat for an election timeout tries to become the leader.",
        "A candidate needs the votes of a majority, and each member votes once per term.",
        "A term therefore has at most one leader.",
    ),
)

_REPLICATION = Scene(
    script=(
        (0, "cluster 3"),
        (0.05, "time_out 1"),
        (1.5, "put x 1"),
        (3, "slow_disk 1 0.6"),
        (3.2, "put x 2"),
    ),
    until=5,
    steps=(
        Step(
            1.3,
            "Each member keeps a *log* (one row of the table): a list of *entries* (boxes), each with the "
            "term that created it. An entry's position is its *index*. A solid outline means that the "
            "entry is on the member's disk.",
            reveals="logs",
            aside="These three members have already elected n1.",
        ),
        Step(
            1.3,
            "Entry 1 lists the *voters*, the members that may vote. Entry 2 is a *no-op*, an empty entry "
            "that every new leader adds. Each write will become a further entry, called a *command*.",
            "1 2",
            reveals="contents",
            action="Write x=1",
            aside="The write will stay on the client's blue line, as “write x=1”, for as long as it waits "
            "for its reply.",
        ),
        Step(
            1.505,
            "The leader *appends* the command to the end of its log, as entry 3. A dashed outline means "
            "that the entry is not yet on disk. The orange “x=1” boxes are messages that carry copies of "
            "the entry to the followers.",
            "n1 3",
            reveals="volatile",
        ),
        Step(
            1.52,
            "These messages are called *AppendEntries*. Each box shows its entry, or the number of entries "
            "if there are several. A heartbeat is an AppendEntries without entries.",
            "n1 3",
            reveals="entries",
        ),
        Step(
            1.56,
            "The followers have written the entry to disk, where it survives a restart. Their "
            "acknowledgements are on their way. When may n1 reply “done”?",
            "3",
            choices=("Right now", "After one acknowledgement", "After both"),
            correct=1,
        ),
        Step(
            1.585,
            "n1 now knows that two of three have the entry, counting itself. The entry was *uncommitted*, "
            "and is now *committed*: it will never be lost. A member's box is filled once that member knows "
            "that the entry is committed.",
            "n1 3",
            reveals="commit",
        ),
        Step(
            1.585,
            "The bar in each log marks the member's *commit index*: the last entry that it knows to be "
            "committed. For n1 that is entry 3, but for the followers it is still entry 2.",
            "3",
            reveals="commit-index",
            aside="Counting copies commits only entries of the leader's own term. Earlier entries are "
            "committed along with them, which is why a new leader adds a no-op.",
        ),
        Step(
            1.585,
            "Committed commands are *applied* to (carried out on) the member's *state machine*: the data "
            "that clients see, in the last column. n1 has applied entry 3 (“applied 3”), so it has x=1 and "
            "replies. The others are still empty.",
            "n1",
            reveals="state",
        ),
        Step(
            1.66,
            "The leader's next message carries its commit index, so the followers apply the entry too. The "
            "same commands in the same order give the same data.",
            "n2 n3",
        ),
        Step(
            1.66,
            "The leader tracks two positions in each follower's log, which are underlined: *match_index*, "
            "the last entry that the follower has acknowledged, and *next_index*, the next entry to send "
            "to it.",
            "n1",
            reveals="progress",
            aside="A new leader has no match_index for a follower until that follower acknowledges. In "
            "Oarlock, next_index then advances as soon as an entry is sent.",
        ),
        Step(
            1.66,
            "The list below shows each *event* and its time in seconds, and ends with the latest. "
            "Select one, or press “Show the code”, to see the real program code that decided it, and the "
            "rule behind it.",
            "n1",
            reveals="story",
            code="n1 advances",
            aside="*Figure 2* is the summary of rules in the paper that introduced Raft. § is a section "
            "of the longer Raft dissertation.",
        ),
        Step(
            3.05,
            "Now the leader's disk becomes slow, and the client will write x=2. Can the entry be committed "
            "before it is on the leader's own disk?",
            "n1",
            choices=("Yes", "No"),
            correct=0,
        ),
        Step(
            3.35,
            "n2 and n3 are a majority without n1, so entry 4 is committed (filled), although n1's own copy "
            "is not yet on disk (dashed).",
            "4",
            code="n1 advances",
        ),
        Step(
            3.95,
            "In Oarlock, a member applies an entry only once it is on its own disk. That has now happened, "
            "so n1 applies entry 4 and replies.",
            "n1 4",
        ),
    ),
)
REPLICATION = Lesson(
    name="replication",
    title="Replicating a write",
    scenes=(
        _REPLICATION,
        _REPLICATION.what_if(
            Step(
                4.3,
                "The leader's disk is fast again. This time, the client will send its write, x=3, to a "
                "follower. What will n2 do with it?",
                "n2",
                choices=("Append it to its own log", "Pass it to the leader"),
                correct=1,
            ),
            Step(
                4.515,
                "Only the leader decides the order of entries. In Oarlock, n2 therefore *forwards* the "
                "command to n1 (the box marked “pass”).",
                "n1 n2",
                reveals="forwards",
                aside="In the original Raft, n2 would tell the client to ask n1 instead.",
            ),
            Step(
                4.8,
                "n1 has replicated and committed the command like any other. n2 has applied it, and replies "
                "to the client.",
                "n2 5",
            ),
            add=((4.2, "fast_disk 1"), (4.5, "put x 3 2")),
        ),
    ),
    remember=(
        "Replicated: the entry is in a member's log.",
        "Committed: a majority has the entry on disk, and it is from the leader's own term. "
        "All earlier entries are then committed too.",
        "Applied: the command has changed a member's state machine. Only then does the client get its reply.",
    ),
)

_SPLIT_VOTE = Scene(
    script=(
        (0, "cluster 4"),
        (0.01, "slow 1 4 0.06"),
        (0.01, "slow 2 3 0.06"),
        (0.02, "time_out 1"),
        (0.02, "time_out 2"),
    ),
    until=3,
    steps=(
        Step(
            0.015,
            "In a *split vote*, the votes are divided so that no candidate wins. Here are four members, so "
            "a majority is three. Messages take longer on the two wide links marked “slow”.",
            reveals="slow-links",
            action="Expire two timers together",
        ),
        Step(
            0.11,
            "n1 and n2 have passed their pre-votes. Both campaign in term 2, and each votes for itself. n3 "
            "will get n1's request first, and vote for n1. Will it also say yes to n2?",
            "n1 n2",
            choices=("Yes, it changes its vote", "Yes, it votes for both", "No"),
            correct=2,
        ),
        Step(
            0.19,
            "n3 denies n2 its vote (“no”), because it has only one vote per term. Likewise, n4 has already "
            "voted for n2. An outlined “yes” is just a late reply to a pre-vote, and no longer matters.",
            "n3 n4",
            code="n3 denies",
        ),
        Step(
            0.33,
            "With two votes each, both candidates have lost. In Oarlock, they become followers again "
            "immediately. Term 2 has no leader. What breaks the tie?",
            choices=("The lower number wins", "Random timeouts", "The client chooses"),
            correct=1,
        ),
        Step(
            1.74,
            "Every timer restarted with a new random timeout. n3's expired well before the others, so n3 "
            "won term 3 unopposed.",
            "n3",
            code="n3 is elected",
            aside="No follower has acknowledged n3's no-op yet, so there is a next_index but no match_index.",
        ),
        Step(
            1.74,
            "The *timeline* below has a lane per member, coloured by term and thick while the member "
            "leads. Thin red lines mark outside actions, such as failures and writes. The line with the "
            "knob is the present: drag it to go back.",
            reveals="time",
        ),
        Step(
            1.74,
            "The “play” button runs on from the knob, at the speed chosen in its menu. The ‹ and › buttons "
            "next to it move one moment back or forward, and the clock shows the seconds since the start. "
            "Try watching the tie again.",
            reveals="playback",
        ),
    ),
)
SPLIT_VOTE = Lesson(
    name="split-vote",
    title="A split vote",
    scenes=(_SPLIT_VOTE,),
    remember=(
        "A term can end without a leader. That costs time, but no data.",
        "Random election timeouts make a repeated tie unlikely.",
    ),
)

_PARTITION = Scene(
    script=(
        (0, "cluster 5"),
        (0.05, "time_out 1"),
        (1.5, "split 1 2 | 3 4 5"),
        (1.8, "put x 1 1"),
        (2.6, "time_out 3"),
        (3.2, "put x 2 3"),
        (5, "heal"),
    ),
    until=7,
    steps=(
        Step(
            1.3,
            "In a network *partition*, all members keep running, but cut links divide them into groups "
            "that cannot reach each other. n1 is the leader of five.",
            "n1",
            action="Cut off n1 and n2",
        ),
        Step(
            1.6,
            "n1 has not noticed yet, and the client will send it x=1. What happens to that write?",
            "n1 n2",
            choices=("It is committed", "It is appended, but not committed", "It is refused"),
            correct=1,
        ),
        Step(
            2.35,
            "Entry 3 reaches only two of five. It stays uncommitted, no state machine changes, and the "
            "write gets no reply yet.",
            "n1 3",
            aside="n1 has sent entry 3 to everyone, so next_index is 4 even where the message was lost.",
        ),
        Step(
            2.62,
            "In Oarlock, a leader *steps down* (becomes a follower) after an election timeout without "
            "replies from a majority, as n1 just has. Meanwhile, the lesson has made n3's timer expire "
            "early.",
            "n1",
            code="no majority responded",
        ),
        Step(
            2.9,
            "The other side is a majority, and elects n3 in term 3.",
            "n3",
            action="Write x=2 to n3",
            aside="As a new leader, n3 has a match_index only for the followers that have acknowledged.",
        ),
        Step(
            3.45,
            "n3 commits x=2. The two sides now differ at index 3: n1 has x=1, and n3 has the no-op that it "
            "added as the new leader. Which one survives when the links are restored?",
            "n3 3 4",
            choices=("x=1, which came first", "n3's entry", "Both"),
            correct=1,
        ),
        Step(
            5.19,
            "Every message carries a term, and the higher term wins, so n1 and n2 now follow n3. Where "
            "their logs differ from n3's, they have to *truncate* them: remove that entry and all later "
            "ones.",
            "n1 n2 3",
        ),
        Step(
            5.4,
            "n1 and n2 have removed x=1 and taken n3's entries. x=1 was never reported as done, so nobody "
            "was misled. The client now learns that this write was refused.",
            "n1 n2 3",
            code="n1 truncates",
        ),
    ),
)
PARTITION = Lesson(
    name="partition",
    title="A network partition",
    scenes=(
        _PARTITION,
        _PARTITION.what_if(
            Step(
                2.4,
                "Go back to the same partition, and suppose that n1 never steps down by itself. Could the "
                "two sides then commit different values?",
                "n1",
                choices=("Yes", "No"),
                correct=1,
            ),
            Step(
                3.6,
                "There are now two leaders, in different terms. But only one side can have a majority, so n1 "
                "still commits nothing. (The underlines in the logs belong to the newer leader.)",
                "n1 n3",
                action="Restore the links",
            ),
            Step(
                5.062,
                "The other side *rejects* n1's heartbeats, because n1's term is out of date. The boxes "
                "marked “reject” are the replies.",
                "n1",
                reveals="rejections",
            ),
            Step(
                5.4,
                "The first rejection makes n1 step down, and the logs end up identical as before.",
                "n1",
                code="it has seen a later term",
            ),
            without="no_check_quorum",
        ),
        _PARTITION.what_if(
            Step(
                5.4,
                "Your turn: select a link to cut or restore it. Select a member (blue outline) to stop it, "
                "cut it off or write to it. Its panel has more.",
                reveals="actions",
                aside="Leaders step down again. You can always return to the lesson.",
            ),
            Step(
                5.4,
                "Later lessons add more controls, one at a time. To get them all now, press “all controls” "
                "at the top. The menu at the top has all lessons, and *free play*: a cluster without a "
                "lesson.",
                reveals="everything",
            ),
        ),
    ),
    remember=(
        "Only the side with a majority can commit.",
        "A leader steps down as soon as it sees a later term.",
        "Uncommitted entries can be overwritten. Committed entries never are.",
    ),
)
