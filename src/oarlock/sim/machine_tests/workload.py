"""The simulated clients of a user's state machine, with or without client sessions.

The clients call the machine's commands and queries. Every replica is a `ReplicaUnderTest`, which is compared
with the others after every command. At the end, all commands are replayed with snapshots and restores at
random points, and must give the same results.
"""

import asyncio
from collections.abc import Callable, Iterable, Iterator, Sequence
from contextlib import closing, contextmanager
from functools import partial
from pathlib import Path
from typing import Any

import msgspec

from oarlock.errors import CommandFailed, IncompatibleCode, OarlockError, UsageError, WrongVersion
from oarlock.library.versions.logged_calls import executed_in
from oarlock.library.versions.peer_table import PeerTable
from oarlock.machine import Capture, Command, Machine, StateMachine
from oarlock.machine.adapter import MachineAdapter
from oarlock.machine.backends.entries import Fault, Subject
from oarlock.machine.built_in.sessions import encode_open
from oarlock.machine.byte_commands import encode_bytes
from oarlock.machine.declare import kind_of
from oarlock.machine.direct_calls import Transactional
from oarlock.machine.values.calls import encode_call, encode_in_session, spec_of
from oarlock.machine.versions import SWITCH, NewerVersion
from oarlock.runtime.runtime import Runtime
from oarlock.sim.checks.history import HistoryVerdict, Recorder
from oarlock.sim.engine.cluster import Cluster
from oarlock.sim.engine.loop import ProcessLoop
from oarlock.sim.engine.member import SimMember
from oarlock.sim.machine_tests.call_order import Request, Response, check_order
from oarlock.sim.machine_tests.canonical_form import outcome, show
from oarlock.sim.machine_tests.databases import compare_classes, schema_entries
from oarlock.sim.machine_tests.execution_history import ExecutionHistory, Finding, describe, name_of
from oarlock.sim.machine_tests.operations import Method, Operations, apply
from oarlock.sim.machine_tests.replay import restoring
from oarlock.sim.machine_tests.replica_under_test import Check, ReplicaUnderTest, modules_of
from oarlock.sim.machine_tests.timers import StormTimers
from oarlock.sim.machine_tests.upgrades import Upgrade
from oarlock.sim.workloads.workload import Client, MemberResponse, RequestFailed, failed

_SESSION_MS = 24 * 60 * 60 * 1000
"""A session timeout so long that no session expires: `storm` tests exactly-once execution, not expiry."""
_PAUSE = 0.05
_NOT_ADMITTED = "NotAdmitted"
"""The error kind for a call that is unsupported by the member's code or by the cluster's active version."""


class Submit(msgspec.Struct, frozen=True):
    data: bytes
    tag: int
    """A tag that identifies this call in the record of executed commands."""


class Query(msgspec.Struct, frozen=True):
    query: str
    arguments: tuple[Any, ...]


