"""All small arguments that each exercise's docstring allows, with the simplest first.

No set of runs reaches every case. The lab's network, for example, never duplicates a request for a vote.
These calls reveal an unsafe or slow result even where the runs do not look. A few larger calls come last, for
rules that only go a limited number of steps at a time.
"""

from collections.abc import Callable, Iterable, Iterator
from functools import cache
from itertools import combinations, combinations_with_replacement, product
from typing import Any

Calls = Iterable[tuple[Any, ...]]
Log = list[int]

_BOOLS = (True, False)
_MEMBERS = (1, 2, 3)
_TERMS = (1, 2, 3, 4)
_LATE_TERM = 1000
_LONG_LOG = [0, 1, *[2] * 54]
"""Short enough for a verdict to show all of it."""
_LAST = len(_LONG_LOG) - 1
_CHANCES = (0.0, 0.001, *(step / 20 for step in range(1, 20)), 0.999)
_MINIMUMS = (1.0, 0.15, 0.4, 5.0)


def _logs(entries_max: int, terms: tuple[int, ...]) -> list[Log]:
    sizes = range(entries_max + 1)
    return [[0, *entries] for size in sizes for entries in combinations_with_replacement(terms, size)]


@cache
def _pairs() -> list[tuple[Log, Log]]:
    """Return all pairs of short logs that two members of one cluster can have."""
    logs = _logs(4, (1, 2, 3))
    return [(own, other) for own, other in product(logs, logs) if _can_coexist(own, other)]


def _can_coexist(one: Log, other: Log) -> bool:
    """Whether the entries of each term follow the same entries in both logs, as in their leader's log."""
    return all(one[: one.index(term)] == other[: other.index(term)] for term in one if term in other)


def _ends() -> Calls:
    ends = [(0, 0), *product(_TERMS, range(1, 5)), (2, 5000), (_LATE_TERM, 2)]
    return [(*candidate, *voter) for candidate, voter in product(ends, ends)]


def _logs_and_entries() -> Calls:
    """Return a log, with the index and term of an entry of another member's log."""
    distinct = dict.fromkeys((tuple(own), len(other) - 1, other[-1]) for own, other in _pairs())
    long = [(_LONG_LOG, index, _LONG_LOG[index]) for index in (0, 2, _LAST)]
    return [*((list(log), index, term) for log, index, term in distinct), *long]


def _accepted_requests() -> Calls:
    return [
        (own, index, other[index + 1 :])
        for own, other in (*_pairs(), ([0, 1], _LONG_LOG))
        for index in range(len(other))
        if own[: index + 1] == other[: index + 1]
    ]


def _stored_requests() -> Calls:
    for log in _logs(4, (1, 2)):
        for prev_index, last_new in combinations_with_replacement(range(len(log)), 2):
            for leader_commit in range(7):
                yield log, prev_index, log[prev_index + 1 : last_new + 1], leader_commit
    yield _LONG_LOG, 1, _LONG_LOG[2:], _LAST


def _match_indexes(last_index: int) -> Iterator[list[int]]:
    """Yield the match indexes of up to three members in every order, and of up to six in one order."""
    indexes = range(last_index + 1)
    for size in (1, 2, 3):
        yield from map(list, product(indexes, repeat=size))
    for size in (4, 5, 6):
        for ordered in combinations_with_replacement(indexes, size):
            yield [*ordered[1::2], *ordered[::2]]


def _leaders() -> Calls:
    for log in _logs(3, (1, 2))[1:]:
        for term, commit_index in product((log[-1], log[-1] + 1), range(len(log))):
            for matches in _match_indexes(len(log) - 1):
                yield log, term, commit_index, matches
    for stored in (2, _LAST):
        yield _LONG_LOG, 2, 1, [_LAST, 0, stored]
        yield _LONG_LOG, 2, 1, [_LAST, 0, stored, 1, stored, 0, stored]


def _joint_configurations() -> Calls:
    for size in range(2, 7):
        members = range(1, size + 1)
        for last_old, first_new in product(members, members):
            old, new = {*members[:last_old]}, {*members[first_new - 1 :]}
            if first_new > last_old + 1 or old == new:
                continue
            for count in range(size + 1):
                yield from (({*agreeing}, old, new) for agreeing in combinations(members, count))


def _requests() -> Calls:
    for request, current, term, accepted in product(("AppendEntries", "RequestVote"), _TERMS, _TERMS, _BOOLS):
        if term >= current or not accepted:
            yield request, current, term, accepted


def _replies() -> Calls:
    for log in ([0, 1], [0, 1, 2], [0, 1, 1, 2], [0, 1, 2, 2, 3]):
        for match_index, next_index in combinations(range(len(log) + 1), 2):
            for prev_index, last_sent in combinations_with_replacement(range(len(log)), 2):
                entries = log[prev_index + 1 : last_sent + 1]
                yield log, match_index, next_index, prev_index, entries, True
                if prev_index > 0:  # every log matches at the placeholder
                    yield log, match_index, next_index, prev_index, entries, False
    yield _LONG_LOG, 1, 2, 1, _LONG_LOG[2:], True
    for prev_index, success in product((18, 19), _BOOLS):
        yield [0, 1, *[2] * 15, 3, 3, 4], 17, 20, prev_index, [], success


SMALL_CALLS: dict[str, Callable[[], Calls]] = {
    "handle_term": lambda: product((0, *_TERMS, _LATE_TERM), (*_TERMS, _LATE_TERM)),
    "election_timeout": lambda: product(_MINIMUMS, _CHANCES),
    "grant_vote": lambda: product((None, *_MEMBERS), _MEMBERS, _BOOLS),
    "is_up_to_date": _ends,
    "majority": lambda: product(range(1, 16)),
    "log_matches": _logs_and_entries,
    "repair_log": _accepted_requests,
    "new_commit_index": _leaders,
    "joint_quorum": _joint_configurations,
    "entries_after_snapshot": lambda: [call for call in _logs_and_entries() if call[1] > 0],
    "resets_timer": _requests,
    "clears_vote": lambda: [
        (role, *terms)
        for role in ("follower", "candidate", "leader")
        for terms in combinations_with_replacement((*_TERMS, _LATE_TERM), 2)
    ],
    "follower_commit_index": _stored_requests,
    "progress_after_reply": _replies,
}
"""For each exercise, a function that returns the arguments of each call."""
