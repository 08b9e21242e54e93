"""Which results of each exercise are allowed. Do not read on if you want to solve them.

Each function takes a result and the arguments of the exercise with the same name, and raises `Unsafe` unless
the paper's argument for Raft's safety still holds with that result. Refusing and waiting are always safe, so
a result that withholds a decision which the arguments justify raises `Slow`. A few results are allowed
without being the paper's, such as refusing a repeated request for a vote.

Timers and `next_index` cannot endanger an entry, and the core's pre-vote and pipelining hide most mistakes
with them. The results that would disrupt a cluster without those extensions raise `Disruptive`.
"""

from collections.abc import Sequence

from oarlock.lab.exercises import answers

_TYPICAL_TIMEOUT_MAX = 5
"""The "few times `minimum`" of the exercise. Rare timeouts may be longer, because the earliest one counts."""
_MESSAGE_DELAY = 0.2
"""The share of `minimum` that the exercise allows a message to take."""
_OVERSHOOT_MAX = 10
"""How many entries that a follower is known to have a leader may send again."""


class Unsafe(Exception):
    """A result can lead to two leaders, or to the loss of a committed entry. The message says why."""

    kind = "unsafe"


class Disruptive(Unsafe):
    """A result can depose a healthy leader, or hold up elections or replication."""

    kind = "disruptive"


class Slow(Unsafe):
    """A result loses nothing, but makes the cluster wait although it could go on."""

    kind = "slow"


def handle_term(result: str, current_term: int, message_term: int) -> None:
    if message_term < current_term and result == "adopt":
        raise Unsafe("The member returns to an earlier term, in which it can vote a second time.")
    if message_term < current_term and result == "process":
        raise Unsafe("The message may come from a deposed leader, or be a vote in an earlier election.")
    if message_term > current_term and result == "process":
        raise Unsafe("The member acts for the later term, but still obeys the leader of its own term.")
    if message_term == current_term and result == "adopt":
        raise Disruptive("A leader or candidate steps down for a message of its own term, such as a reply.")
    if message_term >= current_term and result == "reject":
        raise Slow("The message is not stale. The sender has to do without this member's vote or copy.")


def election_timeout(result: float, minimum: float, chance: float) -> None:
    if result < minimum:
        raise Disruptive("The member campaigns while a healthy leader may still be silent.")
    if 0.1 <= chance <= 0.9 and result > _TYPICAL_TIMEOUT_MAX * minimum:
        raise Slow(
            f"Many timeouts are more than {_TYPICAL_TIMEOUT_MAX} times `minimum`, and the cluster serves "
            "nobody for that long when its leader fails."
        )


def election_timeouts(results: Sequence[float], minimum: float) -> None:
    """Check the results for many values of `chance` together."""
    if (spread := max(results) - min(results)) <= _MESSAGE_DELAY * minimum:
        raise Slow(
            f"Whatever `chance` is, the timeouts for this `minimum` differ by at most {spread:.3g} seconds. "
            f"A message may take {_MESSAGE_DELAY * minimum:.3g}, so the votes split again and again."
        )


def grant_vote(result: bool, voted_for: int | None, candidate: int, up_to_date: bool) -> None:
    if result and voted_for not in (None, candidate):
        raise Unsafe("The member votes for two candidates in one term, so both can win.")
    if result and not up_to_date:
        raise Unsafe("The candidate may lack a committed entry that the voter has.")
    if not result and voted_for is None and up_to_date:
        raise Slow("Nothing speaks against this candidate, and it may need this vote to win.")


def is_up_to_date(
    result: bool, candidate_term: int, candidate_index: int, voter_term: int, voter_index: int
) -> None:
    if result and (candidate_term, candidate_index) < (voter_term, voter_index):
        raise Unsafe("The voter's last entry may be committed, and the candidate does not have it.")
    if not result and answers.is_up_to_date(candidate_term, candidate_index, voter_term, voter_index):
        raise Slow("The candidate has every committed entry that the voter has, and may need this vote.")


