"""Polls the members of a running cluster for their status and their cluster events.

One member's address is enough, because each status lists the other members. If a member stops responding, its
last response is kept with a timestamp.
"""

import asyncio
import time
from collections.abc import Iterator, Sequence
from concurrent.futures import ThreadPoolExecutor
from ssl import SSLContext
from typing import Final, Protocol

from oarlock.errors import UsageError
from oarlock.monitoring.status_pages import fetch_page
from oarlock.rpc.grpc.address import Address
from oarlock.runtime.cluster_events import EVENTS_MAX, TEXT_CHARACTERS_MAX, ClusterEvent, EventHistory
from oarlock.runtime.status import MemberStatus, Status

PERIOD: Final = 0.5
"""Seconds between two requests to a member."""
TIMEOUT: Final = 1.0
CURRENT: Final = 2.0
"""Seconds after which a member's response is considered stale."""
MEMBERS_MAX: Final = 64
_LATEST: Final = 2.0**32
"""Upper bound for timestamps (the year 2106), because browsers cannot format arbitrary numbers as dates."""


class Fetch(Protocol):
    """Fetches the status pages of members."""

    async def __call__[Answer](self, url: str, kind: type[Answer]) -> Answer | str:
        """Return the decoded page at a URL, or why there is none."""

    def close(self) -> None: ...


class Source:
    """A polled member. The member's ID may be unknown until its first response.

    Attributes:
        id: the member's ID; "" if it is unknown.
        urls: the member's addresses. The first address is polled, and is moved to the end of the list if the
            request fails.
        given: true if the user supplied the address, false if it was discovered from another member.
        status: the member's latest response, if any.
        answered_at: the time of the latest response, on the event loop's clock.
        problem: why the latest request failed; "" if it succeeded.
        past: the member's cluster events, keyed by (member process, event number). Event timestamps are
            converted to the local clock.
    """

    def __init__(self, urls: Sequence[str], *, given: bool = False, member_id: str = "") -> None:
        self.id = member_id
        self.urls = list(urls)
        self.given = given
        self.status: Status | None = None
        self.answered_at = 0.0
        self.problem = "not asked yet"
        self.past: dict[tuple[str, int], ClusterEvent] = {}
        self._mark = ""

    @property
    def asked(self) -> bool:
        """Whether at least one request has completed or failed."""
        return self.status is not None or self.problem != "not asked yet"

    def current(self, now: float) -> Status | str:
        """Return the member's current status, or the reason why it is unknown."""
        if self.status is None or self.problem:
            return self.problem
        return self.status if now - self.answered_at < CURRENT else "no answer in time"

    def remember(self, history: EventHistory) -> None:
        """Store the member's new cluster events. Events from before a member's restart are kept."""
        ahead = history.now - time.time()
        process = history.mark.partition(".")[0]
        for point in history.points[-EVENTS_MAX:]:
            point.time = min(max(point.time - ahead, 0.0), _LATEST)
            point.last = min(max(point.last - ahead, 0.0), _LATEST)
            point.text = point.text[:TEXT_CHARACTERS_MAX]
            self.past.pop((process, point.number), None)  # reinsert at the end
            self.past[process, point.number] = point
        for key in list(self.past)[:-EVENTS_MAX]:
            del self.past[key]
        self._mark = history.mark[:50]

    async def ask(self, fetch: Fetch) -> None:
        """Fetch the status and any new cluster events."""
        url = self.urls[0]
        status = await fetch(f"{url}/status", Status)
        if isinstance(status, str):
            self.problem = status or "no answer"
            self.urls.append(self.urls.pop(0))
            return
        self.id, self.status, self.problem = status.id, status, ""
        self.answered_at = asyncio.get_running_loop().time()
        history = await fetch(f"{url}/events?since={self._mark}", EventHistory)
        if isinstance(history, EventHistory):
            self.remember(history)


class HttpFetch:
    """Fetches the status pages of members over HTTP, in worker threads."""

    def __init__(self, ssl: SSLContext | None) -> None:
        self._ssl = ssl
        self._threads = ThreadPoolExecutor(2 * MEMBERS_MAX, "oarlock-live")

    async def __call__[Answer](self, url: str, kind: type[Answer]) -> Answer | str:
        loop = asyncio.get_running_loop()
        return await loop.run_in_executor(self._threads, fetch_page, url, kind, TIMEOUT, self._ssl)

    def close(self) -> None:
        self._threads.shutdown(wait=False, cancel_futures=True)


class Polling:
    """Polls all members of one cluster between `start` and `close`.

    Args:
        endpoints: client addresses of one or more members. The other members are discovered automatically.
        ssl: the TLS context for https addresses. If given, addresses without a scheme use TLS, too.
        fetch: replaces HTTP.

    Attributes:
        sources: the members and addresses that are polled.
        members: the cluster's members by ID, from the newest configuration that any member has reported.

    Raises:
        UsageError: an endpoint cannot be parsed.
    """

    def __init__(
        self, endpoints: Sequence[str], ssl: SSLContext | None = None, fetch: Fetch | None = None
    ) -> None:
        urls = [Address(endpoint, ssl is not None).url for endpoint in endpoints]
        self.sources = [Source([url], given=True) for url in dict.fromkeys(urls)][:MEMBERS_MAX]
        self.members: dict[str, MemberStatus] = {}
        self._configuration_index = -1
        self._fetch = fetch or HttpFetch(ssl)
        self._tasks: dict[Source, asyncio.Task[None]] = {}

    def start(self) -> None:
        """Start a polling task for each member that is not being polled yet."""
        for source in self.sources:
            if source not in self._tasks:
                self._tasks[source] = asyncio.get_running_loop().create_task(self._follow(source))

    async def close(self) -> None:
        tasks = list(self._tasks.values())
        for task in tasks:
            task.cancel()
        await asyncio.gather(*tasks, return_exceptions=True)
        self._fetch.close()

    async def _follow(self, source: Source) -> None:
        while source in self.sources:
            await source.ask(self._fetch)
            if source.status is not None and not source.problem:
                self._learn(source.status)
            await asyncio.sleep(PERIOD)
        del self._tasks[source]

    def _learn(self, status: Status) -> None:
        """Track membership changes: start polling new members, and stop polling removed members."""
        configuration = status.configuration
        if configuration.index > self._configuration_index and configuration.members:
            self._configuration_index = configuration.index
            self.members = {member.id: member for member in configuration.members[:MEMBERS_MAX]}
        if not all(source.asked for source in self.sources if source.given):
            return  # an unidentified endpoint may be one of these members, which would be polled twice
        reached = {source.id for source in self.sources if source.given}
        self.sources = [
            source
            for source in self.sources
            if source.given or (source.id in self.members and source.id not in reached)
        ]
        known = {source.id for source in self.sources}
        addresses = {url for source in self.sources for url in source.urls}
        for member in self.members.values():
            urls = list(_usable(member.client_urls))
            if member.id not in known and urls and addresses.isdisjoint(urls):
                self.sources.append(Source(urls, member_id=member.id))
        self.start()


def _usable(urls: Sequence[str]) -> Iterator[str]:
    for url in urls[:8]:
        try:
            yield Address(url).url
        except UsageError:
            continue
