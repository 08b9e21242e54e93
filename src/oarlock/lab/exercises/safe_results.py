"""Which results of each exercise are safe. Do not read on if you want to solve them.

Each function takes a result and the arguments of the exercise with the same name, and raises `Unsafe` unless
the paper's argument for Raft's safety still holds with that result. Many results are safe without being the
paper's, such as a refused vote. If they keep the cluster from making progress, the scenarios find that.

Timers and `next_index` cannot endanger an entry, and the core's pre-vote and pipelining hide most mistakes
with them. The results that would disrupt a cluster without those extensions raise `Disruptive`.
"""

from __future__ import annotations

from oarlock.lab.exercises import answers


class Unsafe(Exception):
    """A result can lead to two leaders, or to the loss of a committed entry. The message says why."""

    kind = "unsafe"


class Disruptive(Unsafe):
    """A result can depose a healthy leader, or hold up elections or replication."""

    kind = "disruptive"


def handle_term(result: str, current_term: int, message_term: int) -> None:
    if message_term < current_term and result == "adopt":
        raise Unsafe("The member returns to an earlier term, in which it can vote a second time.")
    if message_term < current_term and result == "process":
        raise Unsafe("The message may come from a deposed leader, or be a vote in an earlier election.")
    if message_term > current_term and result == "process":
        raise Unsafe("The member acts for the later term, but still obeys the leader of its own term.")


def election_timeout(result: float, minimum: float, chance: float) -> None:
    if result < minimum:
        raise Disruptive("The member campaigns while a healthy leader may still be silent.")


def grant_vote(result: bool, voted_for: int | None, candidate: int, up_to_date: bool) -> None:
    if result and voted_for not in (None, candidate):
        raise Unsafe("The member votes for two candidates in one term, so both can win.")
    if result and not up_to_date:
        raise Unsafe("The candidate may lack a committed entry that the voter has.")


def is_up_to_date(
    result: bool, candidate_term: int, candidate_index: int, voter_term: int, voter_index: int
) -> None:
    if result and (candidate_term, candidate_index) < (voter_term, voter_index):
        raise Unsafe("The voter's last entry may be committed, and the candidate does not have it.")


def majority(result: int, size: int) -> None:
    if 2 * result <= size:
        raise Unsafe("Two groups of this size need not have a member in common, so both can decide.")
    if result > size:
        raise Disruptive("The cluster does not have that many members, so it can never decide.")


def log_matches(result: bool, log: list[int], prev_index: int, prev_term: int) -> None:
    if result and not answers.log_matches(log, prev_index, prev_term):
        raise Unsafe(f"The follower lacks the leader's entry {prev_index}, but will report that it has it.")


def repair_log(result: list[int], log: list[int], prev_index: int, entries: list[int]) -> None:
    leaders = log[: prev_index + 1] + entries
    if result[: len(leaders)] != leaders:
        raise Unsafe(f"The follower will report that its log begins with {leaders}, but it does not.")
    kept = log[len(leaders) :] if log[: len(leaders)] == leaders else []
    _check_rest(result[len(leaders) :], kept)


def new_commit_index(
    result: int, log: list[int], current_term: int, commit_index: int, match_indexes: list[int]
) -> None:
    if result < commit_index:
        raise Unsafe("The leader takes back a commit that clients may have been told of.")
    # An entry that every member has stored is safe whatever its term (section 5.4.2).
    if result <= max(
        answers.new_commit_index(log, current_term, commit_index, match_indexes), min(match_indexes)
    ):
        return
    if 2 * sum(match >= result for match in match_indexes) <= len(match_indexes):
        raise Unsafe(f"No majority has stored entry {result}, so a future leader may lack it.")
    raise Unsafe(f"Entry {result} is from an earlier term, so a future leader can still replace it.")


def joint_quorum(result: bool, agreeing: set[int], old: set[int], new: set[int]) -> None:
    for name, voters in (("old", old), ("new", new)):
        if result and 2 * len(agreeing & voters) <= len(voters):
            raise Unsafe(f"No majority of the {name} voters agrees, and some members count only those.")


def entries_after_snapshot(
    result: list[int], log: list[int], snapshot_index: int, snapshot_term: int
) -> None:
    _check_rest(result, answers.entries_after_snapshot(log, snapshot_index, snapshot_term))


def _check_rest(rest: list[int], required: list[int]) -> None:
    """Check the entries that a member keeps after those that it is known to share with the leader."""
    if rest[: len(required)] != required:
        raise Unsafe("The member deletes entries that it may have acknowledged, and that may be committed.")
    if rest != required:
        raise Unsafe("The log ends with entries that do not belong there, such as those of a deposed leader.")


def resets_timer(result: bool, request: str, current_term: int, message_term: int, accepted: bool) -> None:
    if result == answers.resets_timer(request, current_term, message_term, accepted):
        return
    if request == "RequestVote" and result:
        raise Disruptive("A candidate that cannot win can keep the members that could from campaigning.")
    if request == "RequestVote":
        raise Disruptive("The member may campaign right after its vote, and depose the leader that it chose.")
    if result:
        raise Disruptive("A deposed leader can keep the member from campaigning.")
    raise Disruptive("The member campaigns although its leader is alive and sends it requests.")


def clears_vote(result: bool, role: str, current_term: int, new_term: int) -> None:
    if result and new_term == current_term:
        raise Unsafe("The member can now vote a second time in the same term.")


def follower_commit_index(
    result: int, log: list[int], prev_index: int, entries: list[int], leader_commit: int
) -> None:
    if result > leader_commit:
        raise Unsafe(f"The leader has not committed entry {result}, so it can still be replaced.")
    if result > prev_index + len(entries):
        raise Unsafe(f"The request does not show that the follower has the leader's entry {result}.")


def progress_after_reply(
    result: tuple[int, int],
    log: list[int],
    match_index: int,
    next_index: int,
    prev_index: int,
    entries: list[int],
    success: bool,
) -> None:
    new_match, new_next = result
    last_sent = prev_index + len(entries)
    if new_match > max(match_index, last_sent if success else 0):
        raise Unsafe(f"No reply has shown that the follower has entry {new_match}, but it counts as a copy.")
    if new_match < match_index:
        raise Disruptive("The leader forgets copies that it has counted, so their commit is delayed.")
    if not 1 <= new_next <= len(log):
        raise Disruptive(f"The leader can only send from a `next_index` between 1 and {len(log)}.")
    if prev_index != next_index - 1:
        return  # the leader has moved on since this request, and may wait for the reply to a later one
    if success and new_next <= last_sent:
        raise Disruptive("The leader sends the same entries again and again.")
    if not success and prev_index > match_index and new_next >= next_index:
        raise Disruptive("The leader never tries an earlier entry, so the follower rejects every request.")
