"""`Frontend`: the parts of a member that serve local and remote callers."""

import asyncio
from collections.abc import AsyncIterator, Awaitable, Callable
from contextlib import asynccontextmanager, suppress
from functools import partial
from typing import Any, cast

from oarlock.errors import Busy, RequestError, RequestTimeout, Stopped, UsageError, with_code
from oarlock.host.timeouts import wait_for
from oarlock.library.access import QueryCall
from oarlock.library.context.caller import AT_START, FORWARDED, CallerVariables, WatchContext, variables_in
from oarlock.library.exactly_once import retrying
from oarlock.library.remote.interface import interface_checksum
from oarlock.library.serving.admission import Admission
from oarlock.library.serving.call_meter import CallMeter, name_in
from oarlock.library.serving.disk_limit import DiskLimit
from oarlock.library.serving.proposer import Proposer
from oarlock.library.serving.reads import Reads
from oarlock.library.serving.replies import AwaitedReply, Ticket
from oarlock.library.serving.routing import Routing
from oarlock.library.serving.waits import Waits
from oarlock.library.versions.features import Features
from oarlock.library.versions.peer_code import PeerCode
from oarlock.library.versions.rollout import Rollout
from oarlock.machine.adapter import MachineAdapter
from oarlock.machine.values.calls import Call, decode_call, encode_query, prepare_query
from oarlock.runtime.runtime import Runtime
from oarlock.runtime.startup import Step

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
        variables: CallerVariables,
    ) -> None:
        self._peers = peers
        self.runtime = runtime
        self.machine = machine
        self.interface_checksum = interface_checksum(machine.commands)
        self.reads = Reads(runtime, machine, trusted)
        self.waits = Waits(self.reads, peers.leader_has_same_code)
        peers.on_edit = self.waits.mark_all
        self.proposer = Proposer(runtime, machine, self.waits)
        self.features = features
        self.disk_limit = DiskLimit(runtime, machine, runtime.disk_capacity)
        self.meter = CallMeter(runtime, self.reads.methods)
        self.admission = Admission(self.reads, self.proposer, self.disk_limit, rollout, peers, self.meter)
        self.submit = self.admission.submit
        self._loop = asyncio.get_running_loop()
        self._variables, self._has_variables = variables, bool(variables_in(self.waits.context))
        self._prepared = self.reads.prepared
        # A member that stands by cannot log the level, and forwards its commands, so it does not wait for it.
        runtime.startup.require(
            Step.FEATURE_LEVEL, lambda: self.is_prepared or (runtime.stands_by and features.logged)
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
                    self._hold(self.reads.holding)
                except RequestError as error:
                    may_pass = isinstance(error, RequestTimeout) or error.outcome_unknown
                    if not (may_pass or self.reads.holding or self.runtime.stands_by):
                        self.admission.reject(error)
                    await asyncio.sleep(_RETRY_SECONDS)
        finally:
            if not self.is_prepared:
                self.admission.reject(Stopped())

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
            why = self.features.too_old() or "the cluster is still starting"
            raise RequestTimeout(timeout, False, why) from None

    async def wait_for_level(self, timeout: float) -> None:
        """Wait for a feature level that is about to be logged, because a lower one may allow no snapshot."""
        if not (self.features.has_level or self.features.too_old() or self.runtime.halted):
            with suppress(TimeoutError):
                await wait_for(self.runtime.until(lambda: self.features.has_level), timeout)

    @asynccontextmanager
    async def holding(self) -> AsyncIterator[None]:
        """Finish the pending commands, and hold back further requests, so that a short halt fails none."""
        self.proposer.flush()
        self._hold(True)
        try:
            with suppress(TimeoutError, Stopped):
                await wait_for(self.runtime.until(lambda: not self.runtime.pending), _DRAIN_SECONDS)
            yield
        finally:
            self._hold(False)

    def _hold(self, holds: bool) -> None:
        self.reads.holding, self.admission.is_open = holds, self.is_prepared and not holds
        self.admission.wake()

    async def query(
        self, question: QueryCall, timeout: float, max_staleness: float, run: Callable[[], Any] | None = None
    ) -> Any:
        """Run a query for a caller in this process, which may pass the result of `prepare_query`."""
        run = run or prepare_query(question.machine, question.method, question.args, question.kwargs)
        name, began = question.method.__name__, self.meter.clock()
        reads, router, now = self.reads, self.reads.router, self._loop.time()
        is_answered, spent = False, 0.0
        try:
            # A query ends by itself once this member stands by, so the usual one can spare the cost of
            # `Routing.read`. `_query_here` is inlined for the same reason.
            if router is None or router.is_probably_local:
                try:
                    await reads.barrier(timeout, max_staleness)
                    result = await reads.read_current(run, timeout, max_staleness, now + timeout, name)
                    is_answered = router is None or router.is_local
                except Exception as error:
                    if router is None or (router.is_local and not _is_for_other_build(error)):
                        raise
                spent = 0.0 if is_answered else self._loop.time() - now
            if router is not None and not is_answered:
                here = partial(self._query_here, name, run, max_staleness)
                elsewhere = partial(self._forward_query, router, question, max_staleness)
                result = await router.read(here, elsewhere, timeout, spent)
        except BaseException as error:
            self.meter.record(question.prefix + name, began, error)
            raise
        self.meter.record(question.prefix + name, began)
        return result

    async def _query_here(
        self, name: str, run: Callable[[], Any], max_staleness: float, timeout: float
    ) -> Any:
        deadline = self._loop.time() + timeout
        await self.reads.barrier(timeout, max_staleness)
        return await self.reads.read_current(run, timeout, max_staleness, deadline, name)

    async def _forward_query(
        self, router: Routing, question: QueryCall, max_staleness: float, timeout: float
    ) -> Any:
        call = encode_query(
            question.machine, question.method, question.args, question.kwargs, prefix=question.prefix
        )
        _check_forwarding(router, partial(self._variables.check, question.machine, question.method))
        decode = self.reads.methods.decoder(decode_call(call).name)
        return decode(await router.forward_query(call, max_staleness, timeout))

    def check_remote(self, call: bytes) -> None:
        """Refuse a query from another process that would read a variable of whoever has started the member.

        That may have been a request. But a program may also rely on the value, so it cannot be left out.
        """
        if self._has_variables and (found := self.reads.methods.query_named(name_in(call))):
            self._variables.check(*found, AT_START, self.waits.context)

    def wait(
        self,
        call: bytes,
        known: bytes,
        rationed: bool,
        timeout: float,
        writable: asyncio.Event | None = None,
        caller: WatchContext | None = None,
    ) -> Awaitable[bytes | None]:
        """Wait until the result of an encoded query changes: see `Waits.wait`."""
        context, variables = (None, None) if caller is None else caller.own(self.waits.context)
        if (router := self.reads.router) is None:
            waiting = self.waits.wait(call, known, rationed, timeout, writable, variables)
        else:
            here = partial(self.waits.wait, call, known, rationed, writable=writable, variables=variables)
            waiting = router.read(
                here, partial(self._forward_wait, router, call, known, rationed, caller), timeout
            )
        return waiting if context is None else self._loop.create_task(waiting, context=context)

    def _forward_wait(
        self,
        router: Routing,
        call: bytes,
        known: bytes,
        rationed: bool,
        caller: WatchContext | None,
        timeout: float,
    ) -> Awaitable[bytes | None]:
        if caller is not None:
            _check_forwarding(router, caller.check)
        return router.forward_wait(call, known, rationed, timeout)

    async def send(self, call: Call, data: bytes, timeout: float, patience: float = 0.0) -> bytes:
        """Validate and replicate a command, given decoded and encoded, and return the encoded result."""
        reply = AwaitedReply()
        ticket = Ticket(call, data, max(timeout, patience), reply, attempt=timeout, is_retry=retrying.get())
        return cast(bytes, await self.admission.call(ticket, reply))


def _is_for_other_build(error: Exception) -> bool:
    return isinstance(error, Busy) and error.code == "other_build"


def _check_forwarding(router: Routing, check: Callable[[str], None]) -> None:
    """Refuse to forward a query that would lose a context variable, or have it wait for this member."""
    try:
        check(FORWARDED)
    except UsageError:
        if not router.is_in_force:
            raise
        raise with_code(Busy("this member is catching up with its build"), "other_build") from None
