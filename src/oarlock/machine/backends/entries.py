"""The log entries of calls that the leader has run. These are stored formats.

Each has the form of a call whose name no command has, so no client can submit one.
"""

import enum
from collections.abc import Iterable, Iterator

import msgspec

from oarlock.machine.encoding.encoders import encode_msgpack

EXECUTED, FRAGMENT = "oarlock/executed", "oarlock/fragment"
_encode = msgspec.msgpack.encode
EXECUTED_PREFIX, FRAGMENT_PREFIX = (b"\x92" + _encode(name) for name in (EXECUTED, FRAGMENT))
_TRUE = _encode(True)
OVERDUE = "was undone, because it had kept other commands waiting"
"""The words by which `is_overdue` recognizes a logged failure as that of `command_timeout`."""


class NotPortable(Exception):
    """Undoes a command whose statements may have another effect on other members. No caller gets this."""


class Subject(enum.IntEnum):
    """What the leader has run."""

    COMMAND = 0
    UPGRADES = 1
    SCHEMA = 2


class Fault(enum.IntEnum):
    """Why a call has had no effect."""

    RAISED = 0
    WRONG_RESULT = 1
    WRONG_VERSION = 2


class Failed(msgspec.Struct, array_like=True, frozen=True, gc=False):
    """The outcome of a call that was undone, or could not run."""

    fault: Fault
    text: str
    cause: bytes = b""
    """The application's exception as data."""
    place: str = ""
    """A summary of its traceback."""

    @property
    def is_overdue(self) -> bool:
        """Whether the leader has ended the command, which might never have returned."""
        return self.text.startswith("TimeoutError: ") and OVERDUE in self.text


class Executed(msgspec.Struct, array_like=True, frozen=True, gc=False):
    """A call, and what it has done on the leader."""

    takes_long: bool
    """Whether its statements belong in a worker thread."""
    subject: Subject
    call: msgspec.Raw
    time: int
    """Its `oarlock.now()` in milliseconds. The entry of a slow command has a later timestamp."""
    microseconds: int
    """How long the leader has taken."""
    body: bytes
    """The last of its statements, and its result, in the backend's format."""
    fragment_bytes: int
    """The size of the fragments that precede the body."""
    failed: Failed | None
    signature: int = 0
    """Identifies the types of the leader's command: see `oarlock.machine.execution.on_leader.signatures`."""


class Effects(msgspec.Struct, frozen=True):
    """What a backend has recorded of a transaction."""

    body: bytes
    fragment_bytes: int = 0
    fragments: Iterable[bytes] = ()


_decode_executed = msgspec.msgpack.Decoder(tuple[str, Executed]).decode
_decode_fragment = msgspec.msgpack.Decoder(tuple[str, tuple[int, bytes]]).decode


def encode_executed(entry: Executed) -> bytes:
    return encode_msgpack((EXECUTED, entry))


def decode_executed(command: bytes) -> Executed:
    return _decode_executed(command)[1]


def takes_long(command: bytes) -> bool:
    """Return `Executed.takes_long` without decoding a command, or False if it is of another kind."""
    # The header of an array precedes that field.
    return command.startswith(EXECUTED_PREFIX) and command.startswith(_TRUE, len(EXECUTED_PREFIX) + 1)


def encode_fragments(fragments: Iterable[bytes]) -> Iterator[bytes]:
    """Yield the entries that precede a large transaction. They have no effect until that one follows."""
    offset = 0
    for data in fragments:
        yield _encode((FRAGMENT, (offset, data)))
        offset += len(data)


def decode_fragment(command: bytes) -> tuple[int, bytes]:
    """Return the offset and the data of a fragment."""
    return _decode_fragment(command)[1]
