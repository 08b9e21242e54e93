"""`Endpoints`: where a remote client finds the members, and how it proves who it is."""

import asyncio
import ssl
from collections.abc import Awaitable, Callable, Sequence
from contextlib import suppress
from random import Random, SystemRandom

from oarlock.errors import UsageError
from oarlock.host.addresses import Address, is_loopback, parse_peer_url
from oarlock.host.connecting import connect_to_first
from oarlock.host.lookups import LookupHangs, look_up
from oarlock.library.remote.channel import Channel
from oarlock.library.remote.messages import OLDEST_VERSION, VERSION, Connect, frame
from oarlock.library.security import check_endpoint, read_tokens
from oarlock.raft.membership import MEMBERS_MAX
from oarlock.tls import Certificates, client_context, reason

Dial = Callable[[Address, Channel], Awaitable[object]]
"""Connects a channel to an address. The simulator substitutes its own implementation."""


class Endpoints:
    """A client's endpoints and credentials. Unlike a connection, a forked child inherits them.

    Raises:
        UsageError: An endpoint, a certificate or the token file is unusable.
    """

    def __init__(
        self,
        urls: Sequence[str],
        certificates: Certificates,
        token_file: str,
        dial: Dial | None = None,
        random: Random | None = None,
    ) -> None:
        self.given = list(dict.fromkeys(parse_peer_url(url, "endpoint") for url in urls))
        if not self.given:
            raise UsageError(
                "endpoints must not be empty: give the URL that was passed to a member as serve=…"
            )
        for address in self.given:
            if objection := check_endpoint(address, certificates):
                raise UsageError(f"endpoint {address}: {objection}")
        self.learned: list[Address] = []
        self.dial = dial or self._dial
        self.random = random or SystemRandom()  # forked children would share the state of any other generator
        self._certificates = certificates
        self.context = client_context(certificates)
        self._token_file = token_file
        self._token = self._read_token()

    @property
    def all(self) -> list[Address]:
        return list(dict.fromkeys((*self.given, *self.learned)))

    def greeting(self, *, optional: bool = False) -> bytes:
        with suppress(UsageError):  # the file is being replaced
            self._token = self._read_token()
        return frame(0, Connect(OLDEST_VERSION, VERSION, self._token, optional))

    def _read_token(self) -> str:
        return read_tokens(self._token_file)[0] if self._token_file else ""

    def learn(self, source: Address, urls: Sequence[str]) -> None:
        """Replace the learned endpoints. Ignore TLS downgrades, and loopback URLs from a remote host."""
        self.learned = []
        for url in urls[:MEMBERS_MAX]:
            with suppress(UsageError):
                address = parse_peer_url(url)
                reachable = is_loopback(source.host) or not is_loopback(address.host)
                if (
                    reachable
                    and address.tls >= source.tls
                    and not check_endpoint(address, self._certificates)
                ):
                    self.learned.append(address)

    async def _dial(self, address: Address, channel: Channel) -> None:
        raw = await connect_to_first(await look_up(address.host, address.port))
        options = address.tls_options(self.context)
        await asyncio.get_running_loop().create_connection(lambda: channel, sock=raw, **options)


def describe_problem(error: Exception) -> str:
    if isinstance(error, ssl.SSLError):
        return reason(error)
    if isinstance(error, ConnectionRefusedError):
        return "connection refused"
    if isinstance(error, LookupHangs):
        return str(error)
    return "no response" if isinstance(error, TimeoutError) else str(error) or type(error).__name__
