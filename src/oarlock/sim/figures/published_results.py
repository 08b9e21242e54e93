"""The election times measured in the Raft dissertation (figures 9.8 and 9.9).

The dissertation's text gives only a few numbers; the rest were extracted from its vector graphics. The
numbers in the text (287, 513, 35 and 152 ms) match the curves exactly, so the extracted numbers should be
accurate to about one percent.
"""

import msgspec

SHARES = (0.01, 0.05, 0.1, 0.25, 0.5, 0.75, 0.9, 0.95, 0.99, 0.999)


class PublishedCurve(msgspec.Struct, frozen=True):
    """One curve of the Raft dissertation: how long elections took, in milliseconds."""

    trials: int
    mean: float
    quantiles: tuple[float, ...]
    """Times at the quantiles in `SHARES`, omitting high quantiles that the plot does not show."""
    max: float | None = None
    """The longest election; None if it lies beyond the edge of the plot."""

    @property
    def curve(self) -> tuple[tuple[float, float], ...]:
        """Pairs of a time in milliseconds and the fraction of elections completed by then."""
        return tuple(zip(self.quantiles, SHARES, strict=False))

    def measures(self) -> dict[str, float]:
        """Return the published statistics, keyed by their names in `summary.Summary`."""
        at = dict(zip(SHARES, self.quantiles, strict=False))
        known = {
            "mean": self.mean,
            "median": at.get(0.5),
            "p99": at.get(0.99),
            "p99.9": at.get(0.999) if self.trials > 1000 else None,
            "max": self.max,
        }
        return {name: value for name, value in known.items() if value is not None}


LAN_BY_RANGE = {
    "150–150 ms": PublishedCurve(
        100, 54_562.0, (13_819, 17_403, 19_971, 28_496, 41_110, 60_675, 84_949, 121_450, 528_108), 528_108.0
    ),
    "150–151 ms": PublishedCurve(
        1000, 1536.5, (113.9, 287.1, 434.4, 736.5, 1198.6, 1943.5, 3132.4, 4007.0, 6013.0), 8232.0
    ),
    "150–155 ms": PublishedCurve(
        1000, 345.1, (93.1, 106.4, 119.2, 154.4, 287.2, 434.8, 609.3, 763.7, 1242.2), 2142.9
    ),
    "150–175 ms": PublishedCurve(
        1000, 163.8, (89.5, 101.9, 106.8, 120.9, 141.0, 164.3, 291.1, 313.5, 466.7), 610.0
    ),
    "150–200 ms": PublishedCurve(
        1000, 156.0, (94.1, 104.3, 110.4, 124.9, 146.5, 166.7, 193.5, 296.2, 352.0), 512.4
    ),
    "150–300 ms": PublishedCurve(
        1000, 180.7, (103.2, 114.8, 124.6, 144.3, 171.3, 207.7, 244.3, 265.2, 414.6), 603.3
    ),
}
"""Figure 9.8 a."""

LAN_BY_SCALE = {
    "12–24 ms": PublishedCurve(1000, 34.7, (16.7, 18.5, 19.7, 24.4, 30.0, 42.1, 53.0, 66.8, 86.9), 151.7),
    "25–50 ms": PublishedCurve(1000, 47.9, (25.3, 28.9, 30.6, 35.4, 43.0, 52.5, 73.7, 83.2, 118.9), 276.3),
    "50–100 ms": PublishedCurve(1000, 71.4, (39.1, 44.1, 47.5, 56.1, 66.7, 79.5, 95.8, 119.8, 168.9), 253.3),
    "100–200 ms": PublishedCurve(
        1000, 125.5, (68.9, 77.7, 85.1, 100.2, 120.1, 145.3, 165.5, 182.5, 277.1), 335.2
    ),
    "150–300 ms": LAN_BY_RANGE["150–300 ms"],
}
"""Figure 9.8 b."""

WAN = {
    "0 down": PublishedCurve(
        10_000, 430.0, (368.2, 372.1, 375.5, 386.6, 409.7, 445.8, 489.3, 525.6, 833.3, 985.0), 1468.9
    ),
    "1 down": PublishedCurve(
        10_000, 468.7, (369.9, 375.0, 379.5, 393.7, 423.4, 474.1, 562.5, 814.4, 1005.3, 1385.2), 1855.8
    ),
    "2 down": PublishedCurve(
        10_000, 631.6, (371.9, 379.3, 387.0, 411.5, 468.9, 797.8, 1073.6, 1335.7, 1929.0, 2853.4)
    ),
}
"""Figure 9.9."""
