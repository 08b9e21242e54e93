"""Verdicts on hand-written histories of registers, and on large ones within a bounded number of steps."""

from collections.abc import Sequence
from typing import Any

import msgspec
import pytest

from oarlock.linearizability import (
    KV,
    MODELS,
    REGISTER,
    UNKNOWN,
    HistoryError,
    Model,
    Operation,
    Verdict,
    check,
)
from tests.linearizability.histories import did, long_history

BAD: dict[str, list[Operation]] = {
    "a stale read": [
        did(1, (0, 1), "write", "a"),
        did(1, (2, 3), "write", "b"),
        did(2, (4, 5), "read", result="a"),
    ],
    "two readers disagree on the order of two writes": [
        did(1, (0, 9), "write", "a"),
        did(2, (0, 9), "write", "b"),
        did(3, (1, 2), "read", result="a"),
        did(3, (3, 4), "read", result="b"),
        did(4, (5, 6), "read", result="a"),
    ],
    "a lost update": [
        did(1, (0, 1), "write", 1),
        did(1, (2, 5), "cas", 1, 2, result=True),
        did(2, (2, 5), "cas", 1, 3, result=True),
    ],
    "a value that was never written": [did(1, (0, 1), "read", result="ghost")],
    "a write that failed becomes visible later": [
        did(1, (0, 1), "write", "a"),
        did(2, (2, 3), "cas", "b", "c", result=False),
        did(2, (4, 5), "read", result="c"),
    ],
    "an unanswered write takes effect twice": [
        did(1, (0, None), "write", "a"),
        did(2, (1, 2), "read", result="a"),
        did(2, (3, 4), "write", "b"),
        did(2, (5, 6), "read", result="b"),
        did(2, (7, 8), "read", result="a"),
    ],
    "true is not equal to one": [did(1, (0, 1), "write", 1), did(1, (2, 3), "read", result=True)],
}


@pytest.mark.parametrize("simplify", [True, False])
@pytest.mark.parametrize("name", BAD)
def test_a_bad_history_is_a_violation(name: str, simplify: bool) -> None:
    assert check(BAD[name], REGISTER, simplify=simplify).verdict is Verdict.VIOLATION


def test_a_violation_names_the_operation_that_does_not_fit_and_the_state() -> None:
    result = check(BAD["a stale read"], REGISTER)
    (partition,) = result.partitions
    assert partition.order == [0, 1]
    assert partition.blocked == 2
    assert partition.left_out == [2]
    assert partition.dead_ends[0].states == ['"a"', '"b"']
    assert result.explain() == (
        "violation, key k: 2 of 3 operations can be put in order, "
        'then 2: read k → "a" (called 4, answered 5) fits nowhere; the state is "b"'
    )


def test_a_write_that_changes_nothing_now_may_be_needed_later() -> None:
    """At the front it changes nothing, because the register is "a" already, but it is needed at the end."""
    history = [
        did(1, (0, 1), "write", "a"),
        did(2, (2, 9), "write", "a"),
        did(3, (3, 4), "write", "b"),
        did(1, (5, 6), "read", result="b"),
        did(1, (10, 11), "read", result="a"),
    ]
    assert check(history, REGISTER).passed


@pytest.mark.slow
@pytest.mark.parametrize("model", ["kv", "register"])
@pytest.mark.parametrize("unanswered", [0.05, 0.3])
def test_ten_thousand_operations_take_few_steps(model: str, unanswered: float) -> None:
    history = long_history(1, operations=10_000, clients=20, keys=20, unanswered=unanswered, model=model)
    result = check(history, MODELS[model])
    assert result.verdict is Verdict.LINEARIZABLE
    assert result.steps < 60_000
    for index in range(len(history) - 1, 0, -1):
        if history[index].op in ("read", "get") and history[index].returned is not None:
            break
    value: Any = "never" if model == "register" else {"revision": 5, "kv": None}
    history[index] = msgspec.structs.replace(history[index], result=value)
    result = check(history, MODELS[model])
    assert result.verdict is Verdict.VIOLATION
    assert result.steps < 120_000


