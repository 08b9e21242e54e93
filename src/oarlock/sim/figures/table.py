"""Formats the results of simulated elections, next to those of the Raft dissertation, as text or JSON."""

from collections.abc import Sequence
from typing import Any

from oarlock.sim.figures.catalogue import Figure
from oarlock.sim.figures.runner import MeasuredSeries
from oarlock.sim.figures.summary import MEASURES, Summary, difference

_NOTHING = "–"


def text(figure: Figure, played: Sequence[MeasuredSeries]) -> str:
    """Format the results of a figure as a table.

    Each series has three lines: the published results, the simulation with instantaneous PreVote ("like for
    like"), and the simulation with real PreVote ("as shipped").

    Differences in time are given as a percentage of the published value. Differences in the split vote rate
    are given in percentage points.
    """
    shown = [name for name in MEASURES if any(name in each.series.expected for each in played)]
    rows = [[f"in {figure.unit}", "", *(f"{name} (%)" if name == "split votes" else name for name in shown)]]
    for each in played:
        expected = each.series.expected
        rows.append([each.series.label, figure.source, *(_number(expected.get(name)) for name in shown)])
        for way, summary in _ways(each):
            ours = summary.measures()
            rows.append(["", way, *(_compared(name, ours[name], expected.get(name)) for name in shown)])
    return f"Figure {figure.number}: {figure.title}\n{_aligned(rows)}"


def _ways(played: MeasuredSeries) -> tuple[tuple[str, Summary], tuple[str, Summary]]:
    return ("like for like", played.like_for_like), ("as shipped", played.as_shipped)


def _number(value: float | None) -> str:
    if value is None:
        return _NOTHING
    return f"{value:,.0f}" if value >= 1000 else f"{value:.1f}"


def _compared(name: str, ours: float, expected: float | None) -> str:
    if expected is None:
        return _number(ours) + " " * 9
    if name == "split votes":
        return f"{_number(ours)} ({ours - expected:+5.1f})"
    return f"{_number(ours)} ({difference(ours, expected):+5.1f} %)"


def _aligned(rows: Sequence[Sequence[str]]) -> str:
    widths = [max(map(len, column)) for column in zip(*rows, strict=True)]
    lines = []
    for row in rows:
        cells = [
            cell.ljust(width) if column < 2 else cell.rjust(width)
            for column, (cell, width) in enumerate(zip(row, widths, strict=True))
        ]
        lines.append("  ".join(cells).rstrip())
    return "\n".join(lines)


def as_json(figure: Figure, played: Sequence[MeasuredSeries]) -> dict[str, Any]:
    """Return the results as JSON-compatible data."""
    return {
        "figure": figure.number,
        "title": figure.title,
        "unit": figure.unit,
        "source": figure.source,
        "series": [_series_as_json(each) for each in played],
    }


def _series_as_json(played: MeasuredSeries) -> dict[str, Any]:
    expected = played.series.expected
    found: dict[str, Any] = {"name": played.series.label, "expected": _rounded(expected)}
    for way, summary in _ways(played):
        ours = summary.measures()
        apart = {name: difference(ours[name], value) for name, value in expected.items() if value}
        found[way.replace(" ", "_")] = {
            "runs": len(summary.times),
            **_rounded(ours),
            "standard_error": round(summary.standard_error(), 3),
            "difference_percent": _rounded(apart),
        }
    return found


def _rounded(values: dict[str, float]) -> dict[str, float]:
    return {name: round(value, 3) for name, value in values.items()}
