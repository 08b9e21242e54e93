"""`Service`: answers the workers in the member's process, and ends when none of them is connected.

The process also ends when a deployment has replaced the code of the state machine. The workers then start
another one, which imports the new code.
"""

from __future__ import annotations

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

from oarlock.errors import DECODE_ERRORS, Stopped, UsageError, WireError
from oarlock.library.access import ClusterView, LocalAccess
from oarlock.library.shared.failures import Failure
from oarlock.library.shared.messages import (
    ChangeMembership,
    Hello,
    NextChange,
    Query,
    Request,
    Result,
    StatusUpdate,
    Submit,
    TransferLeadership,
    Upgrade,
    WaitForLeader,
    WriteSnapshot,
    decode_greeting,
    decode_request,
    encode,
    frame,
    receive,
)
from oarlock.library.shared.methods import Methods
from oarlock.library.source_code import code_of

_log = logging.getLogger("oarlock.library")

LINGER_SECONDS = 3.0
"""How long the member waits for a worker before it shuts down: web servers replace workers one by one."""
REQUESTS_MAX = 1000
"""Number of unanswered requests of one worker. Further ones wait in the socket."""
REQUEST_BYTES_MAX = 64 << 20
"""Total size of these requests. A single request can be larger."""
NEWS_SECONDS = 1.0
"""Longest time between two reports on the state of the member."""
_LOOK_SECONDS = 0.05
"""How often the member looks whether there is another leader or configuration."""
_NEWS_BYTES_MAX = 1 << 20
"""A worker that has not read as much as this gets no further news until it reads."""


class Service:
    """Answers the requests of all workers that are connected to the process of a shared member.

    Args:
        greeting: The message with which a worker started this process. It describes the member.
    """

    def __init__(self, access: LocalAccess, methods: Methods, greeting: Hello) -> None:
        self.access = access
        self.methods = methods
        self.greeting = greeting
        self._talks: set[WorkerConnection] = set()
        """The connections of workers that may use the member."""
        self._linger = LINGER_SECONDS
        self._over = asyncio.Event()
        self._loop = asyncio.get_running_loop()
        self._timer = self._loop.call_later(self._linger, self._over.set)
        self._news: StatusUpdate | None = None
        self._told_at = 0.0

    async def serve(self, listener: socket.socket) -> None:
        """Answer workers until none has been connected for a while, or the member cannot continue."""
        for number in (signal.SIGINT, signal.SIGTERM):
            self._loop.add_signal_handler(number, self._hurry)
        self.access.failed.add_done_callback(self._fail)
        server = await asyncio.start_unix_server(self._talk, sock=listener)
        telling = asyncio.create_task(self._tell_news())
        await self._over.wait()
        telling.cancel()
        server.close()
        for talk in self._talks:
            talk.writer.transport.abort()  # its worker repeats what is under way in the next process

    def _hurry(self) -> None:
        """End as soon as no worker is connected, because the system or a person wants this process to end."""
        self._linger = 0.0
        if not self._talks:
            self._over.set()

    async def _talk(self, reader: asyncio.StreamReader, writer: asyncio.StreamWriter) -> None:
        talk = WorkerConnection(self, writer)
        try:
            await talk.run(reader)
        except (ConnectionError, WireError, *DECODE_ERRORS) as error:
            _log.info("the connection of a worker has ended: %s", error)
        finally:
            talk.close()
            if talk in self._talks:
                self._talks.remove(talk)
                if not self._talks:
                    self._timer = self._loop.call_later(self._linger, self._over.set)
                self._end_if_outdated()

    def _end_if_outdated(self) -> None:
        """End if workers have other code, and another process would have it, too."""
        own, codes = self.access.code, {talk.code for talk in self._talks}
        # The first worker may have imported older files: with it, another process would be no different.
        deserted = codes.isdisjoint({own, self.greeting.code})
        if codes - {own} and (deserted or code_of(self.access.sources) != own):
            _log.warning("the code of the state machine has changed, so the shared member restarts")
            self._over.set()

    @property
    def ending(self) -> bool:
        """Whether this process is about to end."""
        return self._over.is_set() or self.access.failed.done()

    def _fail(self, failed: asyncio.Future[BaseException]) -> None:
        _log.error("the shared member cannot continue, and is started again: %s", failed.result())
        self._over.set()

    def accept(self, talk: WorkerConnection, greeting: bytes) -> UsageError | None:
        """Let a worker use the member, or return the reason why it cannot."""
        try:
            worker = decode_greeting(greeting)
            self.greeting.check(worker)
        except DECODE_ERRORS:
            return UsageError(
                "another version of Oarlock runs the shared member: end all processes that use it, and start "
                "them again"
            )
        except UsageError as error:
            return error
        self._talks.add(talk)
        self._timer.cancel()
        talk.code = worker.code
        self._end_if_outdated()
        if not self.ending:
            talk.tell(frame(0, self.news()))
        return None

    # ---- News

    def news(self) -> StatusUpdate:
        """Return what the member knows, and tell all workers if it is new."""
        news = self._news
        if (
            news is None
            or news.view != self.access.view()
            or self.access.removed.done() != bool(news.removed)
        ):
            return self._tell()
        return news

    async def _tell_news(self) -> None:
        while True:
            self.news()
            if self._loop.time() >= self._told_at + NEWS_SECONDS:
                self._tell()
            await asyncio.sleep(_LOOK_SECONDS)

    def _tell(self) -> StatusUpdate:
        """Tell all workers what the member knows."""
        view = cast(ClusterView, self.access.view())  # the member has started
        removed = self.access.removed
        news = StatusUpdate(view, self.access.status(0.0), removed.result() if removed.done() else "")
        self._news, self._told_at = news, self._loop.time()
        message = frame(0, news)
        for talk in self._talks:
            talk.tell(message)
        return news


