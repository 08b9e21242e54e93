"""`Router`: runs each call on this member if its build is in force, and forwards it otherwise."""

import asyncio
import math
from collections.abc import Callable
from contextlib import suppress
from functools import partial
from typing import Any

import msgspec
from msgspec.structs import replace

from oarlock.errors import (
    Busy,
    OutcomeUnknown,
    RequestTimeout,
    SessionExpired,
    Stopped,
    UsageError,
    WrongVersion,
    with_code,
)
from oarlock.library.builds import rules
from oarlock.library.builds.tracker import describe
from oarlock.library.changes import StateChange
from oarlock.library.connections import why_still_starting
from oarlock.library.deployment.peer_link import PeerLink
from oarlock.library.deployment.roster import Roster
from oarlock.library.deployment.tunnel import Tunnels
from oarlock.library.exactly_once import Attempts
from oarlock.library.remote.interface import interface_checksum
from oarlock.library.remote.messages import NextChange, Query, Request, Wait, WaitForLeader, decode_change
from oarlock.library.remote.protocol.seen import Seen
from oarlock.library.remote.schema_guard import SchemaGuard
from oarlock.library.serving.replies import Continuation, Reply, Ticket
from oarlock.library.serving.routing import Attempt, Detour, Route, is_void
from oarlock.machine.adapter import MachineAdapter
from oarlock.machine.built_in.sessions import MANAGEMENT
from oarlock.machine.built_in.tenure import Tenure, runs_application
from oarlock.machine.execution.on_leader.forwarded import with_forwarder
from oarlock.machine.values.calls import Call, decode_call, encode_decoded
from oarlock.machine.values.usual_calls import with_stamp

_DRAIN_SECONDS = 1.0
"""How long commands wait for earlier ones on another route, which they would otherwise overtake."""
_RETRY_SECONDS = 0.02


class _Flight(msgspec.Struct):
    """The `Reply` to a command that this member has proposed, and that a switch may make void."""

    router: Router
    ticket: Ticket
    stamp: int
    repeat: Callable[[Ticket], None]

    def finish(self, result: Any, error: BaseException | None) -> None:
        ticket = self.ticket
        self.router.land(ticket)
        if error is None:
            ticket.reply.finish(result, None)
        elif is_void(error, ticket.call.name, self.stamp):
            self.repeat(replace(ticket))  # The original may be just about to leave its line.
        else:
            ticket.reply.finish(None, self.router.explained(error, ticket))

    def finish_with(self, continuation: Continuation) -> None:
        self.router.land(self.ticket)
        self.ticket.reply.finish_with(continuation)

    def is_abandoned(self) -> bool:
        return self.ticket.reply.is_abandoned()


class _LinkUse(msgspec.Struct):
    """Counts a caller of the link. Unlike `contextmanager`, this lets a frozen exception pass."""

    link: PeerLink

    def __enter__(self) -> PeerLink:
        self.link.callers += 1
        return self.link

    def __exit__(self, *_: object) -> None:
        self.link.callers -= 1


