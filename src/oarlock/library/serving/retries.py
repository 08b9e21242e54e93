"""`Retries`: keeps a client's retries from piling up behind its first attempt.

A session sends its command again if there is no response within a few seconds. If the first attempt is merely
waiting for a slow link between the members, each retry would send the command over that link once more, and
none would be answered in time. So a retry waits for the first attempt while the link is making progress, and
is answered from the session's cached outcome.

The first attempt may also be waiting behind slow commands, which looks no different from its loss. Then the
retry takes its turn, and its caller gets the outcome of whichever attempt is applied first.

If a first attempt is lost with its leader, the member itself sends it to the next leader, so that commands
stay in order. It reports any further loss to the session, which pauses before it retries: see
`oarlock.lost_commands`. After a leadership transfer, the member sends every attempt again, including
a retry, unless the leader's stop has interrupted it.
"""

import asyncio
from collections.abc import Iterator
from contextlib import contextmanager
from typing import Any

from oarlock.errors import OarlockError, RequestError, RequestTimeout, Stopped
from oarlock.library.serving.replies import Continuation, Reply, Ticket
from oarlock.machine.adapter import MachineAdapter
from oarlock.machine.values.calls import Call
from oarlock.raft import Term
from oarlock.runtime.runtime import Runtime


class _Race:
    """A `Reply` that passes on the first of two outcomes."""

    def __init__(self, reply: Reply) -> None:
        self._reply: Reply | None = reply
        self.watching: asyncio.Task[None] | None = None

    def finish(self, result: Any, error: BaseException | None) -> None:
        if (reply := self._end()) is not None:
            reply.finish(result, error)

    def finish_with(self, continuation: Continuation) -> None:
        if (reply := self._end()) is not None:
            reply.finish_with(continuation)

    def is_abandoned(self) -> bool:
        return self._reply is None or self._reply.is_abandoned()

    def _end(self) -> Reply | None:
        if self.watching is not None:
            self.watching.cancel()
        # The traceback of a cancelled task refers to this object, which would close a cycle.
        reply, self._reply, self.watching = self._reply, None, None
        return reply


class Retries:
    """Knows which commands of one member's clients may only be delayed.

    Attributes:
        overdue: The term of each command that was sent and has timed out, by session and serial number.
    """

    def __init__(self, runtime: Runtime, machine: MachineAdapter) -> None:
        self._runtime = runtime
        self._machine = machine
        self.overdue: dict[tuple[int, int], Term] = {}
        self._retried: dict[tuple[int, int], None] = {}
        """The latest commands that have arrived as retries."""

    def note_retry(self, call: Call) -> None:
        self._retried[call.session, call.serial] = None
        if len(self._retried) > self._runtime.limits.proposals_max:
            del self._retried[next(iter(self._retried))]

    def is_left_to_session(self, call: object, losses: int) -> bool:
        if not (isinstance(call, Call) and call.serial):
            return False
        return losses > 1 or (call.session, call.serial) in self._retried

    def note_overdue(self, call: object, term: Term) -> None:
        if isinstance(call, Call) and call.serial:
            self.overdue[call.session, call.serial] = term
            if len(self.overdue) > self._runtime.limits.proposals_max:
                # Nothing else removes the entry of a lost attempt, or of a client that has given up.
                del self.overdue[next(iter(self.overdue))]

    def should_await_first_attempt(self, call: Call) -> bool:
        """Whether the first attempt of an overdue command is applied, or may be waiting for a slow link."""
        is_same_term = self.overdue.get((call.session, call.serial)) == self._runtime.term
        return self._is_applied(call) or (is_same_term and self._runtime.has_backlog)

    def _is_applied(self, call: Call) -> bool:
        """Whether a command's outcome is cached, and the index that goes into a response includes it."""
        machine = self._machine
        return machine.has_outcome(call.session, call.serial) and machine.changed_at <= machine.applied_index

    @contextmanager
    def racing(self, ticket: Ticket) -> Iterator[None]:
        """Admit a retry inside this block, so that its caller gets the outcome of the faster attempt."""
        ticket.reply = race = _Race(ticket.reply)
        yield
        if not race.is_abandoned():
            race.watching = asyncio.create_task(self._watch(ticket.call, ticket.timeout, race))

    async def _watch(self, call: Call, timeout: float, race: _Race) -> None:
        try:
            async with asyncio.timeout(timeout):
                await self._runtime.until(lambda: race.is_abandoned() or self._is_applied(call))
            self._runtime.check_state()
        except TimeoutError, RequestError:
            return  # The retry reports it.
        if race.is_abandoned():
            return
        self.overdue.pop((call.session, call.serial), None)
        try:
            result = self._machine.cached_result(call)
        except OarlockError as error:
            return race.finish(None, error)
        if result is not None:
            race.finish(result, None)

    async def await_first_attempt(self, call: Call, timeout: float) -> bytes | None:
        """Return the result of the first attempt, or None if it may be lost. It is then no longer overdue."""
        runtime, key = self._runtime, (call.session, call.serial)
        term = self.overdue.get(key)  # Another retry may have removed it meanwhile.

        def is_decided() -> bool:
            return self._is_applied(call) or runtime.term != term or not runtime.has_backlog

        try:
            async with asyncio.timeout(timeout):
                await runtime.until(is_decided)
        except TimeoutError:
            raise RequestTimeout(timeout, outcome_unknown=True) from None
        except Stopped as error:
            raise Stopped(str(error), outcome_unknown=True) from None
        self.overdue.pop(key, None)
        runtime.check_state()
        return self._machine.cached_result(call) if self._is_applied(call) else None
