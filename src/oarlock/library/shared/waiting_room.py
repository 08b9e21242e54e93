"""`WaitingRoom`: holds the workers' connections while a shared member starts.

A start can wait for ever, for example with a wrong key for the backups. So the member has to notice that its
workers have left, or the corrected program would join a member that still has the wrong key. But a slow start
might never end if each attempt of a worker began it again. So it goes on while a worker may still come back.
"""

import asyncio
import logging
import os
import signal
import socket
from collections.abc import Callable
from contextlib import suppress
from functools import partial
from pathlib import Path
from typing import cast

from oarlock.errors import DECODE_ERRORS, UsageError, WireError
from oarlock.host.forks import keep_connection_from_children
from oarlock.library.remote.messages import frame
from oarlock.library.shared import service
from oarlock.library.shared.messages import Hello, Start, Starting, decode_greeting
from oarlock.wire.framing import FrameReader

_POLL_SECONDS = 0.05
SUCCESSOR_SECONDS = 60.0
"""How long the member waits for a worker to try again, or for gunicorn to replace one that booted slowly."""


class WaitingRoom:
    """Tells the workers what a starting member waits for, and notices when the last one has left."""

    def __init__(self, start: Start, listener: socket.socket) -> None:
        self._start = start
        self._listener = listener
        self._loop = asyncio.get_running_loop()
        self._workers: list[_Worker] = []
        self._departed: set[int] = set()
        """The process IDs of the workers that have left, but still run and would start the same member."""
        self._needed_at = self._loop.time()
        self._expects_starter = True

    async def wait_for(self, starting: asyncio.Task[None]) -> None:
        """Return once the start has ended, or no worker needs it any longer."""
        logger, warnings = logging.getLogger("oarlock"), _LastWarning()
        logger.addHandler(warnings)
        try:
            while not (await asyncio.wait([starting], timeout=_POLL_SECONDS))[0]:
                await self._admit()
                if not (starting.done() or self._is_needed()):
                    return
                for worker in self._workers:
                    worker.tell(warnings.text)
        finally:
            logger.removeHandler(warnings)

    async def wait_for_retry(self) -> bool:
        """Wait for a worker that has left to try again. Return whether the member is still needed.

        If the start ends between two attempts of a worker, the member would otherwise stop, and the next
        attempt would have to load the state again.
        """
        self._follow_workers()
        if not self._departed:
            return True
        # The member is running by now, so a signal has to stop it cleanly.
        signalled = asyncio.Event()
        for number in (signal.SIGINT, signal.SIGTERM):
            self._loop.add_signal_handler(number, signalled.set)
        while self._is_needed() and not signalled.is_set():
            if any(each.greeting and each.needs_member for each in self._workers):
                return True
            if any(each.is_stranger for each in self._workers):  # It starts the next process.
                return False
            await asyncio.sleep(_POLL_SECONDS)
            await self._admit()
        return False

    def hand_over(self, protocol: Callable[[], asyncio.Protocol]) -> None:
        """Pass each connection to a new protocol, with the data that has arrived so far."""
        for worker in self._workers:
            if not worker.transport.is_closing():
                worker.transport.set_protocol(successor := protocol())
                successor.connection_made(worker.transport)
                successor.data_received(worker.received)
        self._workers.clear()

    async def _admit(self) -> None:
        self._listener.setblocking(False)
        with suppress(OSError):  # Usually, nobody else has connected.
            while True:
                connection, _ = self._listener.accept()
                protocol = partial(_Worker, self._start.greeting)
                self._workers.append((await self._loop.connect_accepted_socket(protocol, connection))[1])
                self._expects_starter = False

    def _is_needed(self) -> bool:
        self._follow_workers()
        now = self._loop.time()
        if any(each.needs_member for each in self._workers):
            self._needed_at = now
            return True
        if any(each.mismatch for each in self._workers):  # They start the next process, with their settings.
            return False
        if self._expects_starter:
            return now < self._needed_at + service.LINGER_SECONDS
        expects_worker = bool(self._departed) or _is_running(self._start.master)
        return expects_worker and now < self._needed_at + SUCCESSOR_SECONDS

    def _follow_workers(self) -> None:
        """Note who has come and gone, in the order of their arrival."""
        is_awaited = False
        for worker in self._workers:
            if (greeting := worker.greeting) is not None and greeting.process is not None:
                is_same = self._start.greeting.has_same_program(greeting)
                if worker.is_stranger is None:
                    worker.is_stranger = not is_same and bool(self._departed) and not is_awaited
                if worker.mismatch or not is_same:
                    self._departed.discard(greeting.process.id)  # Its process wants another member now.
                elif worker.transport.is_closing():
                    self._departed.add(greeting.process.id)
            is_awaited |= worker.needs_member and not worker.transport.is_closing()
        self._workers = [each for each in self._workers if not each.transport.is_closing()]
        self._departed = {each for each in self._departed if _is_running(each)}


class _Worker(asyncio.Protocol):
    """The connection of a worker, which sends nothing but its greeting until the member has accepted it.

    Attributes:
        mismatch: Why the member would refuse this worker, or "".
        greeting: None until it has arrived.
        is_stranger: Whether it has come after all others had left, and with other code or environment
            variables than the member's, such as a corrected key. None until that is known.
    """

    def __init__(self, member: Hello) -> None:
        self.transport: asyncio.Transport
        self.received = b""
        self.mismatch = ""
        self.greeting: Hello | None = None
        self.is_stranger: bool | None = None
        self._member = member
        self._frames = FrameReader()
        self._told = ""

    @property
    def needs_member(self) -> bool:
        """Whether the start has to go on for this worker's sake."""
        return not (self.mismatch or self.is_stranger)

    def connection_made(self, transport: asyncio.BaseTransport) -> None:
        self.transport = cast(asyncio.Transport, transport)
        keep_connection_from_children(transport)

    def data_received(self, data: bytes) -> None:
        self.received += data
        try:
            for each in self._frames.feed(data):
                self.greeting = decode_greeting(each.payload)
                self._member.check(self.greeting)
        except (UsageError, WireError, *DECODE_ERRORS) as error:
            self.mismatch = str(error)

    def tell(self, warning: str) -> None:
        reason = self.mismatch or warning
        if self.greeting is not None and reason != self._told and not self.transport.is_closing():
            self._told = reason
            self.transport.write(frame(0, Starting(reason)))


class _LastWarning(logging.Handler):
    """Every part of a start logs what it waits for, but to the output of the worker that came first."""

    def __init__(self) -> None:
        super().__init__(logging.WARNING)
        self.text = ""

    def emit(self, record: logging.LogRecord) -> None:
        self.text = record.getMessage().encode(errors="backslashreplace").decode()


def _is_running(process: int | None) -> bool:
    if process is None:
        return False
    try:
        os.kill(process, 0)
    except OSError as error:
        return isinstance(error, PermissionError)  # The master may be root's.
    with suppress(OSError):  # Linux shows whether it is a zombie.
        return not Path(f"/proc/{process}/stat").read_bytes().rpartition(b") ")[2].startswith(b"Z")
    return True
