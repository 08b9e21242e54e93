"""A stream for the log that never makes its writers wait for long, even if nobody reads it."""

from __future__ import annotations

import io
import threading
from contextlib import suppress
from typing import TextIO

WAITING_MAX = 1 << 20
"""Characters that may wait for the reader: some thousand lines. Further lines are dropped, and counted."""
PROMPT_SECONDS = 0.01
"""The usual `patience`: enough that a crash does not lose the last lines."""


class LogStream(io.TextIOBase):
    """Passes text to another stream in a thread, because a write to a full pipe or a hung disk blocks."""

    def __init__(self, target: TextIO) -> None:
        self.patience = PROMPT_SECONDS
        """How long `write` waits for a reader that has kept up."""
        self._target = target
        self._changed = threading.Condition()
        self._waiting: list[str] = []
        self._size = 0
        """Characters that wait or are being written."""
        self._dropped = 0
        threading.Thread(target=self._pass_on, name="oarlock-log", daemon=True).start()

    def write(self, text: str, /) -> int:
        with self._changed:
            behind = self._size
            if behind >= WAITING_MAX:
                self._dropped += text.count("\n")
            else:
                self._add(text)
                if not behind:
                    self.drain(self.patience)
        return len(text)

    def drain(self, seconds: float) -> None:
        """Wait until everything is written, for at most this long."""
        with self._changed:
            self._changed.wait_for(lambda: not self._size, seconds)

    def _add(self, text: str) -> None:
        self._waiting.append(text)
        self._size += len(text)
        self._changed.notify_all()

    def _pass_on(self) -> None:
        while True:
            with self._changed:
                self._changed.wait_for(lambda: self._waiting)
                waiting, self._waiting = self._waiting, []
            text = "".join(waiting)
            with suppress(OSError, ValueError):  # there is nowhere to report that
                self._target.write(text)
                self._target.flush()
            with self._changed:
                self._size -= len(text)
                if self._dropped:
                    self._add(f"oarlock: dropped {self._dropped} lines of the log, because nobody read it\n")
                    self._dropped = 0
                self._changed.notify_all()
