"""Checks a user's permissions, before a read is served and when a write is applied.

While auth is enabled, `Auth` caches the permissions of each user until users or roles change. The permission
checks match the latest etcd 3.5 releases. A user needs read permission for what a request returns, and write
permission for what it changes. To use a lease, a user needs write permission for all keys attached to it. In
a transaction, the comparisons and the operations of both branches are checked.
"""

from collections.abc import Callable
from typing import Any

import msgspec

from oarlock.rpc.etcd_pb import auth_pb2, rpc_pb2
from oarlock.server.kv.auth.errors import AuthReason, AuthRefused
from oarlock.server.kv.auth.ranges import UNBOUNDED, KeyRangeSet
from oarlock.server.kv.auth.tables import ROOT, AuthTables, has_role
from oarlock.server.kv.lease_table import pack_id
from oarlock.server.kv.records import SHORT_KEY, Tables
from oarlock.server.kv.requests import Put, Transaction
from oarlock.server.kv.scan import Index

_READ = (auth_pb2.Permission.READ, auth_pb2.Permission.READWRITE)
_WRITE = (auth_pb2.Permission.WRITE, auth_pb2.Permission.READWRITE)


class Caller(msgspec.Struct, frozen=True):
    """The user who makes a request. The name is empty if the client did not authenticate."""

    name: str = ""
    revision: int = 0
    """The auth revision at which the user was authenticated; 0 if the request is anonymous."""


class Permissions:
    """The combined permissions of all of a user's roles.

    Attributes:
        root: whether the user has the root role, which permits everything.
        roles: the names of the user's roles.
        read, write: the keys that the user may read and write.
    """

    __slots__ = ("read", "roles", "root", "write")

    def __init__(self, user: auth_pb2.User, accounts: AuthTables) -> None:
        self.root = has_role(user, ROOT)
        self.roles = frozenset(user.roles)
        held = [role.keyPermission for name in user.roles if (role := accounts.role(name)) is not None]
        granted = [(grant.permType, (grant.key, grant.range_end)) for grants in held for grant in grants]
        self.read = KeyRangeSet(keys for kind, keys in granted if kind in _READ)
        self.write = KeyRangeSet(keys for kind, keys in granted if kind in _WRITE)


class Auth:
    """Caches all users' permissions while auth is enabled, until users or roles change."""

    __slots__ = ("_permissions", "revision")

    def __init__(self, revision: int) -> None:
        self.revision = revision
        self._permissions: dict[str, Permissions] = {}

    @classmethod
    def of(cls, accounts: AuthTables) -> Auth | None:
        """Load the auth state; None if auth is disabled."""
        enabled, revision = accounts.state()
        return cls(revision) if enabled else None

    def permissions(self, name: str, accounts: AuthTables) -> Permissions | None:
        """A user's permissions, or None if the user does not exist."""
        permissions = self._permissions.get(name)
        if permissions is None:
            user = accounts.user(name)
            if user is None:
                return None
            permissions = self._permissions[name] = Permissions(user, accounts)
        return permissions


