"""Looks up the addresses in `join`, and asks who runs at each of them.

The question is a join request that names no member, so it is rejected and changes nothing. Both the request
and the rejection carry a `Presence`.
"""

import asyncio
import socket
from collections.abc import Iterable
from functools import partial

from oarlock.errors import UsageError, WireError
from oarlock.host.addresses import parse_peer_url
from oarlock.node.discovery import Survey
from oarlock.node.ports import Environment
from oarlock.transport.dialing import explained
from oarlock.transport.joining import ask_member
from oarlock.wire.framing import PROTOCOL_VERSION, PROTOCOL_VERSION_OLDEST
from oarlock.wire.handshake import REASON_CHARACTERS_MAX, HelloRejected, Join, Presence, RejectionCode

ANSWER_SECONDS = 4.0
_HEAD_START_SECONDS = 0.5
"""How long one address is asked alone. If all members began all their TLS handshakes at once, none might
finish in time on a busy host."""
ADDRESSES_MAX = 256
"""How many addresses one survey asks. Any further ones count as silent."""


def canonical(url: str) -> str:
    """Return the spelling of a peer URL that the transport reports. Raises `UsageError`."""
    return str(parse_peer_url(url))


async def resolve(urls: Iterable[str], environment: Environment) -> tuple[list[str], dict[str, str]]:
    """Return a URL for each address of these URLs' hosts, and the reason for each lookup that has failed."""
    failures: dict[str, str] = {}

    async def addresses_of(url: str) -> list[str]:
        address = parse_peer_url(url)
        try:
            found = await environment.look_up(address.host, address.port)
        except OSError as error:
            failures[url] = explained(error, address)
            return []
        # A member listens on one address, so it would never answer at that of the other family.
        found = [each for each in found if each[0] == socket.AF_INET] or found
        hosts = sorted({each[4][0] for each in found})
        if address.tls and len(hosts) == 1:
            return [str(address)]  # Its certificate may have only the name.
        return [str(address._replace(host=host)) for host in hosts]

    groups = await asyncio.gather(*map(addresses_of, urls))
    return list(dict.fromkeys(url for group in groups for url in group)), failures


async def survey(urls: Iterable[str], own: Presence, environment: Environment) -> Survey:
    """Ask each of these addresses once."""
    request = Join(PROTOCOL_VERSION_OLDEST, PROTOCOL_VERSION, (), "", presence=own)
    send = environment.ask or partial(ask_member, ssl_client=environment.ssl_client)
    asked = list(urls)
    found: dict[str, Presence] = {}
    silent = dict.fromkeys(asked[ADDRESSES_MAX:], "too many addresses")
    unrecognized: list[str] = []

    async def ask(url: str) -> None:
        address = parse_peer_url(url)
        try:
            async with asyncio.timeout(ANSWER_SECONDS):
                answer = await send(address, request)
        except TimeoutError:
            silent[url] = "no answer"
        except ConnectionRefusedError:
            silent[url] = "not running"
        except (OSError, WireError) as error:
            silent[url] = explained(error, address)
        else:
            if not isinstance(answer, HelloRejected) or answer.code == RejectionCode.OTHER:
                unrecognized.append(url)
            elif answer.presence is not None and is_valid(answer.presence):
                found[url] = answer.presence
            elif answer.code == RejectionCode.LATER:
                silent[url] = "it is starting"
            else:
                silent[url] = answer.reason[:REASON_CHARACTERS_MAX]

    async with asyncio.TaskGroup() as questions:
        for url in asked[:ADDRESSES_MAX]:
            await asyncio.wait([questions.create_task(ask(url))], timeout=_HEAD_START_SECONDS)
    return Survey(found, silent, tuple(unrecognized))


def is_valid(presence: Presence) -> bool:
    """Return whether each member in a `Presence` has an ID and one URL, in its canonical form."""
    try:
        return all(
            each.id and len(each.peer_urls) == 1 and canonical(*each.peer_urls) in each.peer_urls
            for each in (presence.member, *presence.connected)
        )
    except UsageError:
        return False
