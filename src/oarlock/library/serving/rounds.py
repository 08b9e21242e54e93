"""`Rounds`: keeps track of the queries that commands have affected, and has them evaluated again in slices.

Commands go on between the slices, so that many watches become late before a command does. A round is finished
before the next one begins, so every query gets its turn, however many commands arrive.
"""

import asyncio
from collections.abc import Callable, Hashable, Iterable, Sequence
from typing import Protocol

_SLICE_SECONDS = 0.001
"""How long evaluations may keep the event loop. A command needs a dozen of its iterations."""
_SLOW_SECONDS = 0.002
"""Less work than this needs no pause."""
_PAUSE_FACTOR, _PAUSE_SECONDS_MAX = 4, 0.25


def pause_after(seconds: float) -> float:
    """Return for how long to leave the member to commands, after evaluations that have taken this long."""
    return min(_PAUSE_FACTOR * seconds, _PAUSE_SECONDS_MAX)


class Indexed(Protocol):
    """A query that callers wait on.

    Attributes:
        prefix: That of the state machine which it reads, or "" if it may read any.
        topics: What it reads of that state machine. None stands for everything.
    """

    prefix: str
    topics: Sequence[Hashable | None]


class Rounds[Q: Indexed]:
    """Some of the queries that callers wait on. Those that are marked get evaluated soon, once.

    Args:
        clock: Returns the time in seconds, and advances during a callback of the event loop.
        ahead: Has the queries that go first.

    Attributes:
        index: The queries, by their prefix and then by topic.
    """

    def __init__(
        self, evaluate: Callable[[Q], None], clock: Callable[[], float], ahead: Rounds[Q] | None = None
    ) -> None:
        self._evaluate, self._clock, self._ahead = evaluate, clock, ahead
        self._loop = asyncio.get_running_loop()
        self.index: dict[str, dict[Hashable | None, dict[Q, None]]] = {}
        self._marked: dict[Q, None] = {}
        self._marked_prefixes: dict[str, None] = {}
        self._round: dict[Q, None] = {}
        """The rest of the current round, in reverse order."""
        self._next_slice: asyncio.Handle | None = None
        self._worked = self._not_before = 0.0
        """The seconds of work that no pause has followed yet, and the end of the latest pause."""

    def add(self, query: Q) -> None:
        for topic in query.topics:
            self.index.setdefault(query.prefix, {}).setdefault(topic, {})[query] = None

    def remove(self, query: Q) -> None:
        self._marked.pop(query, None)
        self._round.pop(query, None)
        topics = self.index[query.prefix]
        for topic in query.topics:
            del topics[topic][query]
            if not topics[topic]:
                del topics[topic]
        if not topics:
            del self.index[query.prefix]

    @property
    def is_idle(self) -> bool:
        return self._next_slice is None

    def is_marked(self, query: Q) -> bool:
        return query in self._marked or query in self._round or query.prefix in self._marked_prefixes

    def mark(self, query: Q) -> None:
        self._marked[query] = None
        self._schedule()

    def mark_prefix(self, prefix: str) -> None:
        """Mark all queries of a state machine. This takes the same time for any number of them."""
        if prefix in self.index:
            self._marked_prefixes[prefix] = None
            self._schedule()

    def mark_topics(self, prefix: str, topics: Iterable[Hashable]) -> None:
        """Mark those queries of a state machine that read one of the topics, or everything."""
        if (by_topic := self.index.get(prefix)) is not None:
            for topic in (None, *topics):
                self._marked.update(by_topic.get(topic, ()))
            if self._marked:
                self._schedule()

    def _schedule(self) -> None:
        if self._next_slice is None:
            if self._loop.time() < self._not_before:
                self._next_slice = self._loop.call_at(self._not_before, self._run_slice)
            else:
                self._next_slice = self._loop.call_soon(self._run_slice)

    def _run_slice_if_due(self) -> None:
        if self._next_slice is not None and self._loop.time() >= self._not_before:
            self._next_slice.cancel()
            self._run_slice()

    def _run_slice(self) -> None:
        self._next_slice = None
        began = self._clock()
        try:
            if self._ahead is not None:
                self._ahead._run_slice_if_due()
                began = self._clock()
            if not self._round:
                self._begin_round()
            while self._round:
                query, _ = self._round.popitem()
                self._marked.pop(query, None)
                self._evaluate(query)
                if self._clock() - began >= _SLICE_SECONDS:
                    break
        finally:  # A query can raise `SystemExit`.
            self._end_slice(self._clock() - began)

    def _begin_round(self) -> None:
        for prefix in self._marked_prefixes:
            for queries in self.index.get(prefix, {}).values():
                self._marked.update(queries)
        self._round = dict.fromkeys(reversed(self._marked))
        self._marked, self._marked_prefixes = {}, {}

    def _end_slice(self, seconds: float) -> None:
        """Pause after a long round, and also within it if more commands have arrived."""
        self._worked += seconds
        has_news = bool(self._marked or self._marked_prefixes)
        if self._worked > _SLOW_SECONDS and (has_news or not self._round):
            self._not_before, self._worked = self._loop.time() + pause_after(self._worked), 0.0
        elif not self._round:
            self._worked = 0.0
        if has_news or self._round:
            self._schedule()