class MachineWorkload:
    """The clients and replicas that test a user's state machine in one simulation.

    Implements `oarlock.sim.workloads.workload.Workload`.

    Args:
        make: returns a new instance of the user's state machine.
        operations: draws the commands and queries that the clients call.
        sessions: whether clients use sessions. With a session, a client retries a command until it gets a
            response, and the command executes only once. Without a session, a client sends each command once
            and may not learn the outcome.
        check: the user's own check, called with the machine after every command on every member.
        atomic: whether a command that raises must leave the state unchanged.
        old: returns an instance of the class that the cluster starts with, before it is upgraded to `make`.

    Attributes:
        ledger: all commands that the replicas have executed, with their results.
        found: the first problem found with the machine or with a call's arguments, or None.
        unrepeatable: the commands of a database for which the old and the new class could not be compared.
    """

    def __init__(
        self,
        make: Callable[[], StateMachine],
        operations: Operations,
        *,
        sessions: bool = True,
        check: Check | None = None,
        seed: int = 0,
        atomic: bool = False,
        old: Callable[[], StateMachine] | None = None,
    ) -> None:
        self.upgrade = None if old is None else Upgrade(old, make)
        self._overlap = None if self.upgrade is None else self.upgrade.overlap
        self._atomic = atomic
        self._example = make()
        MachineAdapter(self._example).close()
        machine = type(self._example)
        self.ledger = ExecutionHistory(machine.__name__)
        self.found: Finding | UsageError | None = None
        self.unrepeatable: set[str] = set()
        self._schema = schema_entries(old or make) if isinstance(self._example, Transactional) else []
        self._class = machine
        self._make = make
        self._modules = modules_of(machine)
        self._operations = operations
        self._sessions = sessions
        self._check = check
        self._seed = seed
        self._started = 0
        self._replicas: dict[str, _Replica] = {}
        """For each member, the replica in its most recent process."""
        self._timers = StormTimers(self._report)
        self._tag = 0
        self._commands: list[Request] = []
        self._queries: list[Request] = []

    def make_machine(self, directory: Path) -> Machine:
        loop = asyncio.get_running_loop()
        if not isinstance(loop, ProcessLoop):
            raise UsageError("a simulated member must run in a simulated process")
        self._started += 1
        self.ledger.started(loop.name)
        make = self._make if self.upgrade is None else self.upgrade.code_for(loop.name)
        self._replicas[loop.name] = replica = _Replica(
            make,
            upgrade=self.upgrade,
            overlap=self._overlap,
            atomic=self._atomic,
            schema=self._schema,
            replica=loop.name,
            number=self._started,
            modules=self._modules,
            clock=lambda: loop.world.now,
            ledger=self.ledger,
            check=self._check if make is self._make else None,
            report=self._report,
        )
        return replica

    def member_started(self, member: SimMember) -> None:
        """Configure the member like a production `Replica`: negotiate upgrades, and snapshot at shutdown."""
        replica = self._replicas[member.name]
        if member.runtime is not None and (self.upgrade is not None or replica.adapter.code_version > 1):
            table = PeerTable(member.runtime)
            member.spawn(replica.make_rollout(table).run())
            member.spawn(table.run())
        if member.runtime is not None:
            self._timers.start(member, member.runtime, replica, has_tables=bool(self._schema))
        if member.runtime is not None and self.upgrade is not None:
            member.runtime.set_snapshot_at_close(replica.can_snapshot)
        if self.upgrade is not None and not replica.is_old:
            self.upgrade.ran_new.add(member.id)

    def _report(self, found: Finding | UsageError) -> None:
        """Fail the run; any simulated process that detects a problem may call this method."""
        if self.found is None:
            self.found = found
        loop = asyncio.get_running_loop()
        loop.call_exception_handler({"message": "the user's machine", "exception": found})

    # ---- Server side

    def serve(
        self, member: SimMember, runtime: Runtime, request: Any, answer: Callable[[MemberResponse], None]
    ) -> None:
        replica = self._replicas[member.name]
        is_initial = self.upgrade is None or replica.is_old
        if self._schema and is_initial and replica.adapter.version < replica.adapter.code_version:
            answer(MemberResponse(error="a new cluster runs its upgrades before its first call"))
        elif isinstance(request, Submit):
            tag = request.tag
            try:
                data = replica.adapter.commands.admit(request.data, replica.adapter.version)
            except (UsageError, WrongVersion) as error:
                answer(MemberResponse(error=str(error), kind=_NOT_ADMITTED))
                return
            runtime.propose(data, lambda result, error: answer(_answered(member, result, error, tag)), tag)
        elif replica.is_old:
            answer(MemberResponse(error="queries are those of the new class", kind=_NOT_ADMITTED))
        else:
            runtime.read_barrier(partial(self._read, member, request, answer))

    def _read(
        self,
        member: SimMember,
        request: Query,
        answer: Callable[[MemberResponse], None],
        error: BaseException | None,
    ) -> None:
        if error is not None:
            answer(MemberResponse(error=str(error)))
            return
        try:
            result = self._replicas[member.name].ask(getattr(self._class, request.query), request.arguments)
        except (Finding, UsageError) as found:
            self._report(found)
            return
        answer(_answered(member, result, None))

    # ---- Client side

    async def client(self, client: Client) -> None:
        if self.upgrade is not None:
            self.upgrade.begin(client.cluster)
        session = await self._open(client) if self._sessions else 0
        serial = 0
        while not client.stopping:
            await client.think()
            try:
                method, arguments = self._operations.draw(client.random)
                if kind_of(method) == "query":
                    await self._call(client, method, arguments, Query(method.__name__, arguments))
                    continue
                serial += 1
                if method is apply:
                    data = encode_bytes(self._example, *arguments)
                else:
                    args, kwargs = spec_of(method, self._example).split(arguments)
                    data = encode_call(method, args, kwargs, self._example)
                data = encode_in_session(data, session, serial, serial) if session else data
            except UsageError as error:
                self._report(error)
                return
            except Exception as error:
                self._report(UsageError(f"drawing an operation failed: {type(error).__name__}: {error}"))
                return
            await self._call(client, method, arguments, self._submit(data), again=self._sessions)
        self._timers.may_fire = False

    async def _open(self, client: Client) -> int:
        while True:
            try:
                response: Response = await client.ask(self._submit(encode_open(_SESSION_MS)))
                return int(response.value)
            except RequestFailed:
                await asyncio.sleep(_PAUSE)

    def _submit(self, data: bytes) -> Submit:
        self._tag += 1
        return Submit(data, self._tag)

    async def _call(
        self,
        client: Client,
        method: Method,
        arguments: tuple[Any, ...],
        request: Submit | Query,
        *,
        again: bool = False,
        target: str | None = None,
    ) -> None:
        """Send and record a request.

        If `again` is true, retry the request until it succeeds. Retries are safe in a client session.
        """
        text = f"{method.__name__}({', '.join(show(argument) for argument in arguments)})"
        unknown = False
        with client.calling(text, method.__name__, arguments, reads=isinstance(request, Query)) as call:
            while True:
                try:
                    response: Response = await client.ask(request, target=target)
                    break
                except RequestFailed as error:
                    unknown = unknown or error.unknown
                    if error.kind == _NOT_ADMITTED:
                        raise RequestFailed(str(error), unknown=unknown) from None
                    if not again:
                        raise
                    client.log("fail", f"{text}: {error}")
                await asyncio.sleep(_PAUSE)
            if response.unfit:
                self._report(UsageError(response.unfit))
                return
            client.returned(call, response.value, f"{text}: {show(response.value)}")
            asked = self._commands if isinstance(request, Submit) else self._queries
            asked.append(Request(method, arguments, call.called, client.now, response))

    async def final(self, client: Client) -> None:
        for member in client.cluster.participants():
            # The simulation times out if the version switch never happens.
            while member in client.cluster.participants() and self._replicas[member.name].awaits_switch:
                await client.think()
        await self._timers.finish()
        for member in client.cluster.participants():
            for query, draw in self._operations.queries:
                arguments = self._operations.arguments(query, draw, client.random)
                request = Query(query.__name__, arguments)
                await self._call(client, query, arguments, request, again=True, target=member.name)

    # ---- Verdict

    def judge(self, recorder: Recorder, cluster: Cluster) -> HistoryVerdict:
        options: dict[str, Any] = {"overlap": self._overlap, "schema": self._schema}

        def fresh(make: Callable[[], StateMachine]) -> ReplicaUnderTest:
            return ReplicaUnderTest(make, replica="the machine", number=0, modules=self._modules, **options)

        try:
            if self._schema and self.upgrade is not None:
                with closing(fresh(self.upgrade.old)) as old, closing(fresh(self._make)) as new:
                    self.unrepeatable = compare_classes(
                        old.adapter, new.adapter, self.ledger, self.upgrade.overlap
                    )
            restoring(self._make, self._modules, self.ledger, self._seed, **options)
            with closing(fresh(self._make)) as replica:
                check_order(replica, self.ledger, self._commands, self._queries)
        except Finding as found:
            self.found = found
            return HistoryVerdict(found.headline)
        return HistoryVerdict()


