"""`Attempts`: the rules by which a command in a client session is sent again (dissertation 6.3).

This module does no I/O. Whoever runs it passes a clock, and a function that sends the command once.
"""

from collections.abc import Awaitable, Callable
from contextvars import ContextVar
from typing import Protocol

from oarlock.errors import (
    Busy,
    OarlockError,
    OutcomeUnknown,
    RequestTimeout,
    SessionExpired,
    Stopped,
    UsageError,
    WrongVersion,
    with_code,
)
from oarlock.lost_commands import pause_after
from oarlock.machine.built_in.sessions import Refused

ATTEMPT_SECONDS = 2.0
"""How long to wait for a response before retrying a command."""
_PAUSE_SECONDS, _PAUSE_SECONDS_MAX = 0.05, 1.0
_ORDINARY_LOSSES = 2
"""How often a restart of the members, one after the other, can interrupt one call."""

retrying: ContextVar[bool] = ContextVar("oarlock_retrying", default=False)
"""Is set while a command is sent of which an earlier attempt may have been lost."""

SendOnce = Callable[[float, float], Awaitable[bytes]]
"""Sends a command, and returns the encoded result.

The arguments are the timeout of this attempt, and the seconds that are left for all attempts. An attempt may
use those while the command waits in a member's line, or while data is in transit, because a retry would start
over.
"""


class Clock(Protocol):
    """The time of whoever runs a call, in seconds."""

    def time(self) -> float: ...

    def sleep(self, seconds: float, /) -> Awaitable[None]: ...


def attempt_seconds(timeout: float, left: float) -> float:
    """Return the timeout of one attempt, given that of the call and how much of it is left."""
    return min(left, max(ATTEMPT_SECONDS, timeout / 5))


def timeout_of(seconds: float, outcome_unknown: bool, *, in_transit: bool, why: str = "") -> RequestTimeout:
    """Return the error for a timeout, which is not the cluster's fault if data was still in transit."""
    if not in_transit:
        return RequestTimeout(seconds, outcome_unknown, why)
    why = "data was still in transit, so this link needs a longer timeout or smaller values"
    return with_code(RequestTimeout(seconds, outcome_unknown, why), "slow_link")


class Attempts:
    """The attempts to get the result of one command, all of which have the same serial number.

    Args:
        timeout: The timeout of the call in seconds, including all retries.
        deadline: When that timeout expires.

    Attributes:
        maybe_applied: Whether an attempt has ended without an answer.
    """

    def __init__(self, timeout: float, deadline: float) -> None:
        self.maybe_applied = False
        self._timeout = timeout
        self._deadline = deadline
        self._losses = 0

    async def run(self, send: SendOnce, clock: Clock, first: Callable[[], bytes] | None = None) -> bytes:
        """Send the command until there is an answer, and return the encoded result.

        Args:
            first: If the first attempt has been made already: returns or raises its outcome.

        Raises:
            Refused: The command was not executed. It can be retried with a new serial number.
            RequestError: See `Session.submit`.
        """
        pause, in_transit, why = _PAUSE_SECONDS, False, ""
        while (left := self._deadline - clock.time()) > 0 or first is not None:
            made, first = first, None
            try:
                if made:
                    return made()
                if self.maybe_applied or self._losses:
                    return await self._retry(send, left)
                return await send(attempt_seconds(self._timeout, left), left)
            except RequestTimeout as error:
                self.maybe_applied |= error.outcome_unknown
                in_transit = error.code == "slow_link"
                why = why if in_transit else error._why or why
            except OutcomeUnknown as error:
                self.maybe_applied = True
                if error._losses:
                    await self._pause_after_losses(error._losses, clock)
            except (Stopped, SessionExpired, UsageError, WrongVersion) as error:
                self._account_for_earlier_attempts(error)
                raise
            except Refused:
                raise
            except Busy as error:
                if error._losses:
                    await self._pause_after_losses(error._losses, clock)
                    continue
                if (left <= pause or error._lasting or error._is_final) and not self.maybe_applied:
                    raise
                if left <= pause:
                    break
                await clock.sleep(pause)
                pause = min(2 * pause, _PAUSE_SECONDS_MAX)
        raise timeout_of(self._timeout, self.maybe_applied, in_transit=in_transit, why=self._cause(why))

    def _account_for_earlier_attempts(self, error: OarlockError) -> None:
        """Correct the outcome of a final error, or raise one with the right outcome."""
        if isinstance(error, Stopped):
            if self.maybe_applied and not error.outcome_unknown:
                raise Stopped("the replica has stopped", outcome_unknown=True) from None
        elif isinstance(error, SessionExpired):
            error.outcome_unknown = self.maybe_applied
        elif self.maybe_applied:  # The retry may have reached a member with other code or credentials.
            raise OutcomeUnknown(f"the response is lost, and the retry has failed: {error}") from error

    async def _retry(self, send: SendOnce, left: float) -> bytes:
        before = retrying.set(True)
        try:
            return await send(attempt_seconds(self._timeout, left), left)
        finally:
            retrying.reset(before)

    async def _pause_after_losses(self, count: int, clock: Clock) -> None:
        self._losses += count
        if (seconds := min(pause_after(self._losses, self._timeout), self._deadline - clock.time())) > 0:
            await clock.sleep(seconds)

    def _cause(self, why: str) -> str:
        """Return the reason for the timeout, given the latest one that a member has named."""
        if self._losses <= _ORDINARY_LOSSES:
            return why
        return f"the command was lost {self._losses} times: check whether a command ends the leader's process"
