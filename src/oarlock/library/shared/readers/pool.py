"""`ReaderPool`: gives a member's heavy queries to its readers, which it starts on demand."""

import asyncio
import logging
import math
import os
from collections.abc import Callable
from dataclasses import dataclass
from functools import partial
from typing import cast

from oarlock.errors import Busy, OarlockError
from oarlock.host.cores import usable_cores
from oarlock.host.forker import Forker, obstacle_to_split
from oarlock.host.memory import available_bytes, resident_bytes
from oarlock.library.member.failure_log import BUG_REPORT
from oarlock.library.remote.messages import Result
from oarlock.library.serving.connection import RELAYED
from oarlock.library.serving.queries import OnOutcome
from oarlock.library.serving.reads import Reads
from oarlock.library.serving.slow_queries import PENDING_MAX, too_slow
from oarlock.library.shared.readers.costs import HEAVY_SECONDS, LONG_SECONDS, Costs, Stopwatch
from oarlock.library.shared.readers.link import ReaderLink
from oarlock.library.shared.readers.messages import Answer, Order
from oarlock.library.shared.readers.process import LongSteps, serve
from oarlock.library.shared.readers.same_code import Additions
from oarlock.library.shared.readers.variables import ChangingVariables
from oarlock.machine.adapter import MachineAdapter
from oarlock.machine.direct_calls import announce_start
from oarlock.runtime.deadlines import DeadlineTimer
from oarlock.sqlite.backend import SqliteBackend
from oarlock.sqlite.working_copy import WorkingCopy

_log = logging.getLogger("oarlock.library")

IDLE_SECONDS = 60.0
"""How long a reader waits for another query. A new one is slow at first."""
_SPARE_BYTES = 256 << 20
"""The memory that has to be free for a reader, beyond a copy of the program: for its rows, and the member."""
_WAITING_MAX = PENDING_MAX // 2
"""The member takes the queries beyond this, and has its own limit."""
_PATIENCE_SECONDS, _PATIENCE_FACTOR = 0.25, 10
"""The member takes a query that has waited for this time, and for this multiple of its own cost."""
_OVERDUE_SECONDS = 0.1
"""A query that is still running after this time counts as a long one, or is killed if nobody waits for it."""
_RETRY_SECONDS = 5.0
"""The pause after a reader could not be started."""
_OBSTACLE_SECONDS = 600.0
"""For how long the member keeps a method that a reader could not run."""
_POLL_SECONDS = 1.0


@dataclass(eq=False, slots=True)
class _Job:
    """A query that waits for a reader, or runs in one.

    Attributes:
        on_outcome: None once nobody waits for it.
        withdraw_at: When the member takes it, unless a reader has.
    """

    name: str
    call: bytes
    timeout: float
    deadline: float
    writable: asyncio.Event
    with_age: bool
    on_outcome: OnOutcome | None
    is_long: bool = False
    has_lost_reader: bool = False
    withdraw_at: float = 0.0
    reader: ReaderLink | None = None
    began: float = 0.0
    index: int = 0
    age: float | None = None

    def finish(self, outcome: Result | BaseException | None) -> None:
        on_outcome, self.on_outcome = self.on_outcome, None
        if on_outcome is not None:
            on_outcome(outcome)


