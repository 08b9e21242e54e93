"""`Retries`: keeps a client's retries from piling up behind its first attempt on a slow link.

A session sends its command again if there is no response within a few seconds. If the first attempt is merely
waiting for a slow link between the members, each retry would send the command over that link once more, and
none would be answered in time. So a retry waits for the first attempt while the link is making progress, and
is answered from the session's cached outcome.
"""

from __future__ import annotations

import asyncio
from functools import partial
from typing import Any

import msgspec

from oarlock.errors import RequestTimeout, Stopped
from oarlock.library.member.proposer import Proposer
from oarlock.library.member.replies import Continuation, Reply, outcome_of
from oarlock.machine import MachineAdapter
from oarlock.machine.values.calls import Call
from oarlock.raft import Term
from oarlock.runtime import Runtime


class Retries:
    """Proposes the commands of one member's clients, except for retries that would only add to a backlog."""

    def __init__(self, runtime: Runtime, machine: MachineAdapter, proposer: Proposer) -> None:
        self._runtime = runtime
        self._machine = machine
        self._proposer = proposer
        self._overdue: dict[tuple[int, int], Term] = {}
        """The term of each command that has timed out during a backlog, by session and serial number."""

    def start(self, call: Call, command: bytes, timeout: float, reply: Reply) -> None:
        """Replicate a command, given decoded and encoded. Raises `Busy`."""
        if self._overdue and (call.session, call.serial) in self._overdue:
            reply.finish_with(partial(self._retry, call, command, timeout))
        else:
            self._proposer.start(call, command, timeout, _Attempt(self, call, self._runtime.term, reply))

    async def _retry(self, call: Call, command: bytes, timeout: float) -> bytes:
        deadline = asyncio.get_running_loop().time() + timeout
        if (result := await self._await_first_attempt(call, timeout)) is not None:
            return result
        timeout = max(deadline - asyncio.get_running_loop().time(), 0.001)
        return await outcome_of(self.start, call, command, timeout)

    def note_timeout(self, call: Call, term: Term) -> None:
        """Remember a command that was sent in a term, if it may only be waiting for a slow link."""
        if call.serial and self._runtime.has_backlog:
            self._overdue[call.session, call.serial] = term
            if len(self._overdue) > self._runtime.limits.proposals_max:  # clients that give up leave theirs
                del self._overdue[next(iter(self._overdue))]

    async def _await_first_attempt(self, call: Call, timeout: float) -> bytes | None:
        """Return the result of the first attempt, or None if it may be lost. It is then no longer overdue."""
        runtime, key = self._runtime, (call.session, call.serial)
        term = self._overdue.get(key)  # Another retry may have removed it meanwhile.
        known = self._machine.has_outcome

        def is_decided() -> bool:
            return known(*key) or runtime.term != term or not runtime.has_backlog

        try:
            async with asyncio.timeout(timeout):
                await runtime.until(is_decided)
        except TimeoutError:
            raise RequestTimeout(timeout, outcome_unknown=True) from None
        except Stopped as error:
            raise Stopped(str(error), outcome_unknown=True) from None
        self._overdue.pop(key, None)
        runtime.check_state()
        return self._machine.cached_result(call)


class _Attempt(msgspec.Struct):
    """A `Reply` that passes the outcome on, and tells `Retries` about a timeout."""

    retries: Retries
    call: Call
    term: Term
    reply: Reply

    def finish(self, result: Any, error: BaseException | None) -> None:
        if isinstance(error, RequestTimeout) and error.outcome_unknown:
            self.retries.note_timeout(self.call, self.term)
        self.reply.finish(result, error)

    def finish_with(self, continuation: Continuation) -> None:
        self.reply.finish_with(continuation)
