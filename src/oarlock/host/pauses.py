"""Remembers what this process has recently been busy with, so that a pause of an event loop gets a cause.

The record belongs to the process, because work in any thread can hold the GIL, and so pause every loop.
"""

import gc
from bisect import bisect_right
from collections import defaultdict, deque
from collections.abc import Iterator
from contextlib import contextmanager, suppress
from functools import partial
from threading import get_ident
from typing import Literal, NamedTuple

from oarlock.host.clock import monotonic

Cause = Literal["snapshot", "checksum", "loading", "command", "garbage_collection", "threads", "application"]

_NOTED_SECONDS = 0.005
"""Shorter work is forgotten, so that it does not evict the work that explains a pause."""
_SPANS_MAX = 1000
_COLLECTIONS_MAX = 5000


class _Span(NamedTuple):
    cause: Cause
    thread: int
    began: float
    ended: float

    def overlap(self, began: float, ended: float) -> float:
        return max(min(self.ended, ended) - max(self.began, began), 0.0)


_finished: deque[_Span] = deque(maxlen=_SPANS_MAX)
_running: dict[object, _Span] = {}
_finished_queries: deque[tuple[str, _Span]] = deque(maxlen=_SPANS_MAX)
_running_queries: dict[object, tuple[str, _Span]] = {}
_collection_starts: deque[float] = deque(maxlen=_COLLECTIONS_MAX)
_collection_ends: deque[float] = deque(maxlen=_COLLECTIONS_MAX)


def _noting_time(times: deque[float]) -> property:
    """Return a property that appends the time whenever it is read, and runs no Python code for that."""
    return property(partial(next, map(times.append, iter(monotonic, None))))


class _Phases:
    """Has an attribute for each phase that the garbage collector passes to its callbacks."""

    start = _noting_time(_collection_starts)
    stop = _noting_time(_collection_ends)


_on_collection = partial(getattr, _Phases())
"""The callback for the collector. In a Python function, the handler of a signal that has arrived during the
collection would run, and the collector would discard its exception, such as `KeyboardInterrupt`."""


@contextmanager
def activity(cause: Cause) -> Iterator[None]:
    """Name the work inside the block, in any thread. The block must not `await`."""
    key = object()
    _running[key] = span = _Span(cause, get_ident(), monotonic(), float("inf"))
    try:
        yield
    finally:
        note_activity(cause, monotonic() - span.began)
        del _running[key]


def note_activity(cause: Cause, seconds: float) -> None:
    """Name the work that this thread has just finished, if the caller has measured it anyway."""
    if seconds >= _NOTED_SECONDS:
        now = monotonic()
        _finished.append(_Span(cause, get_ident(), now - seconds, now))


@contextmanager
def slow_query(name: str) -> Iterator[None]:
    """Note that this thread runs a query. That alone explains no pause, because SQLite needs no GIL."""
    key, span = object(), _Span("threads", get_ident(), monotonic(), float("inf"))
    _running_queries[key] = name, span
    try:
        yield
    finally:
        del _running_queries[key]
        _finished_queries.append((name, span._replace(ended=monotonic())))


def slowest_query(period: float, seconds_min: float) -> str | None:
    """Return the query with the longest run in the last `period` seconds.

    Only queries whose runs add up to `seconds_min` count. The sum does not decide, because frequent quick
    queries also move to threads while a slow one delays them.
    """
    now, runs = monotonic(), defaultdict[str, list[float]](list)
    for name, span in (*_finished_queries.copy(), *_running_queries.copy().values()):
        runs[name].append(span.overlap(now - period, now))
    suspects = [name for name in runs if sum(runs[name]) >= seconds_min]
    return max(suspects, key=lambda name: max(runs[name]), default=None)


@contextmanager
def watching_collections() -> Iterator[None]:
    """Note the garbage collections during the block."""
    gc.callbacks.append(_on_collection)
    try:
        yield
    finally:
        with suppress(ValueError):  # The program may have cleared the list.
            gc.callbacks.remove(_on_collection)


def _collections() -> list[_Span]:
    """Return each recent collection once, although every member in this process has noted it."""
    starts = list(_collection_starts)
    ends_by_start = {}
    for ended in list(_collection_ends):
        if count := bisect_right(starts, ended):
            ends_by_start[starts[count - 1]] = ended
    return [_Span("garbage_collection", 0, began, ended) for began, ended in ends_by_start.items()]


def cause_of_pause(began: float, ended: float) -> Cause:
    """Return what has kept this thread from its event loop for most of a period.

    A collection interrupts other work, and so comes first. Work in another thread comes last, because that
    thread may have been waiting, too.
    """
    collecting, here, elsewhere = (defaultdict[Cause, float](float) for _ in range(3))
    for span in (*_collections(), *_finished.copy(), *_running.copy().values()):
        if span.cause == "garbage_collection":
            seconds = collecting
        else:
            seconds = here if span.thread == get_ident() else elsewhere
        seconds[span.cause] += span.overlap(began, ended)
    for seconds in (collecting, here, elsewhere):
        if sum(seconds.values()) >= (ended - began) / 2:
            return max(seconds, key=seconds.__getitem__)
    return "application"
