"""`Link`: keeps one worker connected to the member's process, and starts that process again if it ends."""

from __future__ import annotations

import asyncio
import logging
import os
from collections.abc import Callable
from contextlib import suppress
from pathlib import Path
from typing import Any

from oarlock.errors import DECODE_ERRORS, OarlockError, OutcomeUnknown, RequestTimeout, Stopped
from oarlock.host import OwnLoop, keep_connection_from_children
from oarlock.library.access import CLOSED, ONE_LOOP
from oarlock.library.changes import StateChange
from oarlock.library.session import Session
from oarlock.library.shared.failures import Failure
from oarlock.library.shared.messages import (
    Answer,
    Request,
    Start,
    StatusUpdate,
    decode_answer,
    encode,
    frame,
    receive,
)
from oarlock.library.shared.rendezvous import connect

_log = logging.getLogger("oarlock.library")

_PAUSE_SECONDS, _PAUSE_SECONDS_MAX = 1.0, 10.0
"""Time between two starts of a process that ends immediately. It doubles with each failure."""
_ATTEMPTS_MAX = 6
"""How often the connection may end before the first answer. It does if the process was about to end."""
_ENDING_SECONDS = 0.1
"""Time for such a process to stop listening. It grows with each attempt."""
_GRACE_SECONDS = 0.5
"""How much longer than the member a worker waits: the member knows whether a command may still be applied."""


class _Lost(Exception):
    """The connection has ended, and the answer is lost."""


