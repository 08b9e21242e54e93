"""Schedules reads on the event loop fairly, in time slices of a few milliseconds.

A single read is short, but one client may pipeline thousands. Reads that do not fit into one iteration of the
event loop wait for the next. Reads are also delayed while their client is slow to receive responses, because
buffering more responses would use too much memory.
"""

import asyncio
from collections.abc import Callable
from time import perf_counter

from oarlock.rpc.grpc import Call, ServerCall, ServerStream
from oarlock.rpc.grpc.call_context import status_of_failure
from oarlock.server.api.scheduling.fair_queue import FairQueue

TURN_SECONDS = 0.010
"""Time budget for reads per iteration of the event loop. A read that has started runs to completion."""
READER_SECONDS = 0.010
"""Poll interval while all queued reads are blocked by slow clients."""

Read = Callable[[], None]


class ReadScheduler:
    """Runs reads on the event loop in short time slices, round-robin over clients."""

    def __init__(self) -> None:
        self._waiting = FairQueue[tuple[ServerCall, Read]]()
        self._spent = 0.0
        """Seconds spent on reads in this iteration."""
        self._next_iteration: asyncio.Handle | None = None
        self._later: asyncio.TimerHandle | None = None

    def has_time(self, call: ServerCall) -> bool:
        """Return whether the scheduler would serve this call immediately, without queuing it."""
        return self._spent < TURN_SECONDS and call.writable and call.peer not in self._waiting.sizes

    def take(self, call: Call, read: Read) -> None:
        """Serve `call` with `read`: immediately if the time budget allows, or else through the queue."""

        def answer() -> None:
            try:
                read()
            except Exception as error:
                call.fail(*status_of_failure(error, call.method))

        self._schedule(call, answer)

    async def run(self, stream: ServerStream, read: Read) -> None:
        """Serve a stream as `take` serves a call, wait until `read` has run, and raise what it raised."""
        done: asyncio.Future[None] = asyncio.get_running_loop().create_future()
        errors: list[Exception] = []  # The future would keep an exception, in a cycle with its traceback.

        def answer() -> None:
            if not done.cancelled():
                try:
                    read()
                except Exception as error:
                    errors.append(error)
                done.set_result(None)

        self._schedule(stream, answer)
        await done
        if errors:
            raise errors.pop()

    def _schedule(self, call: ServerCall, read: Read) -> None:
        if self.has_time(call):
            self._answer(read)
        else:
            self._waiting.add(call.peer, (call, read))
        if self._next_iteration is None:
            self._next_iteration = asyncio.get_running_loop().call_soon(self._run_iteration)

    def _answer(self, read: Read) -> None:
        began = perf_counter()
        read()
        self._spent += perf_counter() - began

    def _run_iteration(self) -> None:
        self._next_iteration = None
        self._spent = 0.0
        while self._spent < TURN_SECONDS and (taken := self._waiting.take(_is_ready)) is not None:
            if not taken[0].cancelled:
                self._answer(taken[1])
        if self._later is not None:
            self._later.cancel()
            self._later = None
        loop = asyncio.get_running_loop()
        if self._spent >= TURN_SECONDS:
            self._next_iteration = loop.call_soon(self._run_iteration)
        elif self._waiting:
            self._later = loop.call_later(READER_SECONDS, self._run_iteration)


def _is_ready(waiting: tuple[ServerCall, Read]) -> bool:
    return waiting[0].writable or waiting[0].cancelled
