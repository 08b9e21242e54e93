"""The dissertation's formulas give the numbers that it states, and others calculated by hand."""

import pytest

from oarlock.sim.figures.formulas import (
    split_vote_rate,
    time_of_election,
)


@pytest.mark.parametrize(("latency", "per_cent"), [(0.01, 0.06), (0.1, 5.2), (0.2, 18.1)])
def test_the_split_rates_that_the_dissertation_states(latency: float, per_cent: float) -> None:
    assert 100 * split_vote_rate(5, 4, latency) == pytest.approx(per_cent, rel=0.02)


@pytest.mark.parametrize(
    ("servers", "down", "at_a_tenth", "at_a_twentieth"),
    [
        (3, 0, 2.8, 0.7),
        (3, 1, 19.0, 9.8),
        (5, 0, 0.9, 0.1),
        (5, 1, 5.2, 1.4),
        (5, 2, 27.1, 14.3),
        (7, 0, 0.3, 0.0),
        (7, 3, 34.4, 18.5),
        (9, 0, 0.1, 0.0),
        (9, 4, 41.0, 22.6),
    ],
)
def test_split_rates_of_clusters(servers: int, down: int, at_a_tenth: float, at_a_twentieth: float) -> None:
    assert 100 * split_vote_rate(servers, servers - down, 0.1) == pytest.approx(at_a_tenth, abs=0.06)
    assert 100 * split_vote_rate(servers, servers - down, 0.05) == pytest.approx(at_a_twentieth, abs=0.06)


@pytest.mark.parametrize(
    ("servers", "down", "range_of_ten", "range_of_twenty"),
    [
        (3, 0, 12.4, 22.2),
        (3, 1, 16.2, 26.7),
        (5, 0, 11.3, 20.4),
        (5, 1, 12.2, 21.4),
        (5, 2, 17.0, 26.3),
        (7, 0, 10.8, 19.5),
        (7, 3, 18.3, 26.7),
        (9, 0, 10.5, 19.0),
        (9, 4, 20.0, 27.4),
    ],
)
def test_times_of_elections(servers: int, down: int, range_of_ten: float, range_of_twenty: float) -> None:
    up = servers - down
    assert 10 * time_of_election(servers, up, 0.1) == pytest.approx(range_of_ten, abs=0.06)
    assert 20 * time_of_election(servers, up, 0.05) == pytest.approx(range_of_twenty, abs=0.06)


def test_without_split_votes_an_election_takes_the_earliest_timeout_and_one_write() -> None:
    """Section 9.1. On average, the leader crashes a quarter of a timeout after its last heartbeat."""
    assert time_of_election(5, 4, 0.0, 0.01) == pytest.approx(1 + 1 / 5 + 0.01 - 1 / 4)


def test_the_election_time_is_infinite_if_every_vote_is_split() -> None:
    assert time_of_election(5, 3, 1.0) == float("inf")
