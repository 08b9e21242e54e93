"""Fetches an auth token on first use, and fetches a new one whenever the server rejects the current token."""

import asyncio
import os
from collections.abc import AsyncIterator
from contextlib import asynccontextmanager

from oarlock.host.clock import monotonic
from oarlock.rpc.etcd_pb import rpc_pb2
from oarlock.rpc.grpc import Channel, RpcError

AUTHENTICATE = "/etcdserverpb.Auth/Authenticate"
NOT_ENABLED = "etcdserver: authentication is not enabled"
STREAM_TOKEN_SECONDS = 5.0
"""Before it opens a stream, the client renews an auth token that is older than this many seconds.

In etcd, tokens expire after 300 s. A watch that is opened with an expired token fails with "permission
denied", which the client cannot distinguish from a missing permission."""

Token = tuple[tuple[str, str | bytes], ...]
"""An auth token in the form of gRPC metadata, which is empty if the client has no token."""


class Login:
    """A user name and password, and the token that the server issued for that user.

    All event loops share the token.

    Attributes:
        token: The token to send with every call, as gRPC metadata; empty if there is none.
        needed: Whether the client must log in before the next call.
    """

    def __init__(self, user: str, password: str, token: str = "") -> None:
        self._request = rpc_pb2.AuthenticateRequest(name=user, password=password).SerializeToString()
        self._since = 0.0
        self._logging_in: dict[int, object] = {}
        """The login in progress, by process: a forked child must not wait for its parent's."""
        self.has_user = bool(user)
        self.needed = self.has_user
        self.token: Token = (("token", token),) if token else ()

    async def renew(self, channel: Channel, timeout: float, turn: asyncio.Lock) -> None:
        """Log in; concurrent calls share one login, because password checks are expensive.

        Raises:
            RpcError: The server rejects the login.
        """
        deadline = monotonic() + timeout
        async with turn, self._among_loops(deadline - timeout / 2):
            if not self.needed:
                return
            try:
                data = await channel.unary(
                    AUTHENTICATE, self._request, timeout=max(deadline - monotonic(), 0.001)
                )
                self.token = (("token", rpc_pb2.AuthenticateResponse.FromString(data).token),)
            except RpcError as error:
                if error.message != NOT_ENABLED:
                    # The call that needs the token has not been sent yet.
                    raise RpcError(error.code, error.message, not_processed=True) from None
                self.token = ()  # this server requires no login
            self._since = monotonic()
            self.needed = False

    @asynccontextmanager
    async def _among_loops(self, until: float) -> AsyncIterator[None]:
        """Wait for another loop's login, but not indefinitely, because that loop may be blocked."""
        process, ours = os.getpid(), object()
        try:
            while self.needed and self._logging_in.setdefault(process, ours) is not ours:
                await asyncio.sleep(0.01)
                if monotonic() > until:
                    self._logging_in[process] = ours
            yield
        finally:
            if self._logging_in.get(process) is ours:
                self._logging_in.pop(process, None)

    def invalidate(self, token: Token) -> None:
        """Record that the server rejected this token."""
        if token is self.token:
            self.needed = self.has_user

    def refresh_for_stream(self) -> None:
        """Schedule a new login if the token is too old for opening a stream."""
        if self.has_user and monotonic() - self._since > STREAM_TOKEN_SECONDS:
            self.needed = True