class ReaderPool:
    """Implements `oarlock.library.serving.queries.Readers`. Create it before any thread or database exists.

    Args:
        inherited: The descriptors that this process had before it imported the program.

    Raises:
        UsageError: The state machine cannot start.
    """

    def __init__(self, machine: MachineAdapter, readers_max: int, inherited: set[int]) -> None:
        self._machine, self._backend = machine, cast(SqliteBackend, machine.backend)
        announce_start(machine.backend.machine, is_member=True)  # Readers inherit a Flask application.
        # One more than the cores, so that a short query finds a reader while reports use all of them.
        self._readers_max = min(readers_max, usable_cores() + 1)
        self._needed_bytes = resident_bytes() + _SPARE_BYTES
        self._costs, self._long_steps = Costs(), LongSteps()
        self.timed = Stopwatch(self._costs.note).timed
        self._additions = Additions(machine.backend.surprises)
        self._backend.report_long_steps_to(self._long_steps.begin)
        self._reads: Reads
        self._loop: asyncio.AbstractEventLoop
        self._waiting: list[_Job] = []
        self._running: dict[ReaderLink, _Job] = {}
        self._idle: dict[ReaderLink, float] = {}
        """Since when each reader has been idle. The latest one gets the next query, so that others end."""
        self._starting: ReaderLink | None = None
        self._alarm = DeadlineTimer(self._expire)
        self._retry_at = 0.0
        self._kept_until: dict[str, float] = {}
        self._reported = ""
        self._forker: Forker | None = None
        try:
            if obstacle := obstacle_to_split(inherited):
                self._obstacle = f"{obstacle} when the program was imported: leave that until its first use"
            elif available_bytes() < self._needed_bytes:
                self._obstacle = "it lacked the memory for a reader when it started"
            else:
                self._forker, self._obstacle = Forker(partial(serve, machine, self._long_steps)), ""
        except OSError as error:
            self._obstacle = f"it cannot fork: {error}"
        if self._forker is not None:  # This runs lazy imports, whose threads would have prevented the split.
            self._variables = ChangingVariables(machine.backend.machine)

    def attach(self, reads: Reads) -> None:
        """Begin to serve a member that has started. Then keep `run` running."""
        self._reads, self._loop = reads, asyncio.get_running_loop()

    async def run(self) -> None:
        """End the idle readers, and notice the member's imports before their files can change."""
        while self._forker is not None:
            self._additions.briefing()
            for reader, since in self._idle.items():
                if self._loop.time() >= since + IDLE_SECONDS:
                    reader.stop()
            await asyncio.sleep(_POLL_SECONDS)

    def close(self) -> None:
        """End the forker, after the member has stopped. The working copy has ended its readers."""
        if self._forker is not None:
            self._forker.close()

    # ---- Queries

    def is_heavy(self, name: str) -> bool:
        if self._costs.of(name) < HEAVY_SECONDS:
            return False
        if self._forker is None:
            self._report(self._obstacle)
            return False
        return self._loop.time() >= self._kept_until.get(name, -math.inf) and self._shares_variables(name)

    def _shares_variables(self, name: str) -> bool:
        if self._kept_until.get(name) != math.inf and (obstacle := self._variables.obstacle_to(name)):
            self._kept_until[name] = math.inf
            self._report(f"no reader can run the query {name}, because {obstacle}")
        return self._kept_until.get(name) != math.inf

    def start(
        self,
        name: str,
        call: bytes,
        timeout: float,
        writable: asyncio.Event,
        with_age: bool,
        on_outcome: OnOutcome,
    ) -> Callable[[], None]:
        job = _Job(name, call, timeout, self._loop.time() + timeout, writable, with_age, on_outcome)
        self._enqueue(job)
        self._dispatch()
        return partial(self._withdraw, job)

    def _enqueue(self, job: _Job) -> None:
        if len(self._waiting) >= _WAITING_MAX:
            return job.finish(None)
        cost, now = self._costs.of(job.name), self._loop.time()
        patience = max(_PATIENCE_SECONDS, _PATIENCE_FACTOR * cost)
        job.reader, job.is_long = None, cost >= LONG_SECONDS
        job.withdraw_at = now + min(patience, (job.deadline - now) / 2)
        self._waiting.append(job)
        self._alarm.watch(job.withdraw_at)

    def _expire(self, now: float) -> float:
        """End the waits and the queries that are overdue, and return when to look again."""
        for job in [each for each in self._waiting if each.withdraw_at <= now]:
            self._withdraw(job)
        for job in [each for each in self._running.values() if each.on_outcome and each.deadline <= now]:
            self._withdraw(job, too_slow(job.timeout))
        deadlines = (each.deadline for each in self._running.values() if each.on_outcome)
        return min([math.inf, *deadlines, *(each.withdraw_at for each in self._waiting)])

    def _withdraw(self, job: _Job, error: BaseException | None = None) -> None:
        """Take a query from the readers. Without an error, the member runs it, if its caller still waits."""
        if job in self._waiting:
            self._waiting.remove(job)
        elif job.on_outcome is not None and job.reader is not None:
            job.reader.stop_unless_free_in(_OVERDUE_SECONDS)
        job.finish(error)

    def _outcome_of(self, job: _Job, answer: Answer) -> Result | BaseException | None:
        machine = self._machine
        if self._reads.runtime.is_faulty:  # A batch may have been committed in part.
            return None
        if not self._shares_variables(job.name):  # A command may have changed one since `is_heavy`.
            return None
        if answer.failure is not None:
            error = answer.failure.exception()
            vars(error).update({RELAYED: answer.failure, BUG_REPORT: answer.bug})
            machine.report_failed_query(error)
            return error
        if answer.value is None:
            return None
        # A client keeps a result that has an age, so that must include all commands up to its index.
        is_exact = job.with_age and job.index == machine.applied_index
        return Result(answer.value, machine.applied_index, job.age if is_exact else None)

    def _dispatch(self) -> None:
        for job in self._waiting.copy():
            if job.is_long and self._count_long() >= max(self._readers_max - 1, 1):
                continue
            if self._idle:
                self._start(job)
            elif self._add_reader() or len(self._running) > self._count_long():
                return  # A reader is going to be free soon.
            elif not (job.is_long and self._running):
                self._withdraw(job)

    def _count_long(self) -> int:
        overdue = self._loop.time() - _OVERDUE_SECONDS
        return sum(each.is_long or each.began < overdue for each in self._running.values())

    def _start(self, job: _Job) -> None:
        machine, reads, copy = self._machine, self._reads, self._backend.store.existing
        # Results must not pile up for a client that does not read.
        if copy is None or not (job.writable.is_set() and self._is_readable() and self._has_room(copy, job)):
            return self._withdraw(job)
        self._waiting.remove(job)
        job.reader = reader = self._idle.popitem()[0]
        job.began, job.index = self._loop.time(), machine.applied_index
        job.age = reads.runtime.staleness if reads.cacheable else None
        self._running[reader] = job
        briefing = self._additions.briefing()
        order = Order(
            job.call,
            os.fsencode(copy.path.absolute()),
            self._long_steps.count,
            machine.version,
            machine.extensions.level,
            machine.time,
            machine.causes.origin.own_name(),
            None if briefing is reader.briefing else briefing,
        )
        reader.briefing = briefing
        reader.send(order, copy)

    def _is_readable(self) -> bool:
        """Whether the working copy has the state, and the member would answer a query from it at once."""
        machine, reads, backend = self._machine, self._reads, self._backend
        try:
            reads.check_readable()
        except OarlockError:
            return False
        if reads.is_interrupted or (reads.router is not None and not reads.router.is_local):
            return False
        return not (backend.is_busy or backend.store.is_provisional or machine.version > machine.code_version)

    def _has_room(self, copy: WorkingCopy, job: _Job) -> bool:
        """Whether the WAL allows another transaction. It only shrinks while there is none."""
        if not copy.space.is_wal_oversized():
            return True
        has_threads = len(copy.slow_queries) > len(self._running)
        is_held_for_long = bool(copy.holds) or has_threads or self._count_long() > 0
        if copy.slow_queries and not (job.is_long or is_held_for_long):
            return False  # The member runs the short queries until all readers are idle.
        return copy.make_room_for_slow_query()

    # ---- Readers

    def _add_reader(self) -> bool:
        """Return whether a reader is starting."""
        is_allowed = len(self._running) < self._readers_max and self._loop.time() >= self._retry_at
        if self._starting is None and self._forker is not None and is_allowed:
            try:
                if available_bytes() < self._needed_bytes:
                    self._pause("it lacks the memory for another reader")
                else:
                    self._starting = ReaderLink(self._forker, self._on_free, self._on_end)
            except OSError as error:
                self._pause(f"it cannot start a reader: {error}")
        return self._starting is not None

    def _pause(self, why: str) -> None:
        self._retry_at = self._loop.time() + _RETRY_SECONDS
        self._report(why)

    def _report(self, why: str) -> None:
        if why and why != self._reported:
            self._reported = why
            _log.warning("heavy queries may delay other calls, because they run in the member: %s", why)

    def _on_free(self, reader: ReaderLink, answer: Answer | None) -> None:
        if answer is None:
            self._starting = None
        else:
            job = self._running.pop(reader)
            self._learn(job.name, answer)
            if job.on_outcome is not None:
                job.finish(self._outcome_of(job, answer))
        if not reader.is_stopped:
            self._idle[reader] = self._loop.time()
        self._dispatch()

    def _learn(self, name: str, answer: Answer) -> None:
        if answer.seconds is not None:
            self._costs.note(name, answer.seconds)
        self._backend.surprises |= answer.warnings
        if answer.obstacle and self._kept_until.get(name) != math.inf:
            self._kept_until[name] = self._loop.time() + _OBSTACLE_SECONDS
            _log.warning(
                "the member repeats the query %s, which a reader has begun: %s", name, answer.obstacle
            )

    def _on_end(self, reader: ReaderLink) -> None:
        self._idle.pop(reader, None)
        if reader is self._starting:
            self._starting = None
            self._pause("a reader has not started")
        elif (job := self._running.pop(reader, None)) is not None:
            self._costs.note(job.name, max(self._loop.time() - job.began, self._costs.of(job.name)))
            if not reader.is_stopped:
                _log.warning(
                    "the reader process %d has died or was frozen during the query %s, which may run again. "
                    "Check whether the host is out of memory",
                    *(reader.pid, job.name),
                )
            if reader.is_stopped or job.on_outcome is None:
                job.finish(None)
            elif job.has_lost_reader:  # The query may be what kills them, so the member must not try it.
                why = f"two reader processes have died during the query {job.name}: see the member's log"
                job.finish(Busy(why))
            else:
                job.has_lost_reader = True
                self._enqueue(job)
        self._dispatch()
