"""Latency percentiles by the nearest-rank method."""

from hypothesis import given
from hypothesis import strategies as st

from oarlock.cli.loadgen.latency import Percentiles


def test_each_percentile_is_the_sample_of_its_rank() -> None:
    samples = [number / 1000 for number in range(1000, 0, -1)]
    got = Percentiles.of(samples)
    assert (got.p50, got.p90, got.p99, got.p999, got.max) == (0.5, 0.9, 0.99, 0.999, 1.0)
    assert abs(got.mean - 0.5005) < 1e-9


def test_a_single_sample_is_every_percentile() -> None:
    assert Percentiles.of([0.25]) == Percentiles(0.25, 0.25, 0.25, 0.25, 0.25, 0.25)


def test_percentiles_without_samples_are_zero() -> None:
    assert Percentiles.of([]) == Percentiles()


@given(st.lists(st.floats(0, 100), min_size=1, max_size=200))
def test_at_least_the_stated_share_of_samples_is_at_or_below_a_percentile(samples: list[float]) -> None:
    got = Percentiles.of(samples)
    for share, value in ((0.5, got.p50), (0.9, got.p90), (0.99, got.p99), (0.999, got.p999)):
        assert value in samples
        assert sum(sample <= value for sample in samples) >= share * len(samples)
