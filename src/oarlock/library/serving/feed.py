"""`CommandFeed`: has a member record its commands for as long as listeners ask for them.

A member does not read results from its log, but records them in memory. It keeps recording for a while
after the last request, so that a listener can come back, as a browser does after it has lost its connection.
"""

import asyncio
from contextlib import suppress
from functools import partial
from itertools import takewhile

from oarlock.errors import Busy, IncompatibleCode, RequestTimeout
from oarlock.host.timeouts import wait_for
from oarlock.library.applied_commands import CommandBatch, Gap
from oarlock.library.serving.reads import Reads
from oarlock.library.serving.routing import Routing
from oarlock.machine.ports import Diverged
from oarlock.machine.recent_commands import CommandRecord, RecentCommands

LINGER_SECONDS = 300.0
"""How long a member records after a listener's last request."""
_GAP_SECONDS = 0.5
"""The least time between two gaps on a member that stands by, after each of which a listener reloads."""


class CommandFeed:
    """Answers the listeners of one running member, in this process or in its workers."""

    def __init__(self, reads: Reads) -> None:
        self._reads = reads
        self._machine = reads.machine
        self._loop = asyncio.get_running_loop()
        self._timer: asyncio.TimerHandle | None = None
        self._gap_at = -_GAP_SECONDS

    def listen(self) -> RecentCommands:
        """Record the commands from now on, and return those that are recorded."""
        if self._timer is not None:
            self._timer.cancel()
        self._timer = self._loop.call_later(LINGER_SECONDS, self.stop)
        return self._machine.record_commands()

    def stop(self) -> None:
        """Stop recording, and free the memory."""
        if self._timer is not None:
            self._timer.cancel()
        self._machine.stop_recording()

    async def read(self, after: int, timeout: float) -> CommandBatch:
        """Wait for the commands after an index. Raises `Stopped`."""
        with suppress(TimeoutError, RequestTimeout, Busy):  # The listener asks again.
            here, router = partial(self._read, after), self._reads.router
            # The entries of a database have the calls and their results, and all builds apply them.
            if router is None or (self._machine.logs_statements and not self._reads.runtime.stands_by):
                return await wait_for(here(timeout), timeout)
            return await wait_for(router.read(here, partial(self._next_gap, router, after), timeout), timeout)
        return CommandBatch()

    async def _next_gap(self, router: Routing, after: int, timeout: float) -> CommandBatch:
        """Tell a listener whenever another build has run commands, which this one might misread."""
        epoch = self._machine.extensions.epoch.number
        await asyncio.sleep(self._gap_at + _GAP_SECONDS - self._loop.time())
        if after > epoch + router.index:
            await router.forward_barrier(timeout)
            if after > epoch + router.index:
                return CommandBatch(
                    gap=Gap(epoch + router.index, f"this cluster has not reached index {after}")
                )
        if (change := await router.forward_next_change(max(after - epoch, 0), timeout)) is None:
            return CommandBatch()
        self._gap_at = self._loop.time()
        return CommandBatch(gap=Gap(epoch + change.index, "another build executes the commands"))

    async def _read(self, after: int, timeout: float) -> CommandBatch:
        reads, runtime, recent = self._reads, self._reads.runtime, self.listen()
        # Either the listener comes from a member that is ahead of this one, or from another cluster.
        if after > max(recent.last, self._applied_index()):
            await reads.wait_for_leader(timeout)
            if after > self._applied_index():
                return CommandBatch(gap=Gap(recent.last, f"this cluster has not reached index {after}"))

        def has_news() -> bool:
            if (halted := runtime.halted) is not None:  # A repair ends a divergence, and leaves a gap.
                is_final = isinstance(halted, IncompatibleCode) and not isinstance(halted, Diverged)
                return is_final or runtime.stands_by
            return recent.last > after and not reads.is_interrupted

        reads.watchers += 1
        try:
            await runtime.until(has_news)
        finally:
            reads.watchers -= 1
        if runtime.halted is not None:
            runtime.check_state()
        if after < recent.start:
            # The listener reads the state again, so the commands that are still here are of no use to it.
            return CommandBatch(gap=Gap(recent.last, recent.why))
        if reads.router is None or reads.router.is_in_force:
            return CommandBatch(recent.after(after))
        return await self._readable_part(recent, recent.after(after))

    async def _readable_part(self, recent: RecentCommands, records: list[CommandRecord]) -> CommandBatch:
        """Return the commands before the first unreadable one, or a gap if there are none."""
        if not records[0].failure:
            return CommandBatch([*takewhile(lambda each: not each.failure, records)])
        await asyncio.sleep(self._gap_at + _GAP_SECONDS - self._loop.time())
        self._gap_at = self._loop.time()
        return CommandBatch(gap=Gap(recent.last, records[0].failure))

    def _applied_index(self) -> int:
        return self._machine.extensions.epoch.number + self._machine.applied_index
