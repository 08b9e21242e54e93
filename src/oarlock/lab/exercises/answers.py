"""The core's rules in the form of the exercises. Do not read on if you want to solve them.

A verdict comes from `safe_results` and from the properties of a run, so other answers pass too. These serve
to find the call that decided a failure. The tests check that the core behaves exactly the same with them as
without, except that `progress_after_reply` backtracks by single entries, as the paper does.
"""


def handle_term(current_term: int, message_term: int) -> str:
    if message_term > current_term:
        return "adopt"
    return "reject" if message_term < current_term else "process"


def election_timeout(minimum: float, chance: float) -> float:
    return minimum * (1 + chance)


def grant_vote(voted_for: int | None, candidate: int, up_to_date: bool) -> bool:
    return voted_for in (None, candidate) and up_to_date


def is_up_to_date(candidate_term: int, candidate_index: int, voter_term: int, voter_index: int) -> bool:
    return (candidate_term, candidate_index) >= (voter_term, voter_index)


def majority(size: int) -> int:
    return size // 2 + 1


def log_matches(log: list[int], prev_index: int, prev_term: int) -> bool:
    return prev_index < len(log) and log[prev_index] == prev_term


def repair_log(log: list[int], prev_index: int, entries: list[int]) -> list[int]:
    first = prev_index + 1
    if log[first : first + len(entries)] == entries:
        return log
    return log[:first] + entries


def new_commit_index(log: list[int], current_term: int, commit_index: int, match_indexes: list[int]) -> int:
    index = sorted(match_indexes, reverse=True)[majority(len(match_indexes)) - 1]
    return index if index > commit_index and log[index] == current_term else commit_index


def joint_quorum(agreeing: set[int], old: set[int], new: set[int]) -> bool:
    return all(len(agreeing & voters) >= majority(len(voters)) for voters in (old, new))


def entries_after_snapshot(log: list[int], snapshot_index: int, snapshot_term: int) -> list[int]:
    return log[snapshot_index + 1 :] if log_matches(log, snapshot_index, snapshot_term) else []


def resets_timer(request: str, current_term: int, message_term: int, accepted: bool) -> bool:
    return message_term >= current_term if request == "AppendEntries" else accepted


def clears_vote(role: str, current_term: int, new_term: int) -> bool:
    return new_term > current_term


def follower_commit_index(log: list[int], prev_index: int, entries: list[int], leader_commit: int) -> int:
    return min(leader_commit, prev_index + len(entries))


def progress_after_reply(
    log: list[int], match_index: int, next_index: int, prev_index: int, entries: list[int], success: bool
) -> tuple[int, int]:
    if success:
        match_index = max(match_index, prev_index + len(entries))
        return match_index, max(next_index, match_index + 1)
    return match_index, prev_index if match_index < prev_index < next_index else next_index
