"""Authorizes each call before it reaches its service.

::

    token or certificate → user (`authenticator`) → permissions (`oarlock.server.kv.auth.permissions`)

While auth is enabled, there are two checks. `Authorizer` enforces the rules that do not depend on keys: for
example, that the caller is authenticated, and that only root changes the membership. Key permissions are
checked later, where the keys are used:

- A write is checked when it is applied. `Authorizer.signed` prefixes the command with the user name, so that
  the store knows whose permissions to check.
- A read is checked by its service, with `Authorizer.access`, once the local state is up to date.

A lagging member may not know a new token or role yet. Before rejecting a call, the member therefore catches
up with the leader and repeats the check.

If this member's data differs from the majority's, `Authorizer.close_keys` rejects all access to keys.
"""

from collections.abc import Callable
from contextlib import suppress
from functools import partial

from oarlock.errors import RequestError
from oarlock.rpc.etcd_pb import rpc_pb2
from oarlock.rpc.grpc import Call, RpcError, ServerCall, ServerStream, StreamHandler, UnaryHandler
from oarlock.rpc.grpc.call_context import status_of_failure
from oarlock.server.api.access.authenticator import Authenticator
from oarlock.server.api.errors import CORRUPT, status_of
from oarlock.server.api.handlers import OpenStreams, parsed
from oarlock.server.api.ports import ReplicaInterface
from oarlock.server.kv import Store
from oarlock.server.kv.auth.errors import AuthRefused
from oarlock.server.kv.auth.permissions import AccessChecker
from oarlock.server.kv.commands import sign

Rule = Callable[[AccessChecker, bytes], None]
"""An authorization rule, which raises `AuthRefused` if the caller may not send the message."""


def _named(access: AccessChecker, message: bytes) -> None:
    access.named()


def _root(access: AccessChecker, message: bytes) -> None:
    access.root()


def _alarm(access: AccessChecker, message: bytes) -> None:
    """Any user may list alarms; only root may raise or disarm them."""
    access.named()
    if parsed(rpc_pb2.AlarmRequest, message).action != rpc_pb2.AlarmRequest.GET:
        access.root()


RULES: dict[str, Rule | None] = {
    "/etcdserverpb.Auth/Authenticate": None,
    "/etcdserverpb.Auth/RoleGet": None,
    "/etcdserverpb.Auth/UserGet": None,
    "/etcdserverpb.Cluster/MemberList": _named,
    "/etcdserverpb.KV/DeleteRange": _named,
    "/etcdserverpb.KV/Put": _named,
    "/etcdserverpb.KV/Range": _named,
    "/etcdserverpb.KV/RangeStream": _named,
    "/etcdserverpb.KV/Txn": _named,
    "/etcdserverpb.Lease/LeaseGrant": _named,
    "/etcdserverpb.Lease/LeaseKeepAlive": _named,
    "/etcdserverpb.Lease/LeaseLeases": _named,
    "/etcdserverpb.Lease/LeaseRevoke": _named,
    "/etcdserverpb.Lease/LeaseTimeToLive": _named,
    "/etcdserverpb.Maintenance/Alarm": _alarm,
    "/etcdserverpb.Maintenance/Status": _named,
    "/etcdserverpb.Watch/Watch": None,
    "/v3electionpb.Election/Campaign": _named,
    "/v3electionpb.Election/Leader": _named,
    "/v3electionpb.Election/Observe": _named,
    "/v3electionpb.Election/Proclaim": _named,
    "/v3electionpb.Election/Resign": _named,
    "/v3lockpb.Lock/Lock": _named,
    "/v3lockpb.Lock/Unlock": _named,
}
"""Maps each method to its authorization rule. None means that the method is open to anyone, or that its
service authorizes the caller. Unlisted methods require root."""


KEYS = ("/etcdserverpb.KV/", "/etcdserverpb.Watch/", "/v3electionpb.Election/", "/v3lockpb.Lock/")
"""Services that read or write keys.

The Lease service is not included, because a member with a corrupt store can still renew leases.
"""
_CHECKED_BY_SERVICE: dict[str, Rule] = {"/etcdserverpb.Watch/Watch": _named}
"""Methods that have no rule in `RULES` because their own service rejects unauthenticated callers."""


