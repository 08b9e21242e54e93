"""The messages between a member and its readers. Both run the same code, so these have no versions."""

import msgspec

from oarlock.decoders import msgpack_decoder
from oarlock.library.member.failure_log import BugReport
from oarlock.library.remote.failures import Failure

LENGTH_BYTES = 4


class Briefing(msgspec.Struct, frozen=True, array_like=True):
    """What a member has gained since the forker was split off.

    Attributes:
        files: The path and the stamp of each module's file that it has imported, by the module's name.
        listeners: Its ORM listeners that a query may call.
        warnings: What it has already reported about the program, by topic.
    """

    files: dict[str, tuple[bytes, str]]
    listeners: frozenset[str]
    warnings: dict[str, str]


class Order(msgspec.Struct, frozen=True, array_like=True, gc=False):
    """An encoded query, and the member's state as far as that is outside the database.

    Attributes:
        long_steps: See `LongSteps`.
        briefing: None if the reader has the latest one.
    """

    call: bytes
    database: bytes
    long_steps: int
    version: int
    level: int
    time: float
    member_name: str
    briefing: Briefing | None


class Answer(msgspec.Struct, array_like=True, gc=False):
    """The outcome of an `Order`. Without a value or a failure, the member has to run the query.

    Attributes:
        obstacle: Why it has to, unless the reason has passed already.
        seconds: The CPU time of the query, if that is known.
        warnings: Those that the briefing lacks.
    """

    value: bytes | None = None
    failure: Failure | None = None
    bug: BugReport | None = None
    obstacle: str = ""
    seconds: float | None = None
    warnings: dict[str, str] = {}


decode_order = msgpack_decoder(Order).decode
decode_answer = msgpack_decoder(Answer).decode
_encode_into = msgspec.msgpack.Encoder().encode_into


def with_length(message: Order | Answer) -> bytearray:
    """Encode a message behind its length, without another copy of a large result."""
    _encode_into(message, data := bytearray(LENGTH_BYTES), LENGTH_BYTES)
    data[:LENGTH_BYTES] = (len(data) - LENGTH_BYTES).to_bytes(LENGTH_BYTES)
    return data
