"""Bad histories of a key-value store, written by hand: each shows one thing that must never happen."""

from typing import Any

import pytest

from oarlock.linearizability import KV, KV_WHOLE, Model, Operation, Verdict, check
from tests.linearizability.histories import did, kv

A = kv("a", 2, 2, 1)
PUT_A = did(1, (0, 1), "put", "a", result={"revision": 2})

BAD: dict[str, list[Operation]] = {
    "a stale read": [
        PUT_A,
        did(1, (2, 3), "put", "b", result={"revision": 3}),
        did(2, (4, 5), "get", result={"revision": 3, "kv": A}),
    ],
    "a stale read that reports its old revision": [
        PUT_A,
        did(1, (2, 3), "put", "b", result={"revision": 3}),
        did(2, (4, 5), "get", result={"revision": 2, "kv": A}),
    ],
    "an acknowledged write is lost": [
        PUT_A,
        did(2, (2, 3), "get", result={"revision": 1, "kv": None}),
    ],
    "a lost update: two swaps from the same revision": [
        PUT_A,
        did(1, (2, 4), "cas", "mod_revision", 2, "b", result={"revision": 3, "succeeded": True}),
        did(2, (2, 4), "cas", "mod_revision", 2, "c", result={"revision": 4, "succeeded": True}),
    ],
    "a swap that should have succeeded": [
        PUT_A,
        did(1, (2, 3), "cas", "value", "a", "b", result={"revision": 2, "succeeded": False}),
    ],
    "one revision for two writes of two keys": [
        did(1, (0, 3), "put", "a", result={"revision": 2}),
        did(2, (0, 3), "put", "b", result={"revision": 2}, key="j"),
    ],
    "a revision that goes back, on another key": [
        did(1, (0, 1), "put", "a", result={"revision": 9}),
        did(2, (2, 3), "put", "b", result={"revision": 8}, key="j"),
    ],
    "a read of one key is older than an earlier read of another": [
        did(1, (0, 1), "get", result={"revision": 9, "kv": None}),
        did(2, (2, 3), "get", result={"revision": 8, "kv": None}, key="j"),
    ],
    "a delete that found nothing, but reports a previous value": [
        did(1, (0, 3), "put", "a", result={"revision": 2}),
        did(2, (0, 3), "delete", result={"revision": 1, "deleted": 0, "prev": A}),
    ],
    "a deleted value comes back": [
        PUT_A,
        did(1, (2, 3), "delete", result={"revision": 3, "deleted": 1}),
        did(2, (4, 5), "get", result={"revision": 3, "kv": None}),
        did(2, (6, 7), "get", result={"revision": 3, "kv": A}),
    ],
    "an unanswered put is applied twice": [
        did(1, (0, None), "put", "a"),
        did(2, (2, 3), "get", result={"revision": 2, "kv": A}),
        did(2, (4, 5), "get", result={"revision": 3, "kv": kv("a", 2, 3, 2)}),
    ],
    "an unanswered put overwrites a value written after it was seen": [
        did(1, (0, None), "put", "a"),
        did(2, (2, 3), "get", result={"revision": 2, "kv": A}),
        did(2, (4, 5), "put", "b", result={"revision": 3}),
        did(2, (6, 7), "get", result={"revision": 4, "kv": kv("a", 2, 4, 3)}),
    ],
    "a read from the future": [
        did(2, (0, 1), "get", result={"revision": 2, "kv": A}),
        did(1, (2, 3), "put", "a", result={"revision": 2}),
    ],
    "a version that was incremented twice": [
        PUT_A,
        did(1, (2, 3), "put", "b", result={"revision": 3}),
        did(2, (4, 5), "get", result={"revision": 3, "kv": kv("b", 2, 3, 3)}),
    ],
    "a create revision that belongs to another write": [
        PUT_A,
        did(1, (2, 3), "put", "b", result={"revision": 3}),
        did(2, (4, 5), "get", result={"revision": 3, "kv": kv("b", 3, 3, 2)}),
    ],
    "a create revision above that of the second write": [
        did(1, (0, None), "put", "a"),
        did(2, (1, 2), "put", "b", result={"revision": 5}),
        did(2, (3, 4), "put", "c", result={"revision": 9}),
        did(2, (5, 6), "get", result={"revision": 9, "kv": kv("c", 6, 9, 3)}),
    ],
    "prev of a put is not the previous value": [
        PUT_A,
        did(1, (2, 3), "put", "b", result={"revision": 3, "prev": None}),
    ],
    "a delete that finds nothing": [
        PUT_A,
        did(1, (2, 3), "delete", result={"revision": 2, "deleted": 0}),
    ],
}


