"""Parses endpoints, and connects to each endpoint on demand."""

import asyncio
import ssl as tls
from collections.abc import Sequence

from oarlock.errors import UsageError
from oarlock.rpc.grpc import Channel, Limits, RpcError, StatusCode
from oarlock.rpc.grpc.address import Address

LIMITS = Limits(keepalive_interval=10.0, keepalive_timeout=5.0)
"""While a watch is open, a connection to a hung or unreachable member is closed after 15 s of silence.

An etcd server disconnects a client that pings more often than every 5 s (`--grpc-keepalive-min-time`).
"""


class Endpoint:
    """A server address and the client's connection to it, if any."""

    def __init__(self, address: Address, ssl: tls.SSLContext | None, dial_timeout: float) -> None:
        self.address = address
        self._ssl = ssl = address.context(ssl)  # once, because loading the CAs is slow
        self._dial_timeout = dial_timeout
        self._channel = address.channel(ssl, LIMITS)
        self._attempt: asyncio.Task[str] | None = None
        """The connection attempt in progress.

        All concurrent calls share the attempt, even if their timeouts differ.
        """
        self._closed = False

    def unconnected(self) -> Endpoint:
        """Return a new endpoint for the same server, without a connection."""
        return Endpoint(self.address, self._ssl, self._dial_timeout)

    async def channel(self, timeout: float) -> Channel:
        """Return a connected channel.

        Raises:
            RpcError: No connection was established within `timeout` seconds (UNAVAILABLE, not processed).
        """
        if not self._channel.connected and not self._closed:
            if self._attempt is None or self._attempt.done():
                self._attempt = asyncio.create_task(self._connect())
            attempt = self._attempt
            await asyncio.wait([attempt], timeout=timeout)
            if not attempt.done():
                raise self._unreachable(f"cannot connect to {self.address.text}: timed out")
            if not attempt.cancelled() and (problem := attempt.result()):
                raise self._unreachable(problem)
        if self._closed:
            raise self._unreachable("the client is closed")
        return self._channel

    async def close(self) -> None:
        self._closed = True
        if self._attempt is not None:
            self._attempt.cancel()
            await asyncio.wait([self._attempt])
        await self._channel.close()

    def abort(self) -> None:
        """Like `close`, but without waiting."""
        self._closed = True
        if self._attempt is not None:
            self._attempt.cancel()
        self._channel.abort()

    async def _connect(self) -> str:
        """Connect to the server. Return "" on success, or an error message on failure."""
        try:
            await self._channel.connect(self._dial_timeout)
        except RpcError as error:
            return error.message
        return ""

    @staticmethod
    def _unreachable(why: str) -> RpcError:
        return RpcError(StatusCode.UNAVAILABLE, why, not_processed=True)


def parse(endpoints: str | Sequence[str], secure: bool = False) -> list[Address]:
    """Parse a list of endpoints, or a comma-separated string. Raises `UsageError`."""
    texts = endpoints.split(",") if isinstance(endpoints, str) else list(endpoints)
    found = [Address(text, secure) for text in texts if text.strip()]
    if not found:
        raise UsageError("no endpoints were given")
    return found
