"""The checker agrees with a search of every order on ten thousand small histories."""

import random

import pytest

from oarlock.linearizability import KV, KV_WHOLE, MODELS, Verdict, check
from tests.linearizability import brute

pytestmark = pytest.mark.slow


@pytest.mark.parametrize(("kind", "keys"), [("register", 1), ("register", 2), ("lock", 1), ("kv", 1)])
def test_the_checker_agrees_with_a_search_of_every_order(kind: str, keys: int) -> None:
    chance = random.Random(f"{kind} {keys}")
    model = KV_WHOLE if kind == "kv" else MODELS[kind]
    counts = {(good, unknown): 0 for good in (True, False) for unknown in (True, False)}
    for number in range(2_000):
        operations = brute.history(kind, chance, keys=keys)
        good = brute.explained(operations, brute.APPLY[kind])
        verdict = check(operations, model).verdict
        assert verdict is (Verdict.LINEARIZABLE if good else Verdict.VIOLATION), (number, operations)
        counts[good, any(operation.returned is None for operation in operations)] += 1
    assert min(counts.values()) > 100, counts


@pytest.mark.slow
def test_judging_keys_separately_agrees_with_the_whole_store_if_all_was_answered() -> None:
    chance = random.Random("answered")
    counts = [0, 0]
    for number in range(1_000):
        operations = brute.history("kv", chance, keys=2, unanswered=0)
        # Revisions of omitted writes count as those of other clients' writes to keys outside the history.
        good = brute.explained(operations, brute.kv)
        if not good and check(operations, KV).passed:
            assert _has_a_gap(operations), (number, operations)
            continue
        assert check(operations, KV).passed == good, (number, operations)
        counts[good] += 1
    assert min(counts) > 100, counts


@pytest.mark.slow
def test_judging_keys_separately_raises_no_false_alarm() -> None:
    chance = random.Random("unanswered")
    good = caught = missed = 0
    for number in range(1_500):
        operations = brute.history("kv", chance, keys=2, unanswered=0.3)
        passed = check(operations, KV).passed
        if brute.explained(operations, brute.kv):
            assert passed, (number, operations)
            good += 1
        elif passed:
            missed += 1
        else:
            caught += 1
    assert good > 300
    assert caught > 3 * missed, (caught, missed)


def _has_a_gap(operations: list[brute.Operation]) -> bool:
    revisions = {operation.result["revision"] for operation in operations}
    written = {
        operation.result["revision"]
        for operation in operations
        if operation.op == "put" or operation.result.get("deleted") or operation.result.get("succeeded")
    }
    return any(revision not in written for revision in range(2, max(revisions) + 1))


@pytest.mark.parametrize("kind", ["register", "kv"])
def test_simplifying_a_history_does_not_change_the_verdict(kind: str) -> None:
    chance = random.Random(f"simplify {kind}")
    counts = [0, 0]
    for number in range(1_500):
        operations = brute.history(kind, chance, unanswered=0.5)
        with_it = check(operations, MODELS[kind]).passed
        assert with_it == check(operations, MODELS[kind], simplify=False).passed, (number, operations)
        counts[with_it] += 1
    assert min(counts) > 150, counts
