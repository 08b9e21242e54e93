"""`Frontend`: executes commands, queries and waits on a running member, for local and remote callers.

Queries read the time from the last applied command (the cluster time), never from a local clock. The expiry
of a key or lease is therefore linearizable, like a write. If a deadline that affects a query has passed since
the last applied command, the member first proposes a *tick*: a log entry that only advances the cluster time.
"""

from __future__ import annotations

import asyncio
import math
from collections.abc import Callable
from contextlib import suppress
from typing import Any, TypeVar

from oarlock.errors import Busy, IncompatibleCode, RequestTimeout, WrongVersion
from oarlock.library.changes import StateChange, change_since
from oarlock.library.members import disconnected_peers
from oarlock.library.methods import Methods
from oarlock.library.proposer import Proposer
from oarlock.library.waits import Waits
from oarlock.machine import MachineAdapter, encode_close
from oarlock.machine.bytes_adapter import BytesAdapter
from oarlock.machine.clock import QueryClock
from oarlock.machine.extensions import ENABLE, NotEnabled
from oarlock.runtime import Runtime
from oarlock.runtime.rollout import Rollout

T = TypeVar("T")

_UNVERIFIED = "this member's results differ from the majority's, and its state is being verified"
_SWITCH_SECONDS = 2.0
"""How long a command that needs a newer state machine version waits for the cluster to upgrade."""
_POLL_SECONDS = 0.02
_TICK = encode_close(0)