class AccessChecker:
    """Checks what one caller may do, within one LMDB transaction of the store.

    Each check raises `AuthRefused` or returns None.
    """

    __slots__ = ("_auth", "_caller", "_tables", "_view")

    def __init__(self, view: Index, tables: Tables, auth: Auth, caller: Caller) -> None:
        self._view = view
        self._tables = tables
        self._auth = auth
        self._caller = caller

    @property
    def _permissions(self) -> Permissions | None:
        return self._auth.permissions(self._caller.name, AuthTables(self._view.txn, self._tables.auth))

    def named(self) -> None:
        """Require an authenticated user."""
        if not self._caller.name:
            raise AuthRefused(AuthReason.USER_EMPTY)

    def root(self) -> None:
        """Require the root role."""
        self.named()
        permissions = self._permissions
        if permissions is None:
            raise AuthRefused(AuthReason.USER_NOT_FOUND)
        if not permissions.root:
            raise AuthRefused(AuthReason.DENIED)

    def user(self, name: str) -> None:
        """Require permission to look up a user. Only root may look up other users."""
        if name != self._caller.name:
            self.root()

    def role(self, name: str) -> None:
        """Require permission to look up a role. Users other than root may only look up their own roles."""
        permissions = self._permissions
        if permissions is None or name not in permissions.roles:
            self.root()

    def read(self, key: bytes, range_end: bytes = b"") -> None:
        permissions = self._current_permissions()
        if not (permissions.root or permissions.read.covers(key, range_end)):
            raise AuthRefused(AuthReason.DENIED)

    def write(self, key: bytes, range_end: bytes = b"") -> None:
        permissions = self._current_permissions()
        if not (permissions.root or permissions.write.covers(key, range_end)):
            raise AuthRefused(AuthReason.DENIED)

    def _current_permissions(self) -> Permissions:
        """Return the caller's permissions, provided that the auth revision has not changed since login.

        The revision check keeps a JWT from remaining valid after its user is deleted.
        """
        if not self._caller.revision:
            raise AuthRefused(AuthReason.USER_EMPTY)
        if self._caller.revision < self._auth.revision:
            raise AuthRefused(AuthReason.OLD_REVISION)
        permissions = self._permissions
        if permissions is None:
            raise AuthRefused(AuthReason.DENIED)
        return permissions

    def put(self, request: Put) -> None:
        self.write(request.key)
        if request.lease:
            self.lease(request.lease)
        if request.prev_kv:
            self.read(request.key)

    def delete_range(self, request: rpc_pb2.DeleteRangeRequest) -> None:
        self.write(request.key, request.range_end)
        if request.prev_kv:
            self.read(request.key, request.range_end)

    def range(self, request: rpc_pb2.RangeRequest) -> None:
        self.read(request.key, request.range_end)

    def txn(self, request: Transaction) -> None:
        """Authorize every part of a transaction. The protobuf decoder bounds the nesting depth."""
        for compare in request.compares:
            self.read(compare.key, compare.range_end)
        for operation in (*request.success, *request.failure):
            _IN_TXN[type(operation)](self, operation)

    def lease(self, lease_id: int) -> None:
        """Require permission to attach a key to a lease, or to revoke the lease."""
        self._attached(lease_id, lambda permissions: permissions.write)

    def lease_keys(self, lease_id: int) -> None:
        """Require permission to list the keys attached to a lease."""
        self._attached(lease_id, lambda permissions: permissions.read)

    def _attached(self, lease_id: int, ranges: Callable[[Permissions], KeyRangeSet]) -> None:
        """Require that the caller's permitted `ranges` cover all keys attached to a lease.

        A lease may have many keys, so keys inside a permitted range are skipped instead of checked one by
        one.
        """
        lease = pack_id(lease_id)
        with self._view.txn.cursor(self._tables.attached) as cursor:
            found = cursor.set_key(lease)
            if not found:
                return
            permissions = self._current_permissions()
            while found and not permissions.root:
                stored = cursor.value()
                entry = self._view.txn.get(stored, b"", self._tables.index)
                end = ranges(permissions).end_from(self._view.key(stored, entry))
                if end is None:
                    raise AuthRefused(AuthReason.DENIED)
                if end == UNBOUNDED:
                    return
                # Stored long keys are not in key order, so they are checked one by one.
                leap = len(stored) <= SHORT_KEY and len(end) <= SHORT_KEY
                found = cursor.set_range_dup(lease, end) if leap else cursor.next_dup()


_IN_TXN: dict[type, Callable[[AccessChecker, Any], None]] = {
    rpc_pb2.RangeRequest: AccessChecker.range,
    Put: AccessChecker.put,
    rpc_pb2.DeleteRangeRequest: AccessChecker.delete_range,
    Transaction: AccessChecker.txn,
}
