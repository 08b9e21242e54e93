"""`Links`: a connection to each member's client port.

An ordinary client leaves a member that has no quorum, which is when an operator most needs its answers.
"""

import asyncio
from contextlib import suppress
from typing import Self

from oarlock.decoders import msgpack_decoder
from oarlock.errors import DECODE_ERRORS, OarlockError, RequestError
from oarlock.host.addresses import Address
from oarlock.host.lookups import SECOND_SERVER_SECONDS
from oarlock.host.timeouts import wait_for
from oarlock.library.remote.channel import Channel
from oarlock.library.remote.endpoints import Endpoints, describe_problem
from oarlock.library.remote.failures import Failure, any_imported
from oarlock.library.remote.messages import REQUEST_BYTES_MAX, GetIdleWorkers, Heartbeat, Request, Result
from oarlock.library.remote.protocol.conversation import Deadlines
from oarlock.library.remote.protocol.failover import as_heartbeat

TIMEOUT = 2.0
"""Seconds after which a member counts as silent."""
_PERIOD = 1.0
_CONNECT_SECONDS = TIMEOUT + SECOND_SERVER_SECONDS
_decode_workers = msgpack_decoder(dict[str, int]).decode


class Unreachable(RequestError):
    """A member has not answered."""


class Link:
    """The connection to one member, which `follow` keeps open.

    Attributes:
        channel: The latest connection. A member that has restarted has another one.
        heartbeat: The member's latest report, or None while it does not answer.
        problem: Why it does not answer; "" if it does, or has not been asked yet.
        idle_workers: The workers that wait on this member, by queue; None if that is unknown.
    """

    def __init__(self, endpoints: Endpoints, address: Address) -> None:
        self.address = address
        self.channel: Channel | None = None
        self.heartbeat: Heartbeat | None = None
        self.problem = ""
        self.idle_workers: dict[str, int] | None = None
        self._endpoints = endpoints
        self._tried = asyncio.Event()

    @property
    def is_answering(self) -> bool:
        """Whether the member has reported on a connection that is still open."""
        return self.heartbeat is not None and self.channel is not None and not self.channel.is_closed

    @property
    def is_serving(self) -> bool:
        """Whether the member answers, and has a quorum."""
        return self.heartbeat is not None and not self.heartbeat.problem

    async def follow(self) -> None:
        """Connect, and ask for the idle workers, until cancelled."""
        try:
            while True:
                try:
                    await self._probe()
                except (OSError, OarlockError, *DECODE_ERRORS) as error:
                    self._disconnect()
                    self.problem = describe_problem(error)
                self._tried.set()
                await asyncio.sleep(_PERIOD)
        finally:
            self._disconnect()

    async def _probe(self) -> None:
        if self.channel is None or self.channel.is_closed:
            self._disconnect()
            self.channel = Channel(self._endpoints.greeting(), self._on_notice)
            await wait_for(self._endpoints.dial(self.address, self.channel), _CONNECT_SECONDS)
        response = await _exchange(self.channel, GetIdleWorkers(TIMEOUT))
        self.idle_workers = _decode_workers(response.value) if isinstance(response, Result) else None
        self.problem = ""

    def _disconnect(self) -> None:
        if self.channel is not None:
            self.channel.abort()
        self.heartbeat = self.idle_workers = None

    def _on_notice(self, channel: Channel, notice: object) -> None:
        if isinstance(heartbeat := as_heartbeat(notice, any_imported), Exception):
            channel.abort(heartbeat)
        else:
            self.heartbeat = heartbeat

    async def ask(self, request: Request) -> Result:
        """Make a request. Raises `Unreachable`, or the error with which the member has responded."""
        await self._tried.wait()
        if self.channel is None or self.heartbeat is None:
            raise Unreachable(self.problem or "no response")
        response = await _exchange(self.channel, request)
        if isinstance(response, Failure):
            raise response.exception()
        return response


async def _exchange(channel: Channel, request: Request) -> Result | Failure:
    end = asyncio.get_running_loop().time() + request.timeout + _PERIOD
    response = await channel.exchange(request, Deadlines(end, end, end), REQUEST_BYTES_MAX)
    if isinstance(response, Result | Failure):
        return response
    if not channel.is_closed:
        raise Unreachable("no response")
    error = channel.closed.result()
    raise Unreachable("the connection was closed" if error is None else describe_problem(error))


class Links:
    """Follows the members that a file names, and those that they name, inside an `async with` block.

    Attributes:
        by_url: The links, by the members' serve URLs.
        configured: The URLs in the cluster's configuration, which only an admin can read.
    """

    def __init__(self, endpoints: Endpoints) -> None:
        self.endpoints = endpoints
        self.by_url: dict[str, Link] = {}
        self.configured: list[str] = []
        self._tasks: dict[str, asyncio.Task[None]] = {}

    async def __aenter__(self) -> Self:
        self.update()
        return self

    async def __aexit__(self, *_: object) -> None:
        for task in self._tasks.values():
            task.cancel()
            with suppress(asyncio.CancelledError):
                await task

    def update(self) -> None:
        """Follow the members that have joined, and forget those that have left."""
        endpoints = self.endpoints
        named = [url for each in self.by_url.values() if each.heartbeat for url in each.heartbeat.endpoints]
        if urls := list(dict.fromkeys([*self.configured, *named])):
            endpoints.learn(endpoints.given[0], urls)
        wanted = {str(address): address for address in endpoints.all}
        for url in self.by_url.keys() - wanted.keys():
            del self.by_url[url]
            self._tasks.pop(url).cancel()
        for url, address in wanted.items():
            if url not in self.by_url:
                self.by_url[url] = link = Link(endpoints, address)
                self._tasks[url] = asyncio.create_task(link.follow())

    def awaited_queues(self) -> list[str]:
        """Return the queues for which any worker waits."""
        return sorted({name for link in self.by_url.values() for name in link.idle_workers or ()})

    def idle_workers(self, queue: str) -> int | None:
        """Return how many workers wait for a job of a queue, or None if no member says so."""
        # A member may be reached under two names. It lists its own URL first.
        by_member = {
            link.heartbeat.endpoints[:1]: link.idle_workers
            for link in self.by_url.values()
            if link.heartbeat is not None and link.idle_workers is not None
        }
        return sum(each.get(queue, 0) for each in by_member.values()) if by_member else None
