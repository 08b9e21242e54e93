"""`MachineAdapter`: dispatches log entries to a state backend, with sessions, clock, versions and locks."""

from __future__ import annotations

from collections.abc import Callable, Iterable, Sequence
from contextlib import closing, nullcontext
from functools import partial
from typing import Any, TypeVar, cast

import msgspec

from oarlock.caching import cached_property
from oarlock.errors import (
    DECODE_ERRORS,
    Busy,
    CommandFailed,
    DiskFailure,
    IncompatibleCode,
    OarlockError,
    RequestError,
    UsageError,
    WrongVersion,
    with_code,
)
from oarlock.machine._compat import state_at
from oarlock.machine.backends.base import Backend, Upgrades
from oarlock.machine.backends.bytes import BytesBackend
from oarlock.machine.backends.objects import ObjectBackend
from oarlock.machine.built_in.extensions import BUILT_IN, ENABLE, NotEnabled
from oarlock.machine.built_in.sessions import (
    CLOSE,
    FAILED,
    MANAGEMENT,
    OPEN,
    VALUE,
    WRONG_RESULT,
    Outcome,
    Sessions,
    checksum_of,
)
from oarlock.machine.built_in.tenure import BEGIN_TENURE, Tenure, decode_tenure, runs_application
from oarlock.machine.byte_commands import Returned, is_machine
from oarlock.machine.clock import CommandClock, QueryClock, query_clock
from oarlock.machine.commands import BoundCommand, CommandTable
from oarlock.machine.context import FixedContext
from oarlock.machine.declare import StateMachine
from oarlock.machine.direct_calls import (
    Transactional,
    allow_direct_calls,
    check_no_database_inside,
    refuse_direct_calls,
)
from oarlock.machine.encoding.unordered_checksum import checksum
from oarlock.machine.error_texts import command_failure
from oarlock.machine.evolution.nodes import ClassSchema
from oarlock.machine.executed.applying import apply_executed
from oarlock.machine.executed.causes import Causes
from oarlock.machine.executed.entries import EXECUTED_PREFIX, FRAGMENT_PREFIX, decode_fragment
from oarlock.machine.executed.executor import Executor
from oarlock.machine.fingerprints import Fingerprints
from oarlock.machine.levels import RELEASES, Since
from oarlock.machine.parts import parts_by_path
from oarlock.machine.ports import Capture, CaptureFailed, Command, InThread, Machine, TakesLong
from oarlock.machine.recent_commands import CommandRecord, RecentCommands
from oarlock.machine.snapshots.census import Stepwise
from oarlock.machine.snapshots.format import DecodedSnapshot
from oarlock.machine.snapshots.state_sums import LIVE, Checkable, StateSums
from oarlock.machine.tracebacks import drop_tracebacks
from oarlock.machine.values.calls import Call, MethodSignature, decode_call
from oarlock.machine.values.loans import Loans, current_loans
from oarlock.machine.values.usual_calls import UsualCalls
from oarlock.machine.versions import (
    SWITCH,
    ClusterVersion,
    NewerVersion,
    current_version,
    encode_switch,
    mark_of,
)

T = TypeVar("T")
_number = msgspec.msgpack.Decoder(int)
_UPGRADE_NAME = "_upgrade"
"""The attribute in which an `upgrade_failure` names the method."""


class Skipped(OarlockError):
    """The cause of `CommandFailed` for a log entry that the state machine class lists in `skip`."""


