"""Fetches each member's status from its client port, which works without a quorum."""

import asyncio
import time
from pathlib import Path

from msgspec.structs import replace

from oarlock.decoders import json_decoder
from oarlock.errors import DECODE_ERRORS, OarlockError
from oarlock.host.addresses import Address
from oarlock.host.lookups import SECOND_SERVER_SECONDS, look_up
from oarlock.host.timeouts import wait_for
from oarlock.library.remote.channel import Channel
from oarlock.library.remote.endpoints import Endpoints, describe_problem
from oarlock.library.remote.failures import Failure
from oarlock.library.remote.messages import REQUEST_BYTES_MAX, GetStatus, Result
from oarlock.library.remote.protocol.conversation import Deadlines
from oarlock.library.remote.settings import find_endpoints
from oarlock.ready.addresses import serve_url_of
from oarlock.runtime.status import Status


async def gather_statuses(config: Path | None, timeout: float) -> dict[str, Status | str]:
    """Return the status of each member by its URL, or why there is none. See `find_endpoints`."""
    endpoints = find_endpoints(config)
    found: dict[str, Status | str] = {}
    urls: dict[str, str] = {}
    for _ in range(2):
        new = [each for each in endpoints.all if str(each) not in found]
        fetched = await asyncio.gather(*(_fetch(endpoints, each, timeout) for each in new))
        found.update(zip(map(str, new), fetched, strict=True))
        answers = {url: each for url, each in found.items() if isinstance(each, Status)}
        if not answers:
            return found
        newest = max((each.configuration for each in answers.values()), key=lambda each: each.index)
        urls = {each.id: serve_url_of(each.peer_urls[0]) for each in newest.members if each.peer_urls}
        urls.update((status.id, url) for url, status in answers.items())
        endpoints.learn(endpoints.given[0], list(urls.values()))
    for url, status in answers.items():  # the diagnosis identifies silent members by their client URLs
        members = [
            replace(each, client_urls=(urls.get(each.id, ""),)) for each in status.configuration.members
        ]
        found[url] = replace(status, configuration=replace(status.configuration, members=tuple(members)))
    # An old file may list members that were removed.
    return {url: each for url, each in found.items() if url in urls.values() or not newest.members}


async def _fetch(endpoints: Endpoints, address: Address, timeout: float) -> Status | str:
    try:
        response = await request_status(endpoints, address, timeout)
        if isinstance(response, Result):
            return json_decoder(Status).decode(response.value)
    except (OSError, OarlockError, *DECODE_ERRORS) as error:
        return describe_problem(error)
    raise response.exception()  # the client lacks the right, which says nothing about the member


async def request_status(endpoints: Endpoints, address: Address, timeout: float) -> Result | Failure:
    """Connect to one member, and return its response to a request for its status.

    Raises:
        UsageError: The member rejects this client.
        OSError, OarlockError: The member does not answer.
    """

    def on_notice(channel: Channel, notice: object) -> None:
        if isinstance(notice, Failure):
            channel.abort(notice.exception())

    channel = Channel(endpoints.greeting(), on_notice)
    try:
        began = time.monotonic()
        await look_up(address.host, address.port, max(timeout, SECOND_SERVER_SECONDS))
        lookup_seconds = time.monotonic() - began  # Dialing looks the name up again.
        await wait_for(endpoints.dial(address, channel), timeout + lookup_seconds)
        end = asyncio.get_running_loop().time() + timeout
        response = await channel.exchange(GetStatus(timeout), Deadlines(end, end, end), REQUEST_BYTES_MAX)
        if not isinstance(response, Result | Failure):
            raise (channel.closed.done() and channel.closed.result()) or TimeoutError()
        return response
    finally:
        channel.abort()
