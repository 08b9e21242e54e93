"""`ReplicaLeadership`: runs work only while the program's member is the leader.

::

    await replica.leadership().run(work)    # calls work(leading) whenever this member leads

    async with replica.leadership() as leading:    # leads once
        await work(leading)

If the leader's process is suspended, another member may be elected. When a suspended leader resumes, it
briefly acts as if it were still the leader. Pass the fencing token to whatever the work modifies, such as a
database. Each new leader has a higher token, so the database can reject writes from a deposed leader.
"""

import asyncio
from collections.abc import Awaitable, Callable
from types import TracebackType
from typing import TYPE_CHECKING, Any, overload

from oarlock.errors import Busy, LeadershipLost, RequestTimeout, Stopped, UsageError
from oarlock.host.clock import suspended
from oarlock.host.concurrency.threads import CrossThreadCall, is_blocking
from oarlock.library.access import MemberAccess
from oarlock.library.recipes.running import is_interruption, log_end, run_job
from oarlock.library.recipes.verdicts import restart_delay
from oarlock.raft import Role
from oarlock.runtime.leader_jobs import enter_job, leave_job

if TYPE_CHECKING:
    from oarlock.runtime.runtime import Runtime


PAUSE_SECONDS = 0.1
"""Delay before waiting for the leadership again."""


