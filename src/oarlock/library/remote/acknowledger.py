"""`Acknowledger`: lets the members drop the large results that an idle client has received.

Members keep a session's results until its next command acknowledges them, and the results of all sessions
share one limit. So a client that has nothing else to send uses a command that does nothing.
"""

import asyncio
from collections.abc import Awaitable, Callable
from contextlib import suppress
from contextvars import Context

from oarlock.errors import OarlockError, RequestError, ResultTooLarge, SessionExpired
from oarlock.machine.built_in.sessions import ERROR_CHARACTERS_MAX, OUTCOME_BYTES, Refused

LARGE_BYTES = 16 << 10
"""If every session of a cluster keeps less than this, all together stay well below their limit."""
_SOON_SECONDS = 0.5
"""How long a session has to be idle. A busy client's own commands acknowledge its results."""
_LATER_SECONDS = 10.0
"""The same after an unknown outcome or a failed attempt, when the cluster may be in trouble."""
TIMEOUT = 5.0
"""The timeout of one acknowledgment, in seconds."""


class Acknowledger:
    """Follows how much the members keep for one client session. One thread at a time may note outcomes.

    Args:
        acknowledge: Runs on the loop, and sends `ACKNOWLEDGMENT` in the session.
        is_blocked: Whether a command is in flight that would keep the results of later ones from being freed.
    """

    def __init__(
        self,
        loop: asyncio.AbstractEventLoop,
        acknowledge: Callable[[], Awaitable[object]],
        is_blocked: Callable[[], bool] = lambda: False,
    ) -> None:
        self._loop, self._acknowledge, self._is_blocked = loop, acknowledge, is_blocked
        self._kept_bytes = 0
        self._noted = self._acknowledged = 0
        """The number of outcomes so far, and what it was at the start of the latest acknowledgment."""
        self._pause = _SOON_SECONDS
        self._is_active = self._is_closed = False
        self._task: asyncio.Task[None] | None = None

    def note_result(self, size: int, *, is_only: bool) -> None:
        """Take account of a command's result.

        Args:
            is_only: Whether the command has acknowledged all earlier outcomes, and no later one has ended.
        """
        earlier = 0 if is_only or self._acknowledged == self._noted else self._kept_bytes
        self._kept_bytes = earlier + OUTCOME_BYTES + size
        self._noted += 1
        self._pause = _SOON_SECONDS
        if self._kept_bytes >= LARGE_BYTES and not self._is_active:
            with suppress(RuntimeError):  # The loop is closed.
                # The caller's context may say that its commands are claims, or belong to a trace.
                self._loop.call_soon_threadsafe(self._start, context=Context())

    def note_error(self, error: BaseException) -> None:
        """Take account of a command without a result, for which the members may keep one all the same."""
        is_known = isinstance(error, OarlockError) and not getattr(error, "outcome_unknown", False)
        is_small = is_known and not isinstance(error, ResultTooLarge)
        self.note_result(ERROR_CHARACTERS_MAX if is_small else LARGE_BYTES, is_only=False)
        if not is_known:
            self._pause = _LATER_SECONDS

    def close(self) -> None:
        """Send nothing more. Call this on the loop."""
        self._is_closed = True
        if self._task is not None:
            self._task.cancel()

    @property
    def _is_due(self) -> bool:
        return self._kept_bytes >= LARGE_BYTES and self._acknowledged != self._noted

    def _start(self) -> None:
        if self._is_due and not (self._is_active or self._is_closed):
            self._is_active = True
            self._task = self._loop.create_task(self._run())

    async def _run(self) -> None:
        while self._is_due:
            noted = self._noted
            await asyncio.sleep(self._pause)
            if noted != self._noted or self._is_blocked():
                continue
            if await self._try():
                self._acknowledged = noted
            else:
                self._pause = _LATER_SECONDS
        self._is_active, self._task = False, None
        self._start()  # Another thread may just have noted a result.

    async def _try(self) -> bool:
        """Return False if another attempt may do better."""
        try:
            await self._acknowledge()
        except OarlockError as error:  # Members drop the results before they refuse a command, or it is late.
            return isinstance(error, Refused | SessionExpired) or not isinstance(error, RequestError)
        return True
