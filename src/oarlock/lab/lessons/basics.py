"""The first five lessons, for readers who have never heard of Raft.

These lessons explain each technical term and on-screen symbol when it first appears.
"""

from __future__ import annotations

from oarlock.lab.lessons.lesson import Lesson, Scene, Step

_ONE_SERVER = Scene(
    script=((0, "cluster 1"), (1, "put x 1"), (1.5, "crash 1"), (2, "read x 1")),
    until=2.5,
    steps=(
        Step(
            0.8,
            "The circle is a *server* named n1. The box is a *client*: a program that can *write* a value "
            "to the server under a name, such as x, and *read* it back later.",
            action="Write x = 1",
        ),
        Step(
            1.2,
            "The request went along the blue line, and n1 has stored x = 1 and replied “done”. A single "
            "server is simple, as long as it keeps running.",
            action="Stop the server",
        ),
        Step(
            2.2,
            "n1 has stopped (dashed outline), as every machine does sooner or later. The client can no "
            "longer read x. If the disk has failed too, x is gone for good.",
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
            "So keep a copy on a second server. The line is a network *link*. n1 replies to each write "
            "immediately, and sends it on to n2 in a *message* (a moving square).",
            action="Write x = 1",
        ),
        Step(1.3, "Both servers now have x = 1. But networks fail too.", action="Cut the link"),
        Step(
            1.6,
            "A dotted line with a cross is a cut link, on which messages get lost. The client will write x "
            "= 2 to n1, and then read x from n2. What will it get?",
            choices=("2", "1", "An error"),
            correct=1,
        ),
        Step(
            2.4,
            "The client was told that x = 2 is done, yet it reads 1. The two copies (highlighted) disagree. "
            "Getting servers to agree despite failures is called *distributed consensus*.",
            "n1 n2",
        ),
        Step(
            2.4,
            "n1 could wait for n2 before it replies. But then a failure of either server would block every "
            "write, which is worse than having only one.",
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
            "*Raft* is an algorithm for consensus in a *cluster*: a group of servers, called *members* or "
            "nodes. A write is done once a *majority*, more than half of the members, has stored it.",
            action="Write x = 1",
        ),
        Step(
            1.6,
            "All three have x = 1, and now n3 is cut off. The client will write x = 2 to n1. Can that "
            "succeed?",
            "n3",
            choices=("Yes", "No, it needs n3"),
            correct=0,
        ),
        Step(
            2.1,
            "n1 and n2 are two of three, so the write is done. n3 still has the old value. What happens if "
            "the client reads x from n3?",
            "n1 n2",
            choices=("It gets 1", "It gets 2", "n3 refuses"),
            correct=2,
        ),
        Step(
            3.8,
            "A read needs a majority too. n3 cannot reach one, so it refuses rather than risk a wrong "
            "answer. Any two majorities share a member, so a read cannot miss a write that is done.",
            "n3",
            action="Restore the links",
        ),
        Step(
            4.5,
            "n3 catches up by itself. To the client, the cluster behaves like a single server that survives "
            "failures.",
            "n3",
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
            "To agree on the order of writes, the members put one of them in charge: the *leader*. The "
            "others are *followers*. All members start as followers, and choose the leader in an "
            "*election*.",
            reveals="roles",
        ),
        Step(
            0.05,
            "The shrinking arc around each member is its *election timer*. Each member waits a random time, "
            "its *election timeout*, to hear from a leader. If it hears nothing, it tries to become the "
            "leader itself.",
            reveals="timers",
        ),
        Step(
            0.215,
            "n1's timer expires first. As a *pre-candidate*, it asks the others whether they would vote for "
            "it (the messages marked ?). This trial round is the *pre-vote*.",
            "n1",
            reveals="messages",
        ),
        Step(0.24, "They have no leader either, so they say yes (✓).", "n1"),
        Step(
            0.245,
            "Each election starts a numbered period, a *term*, with its own colour. The members start in "
            "term 1 (blue). The replies are about the coming term 2 (orange).",
            reveals="terms",
        ),
        Step(
            0.283,
            "n1 now *campaigns*: it becomes a *candidate* in term 2, votes for itself and requests the "
            "others' votes. How many votes does it need, counting its own?",
            "n1",
            choices=("Two", "Three", "All five"),
            correct=1,
        ),
        Step(
            0.338,
            "A member that votes moves to term 2 and restarts its timer. Three of five are a majority, so "
            "n1 is the leader (★) without waiting for the rest. With one vote per member and term, only one "
            "candidate can win.",
            "n1",
        ),
        Step(
            0.755,
            "To show that it is alive, the leader sends *heartbeats* (small dots) five times a second. Each "
            "one restarts a follower's timer, and the follower replies (small rings).",
            "n1",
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
            "The heartbeats have stopped, and the timers are running down. Who will lead next?",
            choices=("n2, the next in line", "Whoever times out first", "Nobody, until n1 returns"),
            correct=1,
        ),
        Step(
            3.43,
            "n3's timer expired first, and n3 has won term 3. The cluster replaced its leader in under two "
            "seconds, with no outside help.",
            "n3",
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
        "A follower that hears no heartbeat for an election timeout tries to become the leader.",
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
            "Every write goes through the leader. Each member records the writes in its *log*, a list of "
            "*entries*. An entry's position is its *index*. *Replication* keeps all logs identical.",
        ),
        Step(
            1.3,
            "Each row is a member's log, and each entry shows the term that created it. Entry 1 lists the "
            "*voters*, the members that may vote. Entry 2 is a *no-op*, an empty entry that every new "
            "leader adds.",
            "1 2",
            reveals="logs",
            action="Write x = 1",
        ),
        Step(
            1.505,
            "The leader appends the write, a *command*, as entry 3 (dashed until it is on disk). It sends "
            "the entry in *AppendEntries* messages (squares; ×2 would be two entries). A heartbeat is an "
            "empty AppendEntries.",
            "n1 3",
        ),
        Step(
            1.56,
            "The followers have written the entry to disk, where it survives a restart. Their replies, or "
            "*acknowledgements* (small rings), are on their way. When may n1 reply “done”?",
            "3",
            choices=("Right now", "After one acknowledgement", "After both"),
            correct=1,
        ),
        Step(
            1.585,
            "n1 now knows that two of three have the entry, counting itself. It is now *committed* "
            "(filled): it will never be lost. The bar marks the *commit index*, the last entry known to be "
            "committed.",
            "n1 3",
            reveals="commit",
        ),
        Step(
            1.585,
            "Only committed commands are *applied* to the *state machine*, the data that clients see. n1 "
            "has applied entry 3, so x = 1, and it replies. n2 and n3 have the entry, but have not applied "
            "it.",
            "n1",
            reveals="state",
        ),
        Step(
            1.66,
            "The leader's next message carries its commit index, so the followers apply the entry too. The "
            "same commands in the same order give the same state.",
            "n2 n3",
        ),
        Step(
            1.66,
            "The leader tracks two numbers per follower: *match_index*, the last entry that the follower "
            "has acknowledged (solid underline), and *next_index*, the next entry to send to it (dotted "
            "underline).",
            "n1",
            reveals="progress",
        ),
        Step(
            1.66,
            "The list below shows each event and its time. Select one to see the real code that decided it, "
            "and the rule from *Figure 2*, the summary in the paper that introduced Raft. (§ is a section "
            "of the Raft dissertation.)",
            "n1",
            reveals="story",
            code="n1 advances",
        ),
        Step(
            3.05,
            "Now the leader's disk becomes slow, and the client will write x = 2. Can the entry be "
            "committed before it is on the leader's own disk?",
            "n1",
            choices=("Yes", "No"),
            correct=0,
        ),
        Step(
            3.35,
            "n2 and n3 are a majority without n1, so entry 4 is committed while n1's copy is still dashed.",
            "4",
            code="n1 advances",
        ),
        Step(3.95, "Once the entry is on its own disk too, n1 applies the entry and replies.", "n1 4"),
    ),
)
REPLICATION = Lesson(
    name="replication",
    title="Replicating a write",
    scenes=(_REPLICATION,),
    remember=(
        "Replicated: the entry is in a member's log.",
        "Committed: the leader knows that a majority has the entry on disk.",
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
            "a majority is three. Messages take longer on the two dashed links.",
            action="Expire two timers together",
        ),
        Step(
            0.11,
            "n1 and n2 both campaign in term 2, and each votes for itself. n3 will hear from n1 first, and "
            "then from n2. Does it answer n2 with yes (✓) or no (✕)?",
            "n1 n2",
            choices=("Yes, it changes its vote", "Yes, it votes for both", "No"),
            correct=2,
        ),
        Step(
            0.19,
            "n3 denies (✕) the second request: it has one vote per term. Likewise, n4 has voted for n2.",
            "n3 n4",
            code="n3 denies",
        ),
        Step(
            0.33,
            "Two votes each, so term 2 has no leader. What breaks the tie?",
            choices=("The lower name wins", "Random timeouts", "The client chooses"),
            correct=1,
        ),
        Step(
            1.74,
            "Every timer restarted with a new random timeout. n3's expired well before the others, so n3 "
            "won term 3 unopposed.",
            "n3",
            code="n3 is elected",
        ),
        Step(
            1.74,
            "The *timeline* below has a lane per member, coloured by term and thick while it leads. Red "
            "lines mark outside events, such as failures and writes. Drag it back and press play to watch "
            "the tie again.",
            reveals="time",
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
            "In a network *partition*, all members keep running, but some cannot reach the others. n1 is "
            "the leader of five.",
            "n1",
            action="Cut off n1 and n2",
        ),
        Step(
            1.6,
            "n1 has not noticed yet, and the client will send it x = 1. What happens to that write?",
            "n1 n2",
            choices=("It is committed", "It is appended, but not committed", "It is refused"),
            correct=1,
        ),
        Step(
            2.35,
            "Entry 3 reaches only two of five. It stays uncommitted, no state machine changes, and the "
            "client keeps waiting.",
            "n1 3",
        ),
        Step(
            2.62,
            "After an election timeout without replies from a majority, n1 *steps down*: it becomes a "
            "follower again.",
            "n1",
            code="no majority responded",
        ),
        Step(2.9, "The other side is a majority, and elects n3 in term 3.", "n3", action="Write x = 2 to n3"),
        Step(
            3.45,
            "n3 commits x = 2. The two sides now differ at index 3: n1 has x=1, and n3 has the no-op that "
            "it added as the new leader. Which one survives when the network is repaired?",
            "n3 3 4",
            choices=("x=1, which came first", "n3's entry", "Both"),
            correct=1,
        ),
        Step(
            5.4,
            "Every message carries a term, and the higher term wins, so n1 and n2 follow n3. They "
            "*truncate* (cut back) their logs, removing x=1, and take n3's entries. x=1 was never reported "
            "as done, so nobody was misled.",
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
                "Rewind, and suppose that n1 never steps down by itself. Could the two sides then commit "
                "different values?",
                "n1",
                choices=("Yes", "No"),
                correct=1,
            ),
            Step(
                3.6,
                "There are now two leaders, in different terms. But only one side can have a majority, so "
                "n1 still commits nothing.",
                "n1 n3",
            ),
            Step(
                5.4,
                "n1's messages are rejected (✕), because its term is out of date. The first such reply "
                "makes n1 step down, and the logs end up identical as before.",
                "n1",
                code="it has seen a later term",
            ),
            Step(
                5.4,
                "Your turn: select a member (blue outline), then stop it, cut its links (↔) or write to it. "
                "The run continues from there, and you can return to the lesson at any time.",
                reveals="actions",
            ),
            without="no_check_quorum",
        ),
    ),
    remember=(
        "Only the side with a majority can commit.",
        "A later term always overrides an earlier one.",
        "Uncommitted entries can be overwritten. Committed entries never are.",
    ),
)
