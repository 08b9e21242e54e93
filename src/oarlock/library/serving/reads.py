"""`Reads`: runs queries on a member, for local and remote callers.

Queries read the time from the last applied command (the cluster time), never from a local clock. The expiry
of a key or lease is therefore linearizable, like a write. If a deadline that affects a query has passed since
the last applied command, the member first proposes a *tick*: a log entry that only advances the cluster time.
"""

import asyncio
import logging
import math
from collections.abc import Callable
from contextlib import suppress
from functools import partial

from oarlock.errors import Busy, IncompatibleCode, RequestTimeout, Stopped, UsageError, with_code
from oarlock.host.clock import suspended
from oarlock.host.timeouts import wait_for
from oarlock.library.changes import StateChange, change_since
from oarlock.library.connections import connection_problem, disconnected_peers
from oarlock.library.methods import Methods, PreparedQuery
from oarlock.library.remote.messages import ROLLED_BACK
from oarlock.library.serving.routing import Routing
from oarlock.library.serving.slow_queries import SlowQueries
from oarlock.library.versions.code_rules import obstacle_of
from oarlock.machine.adapter import MachineAdapter
from oarlock.machine.backends.base import QueryInterrupted
from oarlock.machine.built_in.sessions import encode_close
from oarlock.machine.clock import QueryClock
from oarlock.machine.ports import Diverged
from oarlock.runtime.reads import OnReady
from oarlock.runtime.runtime import Runtime

_log = logging.getLogger("oarlock.library")

_UNVERIFIED = "this member's results differ from the majority's, and its state is being verified"
_OUTDATED = (
    "peek cannot read this member's state, which is out of date while it stands by for another build: use "
    "query, which is forwarded"
)
_TICK = encode_close(0)
_RETRY_SECONDS = 0.05
_POLL_SECONDS = 30.0


