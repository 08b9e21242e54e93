"""`Router`: runs each call on this member if its build is in force, and forwards it otherwise."""

from __future__ import annotations

import asyncio
from collections.abc import Awaitable, Callable, Iterator
from contextlib import contextmanager, suppress
from functools import partial
from itertools import count
from typing import TypeVar

from oarlock.errors import Busy, OutcomeUnknown, RequestTimeout, Stopped, UsageError, WrongVersion, with_code
from oarlock.library.changes import StateChange
from oarlock.library.consistency import build_rules as rules
from oarlock.library.consistency.build_gate import describe
from oarlock.library.member.builds.line import Line
from oarlock.library.member.builds.peer_link import PeerLink
from oarlock.library.member.builds.roster import Roster
from oarlock.library.member.builds.tunnel import Tunnels
from oarlock.library.remote.interface import interface_checksum
from oarlock.library.remote.messages import NextChange, Query, Request, Wait, WaitForLeader, decode_change
from oarlock.library.remote.protocol.seen import Seen
from oarlock.library.remote.schema_guard import SchemaGuard
from oarlock.machine import MachineAdapter
from oarlock.machine.built_in.sessions import MANAGEMENT
from oarlock.machine.built_in.tenure import runs_application, stamped
from oarlock.machine.values.calls import Call, decode_call, encode_decoded

T = TypeVar("T")
Attempt = Callable[[float], Awaitable[T]]
"""Makes a request, given its timeout in seconds."""

_ELSEWHERE = -1
"""The route of forwarded commands. The route of any other command is its stamp."""
_DRAIN_SECONDS = 1.0
"""How long commands wait for earlier ones on another route, which they would otherwise overtake."""
_RETRY_SECONDS = 0.02


