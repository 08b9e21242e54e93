"""The explorer visits each state once, and finds a shortest counterexample."""

from collections.abc import Iterator

from tests.model.explorer import explore


class Counter:
    """Counts from 1 up to 20, by adding one or by doubling."""

    initial = 1

    def __init__(self, forbidden: int = 0) -> None:
        self._forbidden = forbidden

    def steps(self, state: int) -> Iterator[tuple[str, int]]:
        yield from (
            (step, after) for step, after in (("add", state + 1), ("double", 2 * state)) if after <= 20
        )

    def violation(self, state: int) -> str:
        return f"never {state}" if state == self._forbidden else ""


def test_a_safe_model_is_explored_completely() -> None:
    result = explore(Counter())
    assert (result.states, result.violation, result.complete) == (20, "", True)


def test_the_counterexample_is_a_shortest_one_and_is_printed() -> None:
    result = explore(Counter(forbidden=12))
    assert (result.last, result.trace) == (12, ("add", "add", "double", "double"))
    assert str(result).endswith("never 12\n   1. add\n   2. add\n   3. double\n   4. double")


def test_the_initial_state_is_checked() -> None:
    result = explore(Counter(forbidden=1))
    assert (result.violation, result.trace) == ("never 1", ())


def test_an_exploration_that_stops_early_says_so() -> None:
    result = explore(Counter(forbidden=19), states_max=5)
    assert (result.violation, result.complete) == ("", False)
    assert str(result).startswith("INCOMPLETE")
