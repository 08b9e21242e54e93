"""Stores users and roles.

The `auth` table has one record for each user (`authpb.User`) and each role (`authpb.Role`). The table also
holds the auth tokens (`oarlock.server.kv.auth.tokens`). A separate record stores the auth revision and
whether auth is enabled. As in etcd, every change to users or roles increments the auth revision.

`oarlock.server.kv.auth.permissions` derives a user's permissions from these records.
"""

import struct
from bisect import bisect_left
from collections.abc import Iterator

import lmdb

from oarlock.rpc.etcd_pb import auth_pb2
from oarlock.server.kv.records import stored_key

ROOT = "root"
"""The name of both the root user and the root role. Auth can only be enabled if the root user exists."""
FIRST_AUTH_REVISION = 1

_USER = b"u"
_ROLE = b"r"
_STATE = b"state"
_state = struct.Struct(">?Q")
_OFF = _state.pack(False, FIRST_AUTH_REVISION)


class AuthTables:
    """Reads and writes users and roles within one LMDB transaction."""

    __slots__ = ("_table", "_txn")

    def __init__(self, txn: lmdb.Transaction[bytes], table: lmdb._Database) -> None:
        self._txn = txn
        self._table = table

    def state(self) -> tuple[bool, int]:
        """Whether auth is enabled, and the auth revision."""
        enabled, revision = _state.unpack(self._txn.get(_STATE, db=self._table) or _OFF)
        return enabled, revision

    def set_state(self, enabled: bool, revision: int) -> None:
        self._txn.put(_STATE, _state.pack(enabled, revision), db=self._table)

    def user(self, name: str) -> auth_pb2.User | None:
        return self._find(_USER, name, auth_pb2.User)

    def role(self, name: str) -> auth_pb2.Role | None:
        return self._find(_ROLE, name, auth_pb2.Role)

    def users(self) -> list[auth_pb2.User]:
        """All users, sorted by name."""
        return sorted(self._all(_USER, auth_pb2.User), key=lambda user: user.name)

    def roles(self) -> list[auth_pb2.Role]:
        """All roles, sorted by name."""
        return sorted(self._all(_ROLE, auth_pb2.Role), key=lambda role: role.name)

    def put(self, record: auth_pb2.User | auth_pb2.Role) -> None:
        kind = _USER if isinstance(record, auth_pb2.User) else _ROLE
        self._txn.put(stored_key(kind + record.name), record.SerializeToString(), db=self._table)

    def delete(self, record: auth_pb2.User | auth_pb2.Role) -> None:
        kind = _USER if isinstance(record, auth_pb2.User) else _ROLE
        self._txn.delete(stored_key(kind + record.name), db=self._table)

    def _find[Record: (auth_pb2.User, auth_pb2.Role)](
        self, kind: bytes, name: str, message: type[Record]
    ) -> Record | None:
        found = self._txn.get(stored_key(kind + name.encode()), db=self._table)
        return None if found is None else message.FromString(found)

    def _all[Record: (auth_pb2.User, auth_pb2.Role)](
        self, kind: bytes, message: type[Record]
    ) -> Iterator[Record]:
        with self._txn.cursor(self._table) as cursor:
            if cursor.set_range(kind):
                for key, value in cursor:
                    if key[:1] != kind:
                        return
                    yield message.FromString(value)


def has_role(user: auth_pb2.User, role: str) -> bool:
    """Whether `user` has `role`. A user's roles are kept sorted."""
    at = bisect_left(user.roles, role)
    return at < len(user.roles) and user.roles[at] == role
