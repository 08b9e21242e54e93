"""`HeldLease`: a lock or a job that the calling thread acquires and releases, and the background renews.

Most blocks end long before their first renewal, and never involve the background thread: they only enter a
dictionary, which the process's `_Keeper` looks at a few times a second. The keeper also releases the leases
whose holders were interrupted, or are still running when the program exits.
"""

import asyncio
import enum
import os
import weakref
from collections.abc import Coroutine
from functools import partial
from typing import Any

from oarlock.errors import LockLost, OarlockError
from oarlock.host.concurrency.background import background_loop, hold, soon
from oarlock.library.recipes.lease import Lease
from oarlock.sync.background import drive
from oarlock.sync.held import POLL_SECONDS, Block, OnLost

INSTEAD = "oarlock.Replica or oarlock.connect"


class _Phase(enum.Enum):
    ACQUIRING = enum.auto()
    HELD = enum.auto()
    RELEASING = enum.auto()


class HeldLease[L: Lease](Block):
    """A lease for one `with` block."""

    _async_advice = INSTEAD
    _Loss = LockLost

    def __init__(self, lease: L, on_lost: OnLost | None) -> None:
        super().__init__(on_lost)
        self._lease = lease
        lease._shield = lambda release: release  # The keeper repeats a release that is interrupted.
        self._check_failed = False
        self._phase = _Phase.ACQUIRING
        self._method: weakref.ref[partial[None]] | None = None
        self._renewing: asyncio.Task[None] | None = None

    @property
    def token(self) -> int:
        """The fencing token, which increases with each grant."""
        return self._lease.token

    def check(self) -> None:
        """Raise `LockLost` if the lease is lost or may have expired. This sends no request.

        The lease can be lost right after a successful check, so also protect writes with the fencing token.
        """
        try:
            super().check()
            self._lease.check()
        except LockLost:
            self._check_failed = True
            raise

    @property
    def _is_released(self) -> bool:
        return self._phase is _Phase.RELEASING

    @property
    def _knows_of_loss(self) -> bool:
        return self._check_failed or (self._lost is not None and self._on_lost is not None)

    # ---- In the holder's thread

    def _enter(self, method: weakref.ref[partial[None]] | None) -> None:
        lease, self._method, self._keeper = self._lease, method, _keeper()
        try:
            self._keeper.add(self)
            drive(lease._handle._access, partial(lease._take, background_loop()), INSTEAD)
            self._phase = _Phase.HELD
            if lease._until_renewal() < 2 * POLL_SECONDS:
                soon(self._attend)
        except BaseException:
            self._phase = _Phase.ACQUIRING
            if lease._may_hold:
                soon(self._clean_up)
            else:
                self._keeper.remove(self)
            raise

    def _leave(self) -> None:
        if self._phase is not _Phase.HELD:  # The keeper has released it, because the program is exiting.
            return
        try:
            self._phase = _Phase.RELEASING
            if self._renewing is not None:
                soon(self._renewing.cancel)
            drive(self._lease._handle._access, self._release, INSTEAD)
            self._keeper.remove(self)
        except BaseException:
            soon(self._clean_up)
            raise

    async def _release(self) -> None:
        lease, raised = self._lease, self._raised
        try:
            if self._knows_of_loss:
                # A block that knows of the loss may have returned early, so its job is not acknowledged.
                self._lose(lease._loss())
                await lease._give_up(LockLost, None, completed=False)
            else:
                await lease._give_up(
                    None if raised is None else type(raised), raised, completed=raised is None
                )
                if raised is None:
                    self._lost = None  # A job that was acknowledged is not lost.
        except OarlockError as error:
            self._lose(error)

    # ---- In the background thread

    def _attend(self) -> None:
        """Start the renewals, or release the lease if its block has ended without a complete `__exit__`."""
        if self._method is not None and self._method() is None:
            soon(self._clean_up)  # The thread's own callbacks come first: they finish its last command.
        elif self._phase is _Phase.HELD and self._renewing is None:
            self._renewing = asyncio.create_task(self._renew())

    async def _renew(self) -> None:
        await self._lease._keep_alive()
        if self._phase is _Phase.HELD:  # A release would admit the next holder while the block still runs.
            self._lose(self._lease._loss())

    def _clean_up(self, *, is_exiting: bool = False) -> None:
        """Take over from the holder's thread, unless it has finished."""
        if not self._keeper.remove(self):
            return
        if self._renewing is not None:
            self._renewing.cancel()
        lease, phase, self._phase = self._lease, self._phase, _Phase.RELEASING
        lease._is_exiting = is_exiting
        if phase is _Phase.RELEASING or (phase is _Phase.HELD and not is_exiting):
            # The holder may have released the lease already, so a failure now is no loss to report.
            self._check_failed, self._on_lost = self._knows_of_loss, None
            self._keeper.spawn(self._release())
        elif lease._may_hold:
            self._keeper.spawn(lease._withdraw())


class _Keeper:
    """Attends to the leases of one process, on the background loop, for as long as there are any."""

    def __init__(self) -> None:
        self._holders: dict[HeldLease[Any], bool] = {}
        self._cleanups: set[asyncio.Task[None]] = set()
        self._is_running = self._was_used = False

    def add(self, holder: HeldLease[Any]) -> None:
        """Register a lease, from any thread."""
        self._holders[holder] = self._was_used = True
        if not self._is_running:
            soon(self._start)

    def remove(self, holder: HeldLease[Any]) -> bool:
        """Forget a lease, from any thread. Only one caller gets True."""
        return self._holders.pop(holder, False)

    def spawn(self, cleanup: Coroutine[Any, Any, None]) -> None:
        """Run a cleanup, for which the program waits briefly at exit."""
        self._cleanups.add(task := asyncio.create_task(cleanup))
        task.add_done_callback(self._cleanups.discard)

    def _start(self) -> None:
        if not self._is_running:
            self._is_running = True
            hold(self._run())

    async def _run(self) -> None:
        try:
            while self._was_used or self._holders or self._cleanups:
                self._was_used = False
                await asyncio.sleep(POLL_SECONDS)
                for holder in self._holders.copy():
                    holder._attend()
        except asyncio.CancelledError:  # The program is exiting.
            for holder in self._holders.copy():
                holder._clean_up(is_exiting=True)
            if self._cleanups:
                await asyncio.wait(self._cleanups)
        finally:
            self._is_running = False
            if self._holders:  # A thread has added one, and has seen this task still running.
                self._start()


_keepers: dict[int, _Keeper] = {}
"""The keeper by process ID. A forked child leaves its parent's leases alone."""


def _keeper() -> _Keeper:
    return _keepers.get(process := os.getpid()) or _keepers.setdefault(process, _Keeper())
