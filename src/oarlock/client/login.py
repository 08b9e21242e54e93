"""Fetches an auth token when one is first needed, and again whenever the server rejects the current token."""

from __future__ import annotations

import asyncio

from oarlock.rpc.etcd_pb import rpc_pb2
from oarlock.rpc.grpc import Channel, RpcError

AUTHENTICATE = "/etcdserverpb.Auth/Authenticate"
NOT_ENABLED = "etcdserver: authentication is not enabled"
STREAM_TOKEN_SECONDS = 5.0
"""The age in seconds at which the client renews its auth token before it opens a stream.

etcd's tokens expire after 300 s, and a watch opened with an expired token fails with "permission denied",
indistinguishable from a missing permission."""

Token = tuple[tuple[str, str | bytes], ...]
"""An auth token in the form of gRPC metadata, which is empty if the client has no token."""


class Login:
    """A user name and password, and the token that the server issued for them.

    Attributes:
        token: The token to send with every call, as gRPC metadata; empty if there is none.
        needed: Whether the client must log in before the next call.
    """

    def __init__(self, user: str, password: str, token: str = "") -> None:
        self._request = rpc_pb2.AuthenticateRequest(name=user, password=password).SerializeToString()
        self._lock = asyncio.Lock()
        self._since = 0.0
        self.has_user = bool(user)
        self.needed = self.has_user
        self.token: Token = (("token", token),) if token else ()

    async def renew(self, channel: Channel, timeout: float) -> None:
        """Log in, unless a concurrent call has just logged in, because password checks are expensive.

        Raises: RpcError if the server rejects the login.
        """
        async with self._lock:
            if not self.needed:
                return
            try:
                data = await channel.unary(AUTHENTICATE, self._request, timeout=timeout)
                self.token = (("token", rpc_pb2.AuthenticateResponse.FromString(data).token),)
            except RpcError as error:
                if error.message != NOT_ENABLED:
                    # The call that needs the token has not been sent yet.
                    raise RpcError(error.code, error.message, not_processed=True) from None
                self.token = ()  # this server requires no login
            self._since = asyncio.get_running_loop().time()
            self.needed = False

    def forget_loop(self) -> None:
        """Create a new login mutex for a new event loop: an interrupted login may hold the old mutex."""
        self._lock = asyncio.Lock()

    def invalidate(self, token: Token) -> None:
        """Record that the server rejected this token."""
        if token is self.token:
            self.needed = self.has_user

    def refresh_for_stream(self) -> None:
        """Schedule a new login if the token is too old to open a stream with."""
        if self.has_user and asyncio.get_running_loop().time() - self._since > STREAM_TOKEN_SECONDS:
            self.needed = True
