"""Simple auth tokens, replicated in the store so that every member accepts them.

A client can authenticate on one member and use the token on another. A token expires after its TTL. When a
token is used in the second half of its TTL, the member proposes a renewal
(`oarlock.server.api.access.authenticator`).

TTLs are measured on the cluster clock (`Command.time`), not on a member's local clock. The `auth` table has
two records for each token: one to look it up, and one to find expired tokens. Expired tokens are removed when
a new token is granted.
"""

import struct

import lmdb

from oarlock.server.kv.records import stored_key

_TOKEN = b"t"
_END = b"x"
_time = struct.Struct(">Q")


class Tokens:
    """Reads and writes auth tokens within one LMDB transaction."""

    __slots__ = ("_table", "_txn")

    def __init__(self, txn: lmdb.Transaction[bytes], table: lmdb._Database) -> None:
        self._txn = txn
        self._table = table

    def find(self, token: str) -> tuple[str, int] | None:
        """The token's user and expiry time. May return a token that has expired but is not yet removed."""
        found = self._txn.get(stored_key(_TOKEN + token.encode()), db=self._table)
        return None if found is None else (found[_time.size :].decode(), _time.unpack_from(found)[0])

    def put(self, token: str, user: str, until: int) -> None:
        key = stored_key(_TOKEN + token.encode())
        self._drop(key)
        self._txn.put(key, _time.pack(until) + user.encode(), db=self._table)
        self._txn.put(_END + _time.pack(until) + key[1:], key, db=self._table)

    def forget(self, user: str | None = None) -> None:
        """Remove all tokens, or those of `user`."""
        with self._txn.cursor(self._table) as cursor:
            found = list(cursor.iternext()) if cursor.set_range(_TOKEN) else []
        for key, value in found:
            if key[:1] == _TOKEN and (user is None or value[_time.size :] == user.encode()):
                self._drop(key)

    def expire(self, now: int) -> None:
        """Remove the tokens that expired before `now`."""
        while True:
            with self._txn.cursor(self._table) as cursor:
                if not cursor.set_range(_END) or cursor.key()[:1] != _END:
                    return
                until, key = _time.unpack_from(cursor.key(), 1)[0], cursor.value()
            if until >= now:
                return
            self._drop(key)

    def _drop(self, key: bytes) -> None:
        found = self._txn.get(key, db=self._table)
        if found is not None:
            self._txn.delete(_END + found[: _time.size] + key[1:], db=self._table)
            self._txn.delete(key, db=self._table)
