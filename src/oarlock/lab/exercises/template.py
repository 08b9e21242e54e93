"""Write Raft yourself: fourteen functions, each of which is one of its rules.

Replace `raise NotImplementedError` in one function at a time, and check it
with the Check button, or with:

    oarlock lab check my_raft.py

A real Raft implementation then calls your function in place of its own rule,
in simulated clusters whose members crash and whose messages are delayed,
reordered or lost. A function that is still empty is left to that
implementation. If something goes wrong, you see a short run, and the call that
decided it. Your function is also called with all small inputs, and fails if
one of its results is unsafe, or makes the cluster wait without need.

Each function gets all that it needs as arguments, and returns a decision.
Sending messages and writing to disk are done for you. Your functions may call
each other, and may print: the output of the deciding call is shown.

"Paper" is "In Search of an Understandable Consensus Algorithm (Extended
Version)" by Ongaro and Ousterhout. "Dissertation" is Ongaro's "Consensus:
Bridging Theory and Practice". Either one is enough.

A *member* is what they call a server. Members are numbered from 1, and runs
call them n1, n2 and so on.

A *log* is a list of the terms of its entries, because no rule looks at their
commands. Raft counts entries from 1, so `log[0]` is a placeholder with term 0:

    log = [0, 1, 2, 2]    # entry 1 is from term 1, entries 2 and 3 from term 2
    len(log) - 1          # the index of the last entry: 3

You will see a few things in the runs that figure 2 of the paper lacks. None of
them changes your answers. Entry 1 lists the members, so the first election is
for term 2. A new leader at once appends an empty entry, a *no-op*, and steps
down if it cannot reach a majority. Before a member campaigns, it asks the
others whether they would vote for it, in a *pre-vote*. They refuse if they
have recently heard from a leader.
"""


def handle_term(current_term: int, message_term: int) -> str:
    """1. Terms: decide what a member does with a message, from its term.

    Every request and every reply carries its sender's term. The sender may
    have missed an election, or the receiver may have, or the message may have
    been under way for a long time.

    Args:
        current_term: the receiver's term.
        message_term: the term in the message.

    Returns:
        One of three strings. "process": handle the message, and keep the
        current term and role. "adopt": become a follower in the message's
        term, and then handle the message. "reject": do not handle it.

    Paper: section 5.1, and "All Servers" in figure 2.
    Dissertation: section 3.3.
    """
    raise NotImplementedError


def election_timeout(minimum: float, chance: float) -> float:
    """2. The election timer: choose how long to wait before campaigning.

    This is called whenever a member restarts its timer. All members run the
    same function, and often at the same moment. Yet one of them has to win an
    election, within a few times `minimum`, even if a message takes a fifth of
    `minimum` to arrive. If their timeouts differ too little, the votes split
    again and again.

    Args:
        minimum: seconds for which a healthy leader may be silent. It is not
            the same in every call.
        chance: a new random number from 0 to 1. Use it instead of the `random`
            module.

    Returns:
        The seconds to wait.

    Paper: section 5.2.
    Dissertation: section 3.4.
    """
    raise NotImplementedError


def grant_vote(
    voted_for: int | None,
    candidate: int,
    up_to_date: bool,
) -> bool:
    """3. Granting a vote: decide whether a member votes for a candidate.

    The terms have been dealt with: the candidate campaigns in the voter's
    current term. Other candidates may do so too, and a candidate may repeat
    its request.

    Args:
        voted_for: the member that the voter has voted for in this term,
            possibly itself, or None.
        candidate: the member that asks for the vote.
        up_to_date: whether the candidate's log is at least as up-to-date as
            the voter's: see exercise 4.

    Returns:
        True to grant the vote.

    Paper: section 5.2, and "RequestVote RPC" in figure 2.
    Dissertation: section 3.4.
    """
    raise NotImplementedError


