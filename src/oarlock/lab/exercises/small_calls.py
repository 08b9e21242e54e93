"""All small arguments that each exercise's docstring allows.

No set of runs reaches every case. The lab's network, for example, never duplicates a request for a vote.
These calls reveal a function that departs from the paper only where the runs do not look.
"""

from __future__ import annotations

from collections.abc import Iterable
from itertools import combinations, combinations_with_replacement, product
from typing import Any

_TERMS = (1, 2, 3)
_LOGS = [[0, *terms] for length in range(4) for terms in combinations_with_replacement(_TERMS, length)]


def small_calls(name: str) -> Iterable[tuple[Any, ...]]:
    """Return the arguments of each call. An exercise with many right answers has none."""
    # A follower's log and a leader's. Those that violate log matching cannot occur.
    pairs = [(own, other) for own, other in product(_LOGS, _LOGS) if _can_coexist(own, other)]
    match name:
        case "handle_term":
            return product(range(4), range(1, 4))
        case "grant_vote":
            return product((None, 1, 2, 3), (1, 2, 3), (True, False))
        case "is_up_to_date":
            return [(one[-1], len(one) - 1, other[-1], len(other) - 1) for one, other in pairs]
        case "majority":
            return product(range(1, 10))
        case "log_matches":
            return [(own, len(other) - 1, other[-1]) for own, other in pairs]
        case "repair_log":
            return [
                (own, index, other[index + 1 :])
                for own, other in pairs
                for index in range(len(other))
                if own[: index + 1] == other[: index + 1]
            ]
        case "new_commit_index":
            return [
                (log, log[-1], committed, list(matches))
                for log in ([0, 1, 1, 2], [0, 1, 2, 2])
                for committed, size in product(range(3), range(1, 5))
                for matches in product(range(4), repeat=size)
            ]
        case "joint_quorum":
            return [
                ({*agreeing}, old, new)
                for old, new in (({1, 2, 3}, {3, 4, 5}), ({1, 2, 3, 4}, {4, 5}), ({1}, {1, 2, 3, 4}))
                for size in range(6)
                for agreeing in combinations(sorted(old | new), size)
            ]
        case "entries_after_snapshot":
            return [(own, len(other) - 1, other[-1]) for own, other in pairs if len(other) > 1]
        case _:
            return ()


def _can_coexist(one: list[int], other: list[int]) -> bool:
    shared = range(min(len(one), len(other)))
    return all(one[:index] == other[:index] for index in shared if one[index] == other[index])
