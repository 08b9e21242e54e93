"""Limits the memory for large requests on one HTTP/2 connection: those that do not fit have to wait.

A client can start to send two hundred requests of a megabyte at once. The server cannot hold them all, but
all of them should succeed. So each stream starts with a small flow-control window. The window only grows when
there is memory for the whole request. That memory becomes free when the request is answered, and the next
request can arrive.
"""

from __future__ import annotations

from oarlock.rpc.http2 import frames
from oarlock.rpc.http2.flow_control import Output
from oarlock.rpc.http2.stream import Stream


class ReceiveBudget:
    """Lets the large requests of one HTTP/2 connection arrive when there is memory for them.

    Args:
        room: total size of the large requests that may be received or processed at once. A single
            request that is larger than `room` waits until no other is under way.

    Attributes:
        waiting: streams that are held back, in order, with the size of their requests.
    """

    def __init__(self, room: int, output: Output) -> None:
        self._room = room
        self._output = output
        self._taken = 0
        self._inside: dict[Stream, int] = {}
        self.waiting: dict[Stream, int] = {}

    def enter(self, stream: Stream, size: int) -> None:
        """Open the window of `stream` for a request of `size` bytes, now or when there is room."""
        self.waiting[stream] = size
        self._admit()

    def leave(self, stream: Stream) -> None:
        """Release the room of a request that was answered or cancelled. Idempotent."""
        if self.waiting.pop(stream, None) is None:
            self._taken -= self._inside.pop(stream, 0)
        self._admit()

    def _admit(self) -> None:
        while self.waiting:
            stream, size = next(iter(self.waiting.items()))
            if self._taken and self._taken + size > self._room:
                return
            del self.waiting[stream]
            self._inside[stream] = size
            self._taken += size
            stream.recv_used -= size
            stream.age_sweeps = 0  # it was our window that delayed the request until now
            self._output.write(frames.window_update(stream.id, size))