class Authorizer:
    """Authorizes the calls to all services of one member."""

    def __init__(
        self, store: Store, replica: ReplicaInterface, identity: Authenticator, timeout: float
    ) -> None:
        self.identity = identity
        self._store = store
        self._replica = replica
        self._timeout = timeout
        self._keys_closed = False
        self._streams_of_keys = OpenStreams(CORRUPT)

    def close_keys(self) -> None:
        """Reject all further access to keys, and close the open streams that access keys."""
        self._keys_closed = True
        self._streams_of_keys.end()

    # ---- For services

    def access(self, call: ServerCall) -> AccessChecker | None:
        """The caller's current permissions; None while auth is disabled.

        Raises:
            AuthRefused: the token is invalid.
        """
        auth = self._store.auth
        if auth is None:
            return None
        return self._store.access(auth, self.identity.of(call, auth))

    def require(self, call: ServerCall, check: Callable[[AccessChecker], None]) -> None:
        """Raise `AuthRefused` if auth is enabled and the caller fails `check`."""
        access = self.access(call)
        if access is not None:
            check(access)

    def allows(self, call: Call, check: Callable[[AccessChecker], None]) -> bool:
        """Return True if the caller passes `check`; otherwise fail the call and return False."""
        try:
            access = self.access(call)
            if access is not None:
                check(access)
        except AuthRefused as refused:
            call.fail(*status_of(refused))
            return False
        return True

    def denial(self, call: ServerCall, key: bytes, range_end: bytes) -> str:
        """Return "" if the caller may watch the given keys, and otherwise etcd's cancel reason."""
        try:
            self.require(call, lambda access: access.read(key, range_end))
        except AuthRefused as refused:
            code, text = status_of(refused)
            return f"rpc error: code = {code.name.title().replace('_', '')} desc = {text}"
        return ""

    def signed(self, call: ServerCall, command: bytes) -> bytes:
        """Prefix `command` with the caller's name. Raises `RpcError` if the token is invalid."""
        auth = self._store.auth
        if auth is None:
            return command
        try:
            caller = self.identity.of(call, auth)
        except AuthRefused as refused:
            raise RpcError(*status_of(refused)) from None
        return sign(caller.name, caller.revision) + command

    # ---- Interceptors

    def admit(self, call: Call, proceed: Callable[[], None]) -> None:
        """Authorize the caller before the request is decoded.

        Call `proceed` if the caller is authorized, and fail `call` otherwise.
        """
        rule = _CHECKED_BY_SERVICE.get(call.method, RULES.get(call.method, _root))
        if self._refusal(call, rule) is None:
            proceed()
        else:
            self._check_again(call, rule, b"", proceed)

    def unary(self, method: str, handler: UnaryHandler) -> UnaryHandler:
        """Wrap the handler of a unary `method` with that method's authorization check."""
        store = self._store
        rule = RULES.get(method, _root)
        if rule is None:
            return handler

        of_keys = method.startswith(KEYS)

        def enter(call: Call, message: bytes) -> None:
            if self._keys_closed and of_keys:
                call.fail(*CORRUPT)
            elif store.auth is None or self._refusal(call, rule, message) is None:
                handler(call, message)
            else:
                self._check_again(call, rule, message, partial(handler, call, message))

        return enter

    def _check_again(
        self, call: Call, rule: Rule | None, message: bytes, proceed: Callable[[], None]
    ) -> None:
        """Catch up with the leader, repeat the authorization check, and call `proceed` if it passes."""

        def caught_up(error: BaseException | None) -> None:
            try:
                refused = self._refusal(call, rule, message)
                if refused is None:
                    proceed()
                else:
                    call.fail(*status_of(refused))
            except Exception as failure:  # in a callback, nothing else would report it to the client
                call.fail(*status_of_failure(failure, call.method))

        self._replica.read_barrier(caught_up, self._timeout)

    def stream(self, method: str, handler: StreamHandler) -> StreamHandler:
        """Wrap the handler of a streaming `method` with that method's authorization check.

        If the method has no authorization rule, its service is responsible for rejecting callers.
        """
        rule = RULES.get(method, _root)
        if method.startswith(KEYS):
            handler = self._close_on_corruption(handler)

        async def enter(stream: ServerStream) -> None:
            if self._refusal(stream, rule) is not None:
                with suppress(RequestError):
                    await self._replica.barrier(self._timeout)
                refused = self._refusal(stream, rule)
                if refused is not None and rule is not None:
                    raise RpcError(*status_of(refused))
            await handler(stream)

        return enter

    def _close_on_corruption(self, handler: StreamHandler) -> StreamHandler:
        async def serve(stream: ServerStream) -> None:
            if self._keys_closed:
                raise RpcError(*CORRUPT)
            with self._streams_of_keys.one():
                await handler(stream)

        return serve

    def _refusal(self, call: ServerCall, rule: Rule | None, message: bytes = b"") -> AuthRefused | None:
        """Authorize the call against this member's local state.

        Return the error, or None if the call is allowed.
        """
        try:
            access = self.access(call)
            if access is not None and rule is not None:
                rule(access, message)
        except AuthRefused as refused:
            return refused.with_traceback(None)  # avoid a reference cycle through the frames
        return None
