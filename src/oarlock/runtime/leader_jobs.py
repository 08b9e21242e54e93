"""Stops the work that an application does as the leader, before its member hands the leadership over.

The jobs stop before the core's transfer begins, because commands wait during a transfer. So a job can still
submit commands while it cleans up, and a slow job delays no other client.
"""

import asyncio
import logging
from collections.abc import AsyncIterator, Awaitable, Callable, Coroutine
from contextlib import asynccontextmanager
from contextvars import ContextVar, copy_context
from typing import Any

from oarlock.errors import ChangeRefused, NotLeader, RequestError
from oarlock.host.concurrency.cleanups import shielded
from oarlock.host.concurrency.threads import is_blocking
from oarlock.raft import NodeId, Raft
from oarlock.raft.transfer import preferred_leader
from oarlock.runtime.conditions import ConditionWaiters

_log = logging.getLogger("oarlock.runtime")

_RETRY_SECONDS_MIN = 10.0
_RETRY_SECONDS_MAX = 3600.0
"""The delay after a failed transfer to a preferred member doubles up to this, as each one stops the jobs."""

_current_jobs: ContextVar[tuple[object, ...]] = ContextVar("oarlock.current_jobs", default=())
"""The jobs to which the running code belongs, of any member, from the outermost to the innermost."""


def enter_job(job: object) -> None:
    """Make the running code a part of a job, until it calls `leave_job`."""
    _current_jobs.set((*_current_jobs.get(), job))


def leave_job(job: object) -> None:
    _current_jobs.set(tuple(each for each in _current_jobs.get() if each is not job))


class LeaderJobs:
    """The running jobs of one member, each represented by any object, and the handovers that wait for them.

    Args:
        on_first: called when the first job begins.
    """

    def __init__(self, conditions: ConditionWaiters, on_first: Callable[[], None]) -> None:
        self._conditions = conditions
        self._on_first: Callable[[], None] | None = on_first
        self._running: list[object] = []
        self._handovers: list[object] = []
        """For each handover in progress, the job that cannot end before it, or None."""
        self._requests: dict[asyncio.Task[Any], object] = {}
        """The tasks of `run_detached`, each with the outermost job of its caller."""

    @property
    def are_running(self) -> bool:
        return bool(self._running)

    def begin(self, job: object) -> None:
        """Make handovers wait for a job, until `end` is called."""
        self._running.append(job)
        if self._on_first is not None:
            self._on_first()
            self._on_first = None

    def end(self, job: object) -> None:
        """Let handovers proceed, unless the job begins again before the caller next awaits."""
        self._running.remove(job)
        asyncio.get_running_loop().call_soon(self._conditions.check)

    def must_stop(self, job: object) -> bool:
        """Return whether a handover is in progress, so that a job has to stop, or must not begin."""
        return any(requester is not job for requester in self._handovers)

    async def run_detached[R](self, handover: Coroutine[Any, Any, R]) -> R:
        """Run a handover so that it can cancel the job that has requested it, and wait for the job's end.

        A caller that blocks a thread, or is already being cancelled, stays in the call until the handover is
        over. Waiting for its job would be a deadlock, so `stopped` makes an exception for it.
        """
        jobs, caller = self._jobs_of_caller(), asyncio.current_task()
        if not jobs or is_blocking.get() or caller is None or caller.cancelling():
            return await handover
        context = copy_context()
        context.run(_current_jobs.set, ())
        task = asyncio.create_task(handover, context=context)
        self._requests[task] = jobs[0]  # An inner block that waited would keep the outer one from ending.
        task.add_done_callback(self._requests.pop)
        try:
            return await shielded(task)
        except asyncio.CancelledError:
            task.add_done_callback(_log_failure)
            raise

    def _jobs_of_caller(self) -> list[object]:
        return [job for job in _current_jobs.get() if job in self._running]

    async def wait_for_requests(self, job: object) -> None:
        """Wait for the handovers that an ended job has requested, lest its program close the member first."""
        if tasks := [task for task, requester in self._requests.items() if requester is job]:
            await asyncio.wait(tasks)

    @asynccontextmanager
    async def stopped(self, seconds: float) -> AsyncIterator[None]:
        """Stop the jobs, wait up to `seconds` for them, and let none begin in the block. Raises `Stopped`."""
        requester = next(reversed(self._jobs_of_caller()), None)
        self._handovers.append(requester)
        try:
            if self._running and seconds:
                await self._wait_for_others(requester, seconds)
            yield
        finally:
            self._handovers.remove(requester)
            self._conditions.check()

    async def _wait_for_others(self, requester: object, seconds: float) -> None:
        self._conditions.check()
        try:
            await self._conditions.until(lambda: all(job is requester for job in self._running), seconds)
        except TimeoutError:
            _log.warning(
                "the leader's job has not stopped within %g s, so the next leader's job may overlap with it: "
                "call leading.check() more often, or raise request_timeout",
                seconds,
            )


def _log_failure(handover: asyncio.Task[Any]) -> None:
    if not handover.cancelled() and (error := handover.exception()) is not None:
        _log.warning("the handover requested by the leader's job has failed: %s", error)


async def follow_priorities(raft: Raft, transfer: Callable[[NodeId], Awaitable[object]]) -> None:
    """Transfer to members with a higher priority in place of the core, which would not wait for the jobs."""
    _current_jobs.set(())  # This task has inherited the context of the first job.
    raft.follows_priorities = False
    delay, retry_at = _RETRY_SECONDS_MIN, raft.now
    while True:
        await asyncio.sleep(2 * raft.config.heartbeat_interval)
        if raft.leading is None:
            delay, retry_at = _RETRY_SECONDS_MIN, raft.now
        elif raft.now >= retry_at and not raft.transferring and (target := preferred_leader(raft)):
            try:
                await transfer(target)
            except (ChangeRefused, NotLeader, RequestError) as error:
                _log.info("the transfer to a member with a higher priority has failed: %s", error)
                delay, retry_at = min(2 * delay, _RETRY_SECONDS_MAX), raft.now + delay