class MachineAdapter:
    """Executes the commands in the log on a `StateMachine` or a low-level `Machine`.

    The adapter stores nothing on disk: after a restart, `applied_index` is 0, and the state is rebuilt from a
    snapshot and the log.

    A command in a client session (`oarlock.machine.built_in.sessions`) is executed at most once. Every member
    caches the outcome (the encoded result, or the exception's message) and returns it for retries.

    If the `request` of a command is its decoded `Call`, the command is not decoded again, and its result is
    returned encoded, ready to be sent to a client.

    If the application's code cannot execute an entry, `apply` raises `IncompatibleCode` instead of skipping
    the entry. After `IncompatibleCode`, the state is undefined until a snapshot is installed.

    Attributes:
        applied_index: The index of the last entry that the state includes.
        backend: Holds the state.
        machine: The `StateMachine` whose methods the log entries name.
        commands: The commands of `machine` and of its nested state machines.
        extensions: The built-in locks and the TTLs of keys.
        on_change: A callback that receives the name and arguments of each executed command. When a snapshot
            is installed or the version is switched, the callback receives "" as the name.
        on_failure: A callback that receives the name, the index and the exception of each failed method,
            unless its changes were undone.
        on_tenure: A callback that receives the previous tenure and the index, whenever a tenure begins.
        may_execute: Returns whether this member's build may execute the command at an index.
        recent: The latest commands and their results, while this member has listeners.
        context: The context variables of commands and snapshots.
        running: The command that is being applied.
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
        converted_at: The index at which a cluster with earlier entries has begun to log statements, if this
            process has applied that entry; otherwise 0.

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
        self.inside = False
        self.last_run: dict[str, int] = {}
        self.replaced_at = self.changed_at = 0
        self.added: frozenset[str] = frozenset()
        self.commands = CommandTable(
            self.machine, parts, type(backend.machine).__name__, backend.lowest_level
        )
        self.extensions = self.commands.extensions
        self.extensions.on_epoch = self._end_sessions
        self.on_change: Callable[[str, Sequence[Any]], None] | None = None
        self.on_failure: Callable[[str, int, BaseException], None] | None = None
        self.on_tenure: Callable[[Tenure, int], None] = lambda before, index: None
        self.may_execute: Callable[[int], bool] = lambda index: True
        self.recent: RecentCommands | None = None
        self._clock = CommandClock(extensions=self.extensions)
        self.context = FixedContext(type(backend.machine))
        self.running: Command | None = None
        self._declared = declared = self.commands.declared
        self._excludes = bool(declared.retired or declared.skip)
        self._usual_calls: UsualCalls[BoundCommand] = UsualCalls()
        """The calls whose methods `_apply_all` may call directly."""
        for name, target in self.commands.by_name.items():
            if not (self._excludes or backend.stage or target.spec.converts_result or name == ENABLE):
                if backend.has_transactions and not name.startswith(BUILT_IN):
                    target = target._replace(method=partial(backend.transact, target.method))
                for form in target.spec.usual_forms():
                    self._usual_calls.add(name, form, target)
        self.cluster_version = ClusterVersion()
        self._loans = Loans(lambda: self.extensions.level >= Since.LOANS)
        self._is_rehearsing = False
        self._sessions = Sessions()
        self.fingerprints = Fingerprints()
        self.causes = Causes()
        self.executor = None if backend.statement_log is None else Executor(self, backend.statement_log)
        self.converted_at = 0

    @property
    def logs_statements(self) -> bool:
        """Whether only the leader runs commands, as of `applied_index`."""
        return self.executor is not None and self.extensions.level >= Since.STATEMENTS

    @property
    def sessions(self) -> Sessions:
        return self._sessions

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
        return self.backend.apply(self._dispatch, commands, applied_index)

    def _dispatch(self, commands: Sequence[Command], applied_index: int) -> list[Any]:
        results: list[Any] = []
        # compat-data: 0.3, whose entries have run in the event loop's context
        if self.extensions.level < Since.FIXED_CONTEXT:
            self._apply_batch(commands, results)
            commands = commands[len(results) :]
        if self.extensions.level >= Since.FIXED_CONTEXT:
            self.context.of_commands.run(self._apply_batch, commands, results)
        self.applied_index = applied_index or self.applied_index
        self.fingerprints.reach(applied_index)
        # The traceback of a failure leads to the frames that hold `results`, which would close a cycle. For
        # the same reason, the copy has no name here.
        try:
            return results.copy()
        finally:
            results.clear()

    def _apply_batch(self, commands: Sequence[Command], results: list[Any]) -> None:
        self.inside = True
        before, lending = current_version.set(self.cluster_version), current_loans.set(self._loans)
        try:
            with self._clock:
                self._clock.milliseconds = self._sessions.now
                self._apply_all(commands, results)
            self.extensions.cleanup.run()
        finally:
            self.inside = False
            self.running = None
            current_loans.reset(lending)
            current_version.reset(before)

    def ask(self, query: Callable[[], T]) -> T:
        """Run a query in its caller's context, where `machine_version` returns the cluster's version."""
        # compat-level: 2, at which commands have no fixed decimal context either
        if self.extensions.level < Since.FIXED_CONTEXT:
            return self._with_version(query)
        return cast("T", self.context.ask(self._with_version, query))

    def _with_version(self, function: Callable[[], T]) -> T:
        before = current_version.set(self.cluster_version)
        try:
            return function()
        finally:
            current_version.reset(before)

    @property
    def time(self) -> float:
        """The cluster time of the last applied command, in seconds."""
        return self._sessions.now / 1000

    @property
    def session_count(self) -> int:
        return len(self._sessions)

    def has_session(self, id_: int) -> bool:
        return id_ in self._sessions

    def is_session_aging(self, id_: int) -> bool:
        return self._sessions.is_aging(id_)

    def has_outcome(self, session: int, serial: int) -> bool:
        """Whether a session's command has been applied, and its outcome is still cached."""
        return self._sessions.outcome(session, serial) is not None

    def cached_result(self, call: Call) -> bytes | None:
        """Return or raise what a logged retry of a command would; None if no outcome is cached for it."""
        known = self._sessions.outcome(call.session, call.serial)
        if known is None or known.call not in (0, call.original or checksum_of(call)):
            return None
        if known.kind != VALUE:
            raise self.causes.error_for_retry(call, known)
        self._check_part(call)
        return known.exact or known.data

    def read(self, query: Callable[[], T], clock: QueryClock) -> T:
        """Run a query, treating all deadlines up to the time of `clock` as expired."""
        if self.cluster_version.number > self._declared.version:
            raise with_code(
                Busy("this member stands by: a later build has migrated the state"), "other_build"
            )
        before = query_clock.set(clock)
        try:
            return self.ask(lambda: self.backend.read(query))
        finally:
            query_clock.reset(before)

    def without_local(self, sums: StateSums) -> StateSums:
        """Remove the checksums of the attributes that queries have changed on this member."""
        kept = self.backend.without_local(sums)
        # A class without snapshots may have caches that it has not declared, and a member that differs could
        # not be repaired. The mark keeps these checksums from halting a member whose results are right.
        return kept | {LIVE: 1} if self.backend.is_derived and not self.snapshots_enabled else kept

    def _as_machine(self, method: Callable[[], T]) -> T:
        """Run the state machine's `snapshot` or `restore` method, with direct calls to commands allowed."""
        inside, self.inside = self.inside, True
        try:
            return cast("T", self.context.run(self._with_version, method))
        finally:
            self.inside = inside

    def record_commands(self) -> RecentCommands:
        """Keep the successful commands in `recent`, until that is set to None."""
        if self.recent is None:
            ran = (index for name, index in self.last_run.items() if not name.startswith(BUILT_IN))
            self.recent = RecentCommands(self.extensions.epoch.number + max([self.replaced_at, *ran]))
        return self.recent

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

    # ---- Snapshots

    @property
    def can_snapshot(self) -> bool:
        return self.backend.can_snapshot

    @property
    def can_restore(self) -> bool:
        return self.backend.can_restore

    @property
    def snapshots_enabled(self) -> bool:
        """Whether all members could read a snapshot. Earlier releases derive fewer snapshots, or none."""
        return self.can_snapshot and self.extensions.level >= self.backend.snapshot_level

    def state(self) -> Any:
        """Return the result of a `StateMachine`'s `snapshot`."""
        return self._as_machine(cast(ObjectBackend, self.backend).methods.snapshot)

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
        self._check_snapshots_enabled()
        decimal = self.context.changed_decimal()
        return self._as_machine(
            lambda: self.backend.capture(self._sessions, self.version, self.extensions, whole, decimal)
        )

    def _check_snapshots_enabled(self) -> None:
        if self.can_snapshot and not self.snapshots_enabled:
            level = self.backend.snapshot_level
            raise CaptureFailed(
                f"Oarlock {RELEASES[level - 1]} cannot read a snapshot of {self.commands.label}, which has "
                "no `restore`: once all members run this release, call `upgrade()` or run "
                "`oarlock replica upgrade`"
            ) from NotEnabled("derived snapshots", level)

    def capture_state(self) -> Checkable | None:
        """Capture the state for checksumming, or return None if unsupported. Raises `CaptureFailed`."""
        return self._as_machine(lambda: self.backend.capture_state(self.extensions.level))

    def capture_steps(self, *, whole: bool = False) -> Stepwise[Capture]:
        """Like `capture`, for a large `StateMachine`. No entry may be applied until the steps are done."""
        self._check_snapshots_enabled()
        backend, decimal = cast(ObjectBackend, self.backend), self.context.changed_decimal()
        return self._steps(
            backend.capture_steps(self._sessions, self.version, self.extensions, whole, decimal)
        )

    def capture_state_steps(self) -> Stepwise[Checkable | None]:
        """Like `capture_state`, in the way of `capture_steps`."""
        return self._steps(cast(ObjectBackend, self.backend).capture_state_steps(self.extensions.level))

    def _steps(self, steps: Stepwise[T]) -> Stepwise[T]:
        with closing(steps):
            while True:
                try:
                    self._as_machine(steps.__next__)
                except StopIteration as done:
                    return cast("T", done.value)
                yield

    def state_at(self, index: int) -> bytes | None:
        """Return the encoded state as of a log index, without the client sessions. Raises `CaptureFailed`.

        If the index has not been applied yet, return None, and save the state at that index for a later call.
        Also return None for a past index whose state was not saved.
        """
        return state_at(self, index)

    def prepare(self, chunks: Iterable[bytes]) -> DecodedSnapshot:
        """Decode a snapshot. Raises `StorageError` if the snapshot does not match the machine's class."""
        return self.context.run(self.backend.prepare, chunks)

    def install(self, prepared: DecodedSnapshot, applied_index: int) -> None:
        """Replace the state. Raises `StorageError`, which is fatal, if `restore` fails."""
        self.cluster_version.number = prepared.version
        self._as_machine(lambda: self.backend.install(prepared, applied_index, used=bool(self.applied_index)))
        self._replace(prepared, applied_index)

    def _replace(self, prepared: DecodedSnapshot, applied_index: int) -> None:
        self._sessions, self.added = prepared.sessions, prepared.added
        self.context.reset(prepared.decimal)
        self.fingerprints.restart(applied_index)
        self.applied_index = self.replaced_at = self.changed_at = applied_index
        self.extensions.install(prepared.extensions)
        self._restart_recording("this member has loaded a snapshot")
        if self.on_change is not None:
            self.on_change("", ())

    def _restart_recording(self, why: str) -> None:
        if self.recent is not None:
            self.recent.restart(self.extensions.epoch.number + self.replaced_at, why)

    def reset(self) -> None:
        """Reset to the initial state, for a member that restarts with an empty log."""
        self.cluster_version.number = 1
        self._as_machine(self.backend.reset)
        self._replace(DecodedSnapshot(Sessions(), None), 0)
        self.last_run.clear()

    # ---- Commands

    def _apply_all(self, commands: Sequence[Command], results: list[Any]) -> None:
        """Add the result of `_apply_one` for each command. For speed, the usual calls are inlined.

        The command that enables the fixed context is the last, because the next one has to run in it.
        """
        record, last_run, sessions = self.fingerprints.add, self.last_run, self._sessions
        loans, tenure, decode_usual = self._loans, self.extensions.tenure, self._usual_decoder(commands)
        parts = self.commands.original_parts
        for command in commands:
            self.running = command
            if command.time > sessions.now:
                self._advance(command)  # before decoding, because a model's validator may read the clock
            request, level = command.request, self.extensions.level
            usual = decode_usual(command.data, level) if decode_usual and type(request) is not Call else None
            if usual is None or (parts is not None and parts.replaced_part_of(usual[0].name)):
                results.append(self._apply_one(command))
                if self.extensions.tenure is not tenure or self.extensions.level != level:
                    decode_usual = None
                    self._note_level(level, command.index)
                if level < Since.FIXED_CONTEXT <= self.extensions.level:
                    self.backend.leave_level(level)
                    return
                continue
            (name, method, spec), arguments = usual
            last_run[name] = self.changed_at = index = command.index
            loans.direct = spec.is_built_in
            try:
                result = method(*arguments)
            except (Exception, SystemExit) as error:
                results.append(self._as_result(self._failure(error, name, command), command))
                continue
            finally:
                if loans.stored:
                    self._settle(name)
            record(index, name, result, spec.result_shape)
            if request is None or type(result) in spec.immutable_results:
                results.append(result)
                continue
            try:
                results.append(spec.results.copy(result))
            except UsageError as error:
                results.append(error)

    def _note_level(self, before: int, index: int) -> None:
        if 0 < before < Since.STATEMENTS and self.logs_statements:
            self.converted_at = index

    def _usual_decoder(
        self, commands: Sequence[Command]
    ) -> Callable[[bytes, int], tuple[BoundCommand, Sequence[Any]] | None] | None:
        """Return what recognizes the calls that may be inlined in this tenure, if any may."""
        if self.on_change is not None or self.recent is not None or not commands or self.logs_statements:
            return None
        if not (stamp := self.extensions.tenure.stamp):
            return self._usual_calls.decode
        return (
            partial(self._usual_calls.decode_stamped, stamp) if self.may_execute(commands[-1].index) else None
        )

    def _apply_one(self, command: Command) -> Any:
        """Apply a command and return its result, which may be an exception."""
        try:
            if (log := self.backend.statement_log) is not None:
                if command.data.startswith(EXECUTED_PREFIX):
                    return apply_executed(self, log, command)
                if command.data.startswith(FRAGMENT_PREFIX):
                    return log.add_fragment(*decode_fragment(command.data), command.term)
            return self._apply_call(command)
        except (RequestError, UsageError) as error:
            return self._as_result(error, command)

    def _apply_call(self, command: Command) -> Any:
        try:
            call = command.request if type(command.request) is Call else decode_call(command.data)
        except DECODE_ERRORS as error:
            raise self._incompatible(command, f"it is not an encoded command: {error}") from None
        if self.extensions.tenure.number and runs_application(call.name) and not self._is_rehearsing:
            self._check_tenure(call, command)
        if call.session or call.name in MANAGEMENT:
            result = self._apply_in_session(call, command)
            self._check_part(call)
            return result
        if call.name == SWITCH:
            return self._switch(call, command)
        if call.name == BEGIN_TENURE:
            return self._begin_tenure(command)
        spec, result = self._execute(call, command)
        self._check_part(call)
        if command.request is call:
            return spec.results.encode_for(call.shape, result)
        # Without a local caller, nobody can mutate the result, so skip the copy.
        return result if command.request is None else spec.results.copy(result)

    def _check_part(self, call: Call) -> None:  # compat-level: 3
        """Raise `UsageError` instead of acknowledging a command that has run on a replaced part.

        Only the caller is told. The state, the checksums and the session stay as on earlier releases.
        """
        parts = self.commands.original_parts
        if parts is not None and self.extensions.level < Since.CURRENT_PARTS:
            parts.check_applied(call.name)

    def _check_tenure(self, call: Call, command: Command) -> None:
        """Raise `Busy` if a command is void, or `IncompatibleCode` if it is for another build."""
        tenure = self.extensions.tenure
        if tenure.voids(call.tenure):
            raise with_code(Busy("the build in force has changed: nothing was done"), "other_build")
        # A member stands by before it gets here, so this is only a second line of defense.
        if not (self.may_execute(command.index) or self.logs_statements):
            raise IncompatibleCode(
                f"only the build {tenure.build!r} may execute the entry at index {command.index}: start this "
                "member with that build, and stop it cleanly"
            )

    def _check_runs_everywhere(self, call: Call) -> None:
        """Raise `Busy` for a call that a halted leader has logged, instead of running it."""
        if self.logs_statements and runs_application(call.name):
            raise with_code(Busy("the leader could not run this call: nothing was done"), "other_build")

    def _begin_tenure(self, command: Command) -> None:
        before, proposed = self.extensions.tenure, decode_tenure(command.data)
        if before.is_followed_by(proposed):
            self.extensions.tenure = proposed
            self.on_tenure(before, command.index)

    def _as_result(self, error: Exception, command: Command) -> Exception:
        """Return an exception as a result, with tracebacks only if a `StateMachine`'s caller can see them."""
        if command.request is None or type(command.request) is Call or self.backend.stage is not None:
            drop_tracebacks(error)
        return error

    def _advance(self, command: Command) -> None:
        """Set the clock to a command's timestamp, and delete the keys whose TTL has expired by then.

        `on_change` reports each deletion as a command named `expire`.
        """
        self._sessions.advance(command.time)
        self._clock.milliseconds = command.time
        for prefix, arguments in self.extensions.expire(command.time / 1000):
            self.last_run[f"{prefix}expire"] = self.changed_at = command.index
            if self.on_change is not None:
                self.on_change(f"{prefix}expire", arguments)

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
        usual = calls.decode_stamped(call.tenure, data, level) if call.tenure else calls.decode(data, level)
        # The method of a usual call would begin a transaction of its own.
        return self.bind(call) if usual is None else (self.commands.by_name[call.name], usual[1])

    def _execute(self, call: Call, command: Command) -> tuple[MethodSignature, Any]:
        """Call the method of a command. Raises `CommandFailed`, or `IncompatibleCode`."""
        index = command.index
        if self.executor is not None:
            self._check_runs_everywhere(call)
        if self._excludes:
            self._exclude(call, command)
        try:
            (name, method, spec), arguments = self.bind(call)
        except MemoryError:
            raise
        except Exception as error:  # model validators can raise anything
            raise self._incompatible(command, str(error)) from error
        if (stage := self.backend.stage) is not None and not name.startswith(BUILT_IN):
            stage(command, arguments)
        if self.backend.has_transactions and not name.startswith(BUILT_IN):
            method = partial(self.backend.transact, method)
        self.last_run[name] = self.changed_at = index
        self._loans.direct = spec.is_built_in
        parts = self.commands.original_parts
        try:
            # A member that has loaded a snapshot cannot know of the replacement, so none may refuse here.
            if parts is not None and self.extensions.level >= Since.CURRENT_PARTS:
                method = parts.current_method(name, method)
            result = method(*arguments)
        except (Exception, SystemExit) as error:
            raise self._failure(error, name, command)  # noqa: B904 (it has its cause)
        finally:
            if self._loans.stored:
                self._settle(name)
            if self.on_change is not None:
                self.on_change(name, arguments)
        shown = spec.results.comparable(result) if spec.converts_result else result
        self.fingerprints.add(index, name, shown, spec.result_shape)
        if self.recent is not None and not name.startswith(BUILT_IN):
            self.recent.add(self._record_of(command, spec, result))
        return spec, result

    def _record_of(self, command: Command, spec: MethodSignature, result: Any) -> CommandRecord:
        try:
            encoded = spec.results.encode_for(spec.shape, result)
        except UsageError:  # A listener must not change the outcome of a command.
            encoded = b""
        return self.record_of(command.index, bytes(command.data), encoded)

    def record_of(self, index: int, call: bytes, result: bytes) -> CommandRecord:
        index, level = self.extensions.epoch.number + index, self.extensions.level
        return CommandRecord(index, call, result, self._sessions.now, self.version, level)

    def _settle(self, name: str) -> None:
        originals = [each[2] for each in self._loans.stored]
        if problem := self._loans.settle():
            self.backend.surprises[name] = f"the command {name} {problem}"
        self.backend.note_stored(name, originals)

    def _failure(self, error: Exception | SystemExit, name: str, command: Command) -> CommandFailed:
        """Return the result of a command that raised an exception.

        Errors that are local to this process, such as `MemoryError`, are re-raised.
        """
        try:
            self.backend.check_storage()
        except DiskFailure as failure:
            raise DiskFailure(
                f"{failure}. If the disks are sound and have room, the command {name} at index "
                f"{command.index} has stopped this member. {skip_advice(command)}"
            ) from failure
        if isinstance(error, MemoryError | RecursionError | SystemExit):
            error.add_note(
                f"The command {name} at index {command.index} has stopped this member. {skip_advice(command)}"
            )
            raise error
        if type(error) is Returned:
            error = cast(Exception, error.__cause__)
        elif self.on_failure is not None and not self.backend.has_transactions:
            self.on_failure(name, command.index, error)
        # The failure is deterministic. Its class does not count, because new code may raise a subclass.
        has_class = self.extensions.level < Since.FAILURES_HASH_ALIKE  # compat-data: 0.2
        self.fingerprints.add(command.index, name, type(error).__qualname__ if has_class else "")
        return failure_of(error)

    def _exclude(self, call: Call, command: Command) -> None:
        """Raise `CommandFailed` if the class has retired the command, or lists the log entry in `skip`."""
        found = self.commands.by_name.get(call.name)
        try:
            self.commands.check_retired(call.name, self.version)
            # Never skip an entry written by newer code: members running that code execute it.
            known = found is not None and len(call.arguments) < len(found.spec.since)
            if known and self._declared.skip and mark_of(command.index, command.data) in self._declared.skip:
                raise Skipped(f"the class skips the entry at index {command.index}")
        except (WrongVersion, Skipped) as error:
            self.fingerprints.add(command.index, call.name, type(error).__qualname__)
            raise failure_of(error) from error

    def _switch(self, call: Call, command: Command) -> int:
        """Switch to a new state machine version, and run its `upgrade` methods. Raises `IncompatibleCode`."""
        try:
            [wanted] = map(_number.decode, call.arguments)
        except DECODE_ERRORS as error:
            raise self._incompatible(command, f"it is not a valid version switch: {error}") from None
        self._check_runs_everywhere(call)
        self.check_version(wanted, command.index)
        before, due = self.version, self.upgrades_up_to(wanted)
        if due and self.backend.has_transactions:
            self.backend.migrate(due, command.index)
        if wanted > before:
            self.extensions.enable()
        if not self.backend.has_transactions:
            with self.backend.undoably() if self._is_rehearsing else nullcontext():
                self._run_upgrades(due, command.index)
        if self._is_rehearsing:
            return before
        if wanted > before:  # even without an upgrade, because `snapshot` may depend on the version
            self.last_run[SWITCH] = self.changed_at = command.index
        self.cluster_version.number = max(before, wanted)
        if self.on_change is not None:
            self.on_change("", ())
        self.fingerprints.add(command.index, SWITCH, self.version)
        return self.version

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

    def _run_upgrades(self, upgrades: Upgrades, index: int) -> None:
        before = self.version
        try:
            for version, method in upgrades:
                self.cluster_version.number = version  # An upgrade sees its version in `machine_version()`.
                try:
                    self._loans.direct = False
                    method()
                    self._settle(method.__name__)
                except Exception as error:
                    raise upgrade_failure(method, index, error) from error
        finally:
            self.cluster_version.number = before
            self._loans.stored.clear()

    async def rehearse_upgrades(self, in_thread: InThread) -> None:
        """Run the pending upgrades without an entry.

        Unless the cluster logs statements, the state is then undefined until a snapshot is installed.

        Raises:
            IncompatibleCode: They have failed in any way. The cause is the application's exception.
        """
        if self.executor is not None and self.logs_statements:
            await in_thread(self.executor.rehearse)
            return
        self._is_rehearsing = True
        try:
            try:
                self.apply([Command(self.applied_index + 1, 0, encode_switch(self.code_version))], 0)
            except TakesLong as long:
                await long.beside(in_thread)
        except (Exception, SystemExit) as error:
            cause = error.__cause__ if isinstance(error, IncompatibleCode) and error.__cause__ else error
            name = getattr(error, _UPGRADE_NAME, f"to version {self.code_version}")
            raise IncompatibleCode(
                f"the upgrade {name} has failed: {type(cause).__name__}: {cause}"
            ) from cause
        finally:
            self._is_rehearsing = False

    def _incompatible(self, command: Command, why: str) -> IncompatibleCode:
        return IncompatibleCode(
            f"this code cannot apply the log entry at index {command.index}: {why}. Run code that has this "
            "command with these arguments: the member then continues. If no code ever had it, so that "
            "Oarlock 0.1 failed it with CommandFailed, give the class a command of this name, and "
            f'skip=["{mark_of(command.index, command.data)}"]'
        )

    # ---- Sessions

    def _end_sessions(self) -> None:
        """End the sessions of an earlier epoch, whose cached outcomes are incomplete."""
        self._sessions.close_all()
        self.replaced_at = self.changed_at
        self._restart_recording("the cluster was restored or recovered")

    def _manage(self, call: Call, index: int) -> int | None:
        """Open, close or renew a session. Raises `SessionExpired`, `Busy` or `UsageError`."""
        if call.name == OPEN:
            try:
                [timeout] = call.arguments
                return self._sessions.open(self.extensions.epoch.number + index, _number.decode(timeout))
            except (ValueError, msgspec.DecodeError) as error:
                raise UsageError(f"cannot open a session: {error}") from None
        if call.name == CLOSE:
            self._sessions.close(call.session)
        else:
            self._sessions.use(call.session)
        return None

    def _apply_in_session(self, call: Call, command: Command) -> Any:
        """Execute a command in a session and return its result, or the cached result for a retry.

        Raises `SessionExpired`, `Busy`, `CommandFailed` or `UsageError`.
        """
        if call.name in MANAGEMENT:
            opened = self._manage(call, command.index)
            return msgspec.msgpack.encode(opened) if command.request is call else opened
        id_, serial = call.session, call.serial
        known = self._sessions.enter(id_, serial, call.lowest)
        called = call.original or checksum_of(call)
        if known is not None:
            if known.call not in (0, called):
                raise UsageError(
                    f"session {id_}: serial number {serial} was used for another command, so this one was "
                    "not executed: use a session in one place at a time, and resume it with its next_serial"
                )
            return self._result_of(call, command, known)
        try:
            spec, result = self._execute(call, command)
            encoded = spec.results.encode(result)
        except CommandFailed as failure:
            self._sessions.leave(id_, serial, Outcome.of_error(FAILED, failure, called))
            if failure.__cause__ is not None:
                self.causes.keep_for_retries(call, self.causes.as_data(failure.__cause__))
            raise
        except UsageError as error:
            self._sessions.leave(id_, serial, Outcome.of_error(WRONG_RESULT, error, called))
            raise
        # Every member keeps the exact result, because a retry may reach any of them.
        is_atom = type(result) in spec.immutable_results
        exact = encoded if is_atom else spec.results.encode_for(call.shape, result, encoded)
        self._sessions.leave(id_, serial, Outcome(VALUE, encoded, b"" if exact is encoded else exact, called))
        if command.request is None:
            return None
        return exact if command.request is call else spec.results.decode(exact)

    def _result_of(self, call: Call, command: Command, outcome: Outcome) -> Any:
        """Return or raise the cached outcome of a command, if its retry has a caller on this member."""
        if command.request is None:
            return None
        if outcome.kind != VALUE:
            raise self.causes.error_for_retry(call, outcome)
        encoded = outcome.exact or outcome.data
        return (
            encoded if command.request is call else self.commands.find(call.name).spec.results.decode(encoded)
        )


def _backend_of(machine: Any) -> Backend:
    if isinstance(machine, Backend):
        return machine
    if isinstance(machine, Transactional):
        return cast(Backend, machine.__oarlock_backend__())
    return BytesBackend(machine) if is_machine(machine) else ObjectBackend(machine)


def upgrade_failure(method: Callable[[], Any], index: int, error: Exception) -> IncompatibleCode:
    """Return the error that halts a member whose upgrade has raised an exception."""
    failure = IncompatibleCode(
        f"the upgrade {method.__qualname__} failed at index {index}: {type(error).__name__}: {error}. Fix "
        "it, and the member will run it again"
    )
    setattr(failure, _UPGRADE_NAME, method.__qualname__)
    return failure


def skip_advice(command: Command) -> str:
    """Return advice on how to skip a log entry that crashes every member."""
    return (
        "If it does so on every member, correct the command, or add "
        f'skip=["{mark_of(command.index, command.data)}"] to the class statement on all members. '
        "Skipping discards the command, so never skip one that has finished on any member."
    )


def failure_of(error: Exception) -> CommandFailed:
    """Wrap an exception raised by a command in `CommandFailed`."""
    failure = command_failure(f"{type(error).__name__}: {error}")
    failure.__cause__ = error
    return failure
