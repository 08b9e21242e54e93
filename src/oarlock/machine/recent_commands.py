"""`RecentCommands`: keeps the latest successful commands with their results, for `Replica.commands`.

Both are kept encoded, so neither a later command nor a listener can change them, and their size is known.

The indexes here have the cluster's epoch added to them, like the IDs of sessions. A restored cluster uses log
indexes again, and a listener that resumes would otherwise take other commands for those that it has seen.
"""

from bisect import bisect_right
from collections import deque

import msgspec

BYTES_MAX = 16 << 20
"""How much memory the commands may use: about 50,000 small ones."""
_OVERHEAD_BYTES = 280
"""The size of the Python objects of one record, without their content."""
_BATCH_COMMANDS, _BATCH_BYTES = 256, 1 << 18
"""A listener gets this much at a time, which bounds its memory and its turn on the event loop."""


class CommandRecord(msgspec.Struct, frozen=True, array_like=True, gc=False):
    """A command that has run, with all that is needed to decode its arguments as they were."""

    index: int
    call: bytes
    result: bytes
    """Is empty if the result cannot be encoded."""
    time: int = 0
    version: int = 0
    level: int = 0
    failure: str = ""
    """For a command that may be half done: the reason of the `Gap` that takes its place."""

    @classmethod
    def of_failure(cls, index: int, why: str) -> CommandRecord:
        return cls(index, b"", b"", failure=why)

    @property
    def size(self) -> int:
        return len(self.call) + len(self.result) + len(self.failure) + _OVERHEAD_BYTES


class RecentCommands:
    """The successful commands after an index, without omissions. The oldest make room for new ones.

    Attributes:
        start: The index after which all commands are here.
        why: Why those up to `start` are not.
    """

    def __init__(self, start: int) -> None:
        self.start = start
        self.why = "this member had no listener at that time"
        self._records: deque[CommandRecord] = deque()
        self._bytes = 0

    @property
    def last(self) -> int:
        """The index from which a listener gets only the commands that are still to come."""
        return self._records[-1].index if self._records else self.start

    def add(self, record: CommandRecord) -> None:
        self._records.append(record)
        self._bytes += record.size
        while self._bytes > BYTES_MAX:
            oldest = self._records.popleft()
            self._bytes -= oldest.size
            self.start = oldest.index
            self.why = f"a member keeps only the latest {BYTES_MAX:,} bytes of commands and results"

    def restart(self, start: int, why: str) -> None:
        """Forget all commands, because the state has not reached an index by way of them."""
        self._records.clear()
        self._bytes = 0
        self.start, self.why = start, why

    def after(self, index: int) -> list[CommandRecord]:
        """Return the next few commands after an index, which must not be below `start`."""
        first = bisect_right(self._records, index, key=lambda record: record.index)
        batch, size = [], 0
        for place in range(first, min(first + _BATCH_COMMANDS, len(self._records))):
            batch.append(self._records[place])
            size += batch[-1].size
            if size >= _BATCH_BYTES:
                break
        return batch