class _Replica(ReplicaUnderTest):
    """A replica under test that also reports the bugs that it detects to the `MachineWorkload`.

    If the replica only raised an exception, a bug in the user's state machine would look like a failure of
    the member.
    """

    def __init__(
        self,
        make: Callable[[], StateMachine],
        *,
        report: Callable[[Finding | UsageError], None],
        upgrade: Upgrade | None,
        **options: Any,
    ) -> None:
        self._report = report
        self._upgrade = upgrade
        self.is_old = upgrade is not None and make is upgrade.old
        with self._reporting():
            super().__init__(make, **options)

    @property
    def awaits_switch(self) -> bool:
        return self.is_old or self.adapter.version < self.adapter.code_version

    @contextmanager
    def _reporting(self) -> Iterator[None]:
        try:
            yield
        except Finding as found:
            self._report(found)
            raise

    def apply(self, commands: Sequence[Command], applied_index: int) -> list[Any]:
        with self._reporting():
            return super().apply(commands, applied_index)

    def _apply(self, command: Command) -> Any:
        switches = name_of(command.data) == SWITCH
        if switches and self._upgrade is not None:
            self._upgrade.check_switch(self._replica, command.index)
        try:
            result = super()._apply(command)
        except IncompatibleCode as error:
            if switches and self.is_old and self._upgrade is not None:
                self._upgrade.refused(self._replica)
                raise
            code = "old" if self.is_old else "new"
            raise Finding(
                f"{self._replica} halts at {describe(command.data)} with the {code} class",
                [str(error)],
                "Declare the change with `version`, and with `since`, `was` or `retired`.",
            ) from None
        if self.executor is None or not isinstance(result, UsageError | WrongVersion):
            return result
        self._check_failure(command)
        return CommandFailed(str(result))  # The leader's class has refused the call, which is its outcome.

    def _check_failure(self, command: Command) -> None:
        """Report the mistakes that a cluster with a database survives."""
        if (entry := executed_in(command.data)) is None or entry.failed is None:
            return
        if entry.subject is Subject.UPGRADES:
            raise Finding(f"the upgrades of {self.name} fail", [entry.failed.text])
        if entry.failed.fault is Fault.WRONG_RESULT:
            self._report(UsageError(entry.failed.text))

    def capture(self) -> Capture:
        with self._reporting():
            return super().capture()

    def prepare(self, chunks: Iterable[bytes]) -> Any:
        with self._reporting():
            try:
                return super().prepare(chunks)
            except Finding as found:
                cause = found.__cause__
                if not (self.is_old and self._upgrade is not None and isinstance(cause, NewerVersion)):
                    raise
                self._upgrade.refused(self._replica)
                raise cause from None

    def install(self, prepared: Any, applied_index: int) -> None:
        with self._reporting():
            super().install(prepared, applied_index)


def _answered(member: SimMember, result: Any, error: BaseException | None, tag: int = 0) -> MemberResponse:
    came = result if error is None else error
    if isinstance(came, UsageError):
        return MemberResponse(Response(None, member.name, tag, unfit=str(came)))
    if isinstance(came, OarlockError) and not isinstance(came, CommandFailed):
        return failed(came)
    return MemberResponse(Response(outcome(came), member.name, tag))
