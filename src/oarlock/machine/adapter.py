"""`MachineAdapter`: holds a state, with its sessions, version and locks, and is the `Machine` for it."""

from collections.abc import Callable, Iterable, Sequence
from contextvars import copy_context
from functools import cached_property
from typing import Any, cast

import msgspec

from oarlock.errors import Busy, with_code
from oarlock.machine.backends.base import Backend, Upgrades
from oarlock.machine.backends.bytes import BytesBackend
from oarlock.machine.backends.objects import ObjectBackend
from oarlock.machine.built_in.extensions import ENABLE
from oarlock.machine.built_in.sessions import Sessions
from oarlock.machine.byte_commands import is_machine
from oarlock.machine.captures import Captures
from oarlock.machine.clock import QueryClock, query_clock
from oarlock.machine.commands import BoundCommand, CommandTable
from oarlock.machine.context import FixedContext
from oarlock.machine.declare import StateMachine
from oarlock.machine.direct_calls import (
    Transactional,
    allow_direct_calls,
    check_no_database_inside,
    refuse_direct_calls,
)
from oarlock.machine.dispatcher import Dispatcher
from oarlock.machine.encoding.unordered_checksum import checksum
from oarlock.machine.evolution.nodes import ClassSchema
from oarlock.machine.execution.causes import Causes
from oarlock.machine.execution.databases_of_0_7 import DatabaseOnEveryMember
from oarlock.machine.execution.failures import skip_advice
from oarlock.machine.execution.on_every_member import OnEveryMember
from oarlock.machine.execution.on_leader.applying import OnLeader
from oarlock.machine.execution.on_leader.executor import Executor
from oarlock.machine.execution.ports import Execution
from oarlock.machine.fingerprints import Fingerprints
from oarlock.machine.levels import Since
from oarlock.machine.loans import Loans, current_loans
from oarlock.machine.observers import FailureObserver, Watcher
from oarlock.machine.parts import parts_by_path
from oarlock.machine.ports import Capture, Command, InThread, Machine
from oarlock.machine.recent_commands import CommandRecord, RecentCommands
from oarlock.machine.snapshots.census import Stepwise
from oarlock.machine.snapshots.format import DecodedSnapshot
from oarlock.machine.snapshots.state_sums import LIVE, Checkable, StateSums
from oarlock.machine.values.battery_aliases import check_battery_aliases
from oarlock.machine.values.calls import Call
from oarlock.machine.values.usual_calls import UsualCalls
from oarlock.machine.versions import (
    BUILT_IN,
    SWITCH,
    ClusterVersion,
    NewerVersion,
    current_version,
    with_version,
)
from oarlock.slots import Slotted

type _ApplyBatch = Callable[[Sequence[Command], list[Any]], None]

_NO_BATCH: tuple[Sequence[Command], Sequence[Any], int] = (), (), 0
"""A batch has its commands, the list that gets their results, and the number of earlier results in it."""