@pytest.mark.parametrize("model", [KV, KV_WHOLE], ids=["each key", "whole"])
@pytest.mark.parametrize("name", BAD)
def test_a_bad_history_is_a_violation(name: str, model: Model[Any]) -> None:
    assert check(BAD[name], model).verdict is Verdict.VIOLATION


GOOD: dict[str, list[Operation]] = {
    "an unanswered put that was never seen counts in the version": [
        PUT_A,
        did(1, (2, None), "put", "b"),
        did(2, (4, 5), "put", "c", result={"revision": 4}),
        did(2, (6, 7), "get", result={"revision": 4, "kv": kv("c", 2, 4, 3)}),
    ],
    "an unanswered put that was never seen created the key": [
        did(1, (0, None), "put", "b"),
        did(2, (4, 5), "put", "c", result={"revision": 3}),
        did(2, (6, 7), "get", result={"revision": 3, "kv": kv("c", 2, 3, 2)}),
    ],
    "an unanswered put takes effect long after its call": [
        did(1, (0, None), "put", "a"),
        did(2, (2, 3), "get", result={"revision": 1, "kv": None}),
        did(2, (8, 9), "get", result={"revision": 2, "kv": A}),
    ],
    "an unanswered delete lets a put create again": [
        PUT_A,
        did(1, (2, None), "delete"),
        did(2, (4, 5), "put", "c", result={"revision": 4}),
        did(2, (6, 7), "get", result={"revision": 4, "kv": kv("c", 4, 4, 1)}),
    ],
    "an unanswered swap is seen by the swap that it makes fail": [
        PUT_A,
        did(1, (2, None), "cas", "mod_revision", 2, "b"),
        did(2, (3, 4), "cas", "mod_revision", 2, "c", result={"revision": 3, "succeeded": False}),
    ],
    "an operation that returns when another is called may come after it": [
        PUT_A,
        did(2, (1, 2), "get", result={"revision": 2, "kv": A}),
        did(3, (0, 0.5), "get", result={"revision": 1, "kv": None}),
    ],
}


@pytest.mark.parametrize("model", [KV, KV_WHOLE], ids=["each key", "whole"])
@pytest.mark.parametrize("name", GOOD)
def test_an_unusual_but_valid_history_is_linearizable(name: str, model: Model[Any]) -> None:
    result = check(GOOD[name], model)
    assert result.verdict is Verdict.LINEARIZABLE, result.explain()


def test_unanswered_writes_cannot_take_the_revisions_of_other_writes() -> None:
    history = [
        PUT_A,
        did(1, (2, None), "delete"),
        did(2, (4, 5), "put", "c", result={"revision": 3}),
        did(2, (6, 7), "get", result={"revision": 3, "kv": kv("c", 3, 3, 1)}),
    ]
    assert check(history, KV).verdict is Verdict.VIOLATION


def test_unrecorded_clients_may_write_to_other_keys() -> None:
    history = [
        did(1, (0, 1), "put", "a", result={"revision": 20}),
        did(1, (2, 3), "get", result={"revision": 40, "kv": kv("a", 20, 20, 1)}),
    ]
    assert check(history, KV).passed
    assert not check(history, KV_WHOLE).passed


def test_the_whole_store_model_finds_what_separate_keys_may_miss() -> None:
    """Two unanswered puts, one free revision: it cannot have created both keys."""
    history = [
        did(1, (0, None), "put", "a"),
        did(2, (0, None), "put", "b", key="j"),
        did(3, (1, 2), "put", "c", result={"revision": 3}),
        did(3, (3, 4), "put", "d", result={"revision": 4}, key="j"),
        did(3, (5, 6), "delete", result={"revision": 5, "deleted": 1, "prev": kv("c", 2, 3, 2)}),
        did(3, (7, 8), "delete", result={"revision": 6, "deleted": 1, "prev": kv("d", 2, 4, 2)}, key="j"),
    ]
    assert check(history, KV_WHOLE).verdict is Verdict.VIOLATION


def test_a_conflict_across_keys_names_both_operations() -> None:
    result = check(BAD["a revision that goes back, on another key"], KV)
    (broken,) = [part for part in result.partitions if part.verdict is Verdict.VIOLATION]
    assert [operation.key for operation in broken.operations] == ["k", "j"]
    assert "revision 9 had been answered" in result.explain()
