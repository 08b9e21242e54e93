"""Bounds the memory that large requests use on one HTTP/2 connection, through flow control.

A client may send two hundred 1 MB requests concurrently. The server cannot buffer them all, yet all should
succeed. Each stream therefore starts with a small window, which grows only once memory is reserved for the
whole request. Once the response is sent, the reserved memory becomes available to the next waiting request.
"""

from oarlock.rpc.http2 import frames
from oarlock.rpc.http2.flow_control import FrameSender
from oarlock.rpc.http2.stream import Stream


class ReceiveBudget:
    """Admits the large requests of one HTTP/2 connection as memory becomes available.

    Args:
        capacity: total size of the large requests in flight. A single request that exceeds the capacity waits
            until no other is in flight.

    Attributes:
        waiting: streams awaiting admission, in order, with their request sizes.
    """

    def __init__(self, capacity: int, output: FrameSender) -> None:
        self._capacity = capacity
        self._output = output
        self._taken = 0
        self._admitted: dict[Stream, int] = {}
        self.waiting: dict[Stream, int] = {}

    def enter(self, stream: Stream, size: int) -> None:
        """Open the window of `stream` for a request of `size` bytes, as soon as memory is available."""
        self.waiting[stream] = size
        self._admit()

    def leave(self, stream: Stream) -> None:
        """Release the memory of a completed or cancelled request. Idempotent."""
        if self.waiting.pop(stream, None) is None:
            self._taken -= self._admitted.pop(stream, 0)
        self._admit()

    def _admit(self) -> None:
        while self.waiting:
            stream, size = next(iter(self.waiting.items()))
            if self._taken and self._taken + size > self._capacity:
                return
            del self.waiting[stream]
            self._admitted[stream] = size
            self._taken += size
            stream.recv_used -= size
            stream.age_sweeps = 0  # the delay so far was ours, not the client's
            self._output.write(frames.window_update(stream.id, size))
