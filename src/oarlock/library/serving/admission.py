"""`Admission`: the one way into the log, for the commands of local, shared and remote callers.

A command is proposed at once, without a task, unless something stands in its way. It then waits in its
caller's *line*, and the caller's later commands wait behind it. The lines take turns.

Under overload, the obstacle is a full window (`oarlock.runtime.apply_pace`). The excess thus waits here,
where it can still be refused, and where renewals can pass it.
"""

import asyncio
from bisect import bisect_left, insort
from collections.abc import Awaitable, Callable
from contextlib import suppress
from functools import partial
from itertools import chain, count
from operator import attrgetter
from types import MethodType
from typing import Any

from oarlock.errors import RequestTimeout, Stopped, UsageError, WrongVersion
from oarlock.host.timeouts import wait_for
from oarlock.library.access import Decode
from oarlock.library.builds.tracker import describe
from oarlock.library.connections import disk_problem, why_still_starting
from oarlock.library.exactly_once import timeout_of
from oarlock.library.serving.call_meter import IN_BULK, CallMeter
from oarlock.library.serving.disk_limit import DiskLimit
from oarlock.library.serving.overload import Overload, refusal, renewals_in
from oarlock.library.serving.proposer import Proposer
from oarlock.library.serving.reads import Reads
from oarlock.library.serving.replies import AwaitedReply, Reply, Ticket
from oarlock.library.serving.routing import Detour
from oarlock.library.serving.unticketed import Unticketed
from oarlock.library.versions.peer_code import PeerCode
from oarlock.library.versions.rollout import Rollout
from oarlock.machine.built_in.sessions import encode_keep_alive
from oarlock.machine.encoding.reader import ENCODED_TAG
from oarlock.machine.values.calls import Call, decode_call, encode_decoded
from oarlock.machine.values.usual_calls import with_stamp
from oarlock.machine.versions import BUILT_IN
from oarlock.runtime.proposals import TAG_BYTES, OnDone, settle

_SWITCH_SECONDS = 2.0
"""How long a command that needs a newer state machine version waits for the cluster to upgrade."""
_POLL_SECONDS = 0.02
"""How soon the lines notice the end of an obstacle that does not wake them."""
_SWEEP_SECONDS = 0.5
"""A waiting command only gets a timer this long before its deadline. Most leave their line earlier."""
_CLOSED = "this member is not ready for commands"
_STARTING = "the cluster is still starting"
_FULL = "earlier commands are still pending"
_number = attrgetter("number")
_BUILT_IN = BUILT_IN.encode()


