"""`ReaderLink`: the member's end of one reader."""

import asyncio
import os
import signal
from collections.abc import Callable
from contextlib import suppress
from typing import cast

from oarlock.host.forker import PID_BYTES, Forker
from oarlock.library.shared.readers.messages import (
    LENGTH_BYTES,
    Answer,
    Briefing,
    Order,
    decode_answer,
    with_length,
)
from oarlock.sqlite.working_copy import WorkingCopy

_START_SECONDS = 2.0
"""How long a fork may take. The forker may be frozen."""


class ReaderLink(asyncio.Protocol):
    """Starts a reader, and keeps its working copy informed of what it holds. Raises `OSError`.

    Args:
        on_free: Is called when the reader has started, or with the answer to its order.
        on_end: Is called once, when the reader no longer holds anything.

    Attributes:
        pid: The reader's process; 0 until it has started.
        is_stopped: Whether the member has killed it.
        briefing: The latest one that it has got.
    """

    def __init__(
        self,
        forker: Forker,
        on_free: Callable[[ReaderLink, Answer | None], None],
        on_end: Callable[[ReaderLink], None],
    ) -> None:
        self._forker, self._on_free, self._on_end = forker, on_free, on_end
        self.pid, self.is_stopped, self._has_ended = 0, False, False
        self.briefing: Briefing | None = None
        self._copy: WorkingCopy | None = None
        self._input = bytearray()
        self._transport: asyncio.Transport | None = None
        self._loop = loop = asyncio.get_running_loop()
        self._number, connection = forker.fork()
        self._connecting = loop.create_task(loop.create_unix_connection(lambda: self, sock=connection))
        self._timer: asyncio.TimerHandle | None = loop.call_later(_START_SECONDS, self._give_up)

    def connection_made(self, transport: asyncio.BaseTransport) -> None:
        self._transport = cast(asyncio.Transport, transport)
        if self._has_ended:
            self._transport.abort()

    def send(self, order: Order, copy: WorkingCopy) -> None:
        self._copy = copy
        copy.outside_readers.add(self)
        copy.slow_queries.add(self)
        cast(asyncio.Transport, self._transport).write(with_length(order))

    def data_received(self, data: bytes) -> None:
        received = self._input
        received += data
        if not self.pid:
            if len(received) == PID_BYTES:
                self.pid = int.from_bytes(received)
                self._free(None)
        elif len(received) == LENGTH_BYTES + int.from_bytes(received[:LENGTH_BYTES]):
            self._free(decode_answer(memoryview(received)[LENGTH_BYTES:]))

    def _free(self, answer: Answer | None) -> None:
        self._input = bytearray()
        self._end_order()
        self._on_free(self, answer)

    def _end_order(self) -> None:
        if self._timer is not None:
            self._timer.cancel()
            self._timer = None
        if self._copy is not None:
            self._copy.slow_queries.discard(self)

    def stop(self) -> None:
        """Kill the reader, from any thread."""
        self.is_stopped = True
        if self.pid and not self._has_ended:
            with suppress(ProcessLookupError):
                os.kill(self.pid, signal.SIGKILL)

    def stop_unless_free_in(self, seconds: float) -> None:
        self._timer = self._loop.call_later(seconds, self.stop)

    def _give_up(self) -> None:
        if self._transport is not None:
            self._transport.abort()
        self.connection_lost(None)

    def connection_lost(self, exc: Exception | None) -> None:
        if not self._has_ended:
            self._has_ended = True
            self._end_order()
            if self._copy is not None:
                self._copy.outside_readers.discard(self)
            self._forker.release(self._number)
            self._on_end(self)
