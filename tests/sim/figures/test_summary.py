import pytest

from oarlock.sim.figures.election import Outcome
from oarlock.sim.figures.summary import Summary, difference


def test_measures_are_in_the_figures_unit() -> None:
    summary = Summary.of([Outcome(number / 1000, 1 + number % 2) for number in range(1, 1001)], 1e-3)
    assert summary.measures() == pytest.approx(
        {"mean": 500.5, "median": 500, "p99": 990, "p99.9": 999, "max": 1000, "split votes": 50}
    )


def test_a_quantile_is_a_time_that_occurred() -> None:
    summary = Summary.of([Outcome(seconds, 1) for seconds in (3.0, 1.0, 2.0)], 1.0)
    assert [summary.quantile(share) for share in (0.0, 0.3, 0.34, 0.67, 1.0)] == [1, 1, 2, 3, 3]


def test_the_standard_error_shrinks_with_the_root_of_the_runs() -> None:
    few = Summary.of([Outcome(float(number % 2), 1) for number in range(100)], 1.0)
    many = Summary.of([Outcome(float(number % 2), 1) for number in range(10_000)], 1.0)
    assert few.standard_error() == pytest.approx(0.05, rel=0.01)
    assert many.standard_error() == pytest.approx(0.005, rel=0.01)


def test_a_difference_is_in_per_cent_of_what_is_expected() -> None:
    assert difference(105, 100) == pytest.approx(5)
    assert difference(1, 0) == float("inf")
