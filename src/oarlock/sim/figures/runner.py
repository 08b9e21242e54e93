"""Simulates many elections for each figure of the Raft dissertation, in parallel and reproducibly.

The seed of each election is derived from the user's seed, the name of the setup and the number of the
election. The results therefore do not depend on the number of processes or on the selected figures.
"""

import multiprocessing
import signal
from collections.abc import Callable, Iterator, Sequence
from concurrent.futures import ProcessPoolExecutor

import msgspec

from oarlock.sim.figures.catalogue import Figure, Series
from oarlock.sim.figures.election import Election, ElectionSetup, Outcome
from oarlock.sim.figures.summary import Summary

_CHUNK = 100
"""Number of elections per work item, chosen so that an item takes a fraction of a second."""


class MeasuredSeries(msgspec.Struct, frozen=True):
    """A curve or point of a figure in the Raft dissertation, with the results of simulated elections."""

    series: Series
    like_for_like: Summary
    as_shipped: Summary


class _Experiment(msgspec.Struct, frozen=True):
    """A setup, and how many elections to simulate with it."""

    setup: ElectionSetup
    name: str
    seed: int
    runs: int


def play(
    figures: Sequence[Figure],
    *,
    seed: int = 1,
    runs: int = 0,
    jobs: int = 1,
    progress: Callable[[int, int], None] = lambda played, total: None,
) -> Iterator[tuple[Figure, list[MeasuredSeries]]]:
    """Simulate the figures sequentially.

    Args:
        figures: a selection from `catalogue.FIGURES`.
        seed: seeds all randomness.
        runs: elections per series and variant, or 0 for the figure's default.
        jobs: number of processes; with 1, everything runs in the calling process.
        progress: called with the number of completed elections and the total.

    Yields:
        each figure, with the results of its series in order.

    Raises:
        NoLeader: an election did not end.
    """
    total = 2 * sum(_runs(figure, series, runs) for figure in figures for series in figure.series)
    summed_up = 0
    outcomes: dict[_Experiment, list[Outcome]] = {}
    # Processes are not forked, because the caller may have threads. They leave Ctrl-C to the caller.
    context, ignore = multiprocessing.get_context("spawn"), (signal.SIGINT, signal.SIG_IGN)
    pool = ProcessPoolExecutor(jobs, context, signal.signal, ignore) if jobs > 1 else None
    try:
        for figure in figures:
            plays = [_plays(figure, series, seed, runs) for series in figure.series]
            # Two figures may use the same elections.
            new = [play for pair in plays for play in pair if play not in outcomes]
            chunks = [(play, first) for play in new for first in range(0, play.runs, _CHUNK)]
            results = map(_play, chunks) if pool is None else pool.map(_play, chunks)
            for (play, _), found in zip(chunks, results, strict=True):
                outcomes.setdefault(play, []).extend(found)
                summed_up += len(found)
                progress(summed_up, total)
            yield figure, [_summed_up(*pair, outcomes) for pair in zip(figure.series, plays, strict=True)]
            summed_up += sum(play.runs for pair in plays for play in pair if play not in new)
    finally:
        if pool is not None:
            pool.shutdown(cancel_futures=True)


def _runs(figure: Figure, series: Series, runs: int) -> int:
    return runs or series.runs or figure.runs


def _plays(figure: Figure, series: Series, seed: int, runs: int) -> tuple[_Experiment, _Experiment]:
    """Return the two experiments for a series: with instantaneous PreVote, and with real PreVote."""
    count = _runs(figure, series, runs)
    shipped = msgspec.structs.replace(series.setup, pre_vote=True)
    return _Experiment(series.setup, series.label, seed, count), _Experiment(
        shipped, series.label, seed, count
    )


def _play(chunk: tuple[_Experiment, int]) -> list[Outcome]:
    play, first = chunk
    return [
        Election(play.setup, f"{play.seed} {play.name} {number}").run()
        for number in range(first, min(first + _CHUNK, play.runs))
    ]


def _summed_up(
    series: Series, plays: tuple[_Experiment, _Experiment], outcomes: dict[_Experiment, list[Outcome]]
) -> MeasuredSeries:
    like_for_like, as_shipped = (Summary.of(outcomes[play], series.unit) for play in plays)
    return MeasuredSeries(series, like_for_like, as_shipped)
