"""A reader's process: runs one query at a time, until its member closes the socket or kills it."""

import mmap
import os
import socket
import sys
from contextvars import copy_context
from functools import partial
from pathlib import Path
from typing import Any, cast

from oarlock.library.member.failure_log import BugFinder
from oarlock.library.methods import Methods
from oarlock.library.serving.connection import failure_of
from oarlock.library.serving.queries import whole_result
from oarlock.library.shared.readers.costs import Stopwatch
from oarlock.library.shared.readers.messages import LENGTH_BYTES, Answer, Order, decode_order, with_length
from oarlock.library.shared.readers.same_code import CodeGuard
from oarlock.machine.adapter import MachineAdapter
from oarlock.machine.clock import QueryClock
from oarlock.machine.execution.causes import Origin
from oarlock.sqlite.backend import SqliteBackend
from oarlock.sqlite.outside import OutsideView
from oarlock.sqlite.store import NeedsMember
from oarlock.wire.framing import FRAME_BYTES_MAX


class LongSteps:
    """Counts the member's long commands and upgrades, in memory that it shares with its readers.

    These commit their rows before the applied index and the version change. If none has begun between an
    order and its reader's transaction, that has a state which the member's own queries could see, too.
    """

    def __init__(self) -> None:
        self._shared = memoryview(mmap.mmap(-1, 8)).cast("Q")

    @property
    def count(self) -> int:
        return self._shared[0]

    def begin(self) -> None:
        self._shared[0] += 1


def serve(machine: MachineAdapter, long_steps: LongSteps, connection: socket.socket) -> None:
    """Answer a member's orders with the state machine that this process has inherited."""
    reader, stream = _Reader(machine, long_steps), connection.makefile("rb")
    while length := int.from_bytes(stream.read(LENGTH_BYTES)):
        connection.sendall(with_length(reader.answer(decode_order(stream.read(length)))))


class _Reader:
    def __init__(self, machine: MachineAdapter, long_steps: LongSteps) -> None:
        self._machine, self._long_steps = machine, long_steps
        machine.guard()
        self._methods, self._bugs = Methods(machine), BugFinder(machine)
        self._view = OutsideView(cast(SqliteBackend, machine.backend).store)
        self._stopwatch, self._guard = Stopwatch(self._note_cost), CodeGuard()
        sys.meta_path.insert(0, cast(Any, self._guard))
        self._seconds: float | None = None
        self._database = b"", Path()

    def _note_cost(self, name: str, seconds: float) -> None:
        self._seconds = seconds

    def answer(self, order: Order) -> Answer:
        machine, warnings = self._machine, self._machine.backend.surprises
        machine.cluster_version.number, machine.extensions.level = order.version, order.level
        machine.causes.run_in(Origin(order.member_name))
        if order.briefing is not None:
            self._guard.briefing = order.briefing
            warnings |= order.briefing.warnings
        if order.database != self._database[0]:
            self._database = order.database, Path(os.fsdecode(order.database))
        self._seconds = None
        try:
            try:
                answer = self._view.read(self._database[1], partial(copy_context().run, self._run, order))
            finally:
                self._guard.end_query()
        except NeedsMember as obstacle:
            return Answer(obstacle=ascii(str(obstacle))[1:-1])
        answer.seconds = self._seconds
        if len(warnings) != len(self._guard.briefing.warnings):
            answer.warnings = warnings
        return answer

    def _run(self, order: Order) -> Answer:
        if self._long_steps.count != order.long_steps:
            return Answer()
        machine = self._machine
        try:
            query = self._stopwatch.timed(self._methods.prepare_query(order.call, FRAME_BYTES_MAX))
            return Answer(machine.read(partial(whole_result, query), QueryClock(order.time)))
        except NeedsMember:
            raise
        except BaseException as error:
            bug = self._bugs.report_of_query(error)
            return Answer(failure=failure_of(error, machine), bug=bug)
