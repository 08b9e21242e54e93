"""The exceptions that a corrupt store can raise, for example after a bit flip in its file."""

import struct

import lmdb
from google.protobuf.message import DecodeError

from oarlock.server.kv.errors import StoreDamaged

DAMAGE = (
    StoreDamaged,
    lmdb.BadTxnError,
    lmdb.CorruptedError,
    lmdb.PageFullError,
    lmdb.PageNotFoundError,
    lmdb.PanicError,
    DecodeError,
    struct.error,
)
"""LMDB validates only part of what it reads, so corruption may first surface when a record is decoded."""
