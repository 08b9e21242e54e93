"""`Conversation`: turns the requests of one connection into bytes, and its bytes into responses."""

import math
from collections.abc import Callable

import msgspec

from oarlock.errors import DECODE_ERRORS, WireError
from oarlock.library.remote.messages import (
    HEARTBEAT_SECONDS,
    LONG_POLLS,
    Request,
    decode_response,
    frame,
)
from oarlock.machine.evolution.nodes import ClassSchema
from oarlock.wire.framing import FrameReader

SILENCE_SECONDS = 2.5 * HEARTBEAT_SECONDS
"""A member that has sent nothing for this long is considered down."""
LARGE_BYTES = 64 << 10
"""Fewer bytes than this cross any usable link within one attempt."""


class Deadlines(msgspec.Struct, frozen=True, gc=False):
    """When a driver stops waiting for a response."""

    idle: float
    """Applies if the member is silent, and no data is in transit."""
    sending: float
    """Applies while the request may still be on its way, or in the line of a member that sends heartbeats."""
    receiving: float
    """Applies while a response is arriving."""


class Conversation:
    """The state of one connection to a member.

    Attributes:
        received_at: When data last arrived.
        calls: How many requests are pending, apart from long polls.
        schema_checksum: The `interface` in the member's latest heartbeat, or else its `schema`.
        schema: The schema of the member's class, once it was fetched because it differs from the client's.
        has_stopped: Whether the member has answered a request with `Stopped`.
    """

    def __init__(self, now: float, decode: Callable[[bytes], object] = decode_response) -> None:
        self.received_at = now
        self.calls = self.schema_checksum = 0
        self.schema: ClassSchema | None = None
        self.has_stopped = False
        self._decode = decode
        self._frames = FrameReader()
        self._number = 0
        self._sizes: dict[int, int] = {}
        """The size of each pending request by its number, apart from long polls."""
        self._pending_bytes = 0
        self._transfer_at = -math.inf
        """When a piece of an incomplete frame last arrived, or a large request was answered."""

    def begin(self, request: Request, bytes_max: int) -> tuple[int, bytes]:
        """Return the number and the frame of a new request. Raises `UsageError` if it is too large."""
        self._number = number = self._number + 1
        data = frame(number, request, bytes_max)
        if not isinstance(request, LONG_POLLS):
            self._sizes[number] = len(data)
            self._pending_bytes += len(data)
            self.calls += 1
        return number, data

    def end(self, number: int) -> None:
        """Forget a request that was answered or given up."""
        if (size := self._sizes.pop(number, None)) is not None:
            self._pending_bytes -= size
            self.calls -= 1

    def receive(self, data: bytes, now: float) -> list[tuple[int, object]]:
        """Return the messages that are now complete, each with its request's number; 0 for a heartbeat.

        Raises:
            WireError: The connection has to be closed.
        """
        self.received_at, messages = now, []
        try:
            for each in self._frames.feed(data):
                message = self._decode(each.payload)
                messages.append((each.group, message))
                if each.group == 0:
                    schema = getattr(message, "schema", self.schema_checksum)
                    self.schema_checksum = getattr(message, "interface", 0) or schema
                elif self._pending_bytes >= LARGE_BYTES:  # The requests behind it have only just arrived.
                    self._transfer_at = now
        except (WireError, *DECODE_ERRORS) as error:
            raise WireError(f"it does not speak the client protocol of this version: {error}") from None
        if self._frames.buffered_bytes:
            self._transfer_at = now
        return messages

    def silent_at(self) -> float:
        """Return when the member counts as down, unless more data arrives."""
        return self.received_at + SILENCE_SECONDS

    def gives_up_at(self, deadlines: Deadlines) -> float:
        """Return when to stop waiting for a response. Ask again at that time, as data may have arrived.

        A client cannot see how much of a request has arrived, so large requests get all the time there is.
        """
        is_large = self._pending_bytes >= LARGE_BYTES
        sending = deadlines.sending if is_large else min(deadlines.sending, self.silent_at())
        return max(deadlines.idle, sending, min(deadlines.receiving, self._transfer_at + SILENCE_SECONDS))

    def is_busy(self, now: float) -> bool:
        """Whether data is in transit, so that a missing response says nothing about the member."""
        return self._pending_bytes >= LARGE_BYTES or now < self._transfer_at + SILENCE_SECONDS
