"""Encode and decode messages between members.

A message may come from a faulty peer, so msgspec checks the types, and `_problem` checks what types cannot
express: no number is negative, a configuration is well-formed. The Raft core relies on these checks. It
checks the entries of an `AppendEntries` itself: see `oarlock.raft.follower`.
"""

from collections.abc import Sequence
from operator import attrgetter
from typing import get_args

import msgspec

from oarlock.errors import DECODE_ERRORS, WireError
from oarlock.raft.messages import (
    ChangeMembership,
    ChangeMembershipReply,
    InstallSnapshot,
    Message,
    PreVoteReply,
    RequestVoteReply,
    SnapshotPermit,
)
from oarlock.raft.types import Snapshot, StoredSnapshot

_encode = msgspec.msgpack.Encoder().encode
_decode = msgspec.msgpack.Decoder(list[Message]).decode
_NUMBER_FIELDS = {
    kind: [field.name for field in msgspec.structs.fields(kind) if field.type is int]
    for kind in get_args(Message)
}
_numbers_of = {kind: attrgetter(*names) for kind, names in _NUMBER_FIELDS.items()}

NUMBER_MAX = 2**64 - 1
"""Terms, indexes and IDs are unsigned 64-bit numbers, as in other implementations of Raft."""

CHECKSUM_MAX = 2**32 - 1
SNAPSHOT_BYTES_MAX = 2**60
"""Maximum snapshot size, chosen so that the file and its checksums fit within the system's file size
limit."""
ITEMS_MAX = 1000
"""Maximum list length in a configuration or a change: far above `oarlock.raft.membership.MEMBERS_MAX`."""
TEXT_CHARACTERS_MAX = 1000
"""Human-readable text in a message is kept for display, so it is truncated to this length."""

PROBLEM_CHARACTERS_MAX = 300
"""Maximum length of a logged problem description, which may quote long text from the peer."""


def encode_messages(messages: Sequence[Message]) -> bytes:
    """Encode the payload of one frame."""
    return _encode(messages)


def decode_messages(payload: bytes) -> list[Message]:
    """Decode and validate the messages of one frame.

    Raises:
        WireError: the payload is not a valid list of messages.
    """
    try:
        messages = _decode(payload)
    except DECODE_ERRORS as error:
        raise WireError(f"undecodable messages: {error}") from None
    for position, message in enumerate(messages):
        if problem := _problem(message):
            raise WireError(f"malformed {type(message).__name__}: {problem[:PROBLEM_CHARACTERS_MAX]}")
        if type(message) in _WITH_TEXT:
            messages[position] = _cut(message)
    return messages


_WITH_TEXT = frozenset({PreVoteReply, RequestVoteReply, ChangeMembershipReply})


def _cut(message: Message) -> Message:
    if isinstance(message, ChangeMembershipReply) and len(message.text) > TEXT_CHARACTERS_MAX:
        return msgspec.structs.replace(message, text=message.text[:TEXT_CHARACTERS_MAX])
    if isinstance(message, PreVoteReply | RequestVoteReply) and len(message.reason) > TEXT_CHARACTERS_MAX:
        return msgspec.structs.replace(message, reason=message.reason[:TEXT_CHARACTERS_MAX])
    return message


def _problem(message: Message) -> str | None:
    """Return what is wrong with a decoded message, or None."""
    numbers = _numbers_of[type(message)](message)
    if (lowest := min(numbers)) < 0:  # MessagePack has no numbers above `NUMBER_MAX`
        return f"{_NUMBER_FIELDS[type(message)][numbers.index(lowest)]} is {lowest}"
    if type(message) is InstallSnapshot:
        return _stored_problem(message)
    if type(message) is SnapshotPermit:
        return None if message.newest is None else _stored_problem(message.newest)
    if type(message) is ChangeMembership:
        return number_problem(message.change, "change")
    return None


def _stored_problem(of: InstallSnapshot | StoredSnapshot) -> str | None:
    if not 0 <= of.checksum <= CHECKSUM_MAX:
        return f"checksum is {of.checksum}"
    if not 0 <= of.size <= SNAPSHOT_BYTES_MAX:
        return f"size is {of.size}"
    return snapshot_problem(of.snapshot)


def snapshot_problem(snapshot: Snapshot) -> str | None:
    """Return what is wrong with untrusted snapshot metadata, or None."""
    if problem := number_problem(snapshot, "snapshot"):
        return problem
    if not snapshot.index or not snapshot.term:
        return f"a snapshot of index {snapshot.index} and term {snapshot.term} covers nothing"
    if snapshot.configuration_index > snapshot.index:
        return f"its configuration is at {snapshot.configuration_index}, after its index {snapshot.index}"
    return snapshot.configuration.problem()


def number_problem(value: object, name: str) -> str | None:
    """Return the first problem anywhere inside a decoded value, or None.

    A problem is a number that is not an unsigned 64-bit integer, or a list with more than `ITEMS_MAX` items.
    """
    if isinstance(value, int):
        return None if 0 <= value <= NUMBER_MAX else f"{name} is {value}"
    if isinstance(value, tuple):
        if len(value) > ITEMS_MAX:
            return f"{name} has {len(value)} items"
        return next((problem for item in value if (problem := number_problem(item, name))), None)
    if isinstance(value, msgspec.Struct):
        for field in value.__struct_fields__:
            if problem := number_problem(getattr(value, field), f"{name}.{field}"):
                return problem
    return None