class ReplicaLeadership:
    """The leadership of this member, for one `async with` block or a job. See `Replica.leadership`.

    Attributes:
        token: The fencing token, which is higher than that of every earlier leader. It is the term plus
            the epoch.
    """

    _runtime: "Runtime"  # noqa: UP037 (`inspect.get_annotations` would evaluate the name)
    _block: asyncio.Timeout
    """Cancels the block. This timeout fires only when the leadership is lost."""
    _loss: asyncio.Task[LeadershipLost]

    def __init__(self, access: MemberAccess) -> None:
        self._access = access
        self.token = 0
        self._job = object()
        """Stands for the block in `LeaderJobs`."""
        self._ended = ""
        """Why the block has to stop, even if this member still leads."""

    @overload
    async def run[R](self, job: Callable[[ReplicaLeadership], Awaitable[R]]) -> R: ...

    @overload
    async def run[R](self, job: Callable[[ReplicaLeadership], R]) -> R: ...

    async def run(self, job: Callable[[ReplicaLeadership], Any]) -> Any:
        """Run a job whenever this member leads, and return its result.

        When this member steps down, the job is cancelled. The job is restarted when this member is elected
        again, however long an outage lasts. The job must therefore tolerate cancellation at any `await`, and
        a restart on any member.

        A blocking function runs in a thread, which cannot be cancelled: it has to call `check` before each
        step. This method neither returns nor starts the job again before that thread has ended.

        The job is also restarted if it raises `RequestTimeout`, `OutcomeUnknown` or `Busy`, which indicate an
        outage, or `WrongVersion` during a deployment. Any other exception is logged and propagates, and this
        member remains the leader.

        Args:
            job: A function, with or without `async`. It receives a `ReplicaLeadership`, which has the
                fencing token.

        Raises:
            Stopped: This member has stopped.

        Example::

            await replica.leadership().run(schedule)
        """
        while True:
            try:
                async with ReplicaLeadership(self._access) as leading:
                    return await run_job(job, leading, leading._cancel)
            except Exception as error:
                if not is_interruption(error):
                    log_end("the leader", error)
                    raise
                delay = restart_delay(error)
            await asyncio.sleep(delay)

    async def __aenter__(self) -> ReplicaLeadership:
        """Wait until this member is the confirmed leader and has applied all earlier committed entries."""
        self._runtime = runtime = self._access.running()
        if self.token:
            raise UsageError("this leadership was used before: call replica.leadership() for each block")
        while not self.token:
            await runtime.until(lambda: self._may_work_in(runtime.term))
            self._term, self._suspended = runtime.term, suspended()
            try:
                await self._access.wait_for_leader(runtime.limits.request_timeout)
                self.token = self._access.epoch + self._term if self._may_work_in(self._term) else 0
            except Busy, RequestTimeout:
                await asyncio.sleep(PAUSE_SECONDS)
        self._block = asyncio.timeout(None)
        await self._block.__aenter__()
        self._loss = asyncio.create_task(self._cancel_when_lost())
        runtime.jobs.begin(self._job)
        enter_job(self._job)
        is_blocking.set(False)
        return self

    def _may_work_in(self, term: int) -> bool:
        return self._runtime.leads(term) and not self._runtime.jobs.must_stop(self._job)

    async def __aexit__(
        self, kind: type[BaseException] | None, error: BaseException | None, traceback: TracebackType | None
    ) -> None:
        """Raise `LeadershipLost` if the leadership was lost and the block raised nothing else."""
        lost = self._loss.done()
        self._loss.cancel()
        self._runtime.jobs.end(self._job)
        leave_job(self._job)
        try:
            await self._block.__aexit__(kind, error, traceback)
        except TimeoutError:
            kind = None  # the cancellation was ours
        await self._runtime.jobs.wait_for_requests(self._job)
        if lost and kind is None:
            raise self._loss.result() from None

    def check(self) -> None:
        """Raise `LeadershipLost` if this member may have lost the leadership. This sends no message.

        The `async with` block can only be cancelled at an `await`, so call `check` after a long computation.
        If the process was paused for an election timeout, the leadership is in doubt until the followers
        have replied again. In another thread, this method waits for that. On the event loop, it cannot wait,
        and raises.
        """
        loop = self._loss.get_loop()
        if self._ended or asyncio._get_running_loop() is loop or not loop.is_running():
            return self._check_now()
        config = self._runtime.raft.config
        call = CrossThreadCall(loop, self._confirm).start()
        # The loop may itself be waiting for this thread, so the long wait is only for a leadership in doubt.
        if not call.wait(config.heartbeat_interval) and not self._may_work_in(self._term):
            call.wait(config.pause_tolerance + config.election_timeout)
        return call.result() if call.wait(0) else self._check_now()

    def _check_now(self) -> None:
        if self._ended:
            raise self._lost(self._ended)
        if (
            suspended() - self._suspended > self._runtime.raft.config.heartbeat_interval
            and self._runtime.others
        ):
            raise self._lost("the machine was suspended")
        if not self._may_work_in(self._term):
            raise self._lost()

    async def _confirm(self) -> None:
        """Like `check`, but wait if the leadership is in doubt."""
        if not self._ended:
            try:
                await self._runtime.confirm_leadership(self._term)
            except Stopped as stopped:
                raise self._lost(str(stopped)) from None
        self._check_now()

    def _cancel(self) -> None:
        self._ended = self._ended or "its job was cancelled"

    async def _cancel_when_lost(self) -> LeadershipLost:
        """Cancel the block when this member steps down or prepares a leadership transfer."""
        raft, term = self._runtime.raft, self._term
        try:
            await self._runtime.until(
                lambda: raft.role is not Role.LEADER or raft.term != term or self._is_handing_over()
            )
            self._ended = self._why_lost()
        except Stopped as stopped:
            self._ended = str(stopped)
        self._block.reschedule(asyncio.get_running_loop().time())
        return self._lost(self._ended)

    def _is_handing_over(self) -> bool:
        return bool(self._runtime.raft.transferring) or self._runtime.jobs.must_stop(self._job)

    def _why_lost(self) -> str:
        raft = self._runtime.raft
        if self._is_handing_over():
            return "it is transferring the leadership"
        if raft.role is not Role.LEADER:
            return raft.leaderless_because or "another member was elected"
        if raft.config.pause_tolerance:
            return (
                "it has lost contact with the quorum, or its process was paused. If a step holds the "
                "GIL, call `check` in its thread, or pass a blocking function to `run`"
            )
        return "it has lost contact with the quorum"

    def _lost(self, reason: str = "") -> LeadershipLost:
        because = reason or self._why_lost()
        return LeadershipLost(f"this member is no longer the leader of term {self._term}: {because}")