class Frontend:
    """Executes the requests to one running member. `waits.run` has to run in the background.

    Args:
        trusted: Cleared while the state must not be read, because it is being verified.
    """

    def __init__(
        self, runtime: Runtime, machine: MachineAdapter, rollout: Rollout, trusted: asyncio.Event
    ) -> None:
        self.runtime = runtime
        self.machine = machine
        self.methods = Methods(machine)
        self.waits = Waits(self)
        self.proposer = Proposer(runtime, machine, self.waits)
        self._rollout = rollout
        self._trusted = trusted
        self._loop = asyncio.get_running_loop()
        self._ticking: asyncio.Future[BaseException | None] | None = None

    @property
    def time(self) -> float:
        """This member's estimate of the current cluster time, in seconds."""
        return self.runtime.cluster_time / 1000

    # ---- Commands

    async def send(self, command: bytes, timeout: float) -> Any:
        """Validate and replicate an encoded command, and return its result."""
        deadline = self._loop.time() + timeout
        while True:
            try:
                command = self.machine.commands.admit(command, self.machine.version)
            except NotEnabled as rejection:
                if obstacle := await self.await_extensions(timeout):
                    raise WrongVersion(f"{rejection}: {obstacle}") from None
            except WrongVersion as rejection:
                if not rejection.needed:
                    raise
                await self._await_version(rejection, timeout)
            else:
                return await self.proposer.submit(command, timeout)
            timeout = max(deadline - self._loop.time(), 0.001)

    async def enable_extensions(self, timeout: float, *, by_operator: bool = False) -> str:
        """Enable the features added after 0.1 if all members support them. Return the obstacle, or ""."""
        if self.machine.extensions.enabled or isinstance(self.machine, BytesAdapter):  # which has none
            return ""
        # compat: 0.1. Every member that announces a version has the extensions.
        if silent := sorted(name for name, version in self._rollout.versions().items() if not version):
            return f"these members are down or run 0.1: {', '.join(silent)}"
        if self._rollout.manual and not by_operator:
            return "with auto_upgrade=False, call `upgrade` first, which ends the option to roll back to 0.1"
        await self.runtime.submit(ENABLE, None, timeout)
        return ""

    async def await_extensions(self, timeout: float, *, by_operator: bool = False) -> str:
        """Like `enable_extensions`, but first wait briefly for the members to announce their support."""
        await self.runtime.barrier(timeout)
        deadline = self._loop.time() + min(timeout, _SWITCH_SECONDS)
        while obstacle := await self.enable_extensions(timeout, by_operator=by_operator):
            if self._loop.time() + _POLL_SECONDS >= deadline:
                break
            await asyncio.sleep(_POLL_SECONDS)
        return obstacle

    async def _await_version(self, rejection: WrongVersion, timeout: float) -> None:
        """Wait for a version upgrade that is committed or imminent. Raises `WrongVersion`."""
        rollout, needed = self._rollout, rejection.needed
        await self.runtime.barrier(timeout)

        def decided() -> bool:
            older = any(0 < version < needed for version in rollout.versions().values())
            return self.machine.version >= needed or older or rollout.manual

        with suppress(TimeoutError):
            await asyncio.wait_for(self.runtime.until(decided), min(timeout, _SWITCH_SECONDS))
        if self.machine.version < needed:
            obstacle = rollout.obstacle(needed) or "the switch is in progress"
            raise WrongVersion(f"{rejection}: {obstacle}", needed)

    async def tick(self, timeout: float | None = None) -> None:
        """Advance the cluster time, which queries read. Concurrent callers share one log entry."""
        if self._ticking is None or self._ticking.done():
            self._ticking = done = self._loop.create_future()
            self.runtime.propose(_TICK, lambda _, error: done.set_result(error))
        ticking = self._ticking
        await asyncio.wait([ticking], timeout=timeout)
        error = ticking.result() if ticking.done() else RequestTimeout(timeout or 0.0, False)
        if isinstance(error, Busy):
            raise Busy(str(error))
        if error is not None:
            raise RequestTimeout(timeout or 0.0, False, "cannot log the expiry of a key or lease")

    # ---- Queries

    async def barrier(self, timeout: float, max_staleness: float = 0.0) -> None:
        """Wait until the state is recent enough to read, and no consistency check is blocking reads."""
        await self.runtime.barrier(timeout, max_staleness)
        if not self._trusted.is_set():
            with suppress(TimeoutError):
                await asyncio.wait_for(self._trusted.wait(), timeout)

    def check_readable(self) -> None:
        """Raise `Stopped` or `Busy` if the state must not be read."""
        self.runtime.check_state()
        if not self._trusted.is_set():
            raise Busy(_UNVERIFIED)

    def read(self, query: Callable[[], T], clock: QueryClock) -> T:
        """Run a query on the local state, after checking that the state is readable."""
        self.check_readable()
        return self.machine.read(query, clock)

    async def read_current(self, query: Callable[[], T], timeout: float, max_staleness: float = 0.0) -> T:
        """Run a query after `barrier`. If a deadline may have passed, first advance the cluster time."""
        machine, called = self.machine, None
        while True:
            result = self.read(query, clock := QueryClock(machine.time))
            due = min(clock.valid_until, machine.extensions.next_expiry) + max_staleness
            if due == math.inf:
                return result
            called = self.time if called is None else min(called, self.time)  # a tick corrects the estimate
            if due > called:
                return result
            try:
                await self.tick(timeout)
            except Busy:
                return self.read(query, QueryClock(machine.time))  # reads continue while the disk is full

    async def wait_for_leader(self, timeout: float) -> None:
        """Wait until there is a leader. The `RequestTimeout` names the members that are disconnected."""
        try:
            await self.runtime.barrier(timeout)
        except RequestTimeout as error:
            raise RequestTimeout(error.seconds, False, disconnected_peers(self.runtime.status())) from None

    async def next_change(self, after: int) -> StateChange:
        """Wait indefinitely until the application's state has changed after a log index."""
        runtime, machine = self.runtime, self.machine

        def changed() -> bool:
            if runtime.halted is not None:
                return isinstance(runtime.halted, IncompatibleCode)
            return machine.changed_at > after

        while True:
            await runtime.until(changed)
            runtime.check_state()
            change = change_since(machine, after)
            if change.commands or change.replaced:
                return change
            after = change.index  # only the built-in locks have changed