@pytest.mark.slow
def test_one_hot_key_with_revisions_takes_few_steps() -> None:
    history = long_history(2, operations=3_000, clients=50, keys=1, unanswered=0.1, model="kv")
    result = check(history, KV)
    assert result.passed
    assert result.steps < 20_000


HARD = [did(n, (0, 100), "write", n) for n in range(40)] + [
    did("refused", (0, 100), "cas", "never", "again", result=False),
    did("reader", (200, 201), "read", result=1),
    did("reader", (202, 203), "read", result=2),
]


def test_a_history_is_undecided_and_not_passed_when_the_budget_is_used_up() -> None:
    result = check(HARD, REGISTER, steps_max=20_000)
    assert result.verdict is Verdict.UNDECIDED
    assert not result.passed
    assert 20_000 <= result.steps < 25_000
    assert "undecided after" in result.explain()


def test_memory_is_bounded() -> None:
    result = check(HARD, REGISTER, points_max=3_000)
    assert result.verdict is Verdict.UNDECIDED
    assert result.steps < 200_000


def test_the_check_ends_when_stop_returns_true() -> None:
    asked = []
    result = check(HARD, REGISTER, stop=lambda: asked.append(0) is None and len(asked) > 3)
    assert result.verdict is Verdict.UNDECIDED
    assert len(asked) == 4


def test_a_violation_on_an_easy_key_is_found_despite_a_hard_key() -> None:
    bad = [msgspec.structs.replace(one, key="z") for one in BAD["a stale read"]]
    bad = [msgspec.structs.replace(one, client=f"z{one.client}") for one in bad]
    result = check([*HARD, *bad], REGISTER, steps_max=20_000)
    assert result.verdict is Verdict.VIOLATION
    assert [part.verdict for part in result.partitions] == [Verdict.VIOLATION, Verdict.UNDECIDED]


def test_an_empty_history_is_linearizable() -> None:
    assert check([], REGISTER).passed


def test_an_operation_that_is_unknown_to_the_model_is_named() -> None:
    with pytest.raises(
        HistoryError, match=r"^operation 2: jump: a register has the operations read, write and cas"
    ) as caught:
        check([did(1, (0, 1), "read"), did(1, (2, 3), "jump")], REGISTER)
    assert caught.value.line == 2


class Counter(Model[int]):
    """The example from `oarlock.linearizability.model`."""

    def init(self) -> int:
        return 0

    def step(self, state: int, op: str, args: Sequence[Any], result: Any) -> int | None:
        if op == "add":
            return state + int(args[0])
        return state if result in (UNKNOWN, state) else None


def test_a_custom_model_needs_two_methods() -> None:
    adds = [did(1, (0, 1), "add", 2), did(2, (0, None), "add", 5)]
    for total, good in ((2, True), (7, True), (5, False), (12, False)):
        read = did(3, (2, 3), "get", result=total)
        assert check([*adds, read], Counter()).passed == good


def test_long_running_operations_do_not_slow_down_a_sequence_of_reads() -> None:
    # The check must not take long before it first calls `stop`: the initial state already allows all these
    # reads.
    open_ones = [did(c, (0, 1e6), "read", result=f"v{c}") for c in range(1, 101)]
    reads = [did(0, (n, n + 0.5), "read") for n in range(1, 2_001)]
    assert check([*open_ones, *reads], REGISTER, stop=lambda: True).steps < 10_000


def test_equal_unanswered_operations_are_tried_once() -> None:
    """Sixty such operations have 2^60 subsets, but only 61 that differ."""
    adds = [did(n, (0, None), "add", 1) for n in range(60)]
    result = check([*adds, did("reader", (1, 2), "get", result=61)], Counter())
    assert result.verdict is Verdict.VIOLATION
    assert result.steps < 1_000


def test_a_state_is_tried_again_if_other_unanswered_operations_are_left() -> None:
    """Two ones add up to two as a two does, but then no one is left to get to three."""
    ones = [did(n, (0, None), "add", 1) for n in range(2)]
    history = [
        *ones,
        did("two", (0.5, None), "add", 2),
        did("reader", (1, 2), "get", result=2),
        did("reader", (3, 4), "get", result=3),
    ]
    assert check(history, Counter()).passed
