"""`ReplicaLock`: a fair, self-renewing lock or semaphore with a fencing token.

::

    async with replica.lock("report") as held:
        await write_report(fencing_token=held.token)

    await replica.lock("scheduler").run(schedule)    # runs on one machine at a time
"""

import asyncio
from collections.abc import Awaitable, Callable
from contextlib import suppress
from functools import partial
from typing import Any, overload
from weakref import WeakKeyDictionary

from oarlock.batteries.locks import Locks
from oarlock.errors import LockHeld, LockLost, OarlockError, RequestTimeout, UsageError
from oarlock.host.concurrency.threads import CrossThreadCall
from oarlock.library.access import Access
from oarlock.library.durations import Duration
from oarlock.library.long_polls import EARLY
from oarlock.library.recipes.late_releases import release_later
from oarlock.library.recipes.lease import ABANDON_SECONDS, RENEW_AFTER, Handle, Lease
from oarlock.library.recipes.running import is_interruption, log_end, run_job
from oarlock.library.recipes.verdicts import restart_delay
from oarlock.library.recipes.watch import OUTAGE, pause_after
from oarlock.machine.built_in.lock_table import NAME_MAX, OWNERS_MAX, WAITING, LockTable

_RESTORED_SECONDS = 10.0
"""How long a holder tries to release its lock in a restored cluster."""
_WATCHED_MAX = 256
"""How many of a client's holders watch their locks, so that long polls remain for the application.

Any other holder learns of a revocation from its next renewal.
"""
_WATCH_AFTER_SECONDS = 0.5
"""A shorter block sends no request for a watch."""
_REWATCH_SECONDS = 0.5
_LONG_STEP_SECONDS = 0.25
"""If this much time lies between two checks, the holder may have kept the event loop from running."""
_CATCH_UP_SECONDS = 1.0
_CATCH_UP_POLL_SECONDS = 0.005
_watched: WeakKeyDictionary[Access, set[str]] = WeakKeyDictionary()
"""The owners that watch their locks."""


