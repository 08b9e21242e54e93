"""Tables and plots of a small run."""

import json
from xml.etree import ElementTree

import pytest

from oarlock.sim.figures import FIGURES, Figure, MeasuredSeries, play, table
from oarlock.sim.figures.plots import plots
from oarlock.sim.figures.svg import Axis, Curve, chart


@pytest.fixture(scope="module")
def played() -> dict[str, tuple[Figure, list[MeasuredSeries]]]:
    return {figure.number: (figure, series) for figure, series in play(list(FIGURES.values()), runs=5)}


@pytest.mark.sampled(2)
@pytest.mark.slow
@pytest.mark.parametrize("number", FIGURES)
def test_a_plot_is_well_formed_small_and_always_the_same(
    played: dict[str, tuple[Figure, list[MeasuredSeries]]], number: str
) -> None:
    (name, text), *more = plots(*played[number]).items()
    assert not more
    assert name == f"{number}.svg"
    assert plots(*played[number])[name] == text
    root = ElementTree.fromstring(text)
    assert len(text) < 200_000
    dots = root.findall("{http://www.w3.org/2000/svg}circle")
    assert len(dots) >= 3 * 6


@pytest.mark.slow
@pytest.mark.parametrize("number", FIGURES)
def test_a_table_has_three_lines_for_each_series(
    played: dict[str, tuple[Figure, list[MeasuredSeries]]], number: str
) -> None:
    figure, series = played[number]
    lines = table.text(figure, series).splitlines()
    assert lines[0].startswith(f"Figure {number}: ")
    assert lines[1].startswith(f"in {figure.unit} ")
    assert lines[1].count("split votes") == lines[1].count("split votes (%)")
    assert len(lines) == 2 + 3 * len(series)
    assert sum("like for like" in line for line in lines) == len(series)
    assert sum(line.startswith(each.series.label) for line in lines for each in series) == len(series)


def test_a_difference_is_next_to_its_number(
    played: dict[str, tuple[Figure, list[MeasuredSeries]]],
) -> None:
    figure, series = played["9.9"]
    mean = series[0].like_for_like.measures()["mean"]
    line = next(line for line in table.text(figure, series).splitlines() if "like for like" in line)
    assert f"{mean:.1f} ({100 * (mean / 430 - 1):+5.1f} %)" in line


def test_the_json_output_is_complete(played: dict[str, tuple[Figure, list[MeasuredSeries]]]) -> None:
    found = json.loads(json.dumps(table.as_json(*played["9.8b"])))
    assert (found["figure"], found["unit"], len(found["series"])) == ("9.8b", "ms", 5)
    first = found["series"][0]
    assert first["name"] == "12–24 ms"
    assert first["expected"]["mean"] == 34.7
    assert first["like_for_like"]["runs"] == first["as_shipped"]["runs"] == 5
    assert set(first["like_for_like"]["difference_percent"]) == set(first["expected"])


def test_axes_show_their_ends_and_logarithmic_ones_their_decades() -> None:
    axis = Axis("", 10, 1000, (), log=True)
    assert [axis.share(value) for value in (1, 10, 100, 1000, 5000)] == [0, 0, 0.5, 1, 1]
    assert Axis("", 0, 50, ()).share(20) == 0.4


def test_texts_on_a_chart_are_escaped() -> None:
    axis = Axis("a < b", 0, 1, (0, 1))
    text = chart("p & q", axis, axis, [Curve("<x>", ((0, 0), (1, 1)))])
    assert "p &amp; q" in text
    assert "&lt;x&gt;" in text
    ElementTree.fromstring(text)
