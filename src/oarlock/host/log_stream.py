"""A stream for log output that never blocks its writers for long, even if the reader has stalled."""

import io
import threading
from contextlib import suppress
from typing import TextIO

BUFFER_MAX = 1 << 20
"""Maximum buffered characters: a few thousand lines. Excess lines are dropped and counted."""
FLUSH_SECONDS = 0.01
"""Default write timeout: long enough that a crash does not lose the last lines."""


class LogStream(io.TextIOBase):
    """Forwards text to another stream from a thread, because a write to a full pipe or a hung disk blocks."""

    def __init__(self, target: TextIO) -> None:
        self.patience = FLUSH_SECONDS
        """How long `write` waits for its text to be flushed; `write` does not wait during a backlog."""
        self._target = target
        self._changed = threading.Condition()
        self._waiting: list[str] = []
        self._size = 0
        """Number of characters that are buffered or being written."""
        self._dropped = 0
        threading.Thread(target=self._forward, name="oarlock-log", daemon=True).start()

    def write(self, text: str, /) -> int:
        with self._changed:
            behind = self._size
            if behind >= BUFFER_MAX:
                self._dropped += text.count("\n")
            else:
                self._add(text)
                if not behind:
                    self.drain(self.patience)
        return len(text)

    def drain(self, seconds: float) -> None:
        """Wait until everything is written, or the timeout expires."""
        with self._changed:
            self._changed.wait_for(lambda: not self._size, seconds)

    def _add(self, text: str) -> None:
        self._waiting.append(text)
        self._size += len(text)
        self._changed.notify_all()

    def _forward(self) -> None:
        while True:
            with self._changed:
                self._changed.wait_for(lambda: self._waiting)
                waiting, self._waiting = self._waiting, []
            text = "".join(waiting)
            with suppress(OSError, ValueError):  # there is nowhere to report the error
                self._target.write(text)
                self._target.flush()
            with self._changed:
                self._size -= len(text)
                if self._dropped:
                    self._add(f"oarlock: dropped {self._dropped} lines of the log, because nobody read it\n")
                    self._dropped = 0
                self._changed.notify_all()
