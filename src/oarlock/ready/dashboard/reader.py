"""`Reader`: follows the structures and locks of a cluster, by reading them from one member.

Without a quorum, it reads the state of the member that has applied the most, and says that this may be old.
"""

import asyncio
import math
import time
from collections.abc import Callable
from contextlib import suppress
from itertools import islice, pairwise
from typing import Any, NamedTuple

from oarlock.errors import OarlockError, UsageError
from oarlock.library.methods import Methods
from oarlock.library.named.state.structures import Structures
from oarlock.library.named.state.summaries import Overview, Summary
from oarlock.library.remote.messages import Query
from oarlock.machine.adapter import MachineAdapter
from oarlock.machine.built_in.extensions import LOCKS
from oarlock.machine.built_in.lock_table import Holder, LockTable
from oarlock.machine.values.calls import encode_query
from oarlock.ready.dashboard.history import History
from oarlock.ready.dashboard.links import Link, Links, Unreachable
from oarlock.ready.inspection import lacks_query
from oarlock.ready.stuck_queues import RANKS, Reason, explain

PERIOD = 2.0
"""Seconds between two readings."""
HISTORIES_MAX = 200
"""Limit on the queues that are plotted, each of which takes about 250 kB."""
_REST_FACTOR = 3
"""After a long reading, the reader rests proportionally, so that the member mostly serves the application."""
_RETRY_SECONDS = 0.2
"""How soon a failed reading is repeated, and how often the reader checks its choice of a member."""
_STALENESS = 1.0
"""With a quorum, a result may be this old. The pages of one reading then share one read index."""


class Explained(NamedTuple):
    summary: Summary
    reasons: list[Reason]

    @property
    def needs_attention(self) -> bool:
        return bool(self.reasons) and self.reasons[0].severity != "info"


class Reading(NamedTuple):
    """The structures and locks, as one member has had them."""

    time: float
    source: str
    """The member's URL."""
    is_current: bool
    """Whether the member had a quorum."""
    structures: dict[str, Explained]
    """Those with the most urgent reasons are first, and unused ones last."""
    totals: Overview | None
    """None if the members run a class of their own."""
    holders: list[Holder]


class Reader:
    """Reads the state every few seconds while `run` runs.

    Attributes:
        latest: The latest reading, if any has succeeded.
        problem: Why the latest attempt has failed, or "".
    """

    def __init__(self, links: Links, timeout: float) -> None:
        self.links = links
        self.latest: Reading | None = None
        self.problem = ""
        self.histories: dict[str, History] = {}
        self._timeout = timeout
        self._methods = Methods(MachineAdapter(Structures()))
        self._link: Link | None = None
        self._opened: dict[str, None] = {}
        """The queues that were opened on the page, the latest one last."""
        self._hurry = asyncio.Event()
        self._moments: list[float] = []
        """When each request of the current reading has begun."""

    async def run(self) -> None:
        """Read until cancelled. Begin again at once if the member falls silent, or its quorum changes."""
        while True:
            self.links.update()
            source = self._source()
            async with asyncio.TaskGroup() as tasks:
                turn = tasks.create_task(self._read_and_rest(source))
                while not turn.done() and self._source() == source:
                    await asyncio.wait([turn], timeout=_RETRY_SECONDS)
                turn.cancel()

    def _source(self) -> tuple[Link, bool] | None:
        """Return the member to read from and whether it has a quorum, or None."""
        try:
            link = self.choose()
        except Unreachable:
            return None
        return link, link.is_serving

    async def _read_and_rest(self, source: tuple[Link, bool] | None) -> None:
        self._hurry.clear()
        self._moments = [time.monotonic()]
        try:
            self.latest, self.problem = await self._read(), ""
        except OarlockError as error:
            if self._source() != source:
                return
            self.problem = str(error)
        # The longest request does not count, because it may have waited for the end of an outage.
        steps = sorted(end - start for start, end in pairwise([*self._moments, time.monotonic()]))
        await asyncio.sleep(min(_REST_FACTOR * sum(steps[:-1]), 10 * PERIOD))
        with suppress(TimeoutError):
            async with asyncio.timeout(_RETRY_SECONDS if self.problem else PERIOD):
                await self._hurry.wait()

    def hurry(self) -> None:
        """Read again soon, because an action has changed something."""
        self._hurry.set()

    def note_opened(self, queue: str) -> None:
        """Keep the history of a queue that somebody looks at, however many others there are."""
        self._opened.pop(queue, None)
        self._opened[queue] = None
        if len(self._opened) > HISTORIES_MAX // 10:
            del self._opened[next(iter(self._opened))]

    def choose(self) -> Link:
        """Return the member to read from. It stays the same if possible. Raises `Unreachable`."""
        answering = [each for each in self.links.by_url.values() if each.is_answering]
        if not answering:
            raise Unreachable("no member answers")
        if self._link is None or self._link not in answering or not self._link.is_serving:
            self._link = max(
                answering, key=lambda each: (each.is_serving, each.heartbeat and each.heartbeat.index)
            )
        return self._link

    async def query[R](self, link: Link, staleness: float, method: Callable[..., R], *arguments: Any) -> R:
        """Run a query of `Structures` or `LockTable` on a member. Infinite staleness needs no quorum."""
        prefix = LOCKS if method is LockTable.held else ""
        call = encode_query(self._methods.machines[prefix], method, arguments, {}, prefix=prefix)
        response = await link.ask(Query(call, staleness, self._timeout))
        result: R = self._methods.decoder(prefix + method.__name__)(response.value)
        return result

    async def _read(self) -> Reading:
        link = self.choose()
        is_current, channel, now = link.is_serving, link.channel, time.time()
        staleness = _STALENESS if is_current else math.inf
        holders = await self.query(link, staleness, LockTable.held)
        totals, found = None, list[Explained]()
        while (page := await self._page(link, staleness, "" if totals is None else totals.next)) is not None:
            totals = page
            found += (Explained(each, explain(each)) for each in page.structures)
        found.sort(key=_urgency)
        structures = {each.summary.name: each for each in found}
        if is_current:
            self._record(now, structures, channel)
        return Reading(now, str(link.address), is_current, structures, totals, holders)

    async def _page(self, link: Link, staleness: float, first: str | None) -> Overview | None:
        if first is None:
            return None
        self._moments.append(time.monotonic())
        try:
            return await self.query(link, staleness, Structures.overview, first)
        except UsageError as error:
            if not lacks_query(error):
                raise
        return None

    def _record(self, now: float, structures: dict[str, Explained], source: object) -> None:
        queues = {name: each.summary for name, each in structures.items() if each.summary.kind == "queue"}
        # The queues that have a history keep it while there is room, so that a plot has no holes.
        names = [*self._opened, *islice(queues, HISTORIES_MAX // 2), *self.histories, *queues]
        kept = islice(filter(queues.__contains__, dict.fromkeys(names)), HISTORIES_MAX)
        self.histories = {name: self.histories.get(name) or History() for name in kept}
        for name, history in self.histories.items():
            history.add(now, queues[name], source)


def _urgency(found: Explained) -> tuple[int, bool, str]:
    """Order structures by what changes rarely, so that the page's rows keep their places."""
    rank = RANKS[found.reasons[0].severity if found.reasons else "info"]
    traffic = found.summary.traffic
    return rank, not (found.summary.size or (traffic and traffic.added)), found.summary.name
