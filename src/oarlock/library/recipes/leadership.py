"""`ReplicaLeadership`: runs work only while the program's member is the leader.

::

    await replica.leadership().run(work)    # calls work(leading) whenever this member leads

    async with replica.leadership() as leading:    # leads once
        await work(leading)

If the leader's process is suspended, another member may be elected. When a suspended leader resumes, it
briefly acts as if it were still the leader. Pass the fencing token to whatever the work modifies, such as a
database. Each new leader has a higher token, so the database can reject writes from a deposed leader.
"""

from __future__ import annotations

import asyncio
import logging
from collections.abc import Awaitable, Callable
from types import TracebackType
from typing import TYPE_CHECKING, TypeVar

from oarlock.errors import (
    Busy,
    LeadershipLost,
    LockHeld,
    LockLost,
    OutcomeUnknown,
    QueueEmpty,
    RequestTimeout,
    Stopped,
    UsageError,
)
from oarlock.host.clock import suspended
from oarlock.host.concurrency.callbacks import call_async
from oarlock.library.access import MemberAccess
from oarlock.raft import Role

if TYPE_CHECKING:
    from oarlock.runtime import Runtime

R = TypeVar("R")

_log = logging.getLogger("oarlock.library")

PAUSE_SECONDS = 0.1
"""Delay before waiting for the leadership again."""


class ReplicaLeadership:
    """The leadership of this member, for one `async with` block or a job. See `Replica.leadership`.

    Attributes:
        token: The fencing token, which is higher than that of every earlier leader. It is the term plus
            the epoch.
    """

    _runtime: Runtime
    _block: asyncio.Timeout
    """Cancels the block. This timeout fires only when the leadership is lost."""
    _loss: asyncio.Task[LeadershipLost]

    def __init__(self, access: MemberAccess) -> None:
        self._access = access
        self.token = 0

    async def run(self, job: Callable[[ReplicaLeadership], Awaitable[R]]) -> R:
        """Run a job whenever this member leads, and return its result.

        When this member steps down, the job is cancelled. The job is restarted when this member is elected
        again, however long an outage lasts. The job must therefore tolerate cancellation at any `await`, and
        a restart on any member.

        The job is also restarted if it raises `RequestTimeout`, `OutcomeUnknown` or `Busy`, which indicate an
        outage. Any other exception propagates, and this member remains the leader.

        Args:
            job: A coroutine function. The job receives a `ReplicaLeadership`, which has the fencing token.

        Raises:
            Stopped: This member has stopped.

        Example::

            await replica.leadership().run(schedule)
        """
        while True:
            try:
                async with ReplicaLeadership(self._access) as leading:
                    return await call_async(job, leading)
            except Exception as error:
                if not is_interruption(error):
                    raise
            await asyncio.sleep(PAUSE_SECONDS)

    async def __aenter__(self) -> ReplicaLeadership:
        """Wait until this member is the confirmed leader and has applied all earlier committed entries."""
        self._runtime = runtime = self._access.running()
        if self.token:
            raise UsageError("this leadership was used before: call replica.leadership() for each block")
        while not self.token:
            await runtime.until(lambda: runtime.leads(runtime.term))
            self._term, self._suspended = runtime.term, suspended()
            try:
                await self._access.wait_for_leader(runtime.limits.request_timeout)
                self.token = self._access.epoch + self._term if runtime.leads(self._term) else 0
            except (Busy, RequestTimeout):
                await asyncio.sleep(PAUSE_SECONDS)
        self._block = asyncio.timeout(None)
        await self._block.__aenter__()
        self._loss = asyncio.create_task(self._cancel_when_lost())
        return self

    async def __aexit__(
        self, kind: type[BaseException] | None, error: BaseException | None, traceback: TracebackType | None
    ) -> None:
        """Raise `LeadershipLost` if the leadership was lost and the block raised nothing else."""
        lost = self._loss.done()
        self._loss.cancel()
        try:
            await self._block.__aexit__(kind, error, traceback)
        except TimeoutError:
            kind = None  # the cancellation was ours
        if lost and kind is None:
            raise self._loss.result() from None

    def check(self) -> None:
        """Raise `LeadershipLost` if this member may have lost the leadership. This sends no message.

        The `async with` block can only be cancelled at an `await`, so call `check` after a long computation.
        """
        if (
            suspended() - self._suspended > self._runtime.raft.config.heartbeat_interval
            and self._runtime.others
        ):
            raise self._lost("the machine was suspended")
        if not self._runtime.leads(self._term):
            raise self._lost()

    async def _cancel_when_lost(self) -> LeadershipLost:
        """Cancel the block when this member steps down or starts a leadership transfer."""
        raft, term = self._runtime.raft, self._term
        try:
            await self._runtime.until(
                lambda: raft.role is not Role.LEADER or raft.term != term or bool(raft.transferring)
            )
            lost = self._lost()
        except Stopped as stopped:
            lost = self._lost(str(stopped))
        self._block.reschedule(asyncio.get_running_loop().time())
        return lost

    def _lost(self, reason: str = "") -> LeadershipLost:
        raft = self._runtime.raft
        if raft.transferring:
            reason = "it is transferring the leadership"
        elif raft.role is Role.LEADER:
            reason = reason or "it has lost contact with the quorum"
        because = reason or raft.leaderless_because or "another member was elected"
        return LeadershipLost(f"this member is no longer the leader of term {self._term}: {because}")


def is_interruption(error: Exception) -> bool:
    """Return whether a job should be restarted after this exception, and log the exception if so."""
    if isinstance(error, ExceptionGroup):  # from an `asyncio.TaskGroup` in the job
        return all(map(is_interruption, error.exceptions))
    if isinstance(error, LockHeld | QueueEmpty) and not error.seconds:  # a restart would spin
        return False
    interrupted = isinstance(error, LeadershipLost | LockLost | RequestTimeout | OutcomeUnknown | Busy)
    if interrupted:
        _log.warning("a job was interrupted: %s", error)
    return interrupted