class Router:
    """Routes the calls of one member's local callers, workers and remote clients. Implements `Routing`.

    Args:
        obstacle: Returns why a call may have timed out.
        awaits_first_build: Returns whether a new cluster has yet to log its build, for which commands wait.
        wake: Called when a command that had to wait may have a route.
    """

    def __init__(
        self,
        roster: Roster,
        machine: MachineAdapter,
        tunnels: Tunnels,
        obstacle: Callable[[], str],
        awaits_first_build: Callable[[], bool],
        wake: Callable[[], None],
    ) -> None:
        self._roster, self._runtime, self._machine, self._tunnels = roster, roster.runtime, machine, tunnels
        self.obstacle, self._awaits_first_build = obstacle, awaits_first_build
        self._clock = asyncio.get_running_loop().time
        checksum, describe_class = interface_checksum(machine.commands), machine.commands.describe
        self._seen = Seen(SchemaGuard(checksum, describe_class, machine.code_version, is_member=True))
        self._link: PeerLink | None = None
        self._wake = wake
        self._route: Route = 0
        self.direct: int | None = None
        self._settled_in: Tenure | None = None
        """The tenure for which `is_local` has been true, and no upgrade is pending."""
        self.in_flight = self._pending = self._pending_bytes = 0
        self._drain_began = math.inf
        """When a command first had to wait for those on `_route`."""
        self._reads: dict[asyncio.Timeout, bool] = {}
        """What interrupts each pending read, and whether that read is local."""
        self._was_local = self._is_closed = False

    @property
    def index(self) -> int:
        return max(self._machine.applied_index, self._seen.index)

    @property
    def is_in_force(self) -> bool:
        return self._roster.is_in_force

    @property
    def is_local(self) -> bool:
        machine = self._machine
        if machine.applied_index < self._seen.view.index:
            return self._runtime.is_faulty
        if self._settled_in is machine.extensions.tenure and self._runtime.halted is None:
            return True  # Every read asks, so this is a shortcut.
        return (self._roster.is_in_force and not self._awaits_first_upgrades()) or self._runtime.is_faulty

    def _awaits_first_upgrades(self) -> bool:
        """Whether a new cluster has yet to migrate its initial state."""
        machine = self._machine
        if machine.extensions.tenure.number or not self._awaits_first_build():
            return False
        return bool(machine.upgrades_up_to(machine.code_version))

    def check_migrated(self) -> None:
        if self._roster.tracker.is_unmigrated:
            raise with_code(Busy("this member stands by until its upgrades have run"), "other_build")

    def update(self) -> None:
        """Follow a `Roster.update`."""
        self._wake()
        self._update_shortcuts()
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

    def _update_shortcuts(self) -> None:
        machine, tenure = self._machine, self._machine.extensions.tenure
        is_serving = self._roster.is_in_force and not (self._is_closed or self._awaits_first_build())
        self._settled_in = tenure if is_serving and machine.version >= machine.code_version else None
        self.direct = None
        may_overtake = self.in_flight and self._route != tenure.stamp
        if rules.may_propose(tenure, is_serving=is_serving) and not may_overtake:
            self.direct = self._route = tenure.stamp

    def close(self) -> None:
        """Fail the calls that wait or are forwarded with `Stopped`. Idempotent."""
        self._is_closed, self.direct = True, None
        self._wake()
        if self._link is not None:
            self._link.abort()

    def _check_open(self) -> None:
        if self._is_closed:
            raise Stopped("the replica is stopping")

    def _using_link(self) -> _LinkUse:
        self._check_open()
        link = self._link = self._link or PeerLink(self._roster, self._tunnels, self._seen, self.obstacle)
        self._seen.view.note(self._machine.applied_index)
        return _LinkUse(link)

    # ---- Commands

    def route_of(self, ticket: Ticket) -> Route:
        tenure = self._machine.extensions.tenure
        is_stamped = ticket.is_stamped = runs_application(ticket.call.name)
        is_settled = self._settled_in is tenure and self._runtime.halted is None
        if is_stamped and is_settled and self.direct is not None:
            return self.direct  # Every command of a client asks, so this is a shortcut.
        is_serving = self._roster.is_in_force
        is_barred = is_stamped and not rules.may_propose(tenure, is_serving=is_serving)
        stamp = tenure.stamp if is_stamped else 0
        if not ticket.forwards:
            if is_barred:
                raise with_code(Busy("this member executes no commands now"), "other_build")
            return stamp
        self._check_open()
        if self._runtime.is_faulty:
            return 0  # A halted member refuses the command.
        if (is_serving and is_barred) or (not tenure.number and self._awaits_first_build()):
            return Detour.WAIT
        route = stamp if is_serving else Detour.FORWARD
        if is_stamped and route != self._route and self.in_flight:  # It would overtake those commands.
            self._drain_began = min(self._drain_began, self._clock())
            return Detour.WAIT if self._clock() <= self._drain_began + _DRAIN_SECONDS else route
        return route

    def depart(
        self, ticket: Ticket, call: Call, entry: bytes, stamp: int, repeat: Callable[[Ticket], None]
    ) -> tuple[Call, bytes, Reply]:
        if call.tenure != stamp:
            call = replace(call, tenure=stamp)
            entry = with_stamp(entry, stamp) or encode_decoded(call)
        if not ticket.forwards:  # The member that has forwarded it repeats it.
            if ticket.is_stamped and self._machine.logs_statements:
                entry = with_forwarder(call, ticket.forwarder)
            return call, entry, ticket.reply
        self._take_off(ticket, stamp)
        return call, entry, _Flight(self, ticket, stamp, repeat)

    def _take_off(self, ticket: Ticket, route: Route) -> None:
        if ticket.is_stamped:
            if route != self._route:
                self.direct = None
            self._route, self._drain_began, self.in_flight = route, math.inf, self.in_flight + 1

    def land(self, ticket: Ticket) -> None:
        """Note that a command can no longer be overtaken."""
        self.in_flight -= ticket.is_stamped
        if not self.in_flight:
            self._wake()

    def explained(self, error: BaseException, ticket: Ticket) -> BaseException:
        if isinstance(error, RequestTimeout) and (why := self.obstacle()):
            return RequestTimeout(ticket.timeout, error.outcome_unknown, why)
        return error

    def forward(self, ticket: Ticket) -> None:
        self._runtime.check_pending(self._pending, self._pending_bytes)

        def on_done(task: asyncio.Task[Any]) -> None:
            self._pending, self._pending_bytes = self._pending - 1, self._pending_bytes - len(ticket.data)
            self.land(ticket)
            if not task.cancelled():
                task.exception()  # The caller may be gone.

        self._pending, self._pending_bytes = self._pending + 1, self._pending_bytes + len(ticket.data)
        self._take_off(ticket, Detour.FORWARD)
        forwarding = asyncio.create_task(self._forward(ticket))
        forwarding.add_done_callback(on_done)
        ticket.reply.finish_with(lambda: forwarding)

    async def _forward(self, ticket: Ticket) -> Any:
        call, data, deadline, decode = ticket.call, ticket.data, ticket.deadline, ticket.decode or bytes
        attempts = Attempts(ticket.timeout, deadline)
        try:
            with self._using_link() as link:
                if not call.session and call.name not in MANAGEMENT:
                    return decode(await link.submit(data, ticket.timeout, deadline))
                while call.name in MANAGEMENT:
                    with suppress(OutcomeUnknown):  # A repetition does no harm: an unused session expires.
                        return decode(await link.send(data, max(deadline - self._clock(), 0.0)))
                # The member repeats it, because a retry by its client would arrive behind later commands.
                return decode(await attempts.run(partial(link.send, data), link))
        except SessionExpired as error:
            if attempts.maybe_applied:  # Otherwise, its client would run it again in a new session.
                raise OutcomeUnknown(f"the response is lost, and {error}") from None
            raise
        except RequestTimeout as error:
            raise self.explained(error, ticket) from None

    async def wait_for_first_build(self, deadline: float) -> None:
        began = self._clock()
        while not (self._is_closed or self._runtime.is_faulty) and self._awaits_first_build():
            if self._clock() >= deadline:
                raise RequestTimeout(round(deadline - began, 2), False, why_still_starting(self._runtime))
            await asyncio.sleep(_RETRY_SECONDS)
        self._check_open()

    # ---- Reads

    @property
    def is_probably_local(self) -> bool:
        return self._was_local and self._link is None

    async def read[T](self, here: Attempt[T], elsewhere: Attempt[T], timeout: float, spent: float = 0.0) -> T:
        left = timeout - spent
        deadline = self._clock() + left
        if self._awaits_first_upgrades():
            await self.wait_for_first_build(deadline)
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
        raise RequestTimeout(timeout, False, self.obstacle())

    async def _ask(self, request: Callable[[float], Request], timeout: float) -> bytes:
        with self._using_link() as link:
            return await link.ask(request, timeout, repeat=True)

    async def _ask_about(self, call: bytes, request: Callable[[float], Request], timeout: float) -> bytes:
        try:
            return await self._ask(request, timeout)
        except UsageError as error:
            if (
                error.code not in ("unknown_query", "argument_mismatch")
                or (name := decode_call(call).name) not in self._machine.commands.queries
            ):
                raise
            why = f"has no query {name}" if error.code == "unknown_query" else f"refuses this call: {error}"
            raise WrongVersion(
                f"{describe(self._roster.tracker.latest.build)} is in force, and {why}"
            ) from None

    async def forward_query(
        self, call: bytes, max_staleness: float, timeout: float, may_block: bool = False
    ) -> bytes:
        return await self._ask_about(
            call, lambda left: Query(call, max_staleness, left, self.index, may_block), timeout
        )

    async def forward_wait(self, call: bytes, known: bytes, rationed: bool, timeout: float) -> bytes | None:
        result = await self._ask_about(
            call, lambda left: Wait(call, known, rationed, self.index, left), timeout
        )
        return result or None

    async def forward_barrier(self, timeout: float) -> None:
        await self._ask(WaitForLeader, timeout)

    async def forward_next_change(self, after: int, timeout: float) -> StateChange | None:
        change = await self._ask(partial(NextChange, after), timeout)
        return decode_change(change) if change else None
