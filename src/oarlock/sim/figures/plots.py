"""Plots simulated election times alongside the results published in the Raft dissertation."""

from collections.abc import Callable, Sequence

from oarlock.sim.figures import formulas
from oarlock.sim.figures.catalogue import CLUSTERS, LATENCIES, Figure
from oarlock.sim.figures.runner import MeasuredSeries
from oarlock.sim.figures.summary import Summary
from oarlock.sim.figures.svg import Axis, Curve, Point, chart

_SHARES = (*(number / 200 for number in range(1, 200)), 0.999, 1.0)


def plots(figure: Figure, played: Sequence[MeasuredSeries]) -> dict[str, str]:
    """Return the file name and SVG text of each plot."""
    draw = {"9.5": _split_votes, "9.7": _expected_time}.get(figure.number, _distribution)
    return {f"{figure.number}.svg": draw(figure, played)}


def _distribution(figure: Figure, played: Sequence[MeasuredSeries]) -> str:
    logarithmic = figure.number == "9.8a"  # from a tenth of a second to minutes
    low, high, ticks = _across(figure)
    curves = [
        Curve(
            each.series.label,
            _steps(each.like_for_like, high),
            # With six curves that are hard to tell apart, plot only what can be compared.
            () if logarithmic else _steps(each.as_shipped, high),
            tuple((time, 100 * share) for time, share in each.series.curve if time <= high),
        )
        for each in played
    ]
    notes = ["line: Oarlock, like for like", "dots: published"]
    if not logarithmic:
        notes.insert(1, "dashes: Oarlock, as shipped")
    return chart(
        f"Figure {figure.number}: {figure.title}",
        Axis(f"time without a leader ({figure.unit})", low, high, ticks, logarithmic),
        Axis("elections that took no longer (%)", 0, 100, (0, 20, 40, 60, 80, 100)),
        curves,
        notes,
    )


def _across(figure: Figure) -> tuple[float, float, tuple[float, ...]]:
    if figure.number == "9.8a":
        return 80, 200_000, (100, 200, 500, 1_000, 2_000, 5_000, 10_000, 50_000, 200_000)
    if figure.number == "9.8b":
        return 0, 450, tuple(range(0, 451, 50))
    return 300, 1_500, tuple(range(300, 1_501, 200))


def _steps(summary: Summary, high: float) -> tuple[Point, ...]:
    points = [(summary.quantile(share), 100 * share) for share in _SHARES]
    return ((points[0][0], 0.0), *(point for point in points if point[0] <= high))


def _split_votes(figure: Figure, played: Sequence[MeasuredSeries]) -> str:
    latencies = [number / 100 for number in range(51)]
    return chart(
        f"Figure {figure.number}: {figure.title}",
        Axis("l, as a share of the range of the timeouts", 0, 0.5, (0, 0.1, 0.2, 0.3, 0.4, 0.5)),
        Axis("elections with a split vote (%)", 0, 100, (0, 20, 40, 60, 80, 100)),
        _of_clusters(
            played,
            latencies,
            lambda servers, up, latency: (latency, 100 * formulas.split_vote_rate(servers, up, latency)),
            lambda latency, each: (latency, each.like_for_like.measures()["split votes"]),
        ),
        ("line: formula", "dots: Oarlock"),
    )


def _expected_time(figure: Figure, played: Sequence[MeasuredSeries]) -> str:
    latencies = [1 / (number / 4) for number in range(8, 101)]
    return chart(
        f"Figure {figure.number}: {figure.title}",
        Axis("range of the timeouts, in l", 0, 25, (0, 5, 10, 15, 20, 25)),
        Axis("time without a leader, in l", 0, 50, (0, 10, 20, 30, 40, 50)),
        _of_clusters(
            played,
            latencies,
            lambda servers, up, each: (1 / each, formulas.time_of_election(servers, up, each) / each),
            lambda latency, each: (1 / latency, each.like_for_like.measures()["mean"]),
        ),
        ("line: formula", "dots: Oarlock, like for like"),
    )


def _of_clusters(
    played: Sequence[MeasuredSeries],
    latencies: Sequence[float],
    formula: Callable[[int, int, float], Point],
    ours: Callable[[float, MeasuredSeries], Point],
) -> list[Curve]:
    """Return a curve for each cluster in `CLUSTERS`. `played` has one series per cluster and latency."""
    curves = []
    for number, (servers, down) in enumerate(CLUSTERS):
        own = played[number * len(LATENCIES) : (number + 1) * len(LATENCIES)]
        line = tuple(formula(servers, servers - down, latency) for latency in latencies)
        dots = tuple(ours(latency, each) for latency, each in zip(LATENCIES, own, strict=True))
        curves.append(Curve(f"{servers} servers, {down} down", line, (), dots))
    return curves
