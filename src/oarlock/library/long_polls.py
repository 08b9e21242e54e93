"""What a caller and a member both know about waiting for the result of a query to change."""

import asyncio
from hashlib import blake2b
from typing import Any

import msgspec

from oarlock.errors import Busy

EARLY = 0.1
"""A long wait may time out early by this fraction of its timeout."""
GLANCE_SECONDS = 0.05
"""A blocking caller waits for so long in its own thread. Longer waits share the process's link."""
READY_QUEUES = b"\x92" + msgspec.msgpack.encode("oarlock/queues.ready")
"""How `ready_queues_call` begins: an array of two, and a name that no query can have."""


def digest(encoded: bytes) -> bytes:
    """Return the digest of an encoded result, with which a caller identifies the last result it saw."""
    return blake2b(encoded, digest_size=16).digest()


ZERO = digest(msgspec.msgpack.encode(0))
"""The digest of the query result 0, which means that a lock or a queue item is not available yet."""


def time_out(future: asyncio.Future[Any]) -> None:
    """Resolve a future to None, unless it is done."""
    if not future.done():
        future.set_result(None)


def too_many_waits(limit: str) -> Busy:
    """Return the error for a wait beyond a limit, which a watch does not retry."""
    error = Busy(
        f"{limit}, which is the limit for watches, locks and workers together: watch one query "
        "that covers many keys"
    )
    error._lasting = True
    return error


def ready_queues_call(names: list[str], other: bytes = b"", known: bytes = b"") -> bytes:
    """Encode the call of a wait that ends once some named queues have items, and returns their names.

    Args:
        other: An encoded query that also ends the wait, once its result has another digest than `known`.
    """
    return READY_QUEUES + msgspec.msgpack.encode((names, other, known))
