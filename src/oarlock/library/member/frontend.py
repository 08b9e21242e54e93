"""`Frontend`: validates and replicates the commands of local and remote callers."""

from __future__ import annotations

import asyncio
from collections import deque
from collections.abc import AsyncIterator, Awaitable, Callable
from contextlib import asynccontextmanager, suppress
from functools import partial
from types import MethodType
from typing import Any

from oarlock.errors import RequestError, RequestTimeout, Stopped, WrongVersion
from oarlock.host.timeouts import wait_for
from oarlock.library.access import Decode, QueryCall
from oarlock.library.consistency.peer_code import PeerCode
from oarlock.library.member.builds.router import Router
from oarlock.library.member.disk_limit import DiskLimit
from oarlock.library.member.features import Features
from oarlock.library.member.proposer import Proposer
from oarlock.library.member.reads import Reads
from oarlock.library.member.replies import Reply, outcome_of
from oarlock.library.member.waits import Waits
from oarlock.library.remote.interface import interface_checksum
from oarlock.machine import MachineAdapter, encode_query, prepare_query
from oarlock.machine.built_in.extensions import NotEnabled
from oarlock.machine.levels import Since
from oarlock.machine.values.calls import Call, decode_call
from oarlock.machine.values.reader import ENCODED_TAG
from oarlock.runtime.proposals import settle
from oarlock.runtime.rollout import Rollout
from oarlock.runtime.runtime import Runtime
from oarlock.runtime.startup import Step

_SWITCH_SECONDS = 2.0
"""How long a command that needs a newer state machine version waits for the cluster to upgrade."""
_RETRY_SECONDS = 0.1
_DRAIN_SECONDS = 2.0