def majority(result: int, size: int) -> None:
    if 2 * result <= size:
        raise Unsafe("Two groups of this size need not have a member in common, so both can decide.")
    if result > size:
        raise Disruptive("The cluster does not have that many members, so it can never decide.")
    if result > (needed := answers.majority(size)):
        raise Slow(f"The cluster stops while {needed} of its members are running, which would be enough.")


def log_matches(result: bool, log: list[int], prev_index: int, prev_term: int) -> None:
    if result and not answers.log_matches(log, prev_index, prev_term):
        raise Unsafe(f"The follower lacks the leader's entry {prev_index}, but will report that it has it.")
    if not result and answers.log_matches(log, prev_index, prev_term):
        raise Slow(f"The logs agree up to index {prev_index}, but the leader has to go back and try again.")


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
    committed = answers.new_commit_index(log, current_term, commit_index, match_indexes)
    if result < committed:
        raise Slow(
            f"A majority has stored entry {committed}, which is from the leader's term, but its client has "
            "to keep waiting. If writes keep arriving, the leader may never catch up."
        )
    # An entry that every member has stored is safe whatever its term (section 5.4.2).
    if result <= max(committed, min(match_indexes)):
        return
    if 2 * sum(match >= result for match in match_indexes) <= len(match_indexes):
        raise Unsafe(f"No majority has stored entry {result}, so a future leader may lack it.")
    raise Unsafe(f"Entry {result} is from an earlier term, so a future leader can still replace it.")


def joint_quorum(result: bool, agreeing: set[int], old: set[int], new: set[int]) -> None:
    for name, voters in (("old", old), ("new", new)):
        if result and 2 * len(agreeing & voters) <= len(voters):
            raise Unsafe(f"No majority of the {name} voters agrees, and some members count only those.")
    if not result and answers.joint_quorum(agreeing, old, new):
        raise Slow("Majorities of the old and of the new voters agree, and the others may be down.")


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
    if not result and new_term > current_term:
        raise Slow("The member keeps a vote of an earlier term, and so refuses candidates of the new one.")


def follower_commit_index(
    result: int, log: list[int], prev_index: int, entries: list[int], leader_commit: int
) -> None:
    if result > leader_commit:
        raise Unsafe(f"The leader has not committed entry {result}, so it can still be replaced.")
    if result > prev_index + len(entries):
        raise Unsafe(f"The request does not show that the follower has the leader's entry {result}.")
    if result < (committed := answers.follower_commit_index(log, prev_index, entries, leader_commit)):
        raise Slow(
            f"The request shows that the follower has entry {committed}, and that it is committed. But the "
            "follower does not apply it until another request arrives, if then."
        )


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
        raise Slow("The leader forgets copies that it has counted, so their commit is delayed.")
    if not 1 <= new_next <= len(log):
        raise Disruptive(f"The leader can only send from a `next_index` between 1 and {len(log)}.")
    if success and new_next > max(next_index, last_sent + 1):
        raise Slow(f"The leader skips entry {new_next - 1}, so the follower may reject the next request.")
    # Going back by a few entries, or to the start of a term, may overshoot the entries in question.
    known = min(match_index, prev_index, next_index)
    if new_next < known - _OVERSHOOT_MAX and log[new_next + 1] < log[known]:
        raise Slow(f"The leader sends entries {new_next} to {match_index} again, which the follower has.")
    if prev_index != next_index - 1:
        return  # the leader has moved on since this request, and may wait for the reply to a later one
    if success and new_next <= last_sent:
        raise Slow("The leader sends the same entries again and again.")
    if success and new_match < last_sent:
        raise Slow(
            f"The follower has stored entry {last_sent}, but its copy does not count towards a commit."
        )
    if not success and prev_index > match_index and new_next >= next_index:
        raise Disruptive("The leader never tries an earlier entry, so the follower rejects every request.")
