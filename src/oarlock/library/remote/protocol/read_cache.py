"""`ReadCache`: answers repeated reads with bounded staleness in the client.

A result's age counts from when its request was sent, plus the age that the member has reported, so the bound
holds from end to end. A result is only used while the client has seen no later log index. It therefore
includes the client's own writes, and no read goes back.
"""

from oarlock.library.remote.messages import Result

BYTES_MAX = 4 << 20
_OVERHEAD_BYTES = 200


class ReadCache:
    """The encoded results of queries at one log index. Threads that race can only make it forget some."""

    def __init__(self) -> None:
        self._results: dict[bytes, tuple[bytes, int, float]] = {}
        self._index = self._bytes = 0

    def add(self, call: bytes, result: Result, sent_at: float) -> None:
        size = len(call) + len(result.value) + _OVERHEAD_BYTES
        if result.age is None or size > BYTES_MAX:
            return
        if result.index > self._index or self._bytes + size > BYTES_MAX:
            self._results, self._index, self._bytes = {}, result.index, 0
        self._results[call] = result.value, result.index, sent_at - result.age
        self._bytes += size

    def get(self, call: bytes, index: int, since: float) -> bytes | None:
        """Return a result that includes a log index, and all that was committed before a time; or None."""
        found = self._results.get(call)
        return found[0] if found is not None and found[1] >= index and found[2] >= since else None
