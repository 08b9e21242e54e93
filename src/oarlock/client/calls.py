"""Sends the client's RPCs, and retries a failed RPC at another endpoint if a retry is safe.

The first attempt goes to the current endpoint. If an attempt fails, `retry.classify` decides whether to retry
at the next endpoint. Each time that all endpoints have failed, the client backs off exponentially.
"""

import asyncio
import ssl as tls
import weakref
from collections.abc import Awaitable, Callable, Sequence
from functools import cache
from typing import Any

from google.protobuf.message import DecodeError, Message
from google.protobuf.message_factory import GetMessageClass

from oarlock.client.connections import Pool
from oarlock.client.endpoints import parse
from oarlock.client.login import Login, Token
from oarlock.client.retry import RetryDecision, classify
from oarlock.errors import OutcomeUnknown, RequestTimeout
from oarlock.rpc.etcd_pb import rpc_pb2
from oarlock.rpc.grpc import Channel, ClientStream, RpcError, StatusCode

type Attempt[Result] = Callable[[Channel, Token, float], Awaitable[Result]]
"""A function that makes one attempt at a call, given a channel, the auth token and a timeout in seconds."""

BACKOFF_MIN = 0.02
BACKOFF_MAX = 0.5
"""Initial and maximum backoff after all endpoints have failed, in seconds."""
LOGINS_MAX = 3
"""Maximum number of logins per call: a concurrent change to users can invalidate a new auth token."""


