"""`Retries`: keeps a client's retries from piling up behind its first attempt.

A session sends its command again if there is no response within a few seconds. If the first attempt is merely
waiting for a slow link between the members, each retry would send the command over that link once more, and
none would be answered in time. So a retry waits for the first attempt while the link is making progress, and
is answered from the session's cached outcome.

The first attempt may also be waiting behind slow commands, which looks no different from its loss. Then the
retry is proposed, and its caller gets the outcome of whichever attempt is applied first.
"""

from __future__ import annotations

import asyncio
from contextlib import suppress
from typing import Any

from oarlock.errors import OarlockError, RequestError, RequestTimeout, Stopped
from oarlock.machine import MachineAdapter
from oarlock.machine.values.calls import Call
from oarlock.raft import Term
from oarlock.runtime.proposals import OnDone
from oarlock.runtime.runtime import Runtime


class Retries:
    """Knows which commands of one member's clients may only be delayed.

    Attributes:
        overdue: The term of each command that was sent and has timed out, by session and serial number.
    """

    def __init__(self, runtime: Runtime, machine: MachineAdapter) -> None:
        self._runtime = runtime
        self._machine = machine
        self.overdue: dict[tuple[int, int], Term] = {}
        runtime.on_overdue = self._note_overdue

    def _note_overdue(self, call: object, term: Term) -> None:
        if isinstance(call, Call) and call.serial:
            self.overdue[call.session, call.serial] = term
            if len(self.overdue) > self._runtime.limits.proposals_max:  # clients that give up leave theirs
                del self.overdue[next(iter(self.overdue))]

    def may_be_delayed(self, call: Call) -> bool:
        """Whether an earlier attempt has timed out, although its leader may still log it."""
        return bool(self.overdue) and self.overdue.get((call.session, call.serial)) == self._runtime.term

    def is_applied(self, call: Call) -> bool:
        """Whether a command's outcome is cached, and the index that goes into a response includes it."""
        machine = self._machine
        return machine.has_outcome(call.session, call.serial) and machine.changed_at <= machine.applied_index

    def race_first_attempt(self, call: Call, on_done: OnDone) -> OnDone:
        """Return the callback for the proposal of a retry. `on_done` gets the earlier of the two outcomes."""
        runtime, is_done = self._runtime, False
        del self.overdue[call.session, call.serial]

        def finish(result: Any, error: BaseException | None) -> None:
            nonlocal is_done
            if not is_done:
                is_done = True
                watching.cancel()
                on_done(result, error)

        async def watch() -> None:
            with suppress(RequestError):  # The proposal fails as well.
                await runtime.until(lambda: self.is_applied(call))
                runtime.check_state()
                self._report_outcome(call, finish)

        watching = asyncio.create_task(watch())
        return finish

    def _report_outcome(self, call: Call, on_done: OnDone) -> None:
        try:
            result = self._machine.cached_result(call)
        except OarlockError as error:
            on_done(None, error)
        else:
            if result is not None:
                on_done(result, None)

    async def await_first_attempt(self, call: Call, timeout: float) -> bytes | None:
        """Return the result of the first attempt, or None if it may be lost. It is then no longer overdue."""
        runtime, key = self._runtime, (call.session, call.serial)
        term = self.overdue.get(key)  # Another retry may have removed it meanwhile.

        def is_decided() -> bool:
            return self.is_applied(call) or runtime.term != term or not runtime.has_backlog

        try:
            async with asyncio.timeout(timeout):
                await runtime.until(is_decided)
        except TimeoutError:
            raise RequestTimeout(timeout, outcome_unknown=True) from None
        except Stopped as error:
            raise Stopped(str(error), outcome_unknown=True) from None
        self.overdue.pop(key, None)
        runtime.check_state()
        return self._machine.cached_result(call) if self.is_applied(call) else None
