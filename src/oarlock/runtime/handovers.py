"""Gives up a member's leadership on purpose, once the leader's jobs have stopped.

A *handover* is a transfer of the leadership, or a membership change that ends the leader's own vote.
"""

import math
from collections.abc import AsyncIterator, Awaitable, Callable
from contextlib import asynccontextmanager, suppress
from dataclasses import dataclass
from functools import partial

from oarlock.errors import Stopped
from oarlock.raft import Configuration, NodeId, Raft, Role
from oarlock.raft.types import NOBODY, Change
from oarlock.runtime.changes import ChangeRequests
from oarlock.runtime.conditions import ConditionWaiters
from oarlock.runtime.leader_jobs import LeaderJobs
from oarlock.runtime.ports import Transport
from oarlock.runtime.settings import Host

_HANDOVER_TIMEOUTS = 2
"""The election timeouts that a handover needs once the leader's job has stopped."""


@dataclass
class Departure:
    """What is known about the coming stop of a member: see `oarlock.node.parting`."""

    is_near: bool = False
    """Whether the member expects to stop, and so takes no vote."""
    has_begun: bool = False
    """Whether the stop is certain. A shared member without workers may yet get a new one."""
    is_restart: bool = False
    """Whether it will start again at once, and so keeps its vote."""
    offered_until: float = -math.inf
    """Until when, on the loop's clock, a peer may still act on this member's offer to take its vote."""

    def expect(self) -> None:
        """Note that the member will probably stop soon."""
        self.is_near = True

    def cancel(self) -> None:
        """Undo `expect`."""
        self.is_near = False

    def begin(self) -> None:
        self.is_near = self.has_begun = True

    def expect_restart(self) -> None:
        self.is_restart = True

    def note_offer(self, until: float) -> None:
        self.offered_until = until


@dataclass(eq=False)
class Handovers:
    """Carries out the handovers of one member."""

    raft: Raft
    host: Host
    transport: Transport
    conditions: ConditionWaiters
    changes: ChangeRequests
    jobs: LeaderJobs

    async def change(self, change: Change, seconds: float) -> Configuration:
        """Make a change that removes or demotes this member."""
        check = partial(self.changes.check_change, change, seconds)
        return await self._after_jobs(check, partial(self.changes.change, change), seconds)

    async def transfer(self, target: NodeId, seconds: float) -> NodeId:
        """Transfer the leadership: see `Runtime.transfer_leadership`."""

        async def check() -> None:
            await self._hear_from_voters()
            self.changes.check_transfer(target, self._disconnected())

        return await self._after_jobs(
            check, lambda left: self.changes.transfer(target, left, self._disconnected()), seconds
        )

    async def before_shutdown(self, timeout: float | None, job_seconds: float) -> NodeId:
        """Transfer the leadership to any voter, after waiting for the jobs: see `Runtime.hand_over`."""
        seconds = self._needed_seconds if timeout is None else timeout
        with suppress(Stopped):
            await self._log_time(seconds)
            async with self._jobs_stopped(job_seconds):
                return await self.changes.hand_over(seconds, self._disconnected)
        return NOBODY

    @property
    def _needed_seconds(self) -> float:
        return _HANDOVER_TIMEOUTS * self.raft.config.election_timeout

    async def _after_jobs[R](
        self, check: Callable[[], Awaitable[None]], hand_over: Callable[[float], Awaitable[R]], seconds: float
    ) -> R:
        """Stop the leader's jobs, and then call `hand_over` with the seconds that are left.

        Args:
            check: raises if the handover would be refused anyway, which must not interrupt the jobs.
        """
        if not (self.jobs.are_running and self.raft.role is Role.LEADER):
            async with self._jobs_stopped(seconds):
                return await hand_over(seconds)
        await check()
        deadline = self.host.clock() + seconds

        async def stop_and_hand_over() -> R:
            async with self._jobs_stopped(seconds):
                # Even a job that has used up the timeout must not have been stopped in vain.
                needed = min(self._needed_seconds, seconds)
                return await hand_over(max(deadline - self.host.clock(), needed))

        return await self.jobs.run_detached(stop_and_hand_over())

    @asynccontextmanager
    async def _jobs_stopped(self, seconds: float) -> AsyncIterator[None]:
        """Keep the leader's jobs stopped in a block, after waiting up to `seconds` for them."""
        had_jobs = self.jobs.are_running
        async with self.jobs.stopped(seconds if self.raft.role is Role.LEADER else 0.0):
            if had_jobs:
                await self._hear_from_voters()
            yield

    async def _hear_from_voters(self) -> None:
        """Wait briefly for the followers' replies, all of which are outdated if a job has held the GIL."""
        raft = self.raft

        def have_replied() -> bool:
            since = self.host.clock() - raft.config.election_timeout / 2
            awaited = {*raft.other_voters} - {*self._disconnected()}
            return all(each.heard_at > since for peer, each in raft.progress.items() if peer in awaited)

        with suppress(TimeoutError):
            await self.conditions.until(have_replied, raft.config.election_timeout)

    async def _log_time(self, seconds: float) -> None:
        """Store the cluster time if there is no other voter that would remember it."""
        raft = self.raft
        if raft.alone and raft.log_time(self.host.clock()):
            self.host.wake()
            index = raft.log.last_index
            with suppress(TimeoutError):
                await self.conditions.until(lambda: raft.commit_index >= index, seconds)

    def _disconnected(self) -> list[NodeId]:
        """Return the disconnected members, whose absence the core only notices after an election timeout."""
        return [peer for peer, status in self.transport.peer_status().items() if not status.connected]
