"""Stores the leases: which exist, when they expire, and which keys are attached to them.

`oarlock.server.kv.apply.leases` decides whether a lease has expired, and revokes it.

Three LMDB tables hold the leases:

- `leases`: ID (8 bytes, big-endian) → TTL in seconds, deadline, and the time of the next expiry check.
- `attached`: ID → the keys that are attached to the lease, as LMDB's sorted duplicates. `Writer` updates this
  table when it puts or deletes a key.
- `due`: when each lease's expiry has to be checked next, as (time, ID) in time order.

Times are on the cluster clock (`Command.time`), in milliseconds. A renewal updates the lease's deadline but
not its entry in the `due` table, so a renewal writes only one record. When a lease's expiry check comes due,
the lease expires unless it was renewed. The expiry check of a renewed lease is rescheduled for the new
deadline.
"""

import struct
from collections.abc import Iterable

import lmdb
import msgspec

from oarlock.errors import invariant
from oarlock.server.kv.errors import LeaseNotFound
from oarlock.server.kv.records import MAX_STORED_KEY, Tables
from oarlock.server.kv.scan import Index

pack_id = struct.Struct(">q").pack
"""Encodes a lease ID as a table key. IDs are int64 in the API, and never 0."""
_unpack_id = struct.Struct(">q").unpack
_record = struct.Struct(">QQQ")
_due = struct.Struct(">Qq")


DueEntry = tuple[int, int]
"""An entry in the `due` table: the time at which to check a lease's expiry, and the lease ID."""
BEGINNING: DueEntry = (0, 0)


class Lease(msgspec.Struct, frozen=True, gc=False):
    """A stored lease: its ID, TTL and deadline."""

    id: int
    ttl: int
    """The time to live after each renewal, in seconds."""
    deadline: int
    """The expiry time on the cluster clock.

    Even past this time, the lease and its keys exist until a command revokes the lease.
    """


class Leases:
    """Reads and changes leases, within one transaction of the store."""

    __slots__ = ("_attached", "_due", "_leases", "_pairs", "_tables", "_txn")

    def __init__(self, txn: lmdb.Transaction[bytes], tables: Tables) -> None:
        self._txn = txn
        self._tables = tables
        self._leases = tables.leases
        self._attached = tables.attached
        self._due = tables.due
        self._pairs = Index(txn, tables)

    # ---- Reading

    def check(self, lease_id: int) -> None:
        """Raise `LeaseNotFound` unless the lease exists."""
        if self._txn.get(pack_id(lease_id), db=self._leases) is None:
            raise LeaseNotFound(lease_id)

    def get(self, lease_id: int) -> Lease | None:
        found = self._txn.get(pack_id(lease_id), db=self._leases)
        return None if found is None else Lease(lease_id, *_record.unpack(found)[:2])

    def ttls(self, lease_ids: Iterable[int]) -> list[int]:
        """The TTL of each lease in seconds, 0 for one that does not exist."""
        get = self._txn.cursor(self._leases).get
        return [_record.unpack(found)[0] if (found := get(pack_id(each))) else 0 for each in lease_ids]

    def all(self) -> list[Lease]:
        """All leases, sorted by expiry."""
        with self._txn.cursor(self._leases) as cursor:
            found = [Lease(*_unpack_id(key), *_record.unpack(record)[:2]) for key, record in cursor]
        return sorted(found, key=lambda lease: (lease.deadline, lease.id))

    def pairs(self, lease_id: int) -> list[tuple[bytes, bytes]]:
        """The keys attached to a lease, in key order, as (stored key, index entry)."""
        with self._txn.cursor(self._attached) as cursor:
            stored = list(cursor.iternext_dup()) if cursor.set_key(pack_id(lease_id)) else []
        found = [(key, self._txn.get(key, b"", self._tables.index)) for key in stored]
        if any(len(key) == MAX_STORED_KEY for key in stored):
            found.sort(key=lambda item: self._pairs.key(*item))
        return found

    def count(self, lease_id: int) -> int:
        """The number of keys attached to a lease."""
        with self._txn.cursor(self._attached) as cursor:
            return cursor.count() if cursor.set_key(pack_id(lease_id)) else 0

    def keys(self, lease_id: int) -> list[bytes]:
        return [self._pairs.key(*item) for item in self.pairs(lease_id)]

    def due(self, time: int, at_most: int) -> list[int]:
        """Return the leases whose expiry check is due at `time`, including any that were renewed."""
        return [lease_id for _, lease_id in self.filed(BEGINNING, time, at_most)]

    def filed(self, after: DueEntry, time: int, at_most: int) -> list[DueEntry]:
        """Return the entries of the `due` table that follow the entry `after`, up to `time`."""
        found: list[DueEntry] = []
        with self._txn.cursor(self._due) as cursor:
            if not cursor.set_range(_due.pack(*after)):
                return found
            for key in cursor.iternext(keys=True, values=False):
                place = _due.unpack(key)
                if place[0] > time or len(found) == at_most:
                    break
                if place != after:
                    found.append(place)
        return found

    def any(self) -> bool:
        """Whether any lease exists."""
        with self._txn.cursor(self._leases) as cursor:
            return cursor.first()

    # ---- Writing

    def grant(self, lease_id: int, ttl: int, time: int) -> None:
        """Create a lease that does not exist yet."""
        deadline = time + 1000 * ttl
        self._txn.put(pack_id(lease_id), _record.pack(ttl, deadline, deadline), db=self._leases)
        self._txn.put(_due.pack(deadline, lease_id), b"", db=self._due)

    def renew(self, lease_ids: Iterable[int], time: int) -> list[int]:
        """Renew leases. Returns the TTL of each lease in seconds, or 0 if that lease does not exist."""
        cursor = self._txn.cursor(self._leases)  # get positions it, so put needs no second lookup
        get, put = cursor.get, cursor.put
        ttls = []
        for lease_id in lease_ids:
            key = pack_id(lease_id)
            found = get(key)
            if found is None:
                ttls.append(0)
                continue
            ttl, _, filed = _record.unpack(found)
            put(key, _record.pack(ttl, time + 1000 * ttl, filed))
            ttls.append(ttl)
        return ttls

    def reschedule(self, lease_id: int) -> None:
        """Reschedule a renewed lease's expiry check (its entry in `due`) for its current deadline."""
        ttl, deadline, filed = _record.unpack(self._found(lease_id))
        self._txn.delete(_due.pack(filed, lease_id), db=self._due)
        self._txn.put(_due.pack(deadline, lease_id), b"", db=self._due)
        self._txn.put(pack_id(lease_id), _record.pack(ttl, deadline, deadline), db=self._leases)

    def remove(self, lease_id: int) -> None:
        """Remove a lease whose keys have been deleted."""
        _, _, filed = _record.unpack(self._found(lease_id))
        self._txn.delete(_due.pack(filed, lease_id), db=self._due)
        self._txn.delete(pack_id(lease_id), db=self._leases)

    def attach(self, lease_id: int, stored: bytes) -> None:
        """Attach a live key, in its stored form, to a lease."""
        self._txn.put(pack_id(lease_id), stored, db=self._attached)

    def detach(self, lease_id: int, stored: bytes) -> None:
        """Detach a key that was deleted or moved to another lease."""
        self._txn.delete(pack_id(lease_id), stored, db=self._attached)

    def _found(self, lease_id: int) -> bytes:
        found = self._txn.get(pack_id(lease_id), b"", self._leases)
        invariant(found != b"", "the lease must exist")
        return found