class Reads:
    """Reads the state of one running member.

    Args:
        trusted: Cleared while the state must not be read, because it is being verified.
    """

    def __init__(self, runtime: Runtime, machine: MachineAdapter, trusted: asyncio.Event) -> None:
        self.runtime = runtime
        self.machine = machine
        self.methods = Methods(machine)
        self._trusted = trusted
        self._loop = asyncio.get_running_loop()
        self._slow = SlowQueries(machine, runtime.pace.clock, self.check_readable)
        self._valid_until: float | None = math.inf
        """When the latest result expires; None for that of a slow query, which commands have overtaken."""
        self._suspended = suspended()
        """The length of all suspends before the latest read index, which the runtime's clock omits."""
        self.cacheable = True
        """Whether clients may cache results. False if the cluster's clock can be moved."""
        self.watchers = 0
        """How many callers wait in `next_change`."""
        self.router: Routing | None = None
        """Exists once the cluster or a member has a build."""
        self.holding = False
        """Whether `barrier` waits for a halted member to resume."""
        self.prepared = asyncio.Event()
        """Is set once commands may be proposed."""
        self._ticking: asyncio.Future[BaseException | None] | None = None
        self._tick_began = 0.0
        self._has_reported_rollback = False

    def route_through(self, router: Routing) -> None:
        """Let a router decide where calls run from now on. `Deployment` creates it when a build appears."""
        self.router = router

    @property
    def time(self) -> float:
        """This member's estimate of the current cluster time, in seconds."""
        return self.runtime.cluster_time / 1000

    @property
    def index(self) -> int:
        """The applied index, or a higher one that forwarded calls have seen."""
        return self.machine.applied_index if self.router is None else self.router.index

    @property
    def age(self) -> float | None:
        """For how many seconds the latest result of `read_current` may have missed commands or expiries."""
        if self._valid_until is None or not self.cacheable:
            return None
        return max(self.runtime.staleness, self.time - self._valid_until)

    async def tick(self, timeout: float | None = None) -> None:
        """Advance the cluster time, which queries read. Concurrent callers share one log entry."""
        await self._finish_tick(self._begin_tick(), timeout, timeout)

    async def _finish_tick(
        self, ticking: asyncio.Future[BaseException | None], timeout: float | None, left: float | None
    ) -> None:
        if not ticking.done():
            await asyncio.wait([ticking], timeout=left)
        error = ticking.result() if ticking.done() else RequestTimeout(timeout or 0.0, False)
        if isinstance(error, Busy):
            raise Busy(str(error))
        if error is not None:
            raise RequestTimeout(timeout or 0.0, False, "cannot log the expiry of a key or lease")

    def _begin_tick(self) -> asyncio.Future[BaseException | None]:
        if self._ticking is None or self._ticking.done():
            self._ticking = done = self._loop.create_future()
            self._tick_began = self._loop.time()
            self.runtime.propose(_TICK, lambda _, error: done.set_result(error))
        return self._ticking

    async def _tick_for_read(self, timeout: float) -> None:
        """Do the same as `tick`, but raise `Busy` once the entry is waiting for a slow link."""
        ticking, began = self._begin_tick(), self._loop.time()
        patience = self._tick_began + self.runtime.raft.config.election_timeout - began
        await asyncio.wait([ticking], timeout=min(max(patience, 0.0), timeout))
        if not ticking.done() and patience < timeout and self.runtime.has_backlog:
            raise Busy("the cluster clock waits for a slow link")
        await self._finish_tick(ticking, timeout, max(began + timeout - self._loop.time(), 0.0))

    async def barrier(self, timeout: float, max_staleness: float = 0.0, *, is_query: bool = True) -> None:
        """Wait until the state is recent enough to read, and no consistency check is blocking reads.

        Args:
            is_query: See `Runtime.read_barrier`.
        """
        seconds = suspended()
        try:
            staleness = max_staleness if seconds == self._suspended else 0.0
            await self.runtime.barrier(timeout, staleness, is_query)
        except Busy:
            if not self.holding:
                raise
            await self._retry_barrier(timeout)
        except RequestTimeout as error:
            raise self.explained(error) from None
        self._suspended = seconds
        if self._awaits_tables:
            try:
                await wait_for(self.prepared.wait(), timeout)
            except TimeoutError:
                raise RequestTimeout(timeout, False, "the new cluster is still creating its tables") from None
        if not self._trusted.is_set():
            with suppress(TimeoutError):
                await wait_for(self._trusted.wait(), timeout)

    async def routed_barrier(self, timeout: float, *, is_query: bool = True) -> None:
        """Like `barrier`, on the member that answers this one's queries. It raises `index`."""
        here = partial(self.barrier, is_query=is_query)
        if self.router is None:
            return await here(timeout)
        await self.router.read(here, self.router.forward_barrier, timeout)

    def explained(self, error: BaseException) -> BaseException:
        """Return the error of a barrier, with the cause of a timeout if that is known."""
        if isinstance(error, RequestTimeout) and (why := connection_problem(self.runtime)):
            return RequestTimeout(error.seconds, False, why)
        return error

    def start_barrier(self, on_ready: OnReady, timeout: float, max_staleness: float) -> bool:
        """Do the same as `barrier` with a callback. Return False instead if reads have to wait for more.

        If reads are interrupted meanwhile, the callback gets `Busy`, or finds that `is_interrupted` is true.
        """
        if self.is_interrupted or suspended() != self._suspended:
            return False
        self.runtime.read_barrier(on_ready, timeout, max_staleness, is_query=True)
        return True

    @property
    def is_interrupted(self) -> bool:
        """Whether reads wait for the end of a short halt, a consistency check, or the first tables."""
        return self.holding or not self._trusted.is_set() or self._awaits_tables

    @property
    def _awaits_tables(self) -> bool:
        """Whether a new or restored database has yet to get its initial rows, or to run its upgrades."""
        machine = self.machine
        if self.prepared.is_set() or machine.executor is None:
            return False
        return machine.version < machine.code_version or not machine.extensions.level

    def check_includes(self, index: int) -> None:
        """After a linearizable barrier, raise `UsageError` if a client has seen a later index.

        Members only report indexes that are committed, and a barrier waits for all of those.
        """
        if (applied := self.index) >= index:
            return
        error = UsageError(
            f"the cluster has lost acknowledged writes: a client has seen index {index}, but the log ends at "
            f"index {applied}. Probably, a copy of a data directory or a snapshot of a machine was put back. "
            "Restore the cluster from a backup or run `oarlock member recover`, either of which begins a new "
            "epoch, or restart the client to accept the loss"
        )
        setattr(error, ROLLED_BACK, True)
        if not self._has_reported_rollback:
            self._has_reported_rollback = True
            _log.error("%s", str(error))
        try:
            raise error
        finally:
            del error  # Its traceback refers to this frame, which would close a cycle.

    async def _retry_barrier(self, timeout: float) -> None:
        """Run a barrier once this member accepts requests again. Raises its refusal at the timeout."""
        deadline = self._loop.time() + timeout
        while True:
            try:
                return await self.runtime.barrier(max(deadline - self._loop.time(), _RETRY_SECONDS))
            except Busy:
                if self._loop.time() >= deadline:
                    raise
            except Stopped:
                if self.runtime.failed.done():  # The error of a pending read does not say why.
                    raise Stopped(f"the member stopped: {self.runtime.failed.result()}") from None
                if not await self._resumes_by(deadline):
                    raise
            await asyncio.sleep(_RETRY_SECONDS)

    async def _resumes_by(self, deadline: float) -> bool:
        """If a peer's state can take this halted member past an entry, wait for it. Raises `Stopped`."""
        runtime = self.runtime
        if obstacle_of(runtime.halted, can_snapshot=self.machine.can_snapshot) is None:
            return False
        with suppress(TimeoutError):
            await wait_for(runtime.until(lambda: runtime.halted is None), deadline - self._loop.time())
        return runtime.halted is None

    def check_readable(self) -> None:
        """Raise `Stopped` or `Busy` if the state must not be read."""
        self.runtime.check_state()
        if self.router is not None:
            self.router.check_migrated()
        if not self._trusted.is_set():
            raise Busy(_UNVERIFIED)

    def read[T](self, query: Callable[[], T], clock: QueryClock) -> T:
        """Run a query on the local state, after checking that the state is readable."""
        self.check_readable()
        try:
            return self.machine.read(query, clock)
        except QueryInterrupted:
            raise
        except Exception as error:
            self.machine.report_failed_query(error)
            raise

    def read_briefly[T](self, query: Callable[[], T], clock: QueryClock) -> T:
        """Like `read`, but raise `QueryInterrupted` if the query belongs in a thread."""
        if self.machine.backend.has_transactions:
            query = partial(self._slow.attempt, query)
        return self.read(query, clock)

    def off_the_loop(self, query: PreparedQuery) -> PreparedQuery:
        """Return a query that runs in a thread from its start, if it reads a database."""
        if query.prefix or not self.machine.backend.has_transactions:
            return query
        return query._replace(run=partial(self._slow.skip_attempt, query.run))

    def peek[T](self, query: Callable[[], T], *, briefly: bool = False) -> T:
        """Run a query at once. Raises `Busy` if the state lacks what this member's callers may have seen."""
        # A forwarded call can return before this member has reached the entry at which it stands by.
        is_behind = self.index > self.machine.applied_index and not self.runtime.is_faulty
        if is_behind or self.runtime.stands_by:
            raise with_code(Busy(_OUTDATED), "other_build")
        # A peek cannot wait for a tick, so it judges deadlines by this member's estimate of the time.
        return (self.read_briefly if briefly else self.read)(query, QueryClock(self.time))

    async def read_current[T](
        self,
        query: Callable[[], T],
        timeout: float,
        max_staleness: float = 0.0,
        deadline: float | None = None,
        name: str = "",
    ) -> T:
        """Run a query after `barrier`. If a key or lease may have expired, first advance the cluster time.

        Args:
            deadline: When the timeout expires on the loop's clock, if it has begun earlier.
            name: What a warning calls the query if it is slow.
        """
        called = math.inf
        try:
            while True:
                if self._slow.has_interrupted:
                    deadline = deadline or self._loop.time() + timeout
                    await self._slow.wait_for_attempt(deadline - self._loop.time())
                result, due = self.read_until(query, max_staleness)
                if due == math.inf:
                    return result
                called = min(called, self.time)  # A tick corrects the estimate.
                if due > called:
                    return result
                try:
                    await self._tick_for_read(timeout)
                except Busy:  # Reads continue while the disk is full, or a link is slow.
                    return self.read_briefly(query, QueryClock(self.machine.time))
        except QueryInterrupted:
            pass
        left = timeout if deadline is None else deadline - self._loop.time()
        return await self.read_slowly(name, query, left)

    async def read_slowly[T](self, name: str, query: Callable[[], T], timeout: float) -> T:
        """Run a query that was interrupted. It needs no tick, because nothing in a database expires."""
        try:
            result = await self._slow.run(name, query, timeout)
        except Exception as error:
            self.machine.report_failed_query(error)
            raise
        self._valid_until = None
        return result

    def read_until[T](self, query: Callable[[], T], max_staleness: float) -> tuple[T, float]:
        """Return the result of `read_briefly`, and the cluster time from which it would need a tick."""
        result = self.read_briefly(query, clock := QueryClock(self.machine.time))
        self._valid_until = min(clock.valid_until, self.machine.extensions.next_expiry)
        return result, self._valid_until + max_staleness

    async def wait_for_leader(self, timeout: float) -> None:
        """Wait until there is a leader. The `RequestTimeout` names the members that are disconnected."""
        try:
            await self._retry_barrier(timeout)
        except RequestTimeout:
            raise RequestTimeout(timeout, False, self.why_no_leader()) from None

    def why_no_leader(self) -> str:
        """Return which members are disconnected, and what this one waits for."""
        status = self.runtime.status()
        return "; ".join(filter(None, (disconnected_peers(status), status.waiting)))

    async def next_change(self, after: int) -> StateChange:
        """Wait indefinitely until the application's state has changed after a log index."""
        while True:
            if self.router is None:
                change = await self.next_change_here(after)
            else:
                try:
                    elsewhere = partial(self.router.forward_next_change, after)
                    change = await self.router.read(
                        lambda _: self.next_change_here(after), elsewhere, _POLL_SECONDS
                    )
                except RequestTimeout:
                    continue
            if change is not None:
                return change

    async def next_change_here(self, after: int) -> StateChange | None:
        """Like `next_change`, for this member's own state. Return None if the member stands by."""
        runtime, machine = self.runtime, self.machine

        def changed() -> bool:
            if isinstance(runtime.halted, Diverged):
                return False  # The repair will be the next change.
            if runtime.halted is not None:
                return isinstance(runtime.halted, IncompatibleCode) or runtime.stands_by
            return machine.changed_at > after

        while True:
            self.watchers += 1
            try:
                await runtime.until(changed)
            finally:
                self.watchers -= 1
            if runtime.stands_by:
                return None
            runtime.check_state()
            change = change_since(machine, after)
            if change.commands or change.replaced:
                return change
            after = change.index  # only the built-in locks have changed
