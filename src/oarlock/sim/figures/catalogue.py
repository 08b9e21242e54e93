"""The simulation setup and the published results for each election figure of the Raft dissertation.

For figures 9.5 and 9.7, the published results are formulas; for 9.8 and 9.9, they are measured curves.
"""

from collections.abc import Iterator
from itertools import product

import msgspec

from oarlock.sim.figures import formulas, published_results
from oarlock.sim.figures.election import ElectionSetup
from oarlock.sim.figures.published_results import PublishedCurve

MS = 1e-3


class Series(msgspec.Struct, frozen=True):
    """A curve or point of a figure in the Raft dissertation: its simulation, and the published results."""

    label: str
    setup: ElectionSetup
    """The election setup that matches the dissertation's experiment.

    The variant with Oarlock's normal behaviour ("as shipped") also enables `ElectionSetup.pre_vote`.
    """
    expected: dict[str, float]
    """The dissertation's measured or computed results, keyed by the names in `summary.MEASURES`."""
    unit: float = MS
    """Unit of the times in `expected`, in seconds."""
    runs: int = 0
    """Number of elections to simulate for this series, if it differs from the figure's default."""
    curve: tuple[tuple[float, float], ...] = ()
    """Points of the published CDF: a time, and the fraction of elections completed by then."""


class Figure(msgspec.Struct, frozen=True):
    number: str
    title: str
    unit: str
    runs: int
    """Default number of elections for each series: as many as in the dissertation."""
    series: tuple[Series, ...]
    source: str = "published"
    """Origin of `Series.expected`."""


CLUSTERS = ((3, 1), (5, 0), (5, 1), (5, 2), (7, 3), (9, 4))
"""Number of servers, and how many of them are down."""
LATENCIES = (0.05, 0.1, 0.2)
"""One-way latencies, as fractions of the election timeout range."""


def _fixed_latency_figures() -> Iterator[Figure]:
    splits, times = [], []
    for (servers, down), latency in product(CLUSTERS, LATENCIES):
        label = f"{servers} servers, {down} down, range {1 / latency:g} l"
        setup = ElectionSetup(
            servers=servers,
            down=down,
            timeout_min=1.0,
            timeout_max=2.0,
            latency_min=latency,
            latency_max=latency,
            heartbeat=0.5,
        )
        rate = formulas.split_vote_rate(servers, servers - down, latency)
        splits.append(Series(label, setup, {"split votes": 100 * rate}))
        time = formulas.time_of_election(servers, servers - down, latency) / latency
        times.append(Series(label, setup, {"mean": time}, latency))
    title = "How often the vote is split if all messages take the time l"
    yield Figure("9.5", title, "%", 1_000, tuple(splits), "formula")
    title = "How long an election takes on average if all messages take the time l"
    yield Figure("9.7", title, "l", 1_000, tuple(times), "formula")


LAN = ElectionSetup(
    servers=5,
    down=1,
    timeout_min=1.0,
    timeout_max=2.0,
    latency_min=0.4 * MS,
    latency_max=1.2 * MS,
    disk_min=1.4 * MS,
    disk_max=3.7 * MS,
    delay_mean=0.02 * MS,
    lengths=(0, 1, 2, 3),
    until_heard=True,
)
"""The setup of figure 9.8, without the election timeouts, which differ between its curves.

Two of the four live servers have outdated logs.

The dissertation does not state the network latency, disk latency and timer delay separately. A single set of
values for the latencies and the timer delay was fitted to all published curves: see
docs/internals/figures.md.
"""


def _lan(curves: dict[str, PublishedCurve]) -> tuple[Series, ...]:
    series = []
    for label, curve in curves.items():
        shortest, longest = (float(text) * MS for text in label.removesuffix(" ms").split("–"))
        setup = msgspec.structs.replace(
            LAN, timeout_min=shortest, timeout_max=longest, heartbeat=shortest / 2
        )
        series.append(Series(label, setup, curve.measures(), runs=curve.trials, curve=curve.curve))
    return tuple(series)


def _wan(curves: dict[str, PublishedCurve]) -> tuple[Series, ...]:
    series = []
    for down, (label, curve) in enumerate(curves.items()):
        setup = ElectionSetup(
            servers=5,
            down=down,
            timeout_min=300 * MS,
            timeout_max=600 * MS,
            latency_min=30 * MS,
            latency_max=40 * MS,
        )
        series.append(Series(label, setup, curve.measures(), curve=curve.curve))
    return tuple(series)


FIGURES = {
    figure.number: figure
    for figure in (
        *_fixed_latency_figures(),
        Figure(
            "9.8a",
            "LAN: from the crash until all others hear the new leader, by the range of the timeouts",
            "ms",
            1_000,
            _lan(published_results.LAN_BY_RANGE),
        ),
        Figure(
            "9.8b",
            "The same, by the scale of the timeouts",
            "ms",
            1_000,
            _lan(published_results.LAN_BY_SCALE),
        ),
        Figure(
            "9.9",
            "WAN: five servers, one way 30–40 ms, timeouts 300–600 ms",
            "ms",
            10_000,
            _wan(published_results.WAN),
        ),
    )
}
