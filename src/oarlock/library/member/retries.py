"""`Retries`: keeps a client's retries from piling up behind its first attempt on a slow link.

A session sends its command again if there is no response within a few seconds. If the first attempt is merely
waiting for a slow link between the members, each retry would send the command over that link once more, and
none would be answered in time. So a retry waits for the first attempt while the link is making progress, and
is answered from the session's cached outcome.
"""

from __future__ import annotations

import asyncio

from oarlock.errors import RequestTimeout, Stopped
from oarlock.machine import MachineAdapter
from oarlock.machine.values.calls import Call
from oarlock.raft import Term
from oarlock.runtime.runtime import Runtime


class Retries:
    """Knows which commands of one member's clients may only be waiting for a slow link.

    Attributes:
        overdue: The term of each command that has timed out during a backlog, by session and serial number.
    """

    def __init__(self, runtime: Runtime, machine: MachineAdapter) -> None:
        self._runtime = runtime
        self._machine = machine
        self.overdue: dict[tuple[int, int], Term] = {}
        runtime.on_overdue = self._note_overdue

    def _note_overdue(self, call: object, term: Term) -> None:
        if isinstance(call, Call) and call.serial and self._runtime.has_backlog:
            self.overdue[call.session, call.serial] = term
            if len(self.overdue) > self._runtime.limits.proposals_max:  # clients that give up leave theirs
                del self.overdue[next(iter(self.overdue))]

    async def await_first_attempt(self, call: Call, timeout: float) -> bytes | None:
        """Return the result of the first attempt, or None if it may be lost. It is then no longer overdue."""
        runtime, key = self._runtime, (call.session, call.serial)
        term = self.overdue.get(key)  # Another retry may have removed it meanwhile.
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
        self.overdue.pop(key, None)
        runtime.check_state()
        return self._machine.cached_result(call)