class WorkerConnection:
    """The connection of one worker."""

    def __init__(self, service: Service, writer: asyncio.StreamWriter) -> None:
        self.writer = writer
        self.code = 0
        """The checksum of the worker's code."""
        self._service = service
        self._tasks: set[asyncio.Task[None]] = set()
        self._bytes = 0
        """Size of the unanswered requests."""
        self._answered = asyncio.Event()
        self._turn = asyncio.Lock()
        """Held while an answer is created and written, so that few answers are in memory at once."""

    async def run(self, reader: asyncio.StreamReader) -> None:
        """Answer requests until the connection ends."""
        messages = receive(reader)
        async for _, greeting in messages:
            if objection := self._service.accept(self, greeting):
                self.writer.write(frame(0, Failure.of(objection)))
                return
            break
        async for number, data in messages:
            while self._is_full(len(data)):
                self._answered.clear()
                await self._answered.wait()
            task = asyncio.create_task(self._answer(number, decode_request(data)))
            self._tasks.add(task)
            self._bytes += len(data)
            task.add_done_callback(partial(self._end, len(data)))

    def tell(self, message: bytes) -> None:
        """Send news to the worker."""
        if self.writer.transport.get_write_buffer_size() < _NEWS_BYTES_MAX:
            self.writer.write(message)

    def close(self) -> None:
        """Stop waiting for results that nobody will read."""
        for task in self._tasks:
            task.cancel()
        self.writer.close()

    def _is_full(self, size: int) -> bool:
        """Whether a request of this size has to wait until others are answered."""
        count = len(self._tasks)
        return count >= REQUESTS_MAX or (count > 0 and self._bytes + size > REQUEST_BYTES_MAX)

    def _end(self, size: int, task: asyncio.Task[None]) -> None:
        self._tasks.discard(task)
        self._bytes -= size
        self._answered.set()

    async def _answer(self, number: int, request: Request) -> None:
        result: Callable[[], bytes] | Exception
        try:
            result = await self._perform(request)
        except Exception as error:
            if (
                isinstance(error, Stopped)
                and self._service.ending
                and not self._service.access.removed.done()
            ):
                return  # this process is about to end, and the worker repeats the request in the next one
            result = error
        self._service.news()  # before the answer, so that a worker knows about a change that it has made
        with suppress(ConnectionError):  # the worker has ended
            async with self._turn:
                await self.writer.drain()
                self.writer.write(_encoded(number, result))

    async def _perform(self, request: Request) -> Callable[[], bytes]:
        """Perform a request, and return a function that encodes the result."""
        access, methods = self._service.access, self._service.methods
        match request:
            case Submit(call, timeout):
                return partial(methods.encode_result, call, await access.send(call, timeout))
            case Query(call, max_staleness, timeout):
                ask = methods.prepare_query(call)
                await access.barrier(timeout, max_staleness)
                return partial(access.read, ask)
            case Upgrade(timeout):
                return partial((await access.upgrade(timeout)).to_bytes, 8)
            case WriteSnapshot(backup, timeout):
                index = await access.snapshot(Path(os.fsdecode(backup)) if backup else None, timeout)
                return partial(index.to_bytes, 8)
            case WaitForLeader(timeout):
                await access.wait_for_leader(timeout)
            case ChangeMembership(change, timeout):
                await access.change_membership(change, timeout)
            case TransferLeadership(target, timeout):
                leader = await access.transfer_leadership(target, timeout)
                return lambda: leader.to_bytes(8, "big")
            case NextChange(after, timeout):
                with suppress(TimeoutError):
                    return partial(encode, await asyncio.wait_for(access.next_change(after), timeout))
        return bytes


def _encoded(number: int, result: Callable[[], bytes] | Exception) -> bytes:
    """Create the answer to a request."""
    if not isinstance(result, Exception):
        try:
            return frame(number, Result(result()))
        except Exception as error:  # of a query, or the result is too large
            result = error
    return frame(number, Failure.of(result))