class Frontend:
    """Executes the requests to one running member. `prepare` and `waits.run` have to run in the background.

    Args:
        trusted: Cleared while the state must not be read, because it is being verified.
    """

    def __init__(
        self,
        runtime: Runtime,
        machine: MachineAdapter,
        rollout: Rollout,
        trusted: asyncio.Event,
        features: Features,
        peers: PeerCode,
    ) -> None:
        self._peers = peers
        self.runtime = runtime
        self.machine = machine
        self.interface_checksum = interface_checksum(machine.commands)
        self.reads = Reads(runtime, machine, trusted)
        self.waits = Waits(self.reads)
        self.proposer = Proposer(runtime, machine, self.waits)
        self.features = features
        self.disk_limit = DiskLimit(runtime, machine, runtime.disk_capacity)
        self._rollout = rollout
        self._loop = asyncio.get_running_loop()
        self._prepared = asyncio.Event()
        runtime.startup.require(Step.FEATURE_LEVEL, self._prepared.is_set)
        self._probing: deque[asyncio.Event] = deque()
        """The commands that wait for a probe or behind one. The event of the first is set."""
        commands = machine.commands
        self._versioned = commands.declared.version > 1 or bool(commands.declared.retired)
        self._takes_records = any(each.spec.takes_records for each in commands.by_name.values())
        self._leveled = not commands.lowest_level or any(
            prefix.count(".") > 1 for prefix in commands.machines
        )

    @property
    def is_prepared(self) -> bool:
        """Whether `prepare` has finished."""
        return self._prepared.is_set()

    def is_watched(self) -> bool:
        """Whether a caller waits for a change of the state."""
        return bool(self.waits or self.reads.watchers)

    async def prepare(self) -> None:
        """Hold commands back until the cluster has its feature level, its epoch and its first version."""
        try:
            while not (self._prepared.is_set() or self.runtime.failed.done() or self.runtime.removed.done()):
                try:
                    await self.features.prepare()
                    self._prepared.set()
                    if not self.reads.holding:
                        self.proposer.open()
                except RequestError as error:
                    if not (isinstance(error, RequestTimeout) or error.outcome_unknown or self.reads.holding):
                        self.proposer.reject(error)
                    await asyncio.sleep(_RETRY_SECONDS)
        finally:
            self.proposer.reject(Stopped())

    async def wait_for_leader(self, timeout: float) -> None:
        """Wait until there is a leader, and commands are no longer held back."""
        if (router := self.reads.router) is None:
            return await self._wait_for_leader_here(timeout)
        deadline = self._loop.time() + timeout
        try:
            await router.read(self._wait_for_leader_here, router.forward_barrier, timeout)
        except RequestTimeout:
            if self.runtime.leader_id or not (why := self.reads.why_no_leader()):
                raise
            raise RequestTimeout(timeout, False, why) from None
        await router.wait_for_first_build(deadline)

    async def _wait_for_leader_here(self, timeout: float) -> None:
        deadline = self._loop.time() + timeout
        await self.reads.wait_for_leader(timeout)
        try:
            async with asyncio.timeout_at(deadline):
                await self._prepared.wait()
                await self._peers.wait(timeout)
        except TimeoutError:
            raise RequestTimeout(timeout, False, "the cluster is still starting") from None

    @asynccontextmanager
    async def holding(self) -> AsyncIterator[None]:
        """Finish the pending commands, and hold back further requests, so that a short halt fails none."""
        self.proposer.flush()
        self.proposer.is_open, self.reads.holding = False, True
        try:
            with suppress(TimeoutError, Stopped):
                await wait_for(self.runtime.until(lambda: not self.runtime.pending), _DRAIN_SECONDS)
            yield
        finally:
            self.reads.holding = False
            if self._prepared.is_set():
                self.proposer.open()

    def query(
        self, question: QueryCall, timeout: float, max_staleness: float, run: Callable[[], Any] | None = None
    ) -> Awaitable[Any]:
        """Run a query for a caller in this process, which may pass the result of `prepare_query`."""
        run = run or prepare_query(question.machine, question.method, question.args, question.kwargs)
        if (router := self.reads.router) is None:
            return self._query_here(run, max_staleness, timeout)
        elsewhere = partial(self._forward_query, router, question, max_staleness)
        return router.read(partial(self._query_here, run, max_staleness), elsewhere, timeout)

    async def _query_here(self, run: Callable[[], Any], max_staleness: float, timeout: float) -> Any:
        await self.reads.barrier(timeout, max_staleness)
        return await self.reads.read_current(run, timeout, max_staleness)

    async def _forward_query(
        self, router: Router, question: QueryCall, max_staleness: float, timeout: float
    ) -> Any:
        call = encode_query(
            question.machine, question.method, question.args, question.kwargs, prefix=question.prefix
        )
        decode = self.reads.methods.decoder(decode_call(call).name)
        return decode(await router.forward_query(call, max_staleness, timeout))

    def wait(
        self, call: bytes, known: bytes, rationed: bool, timeout: float, writable: asyncio.Event | None = None
    ) -> Awaitable[bytes | None]:
        """Wait until the result of an encoded query changes: see `Waits.wait`."""
        if (router := self.reads.router) is None:
            return self.waits.wait(call, known, rationed, timeout, writable)
        here = partial(self.waits.wait, call, known, rationed, writable=writable)
        return router.read(here, partial(router.forward_wait, call, known, rationed), timeout)

    def submit(self, data: bytes, decode: Decode, timeout: float, is_routed: bool = False) -> Awaitable[Any]:
        """Replicate a command that this process has encoded, and return its result."""
        if self.reads.router is not None and not is_routed:
            return self._route(self.reads.router, data, decode, timeout)
        machine, proposer = self.machine, self.proposer
        may_need_level = self._leveled and machine.extensions.level < Since.NESTED_PARTS  # compat-level: 1
        if self._versioned or may_need_level or (self._takes_records and ENCODED_TAG in data):
            try:
                data = machine.commands.admit(data, machine.version)
            except WrongVersion:
                return self._submit_later(data, decode, timeout)
        elif (parts := machine.commands.original_parts) is not None and parts.replaced():
            parts.check(decode_call(data).name)
        peers = self._peers
        if self._probing or not (peers.uniform or self._has_build):
            if not peers.known or peers.unsure or self._probing:
                return self._submit_later(data, decode, timeout)
            peers.check(decode_call(data))
        if self.waits.workers:
            self.waits.anticipate(decode_call(data))
        # `Runtime.submit` would add a coroutine and a `partial`: four objects for the garbage collector.
        future: asyncio.Future[Any] = asyncio.Future(loop=self._loop)
        if proposer.batch or not proposer.is_open:  # A deferred `put` precedes the `get` of its worker.
            proposer.propose(data, MethodType(settle, future), True, timeout)
        else:
            self.runtime.propose(data, MethodType(settle, future), True, timeout)
        return future

    def _route(self, router: Router, data: bytes, decode: Decode, timeout: float) -> Awaitable[Any]:
        def here(call: Call, stamped: bytes, left: float) -> Awaitable[Any]:
            return self.submit(stamped, decode, left, is_routed=True)

        return router.command(decode_call(data), len(data), timeout, here, decode)

    @property
    def _has_build(self) -> bool:
        """Whether a build is in force, so that the classes of the other members do not limit the calls."""
        return bool(self.machine.extensions.tenure.build)

    async def _submit_later(self, data: bytes, decode: Decode, timeout: float) -> Any:
        return decode(await outcome_of(self.start_here, decode_call(data), data, timeout))

    async def send(self, call: Call, data: bytes, timeout: float) -> bytes:
        """Validate and replicate a command, given decoded and encoded, and return the encoded result."""
        return await outcome_of(self.start, call, data, timeout)

    def start(self, call: Call, data: bytes, timeout: float, reply: Reply) -> None:
        """Do the same as `send` without a task, unless the command has to wait. Raises if it is refused."""
        if (router := self.reads.router) is None:
            return self.start_here(call, data, timeout, reply)
        here = partial(outcome_of, self.start_here)
        reply.finish_with(partial(router.command, call, len(data), timeout, here, bytes))

    def start_here(self, call: Call, data: bytes, timeout: float, reply: Reply) -> None:
        """Like `start`, for a command that is not to be forwarded."""
        if (self._peers.uniform or self._has_build) and not self._probing:
            try:
                admitted, entry = self._admit(call, data)
            except WrongVersion:
                pass  # The cluster may be about to switch.
            else:
                return self.proposer.start(admitted, entry, timeout, reply)
        reply.finish_with(partial(self._send_when_admitted, call, data, timeout))

    def _admit(self, call: Call, data: bytes) -> tuple[Call, bytes]:
        """Check a command against this member's class, and return its log entry, decoded and encoded."""
        entry = self.machine.commands.admit_decoded(call, data, self.machine.cluster_version.number)
        self.disk_limit.check(call, len(data))
        if not call.shape and call.defaults == {}:
            self._note_older_caller(call)
        return call if entry is data else decode_call(entry), entry

    async def _send_when_admitted(self, call: Call, data: bytes, timeout: float) -> bytes:
        """Wait for what a command needs: the other members' classes, a feature level, or a version."""
        deadline = self._loop.time() + timeout
        peers = self._peers
        if not peers.known:
            await peers.wait(timeout)
            timeout = max(deadline - self._loop.time(), 0.001)
        while True:
            try:
                call, entry = self._admit(call, data)
            except NotEnabled as rejection:
                if not self._prepared.is_set():
                    await self.wait_for_leader(timeout)
                else:
                    await self.features.enable_for(rejection, timeout)
            except WrongVersion as rejection:
                if not rejection.needed:
                    raise
                await self._await_version(rejection, timeout)
            else:
                if (self._probing or not peers.uniform) and not self._has_build:
                    peers.check(call)
                    if call.name in peers.unsure or self._probing:
                        await self._probe_in_turn(peers, call, entry, timeout)
                        timeout = max(deadline - self._loop.time(), 0.001)
                return await outcome_of(self.proposer.start, call, entry, timeout)
            timeout = max(deadline - self._loop.time(), 0.001)

    async def _probe_in_turn(self, peers: PeerCode, call: Call, entry: bytes, timeout: float) -> None:
        """Probe a command if it needs that, and let it overtake none that has arrived before it."""
        self._probing.append(turn := asyncio.Event())
        self._probing[0].set()
        try:
            async with asyncio.timeout(timeout):
                if call.name in peers.unsure:
                    await peers.probe(call, entry)
                await turn.wait()
        except TimeoutError as error:
            raise RequestTimeout(timeout, False, "the members with other code do not respond") from error
        finally:
            self._probing.remove(turn)
            if self._probing:
                self._probing[0].set()

    def _note_older_caller(self, call: Call) -> None:  # compat-client: 0.2
        """Warn if a client of 0.2, which does not notice the fields that it drops, could erase one."""
        surprises, key = self.machine.backend.surprises, f"{call.name} by 0.2"
        found = None if key in surprises else self.machine.commands.by_name.get(call.name)
        if found is not None and (field := found.spec.omitted_field(call.arguments)):
            surprises[key] = (
                f"a client with Oarlock 0.2 calls {call.name} without the field {field}. If it writes back a "
                "value that it has read, it erases that field: update the client"
            )

    async def _await_version(self, rejection: WrongVersion, timeout: float) -> None:
        """Wait for a version upgrade that is committed or imminent. Raises `WrongVersion`."""
        rollout, needed = self._rollout, rejection.needed
        await (self.runtime.barrier(timeout) if self._prepared.is_set() else self.wait_for_leader(timeout))

        def decided() -> bool:
            older = any(0 < version < needed for version in rollout.versions().values())
            return self.machine.version >= needed or older or rollout.manual

        with suppress(TimeoutError):
            await wait_for(self.runtime.until(decided), min(timeout, _SWITCH_SECONDS))
        if self.machine.version < needed:
            obstacle = rollout.obstacle(needed) or "the switch is in progress"
            raise WrongVersion(f"{rejection}: {obstacle}", needed)