class Router:
    """Routes the calls of one member's local callers, workers and remote clients.

    Args:
        obstacle: Returns why a call may have timed out.
        awaits_first_build: Returns whether a new cluster has yet to log its build, for which commands wait.
    """

    def __init__(
        self,
        roster: Roster,
        machine: MachineAdapter,
        tunnels: Tunnels,
        obstacle: Callable[[], str],
        awaits_first_build: Callable[[], bool],
    ) -> None:
        self._roster, self._runtime, self._machine, self._tunnels = roster, roster.runtime, machine, tunnels
        self._obstacle, self._awaits_first_build = obstacle, awaits_first_build
        self._clock = asyncio.get_running_loop().time
        self._seen = Seen(SchemaGuard(interface_checksum(machine.commands), machine.commands.describe))
        self._link: PeerLink | None = None
        self._line = Line()
        self._numbers = count()
        self._route = self._in_flight = self._pending = self._pending_bytes = 0
        self._routed_at = 0.0
        self._reads: dict[asyncio.Timeout, bool] = {}
        """What interrupts each pending read, and whether that read is local."""
        self._was_local = self._is_closed = False

    @property
    def index(self) -> int:
        """The highest log index that a caller of this member may have seen."""
        return max(self._machine.applied_index, self._seen.index)

    @property
    def is_local(self) -> bool:
        """Whether reads use this member's state, which has to include what forwarded calls have seen."""
        is_usable = self._roster.is_in_force and self._machine.applied_index >= self._seen.index
        return is_usable or self._runtime.is_faulty

    def check_migrated(self) -> None:
        """Raise `Busy` if this member's queries would meet a state that its build has yet to migrate."""
        if self._roster.gate.is_unmigrated:
            raise with_code(Busy("this member stands by until its upgrades have run"), "other_build")

    def update(self) -> None:
        """Follow a `Roster.update`."""
        self._line.wake()
        is_local = self.is_local
        if self._link is not None:
            self._link.update()
        if self._link is not None or not (is_local and self._was_local):
            for interrupt, was_local in self._reads.items():
                if was_local != is_local and interrupt.when() is None:
                    interrupt.reschedule(self._clock())
        self._was_local = is_local
        if self._link is not None and is_local and not self._link.callers:
            self._link.abort()
            self._link = None

    def close(self) -> None:
        """Fail the calls that wait or are forwarded with `Stopped`. Idempotent."""
        self._is_closed = True
        self._line.wake()
        if self._link is not None:
            self._link.abort()

    def _check_open(self) -> None:
        if self._is_closed:
            raise Stopped("the replica is stopping")

    @contextmanager
    def _using_link(self) -> Iterator[PeerLink]:
        self._check_open()
        link = self._link = self._link or PeerLink(self._roster, self._tunnels, self._seen, self._obstacle)
        self._seen.view.note(self._machine.applied_index)
        link.callers += 1
        try:
            yield link
        finally:
            link.callers -= 1

    # ---- Commands

    async def command(
        self,
        call: Call,
        size: int,
        timeout: float,
        here: Callable[[Call, bytes, float], Awaitable[T]],
        decode: Callable[[bytes], T],
    ) -> T:
        """Have the build in force execute a command, at most once.

        Args:
            here: Proposes a command on this member, given decoded and encoded, with a timeout.
            decode: Converts the result of a forwarded command.
        """
        limits = self._runtime.limits
        if self._pending >= limits.proposals_max or self._pending_bytes >= limits.proposal_bytes_max:
            raise Busy(
                f"{self._pending} commands with {self._pending_bytes} bytes are already pending: retry later"
            )
        number, deadline = next(self._numbers), self._clock() + timeout
        is_stamped = runs_application(call.name)
        self._pending, self._pending_bytes = self._pending + 1, self._pending_bytes + size
        try:
            while True:
                route = await self._choose_route(is_stamped, number, deadline)
                try:
                    if route == _ELSEWHERE:
                        return decode(await self._forward(call, timeout, deadline))
                    # Only commands with equal timeouts share a bundle.
                    return await here(*stamped(call, route), max(round(deadline - self._clock(), 2), 0.001))
                except (Busy, OutcomeUnknown) as error:
                    is_repeatable = rules.may_repeat(call.name, route, outcome_unknown=error.outcome_unknown)
                    if error.code != "other_build" or not is_repeatable or self._clock() >= deadline:
                        raise
                finally:
                    self._in_flight -= is_stamped
                    if not self._in_flight:
                        self._line.wake()
        except RequestTimeout as error:
            if not (why := self._obstacle()):
                raise
            raise RequestTimeout(timeout, error.outcome_unknown, why) from None
        finally:
            self._pending, self._pending_bytes = self._pending - 1, self._pending_bytes - size

    async def _choose_route(self, is_stamped: bool, number: int, deadline: float) -> int:
        await self._wait(self._is_route_free if is_stamped else self._has_begun, number, deadline)
        route = self._current_route()
        if not is_stamped:
            return min(route, 0)
        self._route, self._routed_at, self._in_flight = route, self._clock(), self._in_flight + 1
        return route

    async def _wait(self, condition: Callable[[], bool], number: int, deadline: float) -> None:
        began = self._clock()
        try:
            await self._line.until(condition, number, deadline)
        except TimeoutError:
            raise RequestTimeout(round(deadline - began, 2), False, "the cluster is still starting") from None
        self._check_open()

    def _current_route(self) -> int:
        if self._roster.is_in_force:
            return self._roster.gate.tenure.stamp
        return 0 if self._runtime.is_faulty else _ELSEWHERE  # A halted member refuses the command.

    def _has_begun(self) -> bool:
        return self._is_closed or self._runtime.is_faulty or not self._awaits_first_build()

    def _is_route_free(self) -> bool:
        if self._is_closed or self._runtime.is_faulty:
            return True
        route = self._current_route()
        if self._awaits_first_build() or (route != _ELSEWHERE and self._roster.gate.tenure.is_paused):
            return False
        return route == self._route or not self._in_flight or self._clock() > self._routed_at + _DRAIN_SECONDS

    async def _forward(self, call: Call, timeout: float, deadline: float) -> bytes:
        data = encode_decoded(call)
        with self._using_link() as link:
            if not call.session and call.name not in MANAGEMENT:
                return await link.submit(data, timeout, deadline)
            while call.name in MANAGEMENT:
                with suppress(OutcomeUnknown):  # A repetition does no harm: an unused session expires.
                    return await link.send(data, max(deadline - self._clock(), 0.0))
            return await link.send(data, max(deadline - self._clock(), 0.0))

    async def wait_for_first_build(self, deadline: float) -> None:
        await self._wait(self._has_begun, next(self._numbers), deadline)

    # ---- Reads

    async def read(self, here: Attempt[T], elsewhere: Attempt[T], timeout: float) -> T:
        """Make a request without effects on this member or on another, and again if that choice changes."""
        left, deadline = timeout, self._clock() + timeout
        if not self._has_begun() and self._machine.upgrades_up_to(self._machine.code_version):
            await self.wait_for_first_build(deadline)  # Even the initial state has to be migrated first.
            left = deadline - self._clock()
        while left > 0:
            is_local, interrupt = self.is_local, asyncio.timeout(None)
            try:
                async with interrupt:
                    self._reads[interrupt] = is_local
                    try:
                        return await (here if is_local else elsewhere)(left)
                    finally:
                        del self._reads[interrupt]
            except RequestTimeout:
                if is_local and left == timeout:
                    raise
                break  # The error would name the rest of the timeout, and perhaps no cause.
            except TimeoutError:
                if not interrupt.expired():
                    raise
            except Busy as error:
                if error.code != "other_build":
                    raise
                await asyncio.sleep(_RETRY_SECONDS)
            left = deadline - self._clock()
        raise RequestTimeout(timeout, False, self._obstacle())

    async def _ask(self, request: Callable[[float], Request], timeout: float) -> bytes:
        with self._using_link() as link:
            return await link.ask(request, timeout, repeat=True)

    async def _ask_about(self, call: bytes, request: Callable[[float], Request], timeout: float) -> bytes:
        try:
            return await self._ask(request, timeout)
        except UsageError as error:
            if (
                error.code != "unknown_query"
                or (name := decode_call(call).name) not in self._machine.commands.queries
            ):
                raise
            build = self._roster.gate.latest.build
            raise WrongVersion(f"{describe(build)} is in force, and has no query {name}") from None

    async def forward_query(self, call: bytes, max_staleness: float, timeout: float) -> bytes:
        return await self._ask_about(call, lambda left: Query(call, max_staleness, left, self.index), timeout)

    async def forward_wait(self, call: bytes, known: bytes, rationed: bool, timeout: float) -> bytes | None:
        result = await self._ask_about(
            call, lambda left: Wait(call, known, rationed, self.index, left), timeout
        )
        return result or None

    async def forward_barrier(self, timeout: float) -> None:
        """Raise `index` to the cluster's commit index."""
        await self._ask(WaitForLeader, timeout)

    async def forward_next_change(self, after: int, timeout: float) -> StateChange | None:
        change = await self._ask(partial(NextChange, after), timeout)
        return decode_change(change) if change else None
