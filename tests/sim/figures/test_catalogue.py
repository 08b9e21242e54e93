"""The figures are reproduced, with fewer runs than in docs/internals/figures.md, and with fixed seeds.

With the nightly number of runs, the tolerances are several standard errors wide, so other seeds would pass as
well.
"""

import math

import pytest

from oarlock.sim.figures.catalogue import FIGURES, Series
from oarlock.sim.figures.election import Election
from oarlock.sim.figures.summary import Summary
from tests.settings import scaled

pytestmark = pytest.mark.slow


def played(series: Series, runs: int) -> Summary:
    """Play a series like for like."""
    outcomes = [Election(series.setup, f"1 {series.label} {number}").run() for number in range(runs)]
    return Summary.of(outcomes, series.unit)


def of(figure: str, *labels: str) -> list[Series]:
    found = [series for series in FIGURES[figure].series if not labels or series.label in labels]
    assert len(found) == len(labels) or not labels
    return found


def name(series: Series) -> str:
    return series.label


@pytest.mark.parametrize("series", of("9.9"), ids=name)
def test_figure_9_9_the_wan_is_within_five_per_cent_of_the_published_means(series: Series) -> None:
    summary = played(series, scaled(400, nightly=1_000))
    assert summary.measures()["mean"] == pytest.approx(series.expected["mean"], rel=0.05)
    assert summary.measures()["median"] == pytest.approx(series.expected["median"], rel=0.05)


@pytest.mark.sampled(1)
@pytest.mark.parametrize("series", of("9.8b"), ids=name)
def test_figure_9_8b_the_lan_is_within_five_per_cent_of_the_published_means(series: Series) -> None:
    summary = played(series, 500)
    assert summary.measures()["mean"] == pytest.approx(series.expected["mean"], rel=0.05)


@pytest.mark.slow
def test_figure_9_8a_a_little_randomness_helps_and_more_helps_the_worst_case() -> None:
    found = [
        played(series, 150).measures() for series in of("9.8a", "150–151 ms", "150–155 ms", "150–200 ms")
    ]
    medians = [measures["median"] for measures in found]
    assert medians[0] > 500 > medians[1] > 200 > medians[2]
    assert medians[1] == pytest.approx(287, rel=0.15)
    assert found[0]["p99"] > found[1]["p99"] > found[2]["p99"]


CLUSTERS = ("5 servers, 1 down, range 5 l", "5 servers, 2 down, range 10 l", "7 servers, 3 down, range 20 l")


@pytest.mark.parametrize("label", CLUSTERS)
def test_figures_9_5_and_9_7_split_votes_and_election_times_match_the_formulas(label: str) -> None:
    (splits,), (times,) = of("9.5", label), of("9.7", label)
    assert splits.setup == times.setup, "both figures show the same elections"
    measures = played(times, 600).measures()
    rate = splits.expected["split votes"]
    error = math.sqrt(rate * (100 - rate) / 600)
    assert abs(measures["split votes"] - rate) < 3 * error
    assert measures["mean"] == pytest.approx(times.expected["mean"], rel=0.05)


@pytest.mark.slow
def test_the_published_numbers_match_those_in_the_dissertations_text() -> None:
    expected = {
        (figure, series.label): series.expected for figure in FIGURES for series in FIGURES[figure].series
    }
    assert expected["9.8a", "150–155 ms"]["median"] == pytest.approx(287, rel=0.002)
    assert expected["9.8a", "150–200 ms"]["max"] == pytest.approx(513, rel=0.002)
    assert expected["9.8b", "12–24 ms"]["mean"] == pytest.approx(35, rel=0.01)
    assert expected["9.8b", "12–24 ms"]["max"] == pytest.approx(152, rel=0.003)
    assert expected["9.9", "1 down"]["mean"] == pytest.approx(475, rel=0.02)
    assert expected["9.9", "2 down"]["mean"] == pytest.approx(650, rel=0.03)
