"""Encodes and decodes log records, each of which holds a hard state and entries."""

from collections.abc import Sequence

import msgspec

from oarlock.errors import DECODE_ERRORS, WireError
from oarlock.raft.types import Entry, HardState


class Batch(msgspec.Struct, frozen=True, array_like=True, gc=False):
    """The hard state and entries that are stored together, as one record of the log.

    New fields are only added at the end, with a default, so that every later version can read old logs.
    """

    hard_state: HardState | None
    entries: list[Entry]


_encode = msgspec.msgpack.Encoder().encode
_decode = msgspec.msgpack.Decoder(Batch).decode


def encode_batch(hard_state: HardState | None, entries: Sequence[Entry]) -> bytes:
    """Encode the payload of one log record."""
    return _encode((hard_state, entries))


def decode_batch(payload: bytes) -> tuple[HardState | None, list[Entry]]:
    """Decode the payload of one log record.

    The returned entries have consecutive indexes, all of which are at least 1.

    Raises:
        WireError: the payload is not a valid record.
    """
    try:
        batch = _decode(payload)
    except DECODE_ERRORS as error:
        raise WireError(f"undecodable batch: {error}") from None
    state = batch.hard_state
    if state is not None and min(state.term, state.voted_for, state.commit_index) < 0:
        raise WireError(f"negative number in {state}")
    if batch.entries and (problem := _problem(batch.entries)):
        raise WireError(f"malformed batch: {problem}")
    return state, batch.entries


def _problem(entries: Sequence[Entry]) -> str | None:
    """Return what is wrong with the entries of a record, or None.

    Indexes increase by one, and terms never decrease (dissertation 3.5).
    """
    index = max(entries[0].index, 1)
    term = 0
    for entry in entries:
        if entry.index != index:
            return f"entry {entry.index} where {index} was expected"
        if entry.term < term:
            return f"entry {entry.index} of term {entry.term} after one of term {term}"
        if entry.time < 0:
            return f"entry {entry.index} of time {entry.time}"
        term = entry.term
        index += 1
    return None