class MachineAdapter(metaclass=Slotted):
    """Executes the commands in the log on a `StateMachine` or a low-level `Machine`.

    The adapter stores nothing on disk: after a restart, `applied_index` is 0, and the state is rebuilt from a
    snapshot and the log.

    A command in a client session (`oarlock.machine.built_in.sessions`) is executed at most once. Every member
    caches the outcome (the encoded result, or the exception's message) and returns it for retries.

    If the `request` of a command is its decoded `Call`, the command is not decoded again, and its result is
    returned encoded, ready to be sent to a client.

    If the application's code cannot execute an entry, `apply` raises `IncompatibleCode` instead of skipping
    the entry. After `IncompatibleCode`, the state is undefined until a snapshot is installed.

    Other modules read the attributes, but only the adapter assigns them. The one exception is
    `OnEveryMember.apply`, which inlines `note_run`.

    Attributes:
        applied_index: The index of the last entry that the state includes.
        backend: Holds the state.
        machine: The `StateMachine` whose methods the log entries name.
        commands: The commands of `machine` and of its nested state machines.
        extensions: The built-in locks and the TTLs of keys.
        watchers: Those that have subscribed with `watch`.
        recent: The latest commands and their results, while this member has listeners.
        context: The context variables of commands and snapshots.
        sessions: The client sessions, and the cluster time.
        parts: The state machines that are attributes of `machine`.
        inside: Whether a method of the state machine is running. Only the state machine's own methods may
            call commands directly.
        last_run: The log index at which each command last ran.
        replaced_at: The index of the latest snapshot that replaced the state, or 0.
        added: The names of the parts and fields that this snapshot lacked, until all members agree on them.
        changed_at: The index of the latest change, by a command or by a snapshot.
        cluster_version: Holds `version`, and is what `oarlock.machine_version` reads.
        fingerprints: The checksums of the results of recent commands.
        executor: Runs the calls of a database on the leader; None for other states.
        loans: The mutable values that batteries have handed to the running command.

    Raises:
        UsageError: `machine` is not a state machine, or its parameters or state cannot be serialized.
    """

    applied_index = 0

    def __init__(self, machine: StateMachine | Machine | Backend) -> None:
        self.backend = backend = _backend_of(machine)
        self.machine = backend.declarations
        parts = parts_by_path(self.machine)
        self.parts: Sequence[Any] = list(parts.values())
        check_no_database_inside([self.machine, *self.parts])
        check_battery_aliases([self.machine, *self.parts])
        self.inside = False
        self.last_run: dict[str, int] = {}
        self.replaced_at = self.changed_at = 0
        self.added: frozenset[str] = frozenset()
        self.commands = CommandTable(self.machine, parts, type(backend.machine).__name__, self._end_sessions)
        self.extensions = self.commands.extensions
        self.watchers: tuple[Watcher, ...] = ()
        self._failures: FailureObserver | None = None
        self.recent: RecentCommands | None = None
        self.context = FixedContext(type(backend.machine))
        self._batch = _NO_BATCH
        self._declared = self.commands.declared
        self._usual_calls = _usual_calls_of(self.commands, backend)
        self.cluster_version = ClusterVersion()
        self.loans = Loans(lambda: self.extensions.level >= Since.LOANS)
        self.sessions = Sessions()
        self.fingerprints = Fingerprints()
        self.causes = Causes([backend.machine, *self.parts])
        # These two serve tools, which run any build. A member has its own, with its guards.
        self._captures = Captures(self, veto=lambda: str)
        self._dispatcher = Dispatcher(self, may_execute=lambda index: True)
        self.executor: Executor | None = None
        self._earlier: Execution
        self._latest: Execution
        if (log := backend.statement_log) is None:
            self._earlier = self._latest = OnEveryMember(self, self._usual_calls)
        else:
            self.executor, built_ins = Executor(self, log), OnEveryMember(self, self._usual_calls)
            self._latest = on_leader = OnLeader(self, log, self.executor, built_ins)
            self._earlier = DatabaseOnEveryMember(self, self._usual_calls, on_leader)

    @property
    def execution(self) -> Execution:
        """How the application's commands are run, as of `applied_index`."""
        return self._latest if self.extensions.level >= Since.STATEMENTS else self._earlier

    @property
    def logs_statements(self) -> bool:
        """Whether only the leader runs commands, as of `applied_index`."""
        return isinstance(self.execution, OnLeader)

    @property
    def running(self) -> Command | None:
        """The command that is being applied: the first of its batch without a result. For any thread."""
        commands, results, earlier = self._batch
        return commands[max(0, min(len(results) - earlier, len(commands) - 1))] if commands else None

    @property
    def is_unused(self) -> bool:
        """Whether no command of a program has run yet. After a snapshot has been loaded, one may have."""
        return not self.replaced_at and self.last_run.keys() <= {ENABLE, SWITCH}

    @property
    def version(self) -> int:
        """The state machine version that the cluster uses as of `applied_index`."""
        return self.cluster_version.number

    @property
    def code_version(self) -> int:
        """The version that the state machine's class declares."""
        return self._declared.version

    def apply(self, commands: Sequence[Command], applied_index: int) -> list[Any]:
        """Apply entries of any build. A library member has a `Dispatcher` and `Captures` with its guards."""
        return self._dispatcher.apply(commands, applied_index)

    def ask[T](self, query: Callable[[], T]) -> T:
        """Run a query in a copy of its caller's context, with the cluster's version and decimal context."""
        return copy_context().run(self._ask_in_copy, query)

    def _ask_in_copy[T](self, query: Callable[..., T], *arguments: Any) -> T:
        current_version.set(self.cluster_version)
        # compat-data: 0.3, in which commands have no fixed decimal context either
        if self.extensions.level >= Since.FIXED_CONTEXT:
            self.context.set_decimal()
        return query(*arguments)

    @property
    def time(self) -> float:
        """The cluster time of the last applied command, in seconds."""
        return self.sessions.now / 1000

    @property
    def session_count(self) -> int:
        return len(self.sessions)

    def has_session(self, id_: int) -> bool:
        return id_ in self.sessions

    def is_session_aging(self, id_: int) -> bool:
        return self.sessions.is_aging(id_)

    def has_outcome(self, session: int, serial: int) -> bool:
        """Whether a session's command has been applied, and its outcome is still cached."""
        return self.sessions.outcome(session, serial) is not None

    def cached_result(self, call: Call) -> bytes | None:
        """Return or raise what a logged retry of a command would; None if no outcome is cached for it."""
        return self._dispatcher.cached_result(call)

    def read[T](self, query: Callable[[], T], clock: QueryClock) -> T:
        """Run a query, treating all deadlines up to the time of `clock` as expired."""
        if self.cluster_version.number > self._declared.version:
            raise with_code(
                Busy("this member stands by: a later build has migrated the state"), "other_build"
            )
        context = copy_context()
        context.run(query_clock.set, clock)
        result: T = context.run(self._ask_in_copy, self.backend.read, query)
        return result

    def without_local(self, sums: StateSums) -> StateSums:
        """Remove the checksums of the attributes that queries have changed on this member."""
        kept = self.backend.without_local(sums)
        # A class without snapshots may have caches that it has not declared, and a member that differs could
        # not be repaired. The mark keeps these checksums from halting a member whose results are right.
        return kept | {LIVE: 1} if self.backend.is_derived and not self.snapshots_enabled else kept

    def record_commands(self) -> RecentCommands:
        """Keep the successful commands in `recent`, until `stop_recording`."""
        if self.recent is None:
            ran = (index for name, index in self.last_run.items() if not name.startswith(BUILT_IN))
            self.recent = RecentCommands(self.extensions.epoch.number + max([self.replaced_at, *ran]))
        return self.recent

    def stop_recording(self) -> None:
        """Undo `record_commands`, and free the memory."""
        self.recent = None

    def settle_additions(self) -> None:
        """Note that the names in `added` can no longer explain a difference between members."""
        self.added = frozenset()

    def close(self) -> None:
        self.backend.close()

    def guard(self) -> None:
        """Reject direct calls to the state machine's commands, which would bypass the log.

        A member calls this when it starts, so the caller's context becomes that of the commands.
        """
        self.context.adopt_current()
        refuse_direct_calls(self)

    def unguard(self) -> None:
        """Allow direct calls to the state machine's commands again."""
        allow_direct_calls(self)

    # ---- Observers

    def watch(self, watcher: Watcher) -> None:
        """Announce each change to a watcher. Idempotent. Commands are slower while there is one."""
        if watcher not in self.watchers:
            self.watchers += (watcher,)

    def unwatch(self, watcher: Watcher) -> None:
        self.watchers = tuple(each for each in self.watchers if each != watcher)

    def announce(self, name: str, arguments: Sequence[Any]) -> None:
        for watcher in self.watchers:
            watcher(name, arguments)

    def report_failures_to(self, observer: FailureObserver) -> None:
        """Report the exceptions of the application's methods from now on, and to no earlier observer."""
        self._failures = observer

    def report_failed_command(self, name: str, index: int, error: BaseException) -> None:
        if self._failures is not None:
            self._failures.note_failed_command(name, index, error)

    def report_undone_command(self, name: str, error: BaseException) -> None:
        if self._failures is not None:
            self._failures.note_undone_command(name, error)

    def report_failed_query(self, error: BaseException) -> None:
        if self._failures is not None:
            self._failures.note_failed_query(error)

    # ---- For the dispatcher, the executions and the captures

    def run_batch(self, apply: _ApplyBatch, commands: Sequence[Command], results: list[Any]) -> None:
        """Call a function that appends the result of each command, and so may run the state machine."""
        self.inside, self._batch = True, (commands, results, len(results))
        before, lending = current_version.set(self.cluster_version), current_loans.set(self.loans)
        try:
            apply(commands, results)
        except MemoryError as error:
            # A result that is too large to encode stops every member, and again after each restart.
            if (
                (running := self.running)
                and self.execution.replay_runs_code
                and not hasattr(error, "__notes__")
            ):
                error.add_note(
                    f"This member ran out of memory at the command at index {running.index}, or for its "
                    f"result. {skip_advice(running)}"
                )
            raise
        finally:
            self.inside, self._batch = False, _NO_BATCH
            current_loans.reset(lending)
            current_version.reset(before)

    def note_run(self, name: str, index: int) -> None:
        """Note that the entry at an index changes the state, as the command with this name."""
        self.last_run[name] = self.changed_at = index

    def reach(self, index: int) -> None:
        """Note that all entries up to an index have been applied. 0 leaves `applied_index` as it is."""
        self.applied_index = index or self.applied_index
        self.fingerprints.reach(index)

    def as_machine[T](self, method: Callable[[], T]) -> T:
        """Run the state machine's `snapshot` or `restore` method, with direct calls to commands allowed."""
        inside, self.inside = self.inside, True
        try:
            return cast("T", self.context.run(with_version, self.cluster_version, method))
        finally:
            self.inside = inside

    # ---- Snapshots

    @property
    def can_snapshot(self) -> bool:
        return self.backend.can_snapshot

    @property
    def can_restore(self) -> bool:
        return self.backend.can_restore

    @property
    def snapshots_enabled(self) -> bool:
        """Whether the feature level allows a snapshot. Lower levels derive fewer snapshots, or none."""
        return self.can_snapshot and self.extensions.level >= self.backend.snapshot_level

    def state(self) -> Any:
        """Return the result of a `StateMachine`'s `snapshot`."""
        return self.as_machine(cast(ObjectBackend, self.backend).methods.snapshot)

    @cached_property
    def schema(self) -> ClassSchema:
        state, names = self.backend.describe()
        return msgspec.structs.replace(self.commands.describe(), state=state, names=names)

    @cached_property
    def schema_checksum(self) -> int:
        return checksum(self.schema)

    @property
    def has_sums(self) -> bool:
        """Whether checksums of the state can be computed as a snapshot would restore it."""
        return self.backend.has_sums

    @property
    def has_skipped_validators(self) -> bool:
        """Whether a snapshot or a log entry had a value that its validators now reject."""
        backend, commands = self.backend, self.commands.by_name.values()
        in_state = (
            isinstance(backend, ObjectBackend)
            and self.can_snapshot
            and backend.methods.has_skipped_validators
        )
        return in_state or any(each.spec.has_skipped_validators for each in commands)

    @property
    def state_keys(self) -> list[str]:
        """The names under which the state's checksums are reported: see `StateSums`."""
        backend = self.backend
        return backend.methods.all_keys() if isinstance(backend, ObjectBackend) and self.can_snapshot else []

    def capture(self, *, whole: bool = False) -> Capture:
        """Capture the current state: see `StateWriter.capture`. Raises `CaptureFailed`."""
        return self._captures.snapshot(whole=whole)

    def capture_state(self) -> Checkable | None:
        """Capture the state for checksumming, or return None if unsupported. Raises `CaptureFailed`."""
        return self._captures.state()

    def capture_steps(self, *, whole: bool = False) -> Stepwise[Capture]:
        """Like `capture`, for a large `StateMachine`. No entry may be applied until the steps are done."""
        return self._captures.snapshot_steps(whole=whole)

    def capture_state_steps(self) -> Stepwise[Checkable | None]:
        """Like `capture_state`, in the way of `capture_steps`."""
        return self._captures.state_steps()

    def prepare(self, chunks: Iterable[bytes]) -> DecodedSnapshot:
        """Decode a snapshot. Raises `StorageError` if the snapshot does not match the machine's class."""
        return self.context.run(self.backend.prepare, chunks)

    def install(self, prepared: DecodedSnapshot, applied_index: int) -> None:
        """Replace the state. Raises `StorageError`, which is fatal, if `restore` fails."""
        self.cluster_version.number = prepared.version
        self.as_machine(lambda: self.backend.install(prepared, applied_index, used=bool(self.applied_index)))
        self._replace(prepared, applied_index)

    def _replace(self, prepared: DecodedSnapshot, applied_index: int) -> None:
        self.sessions, self.added = prepared.sessions, prepared.added
        self.context.reset(prepared.decimal)
        self.fingerprints.restart(applied_index)
        self.applied_index = self.replaced_at = self.changed_at = applied_index
        self.extensions.install(prepared.extensions)
        self._restart_recording("this member has loaded a snapshot")
        self.announce("", ())

    def _restart_recording(self, why: str) -> None:
        if self.recent is not None:
            self.recent.restart(self.extensions.epoch.number + self.replaced_at, why)

    def reset(self) -> None:
        """Reset to the initial state, for a member that restarts with an empty log."""
        self.cluster_version.number = 1
        self.as_machine(self.backend.reset)
        self._replace(DecodedSnapshot(Sessions(), None), 0)
        self.last_run.clear()

    # ---- Commands and upgrades

    def bind(self, call: Call) -> tuple[BoundCommand, list[Any]]:
        """Return the method of a call, and its arguments. Their validators can raise anything."""
        target = self.commands.by_name.get(call.name) or self.commands.find(call.name)
        arguments = target.spec.logged_arguments(call, self.extensions.level)
        if call.defaults is not None and call.shape != target.spec.shape:
            self.commands.check_fields(call, target.spec, self.cluster_version.number)
        return target, arguments

    def bind_encoded(self, call: Call, data: bytes) -> tuple[BoundCommand, Sequence[Any]]:
        """Like `bind`, but decode the arguments of a usual call in one step."""
        calls, level = self._usual_calls, self.extensions.level
        usual = (calls.stamped(call.tenure) if call.tenure else calls).decode(data, level)
        return self.bind(call) if usual is None else usual

    def record_of(self, index: int, call: bytes, result: bytes) -> CommandRecord:
        index, level = self.extensions.epoch.number + index, self.extensions.level
        return CommandRecord(index, call, result, self.sessions.now, self.version, level)

    async def rehearse_upgrades(self, in_thread: InThread) -> None:
        """Run the pending upgrades without an entry: see `Execution.rehearse`."""
        await self.execution.rehearse(in_thread)

    def check_version(self, wanted: int, index: int) -> None:
        """Raise `NewerVersion` if this code is too old for the switch at an index."""
        if wanted > self.code_version:
            raise NewerVersion(
                f"the cluster has switched to version {wanted} of {self.commands.label} at index {index}, "
                f"but this code has version {self.code_version}. Downgrades are not possible: run the newer "
                "code"
            )

    def upgrades_up_to(self, version: int) -> Upgrades:
        """Return the `upgrade` methods that a switch to a version would run."""
        due = [each for each in self.commands.upgrades if self.version < each[0] <= version]
        return sorted(due, key=lambda each: each[0])

    def _end_sessions(self) -> None:
        """End the sessions of an earlier epoch, whose cached outcomes are incomplete."""
        self.sessions.close_all()
        self.replaced_at = self.changed_at
        self._restart_recording("the cluster was restored or recovered")


def _backend_of(machine: Any) -> Backend:
    if isinstance(machine, Backend):
        return machine
    if isinstance(machine, Transactional):
        return cast(Backend, machine.__oarlock_backend__())
    return BytesBackend(machine) if is_machine(machine) else ObjectBackend(machine)


def _usual_calls_of(commands: CommandTable, backend: Backend) -> UsualCalls[BoundCommand]:
    """Return the calls that can be decoded in one step, and need nothing but a call of their method."""
    calls: UsualCalls[BoundCommand] = UsualCalls()
    if commands.declared.retired or commands.declared.skip or backend.stage:
        return calls
    for name, target in commands.by_name.items():
        if not (target.spec.converts_result or name == ENABLE):
            for form in target.spec.usual_forms():
                calls.add(name, form, target)
    return calls
