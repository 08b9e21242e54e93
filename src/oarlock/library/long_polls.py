"""What a caller and a member both know about waiting for the result of a query to change."""

from __future__ import annotations

import asyncio
from hashlib import blake2b
from typing import Any

import msgspec

EARLY = 0.1
"""A long wait may time out early by this fraction of its timeout."""


def digest(encoded: bytes) -> bytes:
    """Return the digest of an encoded result, with which a caller identifies the last result it saw."""
    return blake2b(encoded, digest_size=16).digest()


ZERO = digest(msgspec.msgpack.encode(0))
"""The digest of the query result 0, which means that a lock or a queue item is not available yet."""


def time_out(future: asyncio.Future[Any]) -> None:
    """Resolve a future to None, unless it is done."""
    if not future.done():
        future.set_result(None)