def is_up_to_date(
    candidate_term: int,
    candidate_index: int,
    voter_term: int,
    voter_index: int,
) -> bool:
    """4. The up-to-date check: decide whether a candidate's log will do.

    A leader never fetches entries from others, so it must already have every
    committed entry when it is elected. A voter does not always know which
    entries are committed. It only compares the ends of two logs.

    Args:
        candidate_term: the term of the last entry in the candidate's log.
        candidate_index: the index of that entry.
        voter_term: the term of the last entry in the voter's log.
        voter_index: the index of that entry.

    Returns:
        True if the candidate's log is at least as up-to-date as the voter's.

    Paper: section 5.4.1.
    Dissertation: section 3.6.1.
    """
    raise NotImplementedError


def majority(size: int) -> int:
    """5. Counting a majority: say how many members have to agree.

    Two groups that cannot reach each other must never both decide. Yet the
    cluster should survive as many failures as possible.

    Args:
        size: the number of voting members, including those that are down. It
            is 1 or more, and may be even.

    Returns:
        How many of them have to agree. A candidate or leader counts as one of
        them.

    Paper: sections 2 and 5.2.
    Dissertation: sections 2.1 and 3.4.
    """
    raise NotImplementedError


def log_matches(log: list[int], prev_index: int, prev_term: int) -> bool:
    """6. The consistency check: decide whether to accept AppendEntries.

    The request names the entry that precedes the new ones in the leader's log.
    The follower's log may be shorter or longer than the leader's, and may hold
    entries of deposed leaders. After a rejection, the leader tries again with
    an earlier entry.

    Args:
        log: the follower's log.
        prev_index: the index of the preceding entry, or 0 if the new entries
            begin the log.
        prev_term: the term of that entry in the leader's log, or 0 if
            `prev_index` is 0.

    Returns:
        True to accept the request.

    Paper: section 5.3, and "AppendEntries RPC" in figure 2.
    Dissertation: section 3.5.
    """
    raise NotImplementedError


def repair_log(
    log: list[int],
    prev_index: int,
    entries: list[int],
) -> list[int]:
    """7. Repairing a log: add a leader's entries to a follower's log.

    An AppendEntries request has passed the consistency check, so the logs
    agree up to `prev_index`. After that, the follower may have nothing, the
    same entries, or entries of a deposed leader. Requests can overtake each
    other, so this one may be older than one that the follower has already
    acknowledged.

    Args:
        log: the follower's log. You may change this list.
        prev_index: the index of the entry that precedes the new ones.
        entries: the terms of the leader's entries, from index `prev_index + 1`
            on. Empty in a heartbeat.

    Returns:
        The follower's whole log afterwards, including the placeholder.

    Paper: section 5.3, and "AppendEntries RPC" in figure 2.
    Dissertation: section 3.5.
    """
    raise NotImplementedError


def new_commit_index(
    log: list[int],
    current_term: int,
    commit_index: int,
    match_indexes: list[int],
) -> int:
    """8. The commit rule: decide how much of a leader's log is committed.

    Members apply committed entries, and clients are told that they are safe.
    So no future leader may ever replace one. The leader's log can hold entries
    of earlier terms that are not committed yet.

    Args:
        log: the leader's log.
        current_term: the leader's term.
        commit_index: the leader's commit index so far.
        match_indexes: for each voting member, including the leader, the last
            index up to which the member is known to have stored the leader's
            log, or 0. The list is not sorted.

    Returns:
        The highest index that is now committed, or `commit_index` if nothing
        more can be committed.

    Paper: sections 5.3 and 5.4.2, figure 8, and "Leaders" in figure 2.
    Dissertation: section 3.6.2.
    """
    raise NotImplementedError


def joint_quorum(agreeing: set[int], old: set[int], new: set[int]) -> bool:
    """9. A joint quorum: decide who has to agree while members change.

    Members learn of a change at different times. While some use the joint
    configuration, others may still use only the old one, or already use only
    the new one. This function decides both elections and commits for those
    that use the joint configuration.

    Args:
        agreeing: the members that have granted their vote, or have stored the
            entry.
        old: the voting members before the change.
        new: the voting members after the change. A member can be in both sets,
            and their sizes can differ.

    Returns:
        True if the agreement is sufficient.

    Paper: section 6.
    Dissertation: section 4.3.
    """
    raise NotImplementedError


