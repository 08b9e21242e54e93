"""A lock has one owner at a time, and its tokens grow."""

import pytest

from oarlock.linearizability import LOCK, Operation, check
from tests.linearizability.histories import did

BAD: dict[str, list[Operation]] = {
    "split brain: two owners": [
        did(1, (0, 1), "acquire", "a", result=1),
        did(2, (2, 3), "acquire", "b", result=2),
    ],
    "split brain without tokens": [
        did(1, (0, 4), "acquire", "a", result=True),
        did(2, (0, 4), "acquire", "b", result=True),
    ],
    "a token that does not grow": [
        did(1, (0, 1), "acquire", "a", result=5),
        did(1, (2, 3), "release", "a", result=True),
        did(2, (4, 5), "acquire", "b", result=5),
    ],
    "refused although the lock is free": [did(1, (0, 1), "acquire", "a", result=False)],
    "a successful release by an owner that does not hold the lock": [
        did(1, (0, 1), "acquire", "a", result=1),
        did(2, (2, 3), "release", "b", result=True),
    ],
    "a holder that has released the lock": [
        did(1, (0, 1), "acquire", "a", result=1),
        did(1, (2, 3), "release", "a", result=True),
        did(2, (4, 5), "holder", result="a"),
    ],
    "two tokens for one acquisition": [
        did(1, (0, 1), "acquire", "a", result=1),
        did(1, (2, 3), "acquire", "a", result=2),
    ],
}


@pytest.mark.parametrize("name", BAD)
def test_a_bad_history_is_a_violation(name: str) -> None:
    assert not check(BAD[name], LOCK).passed


GOOD: dict[str, list[Operation]] = {
    "a lock that may expire is released without an answer": [
        did(1, (0, 1), "acquire", "a", result=1),
        did("expiry", (0, None), "release", "a"),
        did(2, (4, 5), "acquire", "b", result=2),
    ],
    "an unanswered acquire keeps other owners out": [
        did(1, (0, None), "acquire", "a"),
        did(2, (4, 5), "acquire", "b", result=False),
        did(3, (6, 7), "acquire", "a", result=1),
    ],
    "an unanswered acquire and release use up a token": [
        did(1, (0, None), "acquire", "a"),
        did(2, (2, 3), "release", "a", result=True),
        did(2, (4, 5), "acquire", "b", result=2),
    ],
}


@pytest.mark.parametrize("name", GOOD)
def test_an_unusual_but_valid_history_is_linearizable(name: str) -> None:
    result = check(GOOD[name], LOCK)
    assert result.passed, result.explain()