class Link:
    """The connection of this process to the member's process, on the event loop that has created it.

    Attributes:
        news: What the member has reported last; None before the first connection.
        heard_at: When it has reported that, on the clock of the event loop.
        session: The client session in which the commands of this process run, if it is open.
        former_session: The session of the process's previous event loop, to be resumed. Some programs have an
            event loop for each request, and the cluster limits the number of sessions.
    """

    def __init__(self, directory: Path, start: Start, former_session: Session[Any] | None) -> None:
        self.own_loop = OwnLoop("this Replica", "replica.submit(…)", ONE_LOOP)
        self.process = os.getpid()
        self.loop = loop = asyncio.get_running_loop()
        self.news: StatusUpdate | None = None
        self.heard_at = 0.0
        self.session: Session[Any] | None = None
        self.former_session = former_session
        self.opening_session = asyncio.Lock()
        self.changes: dict[int, asyncio.Task[StateChange]] = {}
        """Requests for the next change after an index of the log. Callers that want the same share one."""
        self.removed: asyncio.Future[str] = loop.create_future()
        self._directory = directory
        self._start = encode(start)
        self._greeting = frame(0, start.greeting)
        self._writer: asyncio.Future[asyncio.StreamWriter] = loop.create_future()
        """Done while the connection can be used, or after it could not be established."""
        self._number = 0
        self._waiting: dict[int, asyncio.Future[Answer]] = {}
        self._staying = loop.create_task(self._stay_connected())

    async def close(self) -> None:
        """End the connection. Pending requests fail with `Stopped`. Idempotent."""
        self._staying.cancel()
        await asyncio.wait([self._staying])
        if not self._writer.done():
            self._give_up(Stopped(CLOSED))

    async def connected(
        self, timeout: float | None = None, left: float | None = None
    ) -> asyncio.StreamWriter:
        """Wait until the member can be used.

        Args:
            timeout: The time limit of the request in seconds, or None.
            left: How much of it is left; None: all of it.

        Raises:
            UsageError, StorageError: The member cannot start, or has other settings.
            Stopped: The member could be used before, but cannot start again.
            RequestTimeout: It has not started in time.
        """
        try:
            return await asyncio.wait_for(asyncio.shield(self._writer), timeout if left is None else left)
        except TimeoutError:
            why = "the member's process has not started yet"
            raise RequestTimeout(timeout or 0.0, False, why) from None

    async def ask(
        self, request: Callable[[float], Request], timeout: float, *, repeat: bool = False
    ) -> bytes:
        """Send a request, and return the encoded result or raise the exception.

        Args:
            request: Creates the request, given its time limit in seconds.
            repeat: Whether the request only reads, and so is sent again if the member's process ends.

        Raises:
            OutcomeUnknown: The member's process has ended, and the request is not to be repeated.
        """
        deadline = self.loop.time() + timeout
        while True:
            writer = await self.connected(timeout, max(deadline - self.loop.time(), 0.0))
            left = max(deadline - self.loop.time(), 0.001)
            try:
                async with asyncio.timeout(left + _GRACE_SECONDS):
                    answer = await self._exchange(writer, request(left))
            except TimeoutError:
                raise RequestTimeout(timeout, outcome_unknown=not repeat) from None
            except _Lost:
                if repeat:
                    continue
                raise OutcomeUnknown("the member's process ended before it answered") from None
            if isinstance(answer, Failure):
                raise answer.exception()
            return b"" if isinstance(answer, StatusUpdate) else answer.value

    async def _exchange(self, writer: asyncio.StreamWriter, request: Request) -> Answer:
        """Send a request and wait for its answer. Raises `_Lost`."""
        if writer.is_closing():
            await asyncio.sleep(0)  # so that `_talk` notices it, even if the caller tries again at once
            raise _Lost
        self._number = number = self._number + 1
        message = frame(number, request)
        self._waiting[number] = answer = self.loop.create_future()
        try:
            writer.write(message)
            with suppress(ConnectionError):  # then the answer is an exception
                await writer.drain()
            result: Answer = await answer
            return result
        finally:
            del self._waiting[number]

    # ---- The connection

    async def _stay_connected(self) -> None:
        """Connect again whenever the connection ends. This also restarts the member's process."""
        attempts, pause = 0, _PAUSE_SECONDS
        while True:
            began = self.loop.time()
            try:
                if await self._talk():
                    attempts, pause = 0, _PAUSE_SECONDS
                    await asyncio.sleep(began + _PAUSE_SECONDS - self.loop.time())
                    continue
                attempts += 1
                if attempts < _ATTEMPTS_MAX:
                    await asyncio.sleep(attempts * _ENDING_SECONDS)
                    continue
                raise Stopped("the member's process ends whenever it starts: its messages say why")
            except (OarlockError, OSError, *DECODE_ERRORS) as error:
                _log.warning("the shared member cannot be used, next attempt in %g s: %s", pause, error)
                self._give_up(
                    error if self.news is None else Stopped(f"the member cannot start again: {error}")
                )
            await asyncio.sleep(pause)
            pause = min(2 * pause, _PAUSE_SECONDS_MAX)
            self._writer = self.loop.create_future()

    async def _talk(self) -> bool:
        """Connect, and receive answers until the connection ends. Return whether the member could be used."""
        connection = await connect(self._directory, self._start)
        reader, writer = await asyncio.open_unix_connection(sock=connection)
        keep_connection_from_children(writer.transport)
        try:
            writer.write(self._greeting)
            with suppress(ConnectionError):
                async for number, message in receive(reader):
                    self._take(writer, number, decode_answer(message))
            return self._writer.done()
        finally:
            writer.close()
            if self._writer.done():
                self._writer = self.loop.create_future()
            for answer in self._waiting.values():
                if not answer.done():
                    answer.set_exception(_Lost())

    def _take(self, writer: asyncio.StreamWriter, number: int, message: Answer) -> None:
        """Take a message of the member's process."""
        if isinstance(message, StatusUpdate):
            self.news, self.heard_at = message, self.loop.time()
            if message.removed and not self.removed.done():
                self.removed.set_result(message.removed)
            if not self._writer.done():
                self._writer.set_result(writer)
        elif number == 0 and isinstance(message, Failure):
            raise message.exception()
        elif (answer := self._waiting.get(number)) is not None and not answer.done():
            answer.set_result(message)

    def _give_up(self, error: Exception) -> None:
        """Let all requests fail that wait for a connection."""
        self._writer.set_exception(error)
        self._writer.exception()  # so that asyncio does not complain if nobody waits
