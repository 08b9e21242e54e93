"""Reproduces the election figures of the Raft dissertation (chapter 9) with Oarlock's Raft core.

Reading order: `election` (one election), `catalogue` (how to simulate each figure), `published_results` and
`formulas` (the expected results), `runner` (many elections in parallel), `summary`, `table` and `plots`.
"""

from oarlock.sim.figures.catalogue import FIGURES, Figure, Series
from oarlock.sim.figures.runner import MeasuredSeries, play

__all__ = ["FIGURES", "Figure", "MeasuredSeries", "Series", "play"]
