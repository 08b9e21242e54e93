"""Bounds the memory of large reads: the first key-value pairs are loaded, and the rest are streamed."""

from collections.abc import Sequence

from oarlock.server.kv.protobuf import varint
from oarlock.server.kv.results import LazyKeyValues
from oarlock.server.kv.scan import Index


class ReadBudget:
    """Tracks how many more bytes the ranges of one request may load into memory, and may return."""

    def __init__(self, memory: int, answer: float) -> None:
        self._memory = memory
        self._answer = answer

    def take(
        self, index: Index, entries: Sequence[bytes], at: int
    ) -> tuple[list[bytes], LazyKeyValues | None, int]:
        """Split a result into key-value pairs loaded now and those loaded later.

        Also return how many pairs fit into the response.
        """
        loaded: list[bytes] = []
        taken = unread_size = 0
        for entry in entries:
            pair = index.record(entry)
            size = 1 + len(varint(len(pair))) + len(pair)
            if size > self._answer:
                break
            self._answer -= size
            self._memory -= size
            taken += 1
            if self._memory >= 0:
                loaded.append(pair)
            else:
                unread_size += size
        unread = (
            LazyKeyValues(at, b"".join(entries[len(loaded) : taken]), unread_size) if unread_size else None
        )
        return loaded, unread, taken
