"""The layout of the key-value store's tables in LMDB.

`revisions`: revision → change. A record's key has two parts. The main revision (8 bytes) is shared by all
changes of one command, and the sub revision (4 bytes) numbers those changes. Both parts are big-endian, so a
new record always comes last. The value is the `mvccpb.KeyValue` in protobuf, as clients receive it, so ranges
are served without decoding. A tombstone has only the key and mod_revision.

`index`: key → the revisions that changed the key, as LMDB's sorted duplicates of fixed size. Revisions are
stored *inverted* (2**64-1 - main), so the newest comes first and each read takes a single lookup. The first
of a key's index entries points to its current version. A key's version at revision R is its first index entry
that is greater than or equal to the inverted R.

`leases`, `attached` and `due`: see `oarlock.server.kv.lease_table`. `auth`: see
`oarlock.server.kv.auth.tables`. `meta`: see `oarlock.server.kv.store`.

**Long keys.** LMDB limits keys to 511 bytes, etcd does not. Keys of up to 478 bytes are stored as they are. A
longer key is stored as its first 479 bytes, followed by the SHA-256 of the whole key. A shortened key has
exactly 511 bytes, so it cannot collide with a key that is stored in full. Stored keys have the same order as
the full keys, except for long keys with the same first 479 bytes. `oarlock.server.kv.scan` sorts such long
keys by their full form, which it reads from the records.
"""

import hashlib
import struct

import lmdb
import msgspec

from oarlock.errors import invariant

MAX_STORED_KEY = 511
"""LMDB's size limit for keys and for sorted duplicate values, in bytes."""
LONG_PREFIX = MAX_STORED_KEY - hashlib.sha256().digest_size
SHORT_KEY = LONG_PREFIX - 1
"""The longest key that is stored as it is, in bytes."""

MAIN_TOP = (1 << 64) - 1
SUB_TOP = (1 << 32) - 1

_REVISION = struct.Struct(">QI")
_ENTRY = struct.Struct(">QIQQ")
ENTRY_SIZE = _ENTRY.size
CREATED_AT = 12
VERSION_AT = 20
NO_VERSION = bytes(8)
"""The version field of a tombstone's index entry."""
DELETION_TAG = 0x18
"""The byte after the key in a tombstone: the protobuf tag of mod_revision.

In records other than tombstones, the key is followed by create_revision.
"""

revision_key = _REVISION.pack
"""Encodes a (main, sub) revision as a key of the `revisions` table."""
unpack_revision = _REVISION.unpack
"""The inverse of `revision_key`."""
pack_entry = _ENTRY.pack
"""Encodes an index entry from the inverted main and sub revisions, create_revision and version.

Version 0 means a tombstone. If the key has a lease, the `LEASED` bit is set in create_revision, so that a
later put knows that it must look up the old lease ID."""
unpack_history = struct.Struct(">12xQQ").unpack
"""Decodes the create_revision (including the `LEASED` bit) and the version of an index entry."""
LEASED = 1 << 63


def history_of(entry: bytes) -> tuple[int, int, int]:
    """The version, create_revision and mod_revision in an index entry."""
    main, _, created, version = _ENTRY.unpack(entry)
    return version, created & ~LEASED, MAIN_TOP - main


class Tables(msgspec.Struct, frozen=True):
    """The LMDB tables of one open store."""

    revisions: lmdb._Database
    index: lmdb._Database
    leases: lmdb._Database
    attached: lmdb._Database
    due: lmdb._Database
    auth: lmdb._Database
    meta: lmdb._Database

    @classmethod
    def of(cls, env: lmdb.Environment) -> Tables:
        """Open the tables in `env`, and create them if necessary."""
        return cls(
            revisions=env.open_db(b"revisions"),
            index=env.open_db(b"index", dupsort=True, dupfixed=True),
            leases=env.open_db(b"leases"),
            attached=env.open_db(b"attached", dupsort=True),
            due=env.open_db(b"due"),
            auth=env.open_db(b"auth"),
            meta=env.open_db(b"meta"),
        )


invariant(LONG_PREFIX > SHORT_KEY and ENTRY_SIZE <= MAX_STORED_KEY, "the layout does not fit LMDB's limits")


def stored_key(key: bytes) -> bytes:
    """The key under which `index` stores `key`, which must not be empty."""
    if len(key) <= SHORT_KEY:
        return key
    return key[:LONG_PREFIX] + hashlib.sha256(key).digest()


def key_span(record: bytes | memoryview) -> tuple[int, int]:
    """Start and end offsets of the key, a record's first field. Other fields are not decoded."""
    size, at = record[1], 2
    while size >> 7 * (at - 1):  # a varint: continue while the continuation bit is set
        size += (record[at] - 1) << 7 * (at - 1)
        at += 1
    return at, at + size


def is_deletion(entry: bytes) -> bool:
    return entry[VERSION_AT:] == NO_VERSION


def record_key(entry: bytes) -> bytes:
    """The key in `revisions` of the record that `entry` points to."""
    main, sub = _REVISION.unpack_from(entry)
    return _REVISION.pack(MAIN_TOP - main, SUB_TOP - sub)


def newest_at(revision: int) -> bytes:
    """Return the index search prefix for `revision`.

    The prefix sorts after the entries of newer revisions, and before the entries of `revision` and older
    ones.
    """
    return _REVISION.pack(MAIN_TOP - revision, 0)