def entries_after_snapshot(
    log: list[int],
    snapshot_index: int,
    snapshot_term: int,
) -> list[int]:
    """10. Snapshots: decide which entries a member keeps after a new snapshot.

    A snapshot replaces the committed entries up to `snapshot_index`. The
    member may have written it itself, while more entries arrived. Or the
    leader may have sent it. In that case the member's log may end before
    `snapshot_index`, or may hold entries of a deposed leader.

    Args:
        log: the member's log, from the placeholder on, as if it had never
            discarded anything.
        snapshot_index: the index of the last entry that the snapshot replaces.
        snapshot_term: the term of that entry.

    Returns:
        The terms of the entries to keep, from index `snapshot_index + 1` on,
        without a placeholder. An empty list discards the whole log.

    Paper: section 7, and figure 13.
    Dissertation: section 5.1.
    """
    raise NotImplementedError


def resets_timer(
    request: str,
    current_term: int,
    message_term: int,
    accepted: bool,
) -> bool:
    """11. Resetting the timer: decide whether a request delays an election.

    A member campaigns when its election timer expires. If it resets the timer
    too rarely, it deposes leaders that are healthy, or that have just been
    elected. If it resets the timer too often, members that cannot lead keep
    the others from campaigning.

    Args:
        request: "AppendEntries" or "RequestVote".
        current_term: the receiver's term before the request arrived.
        message_term: the term in the request.
        accepted: whether the member has stored the entries, or has granted its
            vote. It rejects every request of an earlier term, and also entries
            that fail the consistency check.

    Returns:
        True to reset the timer.

    Paper: section 5.2, and "Followers" in figure 2.
    Dissertation: section 3.4.
    """
    raise NotImplementedError


def clears_vote(role: str, current_term: int, new_term: int) -> bool:
    """12. Clearing the vote: decide whether a member forgets its vote.

    This is called whenever a member becomes a follower, or starts to follow a
    leader. It may have seen a later term, lost an election, heard from the
    winner, or stepped down as the leader. Requests for its vote may still be
    under way.

    Args:
        role: the member's role so far: "follower", "candidate" or "leader".
        current_term: the member's term so far.
        new_term: its term from now on, which is the same or a later one.

    Returns:
        True to set `voted_for` to None.

    Paper: sections 5.1 and 5.2, and "State" in figure 2.
    Dissertation: section 3.4.
    """
    raise NotImplementedError


def follower_commit_index(
    log: list[int],
    prev_index: int,
    entries: list[int],
    leader_commit: int,
) -> int:
    """13. A follower's commit: decide how much of its log it may apply.

    The follower has accepted an AppendEntries request, and has repaired its
    log. The request need not hold all the entries that the follower lacks, and
    the log may still end with entries of a deposed leader.

    Args:
        log: the follower's log, after the repair.
        prev_index: the index of the entry that precedes the new ones.
        entries: the terms of the entries in the request. Empty in a heartbeat.
        leader_commit: the leader's commit index, from the request.

    Returns:
        The index up to which the request shows that the follower's log is
        committed. If the follower's commit index is higher already, it stays.

    Paper: section 5.3, and "AppendEntries RPC" in figure 2.
    Dissertation: section 3.5.
    """
    raise NotImplementedError


def progress_after_reply(
    log: list[int],
    match_index: int,
    next_index: int,
    prev_index: int,
    entries: list[int],
    success: bool,
) -> tuple[int, int]:
    """14. Handling a reply: update what a leader knows about a follower.

    A follower has replied to an AppendEntries request of the current term. The
    reply may be stale: since the request, the leader may have appended more
    entries, sent further requests, and handled the replies to those. As figure
    2 says, `match_index` must never decrease.

    Args:
        log: the leader's log now.
        match_index: the last index up to which the follower is known to have
            stored the leader's log, or 0.
        next_index: the index of the next entry to send to the follower.
        prev_index: the index of the entry that preceded those in the request.
        entries: the terms of the entries in the request. Empty in a heartbeat.
        success: whether the request passed the consistency check.

    Returns:
        The new `match_index` and the new `next_index`, as a tuple.

    Paper: section 5.3, and "State" and "Leaders" in figure 2.
    Dissertation: section 3.5.
    """
    raise NotImplementedError