class Calls:
    """The part of `Client` that sends calls, with its endpoints, login, timeouts and retries."""

    def __init__(
        self,
        endpoints: str | Sequence[str] = "127.0.0.1:2379",
        *,
        timeout: float = 5.0,
        dial_timeout: float = 2.0,
        ssl: tls.SSLContext | None = None,
        retry: bool = True,
        user: str = "",
        password: str = "",
        token: str = "",
    ) -> None:
        # Without retries there is no failover, so a child must not choose an endpoint that may be down.
        self._pool = Pool(parse(endpoints, ssl is not None), ssl, dial_timeout, spread=retry)
        weakref.finalize(self, self._pool.abort).atexit = False
        self._timeout = timeout
        self._retry = retry
        self._login = Login(user, password, token)
        self._abandoned: list[int] = []
        """The leases that this client failed to renew or revoke, which may still exist after an outage."""

    async def call[Response: Message](
        self,
        method: str,
        request: Message,
        response: type[Response],
        *,
        write: bool = False,
        timeout: float | None = None,
    ) -> Response:
        """Call any API method with raw protobuf messages. The client's other methods are built on `call`.

        Args:
            method: A method such as `KV/Range`.
            response: The class of the response.
            write: Whether the call modifies state and must not be executed twice.
            timeout: Seconds allowed for all attempts. Defaults to the client's timeout.

        Example::

            await client.call("KV/Range", rpc_pb2.RangeRequest(key=b"k"), rpc_pb2.RangeResponse)
        """
        data = await self._unary(f"/etcdserverpb.{method}", request.SerializeToString(), write, timeout)
        return decoded(method, data, response)

    async def _send(
        self, method: str, *, write: bool = False, timeout: float | None = None, **fields: Any
    ) -> Any:
        """Make a call whose request has these fields, and return the response message. See `call`."""
        request, response = messages_of(method)
        return await self.call(method, request(**fields), response, write=write, timeout=timeout)

    async def _unary(self, path: str, data: bytes, write: bool, timeout: float | None) -> bytes:
        async def attempt(channel: Channel, token: Token, seconds: float) -> bytes:
            return await channel.unary(path, data, timeout=seconds, metadata=token)

        return await self._with_retries(attempt, write, timeout)

    async def _with_retries[Result](
        self, attempt: Attempt[Result], write: bool, timeout: float | None
    ) -> Result:
        """Retry until an attempt succeeds, a retry would be unsafe, or the timeout expires."""
        pool = self._pool
        connections = pool.here()
        count = len(connections.endpoints)
        seconds = self._timeout if timeout is None else timeout
        loop = asyncio.get_running_loop()
        deadline = loop.time() + seconds
        backoff = BACKOFF_MIN
        failures = logins = 0
        last: RpcError | None = None
        try:
            while (left := deadline - loop.time()) > 0:
                number = pool.current
                token = self._login.token
                connections.calls += 1
                try:
                    channel = await connections.endpoints[number].channel(left)
                    left = max(deadline - loop.time(), 0.001)
                    if self._login.needed:
                        logins += 1
                        await self._login.renew(channel, left, connections.logging_in)
                        left = max(deadline - loop.time(), 0.001)
                    token = self._login.token
                    # A read leaves time for the other endpoints, in case this one hangs. A write does not:
                    # timing out early would only turn a slow response into an unknown outcome.
                    share = left if write else min(left, seconds / count)
                    return await attempt(channel, token, share)
                except RpcError as error:
                    last = error
                finally:
                    connections.calls -= 1
                decision = classify(last, write=write)
                if decision is RetryDecision.LOG_IN and self._login.has_user and logins < LOGINS_MAX:
                    self._login.invalidate(token)
                    continue
                if decision in (RetryDecision.FINAL, RetryDecision.LOG_IN) or (
                    decision is RetryDecision.RETRY and not self._retry
                ):
                    raise last
                if pool.current == number:
                    pool.current = (number + 1) % count
                if decision is RetryDecision.UNKNOWN:
                    raise OutcomeUnknown(f"the request may or may not have been applied: {last}") from last
                failures += 1
                if failures % count == 0:
                    await asyncio.sleep(min(backoff, max(deadline - loop.time(), 0)))
                    backoff = min(2 * backoff, BACKOFF_MAX)
            raise _expired(seconds, last) from last
        finally:
            del last  # Its traceback refers to this frame, which would keep the request in a cycle.

    async def _open_stream[Response: Message](
        self,
        method: str,
        request: Message,
        response: type[Response],
        metadata: Token = (),
        *,
        only: bool = False,
    ) -> tuple[ClientStream, Response]:
        """Open a stream at the first endpoint that responds, and send `request` on it.

        Args:
            only: Half-close the stream after the request. Recent etcd releases do not respond before the
                half-close.

        Returns:
            The stream and its first message. The caller handles later stream failures.
        """

        async def attempt(channel: Channel, token: Token, seconds: float) -> tuple[ClientStream, Response]:
            stream = channel.stream(f"/etcdserverpb.{method}", metadata=(*token, *metadata))
            try:
                async with asyncio.timeout(seconds):
                    await stream.send(request.SerializeToString())
                    if only:
                        await stream.end_sending()
                    data = await stream.receive()
                if data is None:
                    raise RpcError(StatusCode.UNAVAILABLE, f"{method} ended without a response")
                first = decoded(method, data, response)
                reason = getattr(first, "cancel_reason", "").rpartition("desc = ")[2]  # a watch's status
                error = RpcError(StatusCode.CANCELLED, reason)
                if self._login.has_user and classify(error, write=False) is RetryDecision.LOG_IN:
                    raise error
                return stream, first
            except TimeoutError:
                stream.cancel()
                raise RpcError(
                    StatusCode.DEADLINE_EXCEEDED, f"timed out waiting for a response to {method}"
                ) from None
            except BaseException:
                stream.cancel()
                raise

        self._login.refresh_for_stream()
        return await self._with_retries(attempt, False, None)


def _expired(seconds: float, last: RpcError | None) -> RequestTimeout:
    expired = RequestTimeout(seconds, outcome_unknown=False)
    if last is not None:
        expired.add_note(f"last error: {last}")
    return expired


@cache
def messages_of(method: str) -> tuple[type[Message], type[Message]]:
    """Return the request and response classes of a method such as `KV/Range`."""
    service, _, name = method.partition("/")
    known = rpc_pb2.DESCRIPTOR.services_by_name[service].methods_by_name[name]
    return GetMessageClass(known.input_type), GetMessageClass(known.output_type)


def decoded[Response: Message](method: str, data: bytes, response: type[Response]) -> Response:
    """Parse the response message in `data`. Raises `RpcError` if the message is malformed."""
    try:
        return response.FromString(data)
    except DecodeError:
        raise RpcError(StatusCode.INTERNAL, f"the response to {method} cannot be parsed") from None
