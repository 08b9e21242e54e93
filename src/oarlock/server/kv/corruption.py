"""Recognizes the errors that a damaged store causes, such as a flipped bit in its file."""

from __future__ import annotations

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
"""LMDB checks only a part of what it reads. So the damage may appear when a record is decoded."""
