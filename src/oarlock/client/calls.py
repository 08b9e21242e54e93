"""Sends the client's calls, and repeats failed calls if that is safe.

The first attempt goes to the current endpoint. If it fails, `retry.judge` decides whether the call may be
repeated, at the next endpoint. After all endpoints have failed there is a pause, which grows each time.
"""

from __future__ import annotations

import asyncio
import ssl as tls
from collections.abc import Awaitable, Callable, Sequence
from functools import cache
from typing import Any, TypeVar

from google.protobuf.message import DecodeError, Message
from google.protobuf.message_factory import GetMessageClass

from oarlock.client.endpoints import Endpoint, parse
from oarlock.client.login import Login, Token
from oarlock.client.retry import RetryDecision, judge
from oarlock.errors import OutcomeUnknown, RequestTimeout, UsageError
from oarlock.host import OwnLoop
from oarlock.rpc.etcd_pb import rpc_pb2
from oarlock.rpc.grpc import Channel, ClientStream, RpcError, StatusCode

Response = TypeVar("Response", bound=Message)
Result = TypeVar("Result")
Attempt = Callable[[Channel, Token, float], Awaitable[Result]]
"""Makes one attempt, with a connection, the token to send, and a time limit in seconds."""

FIRST_PAUSE = 0.02
LONGEST_PAUSE = 0.5
"""Seconds between two rounds over all endpoints, doubled each time up to the longest."""
LOGINS_MAX = 3
"""Logins per call. A token can be refused because users are being changed, but not repeatedly."""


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
        self._endpoints = [
            Endpoint(address, ssl, dial_timeout) for address in parse(endpoints, ssl is not None)
        ]
        self._own_loop: OwnLoop | None = None
        """The event loop that uses the connections."""
        self._closed = False
        self._current = 0
        self._timeout = timeout
        self._retry = retry
        self._login = Login(user, password, token)

    async def call(
        self,
        method: str,
        request: Message,
        response: type[Response],
        *,
        write: bool = False,
        timeout: float | None = None,
    ) -> Response:
        """Make any call of the API with its protobuf messages. All other methods use this one.

        Args:
            method: A method such as `KV/Range`.
            response: The class of the response.
            write: Whether the call changes something and must not be carried out twice.
            timeout: Seconds for all attempts; by default the client's timeout.

        Example::

            await client.call("KV/Range", rpc_pb2.RangeRequest(key=b"k"), rpc_pb2.RangeResponse)
        """
        data = await self._ask(f"/etcdserverpb.{method}", request.SerializeToString(), write, timeout)
        return decoded(method, data, response)

    async def _send(
        self, method: str, *, write: bool = False, timeout: float | None = None, **fields: Any
    ) -> Any:
        """Make a call whose request has these fields, and return the response message. See `call`."""
        request, response = messages_of(method)
        return await self.call(method, request(**fields), response, write=write, timeout=timeout)

    def _settle(self) -> OwnLoop:
        """Bind the client to the running event loop, with new connections if the previous loop has ended.

        Raises:
            UsageError: The client is in use on another event loop that is still running.
        """
        own = self._own_loop
        if own is not None:
            if own.is_here:
                return own
            if own.runs:
                own.check()
            self._endpoints = [endpoint.unconnected() for endpoint in self._endpoints]
            self._login.forget_loop()
        self._own_loop = OwnLoop("this Client", "client.get(…)", "make another Client here")
        return self._own_loop

    def _check_open(self) -> None:
        """Check that the client can be used here. Raises `UsageError` like `_settle`, and after `close`."""
        self._settle()
        if self._closed:
            raise UsageError("this Client was closed: make another one")

    async def _ask(self, path: str, data: bytes, write: bool, timeout: float | None) -> bytes:
        async def attempt(channel: Channel, token: Token, seconds: float) -> bytes:
            return await channel.unary(path, data, timeout=seconds, metadata=token)

        return await self._until_done(attempt, write, timeout)

    async def _until_done(self, attempt: Attempt[Result], write: bool, timeout: float | None) -> Result:
        """Repeat attempts until one succeeds, the call may not be repeated, or the time is up."""
        self._check_open()
        seconds = self._timeout if timeout is None else timeout
        loop = asyncio.get_running_loop()
        deadline = loop.time() + seconds
        pause = FIRST_PAUSE
        failures = logins = 0
        last: RpcError | None = None
        while (left := deadline - loop.time()) > 0:
            number = self._current
            token = self._login.token
            try:
                channel = await self._endpoints[number].channel(left)
                left = max(deadline - loop.time(), 0.001)
                if self._login.needed:
                    logins += 1
                    await self._login.renew(channel, left)
                    token, left = self._login.token, max(deadline - loop.time(), 0.001)
                # A read leaves time for the other endpoints, in case this one is frozen. A write does not:
                # giving up early would only turn a slow answer into an unknown outcome.
                share = left if write else min(left, seconds / len(self._endpoints))
                return await attempt(channel, token, share)
            except RpcError as error:
                last = error
            verdict = judge(last, write=write)
            if verdict is RetryDecision.LOG_IN and self._login.has_user and logins < LOGINS_MAX:
                self._login.refused(token)
                continue
            if verdict in (RetryDecision.FINAL, RetryDecision.LOG_IN) or (
                verdict is RetryDecision.RETRY and not self._retry
            ):
                raise last
            if self._current == number:
                self._current = (number + 1) % len(self._endpoints)
            if verdict is RetryDecision.UNKNOWN:
                raise OutcomeUnknown(f"it may or may not have been carried out: {last}") from last
            failures += 1
            if failures % len(self._endpoints) == 0:
                await asyncio.sleep(min(pause, max(deadline - loop.time(), 0)))
                pause = min(2 * pause, LONGEST_PAUSE)
        expired = RequestTimeout(seconds, outcome_unknown=False)
        if last is not None:
            expired.add_note(f"the last attempt said: {last}")
        raise expired from last

    async def _open_stream(
        self,
        method: str,
        request: Message,
        response: type[Response],
        metadata: Token = (),
        *,
        only: bool = False,
    ) -> tuple[ClientStream, Response]:
        """Begin a streaming call with this request, at any endpoint that answers.

        Args:
            only: no other request follows. Recent releases of etcd wait for one until the client says so.

        Returns:
            The stream and its first message. The caller has to handle later failures of the stream.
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
                    raise RpcError(StatusCode.UNAVAILABLE, f"{method} ended before it began")
                return stream, decoded(method, data, response)
            except TimeoutError:
                stream.cancel()
                raise RpcError(StatusCode.DEADLINE_EXCEEDED, f"no answer to {method} in time") from None
            except BaseException:
                stream.cancel()
                raise

        self._login.refresh_for_stream()
        return await self._until_done(attempt, False, None)


@cache
def messages_of(method: str) -> tuple[type[Message], type[Message]]:
    """The classes of the request and the response of a method such as `KV/Range`."""
    service, _, name = method.partition("/")
    known = rpc_pb2.DESCRIPTOR.services_by_name[service].methods_by_name[name]
    return GetMessageClass(known.input_type), GetMessageClass(known.output_type)


def decoded(method: str, data: bytes, response: type[Response]) -> Response:
    """Parse the response message in `data`. Raises `RpcError` if it is malformed."""
    try:
        return response.FromString(data)
    except DecodeError:
        raise RpcError(StatusCode.INTERNAL, f"the response to {method} cannot be parsed") from None