class ReplicaLock(Lease):
    """A lock, or one permit of a semaphore, for one `async with` block or a job. See `Replica.lock`.

    Attributes:
        name: The name of the lock.
        owner: Identifies this holder: its host name, its process ID and a random suffix.
    """

    def __init__(
        self,
        table: Handle,
        name: str,
        permits: int,
        ttl: Duration,
        timeout: Duration | None,
        new_owner: Callable[[], str],
    ) -> None:
        """Called by `Replica`, for a lock in the built-in lock table or in a `Locks` collection."""
        if not isinstance(name, str) or len(name) > NAME_MAX:
            raise UsageError(f"the name of a lock must be a string of at most {NAME_MAX} characters")
        if type(permits) is not int or not 0 < permits <= OWNERS_MAX:
            raise UsageError(f"permits must be an integer from 1 to {OWNERS_MAX:,}, not {permits!r}")
        super().__init__(table, f"the {'lock' if permits == 1 else 'semaphore'} {name!r}", ttl, timeout)
        self.name = name
        self.owner = new_owner()
        self._new_owner = new_owner
        self._kind: Any = LockTable if isinstance(table.machine, LockTable) else Locks
        self._permits = permits
        self._maybe_queued = False
        self._is_cancelled = False
        self._acquired_at = self._checked_at = 0.0
        self._watching: asyncio.Task[None] | None = None

    @overload
    async def run[R](self, job: Callable[[ReplicaLock], Awaitable[R]]) -> R: ...

    @overload
    async def run[R](self, job: Callable[[ReplicaLock], R]) -> R: ...

    async def run(self, job: Callable[[ReplicaLock], Any]) -> Any:
        """Run a job while holding the lock, and return its result.

        The job is cancelled if the lock is lost, and restarted when this process has the lock again. The job
        is also restarted if it raises `RequestTimeout`, `OutcomeUnknown` or `Busy`, or `WrongVersion` during
        a deployment. Any other exception is logged and propagates.

        A blocking function runs in a thread, which cannot be cancelled: it has to call `check` before each
        step. This method neither releases the lock nor starts the job again before that thread has ended.

        Raises:
            LockHeld: Others held the lock for longer than the lock's `timeout`.
            RequestTimeout: The cluster did not respond within that time.
        """
        while True:
            lock = self._another()
            try:
                async with lock:
                    return await run_job(job, lock, lock._cancel)
            except Exception as error:
                if not (lock.token and is_interruption(error)):
                    if lock.token or not isinstance(error, LockHeld):
                        log_end(f"the lock {self.name!r}", error)
                    raise
                delay = restart_delay(error)
            await asyncio.sleep(delay)

    def check(self) -> None:
        """Raise `LockLost` if the lock is lost or may have expired, or if its job was cancelled.

        This sends no request. The `async with` block can only be cancelled at an `await`, so call `check`
        after a long computation. In another thread, it then briefly waits for a renewal that is overdue.
        """
        if not self._ended and asyncio._get_running_loop() is None and self._loop.is_running():
            if self._loop.time() - max(self._checked_at, self._acquired_at) >= _LONG_STEP_SECONDS:
                CrossThreadCall(self._loop, self._catch_up).start().wait(_CATCH_UP_SECONDS)
            self._checked_at = self._loop.time()
        super().check()
        if self._is_cancelled:
            raise LockLost(f"{self._what} is about to be released: its job was cancelled")

    async def _catch_up(self) -> None:
        """Give overdue heartbeats and renewals their turn, because the next step may hold the GIL."""
        deadline = self._loop.time() + _CATCH_UP_SECONDS
        while self._loop.time() < deadline:
            await asyncio.sleep(_CATCH_UP_POLL_SECONDS)
            if self._until_renewal() > 0 or self._why_lost():
                return

    def _cancel(self) -> None:
        self._is_cancelled = True

    def _another(self) -> ReplicaLock:
        return ReplicaLock(self._handle, self.name, self._permits, self._ttl, self._timeout, self._new_owner)

    async def _acquire(self, deadline: float) -> None:
        try:
            self.token = await self._wait_in_queue(deadline)
            self._acquired_at = self._loop.time()
        except RequestTimeout, asyncio.CancelledError:
            if self._maybe_queued:
                await self._abandon(self._withdraw)
                self._maybe_queued = False
            raise

    @property
    def _may_hold(self) -> bool:
        return self._maybe_queued

    async def _withdraw(self) -> None:
        await self._release(None)

    async def _wait_in_queue(self, deadline: float) -> int:
        waits = self._timeout != 0
        options = (waits, self._permits) if self._kind is LockTable else (self._ttl if waits else 0.0,)
        while True:
            self._check_wanted()
            sent_at, self._maybe_queued, outage = self._now(), True, ""
            try:
                table = self._until(deadline)
                token = await table.submit(self._kind.acquire, self.name, self.owner, self._ttl, *options)
            except OUTAGE as error:
                outage = str(error)
                await self._pause_after(error)
            else:
                self._renewed_at, self._maybe_queued = sent_at, waits or token is not None
                if token is None:
                    self._stale_grants = 0
                elif not self._is_fresh:
                    self._count_stale_grant(self._now() - sent_at)
                if token is None and waits:
                    token, outage = await self._on_loop(partial(self._await_turn, deadline))
                self._check_wanted()
                if token and token < self._handle.epoch:
                    continue  # granted before a restore: `acquire` replaces the token
                if token and self._is_fresh:  # a grant inherits the lease of the place in the wait queue
                    return int(token)
                if token:
                    outage = f"{self._what} was granted too late for ttl={self._ttl:g}"
            if self._loop.time() >= deadline:
                kind = RequestTimeout if outage else LockHeld
                raise kind(self._timeout or 0.0, False, outage or f"{self._what} is held by others")

    async def _await_turn(self, deadline: float) -> tuple[int | None, str]:
        """Wait for the lock.

        Returns:
            The fencing token, or a false value if `acquire` has to be retried; and the current outage, or "".
        """
        watch, turn, outage = self._handle.watch(self._kind.turn, self.name, self.owner), WAITING, ""
        interval = RENEW_AFTER * self._ttl
        while turn == WAITING:
            due, left = self._renewed_at + interval - self._now(), deadline - self._loop.time()
            if due <= EARLY * interval or left <= 0:  # after an early end, renew together with the others
                break
            try:
                turn, outage = await watch.wait_while(WAITING, min(due, left)), ""
            except OUTAGE as error:
                outage = str(error)
                await pause_after(error)
        return turn, outage

    async def _keep_alive(self) -> None:
        owners = _watched.setdefault(self._handle._access, set())
        if self._kind is LockTable and len(owners) < _WATCHED_MAX:
            owners.add(self.owner)
            self._watching = asyncio.create_task(self._watch_for_revocation())
        try:
            await super()._keep_alive()
        finally:
            owners.discard(self.owner)
            if self._watching is not None:
                self._watching.cancel()

    async def _rest(self, seconds: float) -> None:
        if self._watching is None or self._watching.done():
            await asyncio.sleep(seconds)
        else:
            await asyncio.wait([self._watching], timeout=seconds)

    async def _watch_for_revocation(self) -> None:
        """End the lease as soon as somebody else releases it, as `oarlock replica unlock` does."""
        if (early := self._acquired_at + _WATCH_AFTER_SECONDS - self._loop.time()) > 0:
            await asyncio.sleep(early)
        with suppress(OarlockError):  # The next renewal finds the loss, or the same error.
            while not self._why_lost():
                with suppress(*OUTAGE):
                    watch = self._handle.watch(LockTable.turn, self.name, self.owner)
                    await watch.wait_while(self.token, None)
                    # A long poll is not linearizable, and a mistake would end a healthy block.
                    if await self._handle.query(LockTable.turn, self.name, self.owner) != self.token:
                        self._ended = self._why_lost() or "it has expired or was revoked"
                        return
                await asyncio.sleep(_REWATCH_SECONDS)

    def _renew(self, handle: Handle) -> Awaitable[bool]:
        return handle.submit(self._kind.renew, self.name, self.owner, self._ttl)

    async def _release(self, error: BaseException | None) -> None:
        await self._leave(min(self._handle.timeout, self._ttl))

    async def _release_lost(self, completed: bool) -> bool:
        # The cluster may still count this owner as the holder. A new epoch holds commands back at first.
        await self._leave(min(self._ttl, _RESTORED_SECONDS) if self._is_restored else ABANDON_SECONDS)
        return False

    async def _leave(self, seconds: float) -> None:
        """Release the lock, or leave its queue. After some seconds, the background takes over."""
        handle, command, name, owner = self._handle, self._kind.release, self.name, self.owner

        def release(handle: Handle) -> Awaitable[bool]:
            return handle.submit(command, name, owner)

        with suppress(OarlockError):  # the lease then expires
            began = self._loop.time()
            is_answered = await self._retry(release, began + seconds) is not None
            if not is_answered and (left := began + self._ttl - self._loop.time()) > 0:
                await release_later(
                    handle._access, self._loop, lambda timeout: release(handle.within(timeout)), left
                )