class Admission:
    """Decides when and where the commands of one member's callers are proposed.

    Attributes:
        is_open: Whether commands may be proposed on this member.
        waiting: The number of commands in all lines.
    """

    def __init__(
        self,
        reads: Reads,
        proposer: Proposer,
        disk: DiskLimit,
        rollout: Rollout,
        peers: PeerCode,
        meter: CallMeter,
    ) -> None:
        self._reads, self._runtime, self._machine = reads, reads.runtime, reads.machine
        self._proposer, self._disk, self._meter = proposer, disk, meter
        self._rollout, self._peers = rollout, peers
        self._loop = asyncio.get_running_loop()
        self.is_open = self._is_awake = False
        self.waiting = self._waiting_bytes = 0
        self._lines: dict[object, list[Ticket]] = {}
        self._numbers = count()
        self._poll: asyncio.TimerHandle | None = None
        self._sweep: asyncio.TimerHandle | None = None
        commands = reads.machine.commands
        self._overload, self._renewals = Overload(reads.runtime), renewals_in(commands)
        self._renewing: set[int] = set()
        """The sessions for which this member has proposed a keepalive."""
        self._awaited_in_vain: object = None
        """What the members had announced when a command last waited for an upgrade that did not come."""
        self._bound_repeat = self._repeat
        """Each pending command keeps this. One object for each would set off the garbage collector."""
        self._refused = commands.refused
        self._versioned = commands.declared.version > 1 or bool(commands.declared.retired)
        self._takes_records = any(each.spec.takes_records for each in commands.by_name.values())
        self._may_refuse = self._versioned or self._takes_records or commands.original_parts is not None

    def submit(self, data: bytes, decode: Decode, timeout: float) -> Awaitable[Any]:
        """Replicate a command that this process has encoded, and return its result."""
        router = self._reads.router
        stamp = 0 if router is None else router.direct
        # The commands of the built-in locks are for every build, and have no stamp.
        entry = with_stamp(data, stamp) if stamp and not data.startswith(_BUILT_IN, 2) else data
        if (
            entry
            and stamp is not None
            and self.is_open
            and self._peers.uniform
            and not (self._lines or self._refused)
            and self._runtime.has_room()
            and not (self._may_refuse and self._needs_check(data))
        ):
            # Such a command does not wait and rarely comes back, and a ticket would be much of its cost.
            future: asyncio.Future[Any] = asyncio.Future(loop=self._loop)
            on_done: OnDone
            if router is None:
                on_done = MethodType(settle, future)
            else:
                router.in_flight += 1
                number, now = next(self._numbers), self._loop.time()
                on_done = Unticketed(
                    future, router, self._bound_repeat, stamp, data, decode, timeout, number, now
                ).finish
            self._proposer.start_local(entry, on_done, timeout, IN_BULK)
            if future.done():  # It was refused, and belongs to no group.
                self._meter.record(decode_call(data).name, self._meter.clock(), future.exception())
            return future
        return self.call(
            Ticket(decode_call(data), data, timeout, reply := AwaitedReply(), is_checked=True, decode=decode),
            reply,
        )

    def _repeat(self, ticket: Ticket, reply: AwaitedReply) -> asyncio.Task[Any]:
        self._line_up(ticket)
        return self._loop.create_task(self.call(ticket, reply, is_in_line=True))

    async def call(self, ticket: Ticket, reply: AwaitedReply, *, is_in_line: bool = False) -> Any:
        """Do the same as `enter` for a caller in this process, and return the result that `reply` gets."""
        began = self._meter.clock()
        try:
            if not is_in_line:
                self.enter(ticket)
            result = await reply.outcome()
        except BaseException as error:
            self._meter.record(ticket.call.name, began, error)
            if type(error) is RequestTimeout and error.seconds < ticket.timeout <= ticket.attempt:
                # The step that has timed out only had the rest of the caller's time.
                is_slow, why = error.code == "slow_link", error._why
                raise timeout_of(ticket.timeout, error.outcome_unknown, in_transit=is_slow, why=why) from None
            raise
        self._meter.record(ticket.call.name, began)
        return result

    def check_size(self, data: bytes) -> None:
        """Raise `UsageError` for a command that is too large for the log. Decoding it can take seconds."""
        if len(data) > (limit := self._runtime.limits.batch_bytes_max - TAG_BYTES):
            raise UsageError(f"the command has {len(data)} bytes; the limit is {limit}")

    def enter(self, ticket: Ticket, catch_up: Callable[[], Awaitable[None]] | None = None) -> None:
        """Propose a command, forward it, or put it in line. Raises if it is refused at once."""
        self.check_size(ticket.data)
        retries = self._proposer.retries
        if ticket.is_retry:
            retries.note_retry(ticket.call)
        if (ticket.call.session, ticket.call.serial) not in retries.overdue:
            return self._enter(ticket, catch_up)
        with retries.racing(ticket):
            self._enter(ticket, catch_up)

    def _enter(self, ticket: Ticket, catch_up: Callable[[], Awaitable[None]] | None) -> None:
        ticket.number, ticket.deadline = next(self._numbers), self._loop.time() + ticket.timeout
        # A lease must not expire behind its holder's other commands, and a retry may only fetch its outcome.
        call = ticket.call
        if call.name in self._renewals or (
            self._lines and self._machine.has_outcome(call.session, call.serial)
        ):
            ticket.caller, ticket.is_urgent = (ticket.caller, call.name), True
        if catch_up is not None:
            ticket.obstacle, ticket.prerequisite = "the member is behind", catch_up
        elif ticket.caller not in self._lines:
            if self._try(ticket, ticket.timeout):
                return
        elif self.is_open and self._needs_probe(ticket):
            self._check(ticket)  # The probes of a line run side by side.
        self._keep_alive(call.session)
        self._runtime.check_pending(self.waiting, self._waiting_bytes)
        self._line_up(ticket)

    def _keep_alive(self, session: int) -> None:
        """Renew the session of a command that is not logged now. Its client takes it for a keepalive."""
        if self.is_open and session not in self._renewing and self._machine.is_session_aging(session):
            self._renewing.add(session)
            self._runtime.propose(encode_keep_alive(session), lambda *_: self._renewing.discard(session))

    def _try(self, ticket: Ticket, timeout: float) -> bool:
        """Send a command on its way, or note its obstacle and return False. Raises if it is refused."""
        router = self._reads.router
        route = 0 if router is None else router.route_of(ticket)
        if router is not None and route is Detour.FORWARD:
            router.forward(ticket)
            return True
        if isinstance(route, Detour):
            ticket.obstacle = _STARTING
            return False
        ticket.obstacle = self._obstacle(ticket)
        if ticket.obstacle or (checked := self._check(ticket)) is None:
            return False
        call, entry = checked
        reply: Reply = ticket.reply
        if router is not None:
            call, entry, reply = router.depart(ticket, call, entry, route, self._line_up)
        if ticket.decode is None:
            self._proposer.start(call, entry, min(timeout, ticket.attempt), reply)
        else:
            self._proposer.start_local(entry, reply.finish, timeout, only_in=ticket.only_in)
        return True

    def _obstacle(self, ticket: Ticket) -> str:
        if not (self._peers.known or self._machine.extensions.tenure.has_one_code):
            return _STARTING
        if not self.is_open:
            return _CLOSED
        return "" if self._overload.has_room() or ticket.is_urgent else _FULL

    # ---- Checks

    def _needs_check(self, data: bytes) -> bool:
        """Whether this member's class may refuse a command that this process has encoded."""
        parts = self._machine.commands.original_parts
        return (
            self._versioned
            or (self._takes_records and data.find(ENCODED_TAG) >= 0)  # `in` takes twice as long.
            or (parts is not None and bool(parts.replaced()))
        )

    def _needs_probe(self, ticket: Ticket) -> bool:
        is_unsure = ticket.call.name in self._peers.unsure and not ticket.is_probed
        return is_unsure and not self._machine.extensions.tenure.has_one_code

    def _check(self, ticket: Ticket) -> tuple[Call, bytes] | None:
        """Return a command's log entry, decoded and encoded, or give the ticket a prerequisite."""
        machine, call, entry = self._machine, ticket.call, ticket.data
        tenure = machine.extensions.tenure
        # The first attempt of a retry may be in the log, and its caller must not be told otherwise.
        if call.name in self._refused and not (
            ticket.is_retry or machine.has_outcome(call.session, call.serial)
        ):
            raise UsageError(self._refused[call.name])
        try:
            if ticket.decode is None or self._needs_check(entry):
                entry = machine.commands.admit_decoded(call, entry, machine.version, ticket.is_checked)
        except WrongVersion as error:
            if not error.needed:
                raise
            ticket.prerequisite = partial(self._await_upgrade, error.with_traceback(None), ticket.timeout)
            return None
        except UsageError as error:
            if ticket.forwards:
                raise
            raise WrongVersion(
                f"this call was not executed, because {describe(tenure.build)} is in force: {error}"
            ) from None
        if ticket.decode is None:
            self._disk.check(call, len(ticket.data))
        call = call if entry is ticket.data else decode_call(entry)
        if not (self._peers.uniform or tenure.has_one_code):  # Classes that stand by do not limit the calls.
            if (for_all := self._peers.check(call)) is not call:
                call, entry = for_all, encode_decoded(for_all)
            if self._needs_probe(ticket):
                ticket.obstacle, ticket.is_probed = "the members with other code do not respond", True
                ticket.prerequisite = partial(self._probe, call, entry)
                return None
        return call, entry

    async def _probe(self, call: Call, entry: bytes) -> None:
        if call.name in self._peers.unsure:
            await self._peers.probe(call, entry)

    async def _await_upgrade(self, rejection: WrongVersion, timeout: float) -> None:
        """Wait for a version that is committed or imminent. Raises `WrongVersion`."""
        # The caller's other commands wait as well, so one wait has to serve for all that need the upgrade.
        situation = self._rollout.versions()
        patience = 0.0 if situation == self._awaited_in_vain else min(timeout / 2, _SWITCH_SECONDS)
        try:
            await self._await_version(rejection, timeout, patience)
        except WrongVersion:
            self._awaited_in_vain = situation
            raise

    async def _await_version(self, rejection: WrongVersion, timeout: float, patience: float) -> None:
        rollout, needed = self._rollout, rejection.needed
        await self._runtime.barrier(timeout)

        def decided() -> bool:
            older = any(0 < version < needed for version in rollout.versions().values())
            return self._machine.version >= needed or older or rollout.manual

        with suppress(TimeoutError):
            await wait_for(self._runtime.until(decided), patience)
        if self._machine.version < needed:
            obstacle = rollout.obstacle(needed) or "the switch is in progress"
            raise WrongVersion(f"{rejection}: {obstacle}", needed)

    # ---- Lines

    def waiting_calls(self) -> list[tuple[float, float]]:
        """Return for how long each command in line has waited, with its timeout."""
        now, tickets = self._loop.time(), chain.from_iterable(self._lines.values())
        return [(now - (each.deadline - each.timeout), each.timeout) for each in tickets]

    def _line_up(self, ticket: Ticket) -> None:
        """Put a command in line. One that a switch has made void gets its former place."""
        if not self._lines:
            self._overload.begin()
        insort(self._lines.setdefault(ticket.caller, []), ticket, key=_number)
        self.waiting += 1
        self._waiting_bytes += len(ticket.data)
        self._sweep = self._sweep or self._loop.call_later(_SWEEP_SECONDS, self._start_timers)
        if ticket.deadline <= self._loop.time() + _SWEEP_SECONDS:
            ticket.timer = self._loop.call_at(ticket.deadline, self._expire, ticket)
        self._start_prerequisite(ticket)
        self.wake()

    def _start_timers(self) -> None:
        """Give a timer to each command whose deadline comes before the next sweep."""
        now = self._loop.time()
        self._sweep = self._loop.call_at(until := now + _SWEEP_SECONDS, self._start_timers)
        tickets = chain.from_iterable(self._lines.values())
        for ticket in [each for each in tickets if each.deadline <= until and each.timer is None]:
            if ticket.deadline <= now:  # The loop was blocked, and the lines could move before a new timer.
                self._expire(ticket)
            else:
                ticket.timer = self._loop.call_at(ticket.deadline, self._expire, ticket)

    def _leave(self, ticket: Ticket, error: BaseException | None = None) -> None:
        line = self._lines.pop(ticket.caller)
        del line[bisect_left(line, ticket.number, key=_number)]
        if line:
            self._lines[ticket.caller] = line  # It has had its turn.
            line[0].obstacle = line[0].obstacle or ticket.obstacle
        elif not self._lines and self._sweep is not None:
            self._sweep.cancel()
            self._sweep = None
        self.waiting -= 1
        self._waiting_bytes -= len(ticket.data)
        for each in (ticket.timer, ticket.task):
            if each is not None:
                each.cancel()
        ticket.timer = ticket.task = None
        if error is not None:
            ticket.reply.finish(None, error)

    def _expire(self, ticket: Ticket) -> None:
        router, obstacle = self._reads.router, self._lines[ticket.caller][0].obstacle
        # A window also fills while there is no quorum, which is no overload.
        is_overloaded = obstacle == _FULL and self._runtime.pace.idle_seconds < ticket.timeout / 2
        if obstacle == _STARTING:
            obstacle = why_still_starting(self._runtime)
        why = (router and router.obstacle()) or ("" if obstacle in (_CLOSED, _FULL) else obstacle)
        why = why or disk_problem(self._runtime) or self._rollout.explain_wait()
        self._leave(ticket, refusal() if is_overloaded else RequestTimeout(ticket.timeout, False, why))

    def _start_prerequisite(self, ticket: Ticket) -> None:
        async def run(prerequisite: Callable[[], Awaitable[None]]) -> None:
            try:
                await prerequisite()
            except Exception as error:
                self._leave(ticket, error)
            ticket.task = None
            self.wake()

        if ticket.prerequisite is not None:
            ticket.task, ticket.prerequisite = self._loop.create_task(run(ticket.prerequisite)), None

    def after_slice(self, lag_seconds: float) -> None:
        self._overload.report_lag(lag_seconds)
        self.wake()

    def wake(self) -> None:
        """Try the waiting commands again, outside the callbacks of the runtime."""
        if self._lines and not self._is_awake:
            self._is_awake = True
            self._loop.call_soon(self._advance)

    def _advance(self) -> None:
        self._is_awake = False
        callers = [*self._lines]
        while callers:
            callers = [each for each in callers if self._advance_line(each)]
        if self._poll is not None:
            self._poll.cancel()
        self._poll = self._loop.call_later(_POLL_SECONDS, self.wake) if self._lines else None

    def _advance_line(self, caller: object) -> bool:
        """Try the first command of a line, and return whether another has taken its place."""
        ticket = self._lines[caller][0]
        try:
            if not self._runtime.is_running:
                raise Stopped("the replica is stopping")
            if not (ticket.reply.is_abandoned() or self._try_again(ticket)):
                return False
        except Exception as error:  # A validator can raise anything.
            self._leave(ticket, error)
        else:
            self._leave(ticket)
        return caller in self._lines

    def _try_again(self, ticket: Ticket) -> bool:
        if ticket.task is not None:
            return False
        left = ticket.deadline - self._loop.time()
        if self._overload.has_room() and not ticket.is_urgent:
            self._overload.check(ticket.timeout, left)
        # Only commands with equal timeouts share a bundle.
        if not self._try(ticket, max(round(left, 2), 0.001)):
            self._start_prerequisite(ticket)
            return False
        self._overload.note_departure()
        return True

    def reject(self, error: Exception) -> None:
        """Fail the commands that are held back because this member may not propose any yet."""
        for line in [each.copy() for each in self._lines.values() if each[0].obstacle == _CLOSED]:
            for ticket in line:
                self._leave(ticket, error)
