"""Authenticates the caller, by auth token or by the common name of the client certificate.

As in etcd, a token takes precedence over a certificate. There are two kinds of tokens. Simple tokens
(`SimpleTokens`) are random strings, stored in the replicated state. JSON Web Tokens
(`oarlock.server.api.access.jwt_tokens`) are signed, and not stored.
"""

import secrets
from typing import Any, Protocol

import msgspec

from oarlock.rpc.grpc import ServerCall
from oarlock.server.api.ports import ReplicaInterface
from oarlock.server.kv import Store
from oarlock.server.kv.auth.errors import AuthReason, AuthRefused
from oarlock.server.kv.auth.permissions import Auth, Caller
from oarlock.server.kv.commands import GRANT_TOKEN, RENEW_TOKEN, GrantToken, RenewToken

NOBODY = Caller()
TOKEN_BYTES = 18
"""Number of random bytes in a token, enough to make it unguessable."""


class TokenProvider(Protocol):
    """A token provider: issues auth tokens, and resolves a token to its user."""

    async def issue(self, user: str, revision: int) -> str:
        """Create a token for `user`, who was authenticated at the given auth revision.

        Raises `RequestError`.
        """

    def caller(self, token: str, auth: Auth) -> Caller:
        """The owner of `token`. Raises `AuthRefused` (INVALID_TOKEN)."""


class SimpleTokens:
    """Auth tokens that are random strings, replicated so that every member accepts them.

    `oarlock.server.kv.auth.tokens` stores them.

    Args:
        lifetime: seconds for which a token stays valid after its last use.
    """

    def __init__(self, store: Store, replica: ReplicaInterface, lifetime: float, timeout: float) -> None:
        self._store = store
        self._replica = replica
        self._lifetime = int(lifetime * 1000)
        self._timeout = timeout
        self._renewing: set[str] = set()

    async def issue(self, user: str, revision: int) -> str:
        token = secrets.token_urlsafe(TOKEN_BYTES)
        request = GrantToken(user, token, self._lifetime, revision)
        await self._replica.submit(GRANT_TOKEN + msgspec.msgpack.encode(request), timeout=self._timeout)
        return token

    def caller(self, token: str, auth: Auth) -> Caller:
        found = self._store.tokens.find(token)
        now = self._replica.cluster_time
        if found is None or found[1] <= now:
            raise AuthRefused(AuthReason.INVALID_TOKEN)
        user, until = found
        if until - now < self._lifetime // 2 and token not in self._renewing:
            self._renew(token)
        return Caller(user, auth.revision)

    def _renew(self, token: str) -> None:
        """Extend a token's TTL on all members. A token is renewed at most twice per TTL period."""
        self._renewing.add(token)

        def done(result: Any, error: BaseException | None) -> None:
            self._renewing.discard(token)  # on failure, the next use retries

        request = RenewToken(token, self._lifetime)
        self._replica.propose(RENEW_TOKEN + msgspec.msgpack.encode(request), done, request, self._timeout)


class Authenticator:
    """Identifies the user of a call, by auth token or client certificate."""

    def __init__(self, kind: TokenProvider) -> None:
        self.kind = kind

    def of(self, call: ServerCall, auth: Auth) -> Caller:
        """Return the user who made `call`, or `NOBODY`. Raises `AuthRefused` if the token is invalid."""
        token = _token(call)
        if token is not None:
            return self.kind.caller(token, auth)
        if call.certificate_name:
            return Caller(call.certificate_name, auth.revision)
        return NOBODY


def _token(call: ServerCall) -> str | None:
    """The client's token, from gRPC metadata (`token`) or HTTP (`authorization`)."""
    found = call.header("token")
    if found is None:
        found = call.header("authorization")
    return None if found is None else found.removeprefix("Bearer ")
