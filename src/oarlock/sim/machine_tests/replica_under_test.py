"""Runs a user's state machine as one simulated replica, and compares it with the other replicas.

Each replica sees its own clock, random numbers and process ID, so a nondeterministic command makes the
replicas diverge. The state machine is wrapped in the same `MachineAdapter` as in a real member.
"""

import inspect
import sys
import traceback
from collections.abc import Callable, Iterable, Sequence
from contextlib import closing
from dataclasses import replace
from functools import partial
from typing import TYPE_CHECKING, Any, override

import msgspec

from oarlock.errors import CommandFailed, OarlockError
from oarlock.library.sequencing.database import SequencedDatabase
from oarlock.library.versions.logged_calls import call_in, plain_result
from oarlock.library.versions.peer_table import PeerTable
from oarlock.library.versions.rollout import Rollout
from oarlock.machine import Capture, CaptureFailed, Command, StateMachine
from oarlock.machine.adapter import MachineAdapter
from oarlock.machine.backends.bytes import apply_inline
from oarlock.machine.built_in.extensions import encode_enable
from oarlock.machine.built_in.tenure import runs_application
from oarlock.machine.declare import queries_of
from oarlock.machine.encoding.round_trip import changed_type
from oarlock.machine.levels import LEVEL
from oarlock.machine.ports import Diverged
from oarlock.machine.values.calls import run_query, spec_of
from oarlock.runtime.abilities import Abilities
from oarlock.runtime.owner import Services
from oarlock.sim.checks.machines import WithAbilities
from oarlock.sim.machine_tests.canonical_form import Canonical, canonical, differences, outcome, show
from oarlock.sim.machine_tests.databases import (
    AnySender,
    SeededExecutor,
    apply_schema,
    database_of,
    divergence,
    vary_row_order,
)
from oarlock.sim.machine_tests.execution_history import (
    CAUSES,
    ExecutionHistory,
    Finding,
    describe,
    hints,
    name_of,
)
from oarlock.sim.machine_tests.fake_environment import FakeEnvironment

if TYPE_CHECKING:
    from oarlock.sim.machine_tests.upgrades import CommonState

Check = Callable[[Any], object]


def modules_of(machine: type) -> tuple[str, ...]:
    """Return the user's modules that define a class and its bases."""
    names = [base.__module__ for base in machine.__mro__ if base not in (object, StateMachine)]
    return tuple(name for name in dict.fromkeys(names) if name in sys.modules)


def failure_of_check(check: Check, adapter: MachineAdapter, machine: object) -> str:
    """Run the user's own check, and return why it fails, or ""."""
    if adapter.backend.has_transactions and adapter.is_unused and adapter.version < adapter.code_version:
        return ""  # The upgrades of a new cluster have yet to create its tables.
    try:
        return "it returned False" if adapter.ask(partial(check, machine)) is False else ""
    except Exception as error:
        wrong = f"{type(error).__name__}: {error}" if str(error) else type(error).__name__
        if where := traceback.extract_tb(error.__traceback__)[1:]:
            wrong += f"\n  in {where[-1].filename}, line {where[-1].lineno}: {where[-1].line}"
        return wrong


class ReplicaUnderTest(WithAbilities, Services):
    """One simulated replica of a user's state machine, which is compared with the other replicas.

    Args:
        make: returns a new instance of the user's state machine.
        replica: the replica's name, for messages.
        number: determines the clock, the random numbers and the process ID that the replica sees.
        modules: the user's own modules, in which imported nondeterministic functions are patched.
        clock: returns the virtual seconds since the start of the simulation.
        ledger: the recorded results of all replicas, with which this replica is compared. If `ledger` is
            None, nothing is compared.
        check: the user's own check, called with the machine after every command.
        overlap: during a rolling upgrade, restricts the comparison to what the old and new classes have in
            common.
        atomic: whether a command that raises must leave the state unchanged.
        schema: for a database, the entries that create its initial state.
    """

    def __init__(
        self,
        make: Callable[[], Any],
        *,
        replica: str,
        number: int,
        modules: tuple[str, ...],
        clock: Callable[[], float] = lambda: 0.0,
        ledger: ExecutionHistory | None = None,
        check: Check | None = None,
        overlap: CommonState | None = None,
        atomic: bool = False,
        schema: Sequence[bytes] = (),
    ) -> None:
        self._overlap = overlap
        self._atomic = atomic
        self._before: Canonical = None
        """The state before the next command, if it is known."""
        self.environment = FakeEnvironment(number, clock, modules)
        self._replica = replica
        self._ledger = ledger
        self._check = check
        self._rollout: Rollout | None = None
        with self.environment.entered():
            self.machine = make()
        self.adapter = MachineAdapter(self.machine)
        self._database = database = database_of(self.adapter)
        self.executor: SeededExecutor | None = None
        if database is None:
            self.adapter.extensions.enable(LEVEL)  # as in a new cluster
        else:
            vary_row_order(database, number)
            apply_schema(self.adapter, schema)
            self.executor = SeededExecutor(self.adapter, database.statement_log, self.environment)

    def abilities(self) -> Abilities:
        plain = Abilities.of_plain(self)
        if self.executor is None:
            return plain
        database = SequencedDatabase(
            executor=self.executor, is_fit=lambda: True, senders=AnySender(), keeper=None
        )
        return replace(plain, database=database)

    def services(self) -> Services:
        return self

    def make_rollout(self, table: PeerTable) -> Rollout:
        """Return what negotiates this replica's upgrades. From now on, it also explains timeouts."""
        self._rollout = Rollout(table, self.adapter)
        return self._rollout

    @override
    def explain_wait(self) -> str:
        return "" if self._rollout is None else self._rollout.explain_wait()

    @property
    def name(self) -> str:
        return type(self.machine).__name__

    @property
    def applied_index(self) -> int:
        return self.adapter.applied_index

    @property
    def can_snapshot(self) -> bool:
        # A member verifies each derived snapshot, and keeps its log if that fails. But it cannot know whether
        # commands depend on a cache.
        adapter = self.adapter
        return adapter.can_snapshot and bool(
            adapter.commands.declared.caches or not adapter.backend.is_derived
        )

    def close(self) -> None:
        self.adapter.close()

    # ---- Commands and queries

    def apply(self, commands: Sequence[Command], applied_index: int) -> list[Any]:
        """Apply commands; raises `Finding`."""
        results = [self._apply(command) for command in commands]
        self.adapter.apply([], applied_index)
        return results

    def _apply(self, command: Command) -> Any:
        if self._atomic:
            self._expire_keys(command)
        before = self.state() if self._atomic and self._before is None else self._before
        result, shown, state = self.execute(command)
        self._before = state
        if self._ledger is not None:
            used = list(self.environment.used)
            self._ledger.note(self._replica, command, shown, state, used)
        self._check_invariant(command)
        must_be_unchanged = self._atomic and isinstance(result, CommandFailed)
        if must_be_unchanged and (changed := differences(before, state, "state")):
            raise Finding(
                f"{describe(command.data)} raised {result}, after it had changed the state",
                [f"{path}: {old} before, {new} after" for path, old, new in changed],
                "An exception does not roll back changes: validate first. To allow this, pass atomic=False.",
            )
        return result

    def _expire_keys(self, command: Command) -> None:
        """Delete the keys that are due at a command's time, so that the command is not blamed for that."""
        if self.adapter.extensions.next_expiry <= command.time / 1000:
            # Only an entry moves the clock. This one has no other effect, since the level is enabled.
            idle = msgspec.structs.replace(command, data=encode_enable(LEVEL), request=None)
            with self.environment.entered():
                apply_inline(self.adapter, [idle], self.applied_index)
            self._before = None

    def execute(self, command: Command) -> tuple[Any, Canonical, Canonical]:
        """Return the result, and the canonical forms of the result and of the resulting state."""
        self.environment.forget()
        if self._database is not None:
            result = self._apply_statements(command)
            return result, outcome(result), self.state()
        # Only the proposer needs the result, but all replicas must return it for the comparison.
        requested = msgspec.structs.replace(command, request=True)
        try:
            with self.environment.entered():
                (result,) = apply_inline(self.adapter, [requested], command.index)
        except (MemoryError, RecursionError, SystemExit) as error:
            advice = "Members run out of memory or stack at different points: limit what a command may do."
            if isinstance(error, SystemExit):
                advice = (
                    "A command must not exit the process: raise another exception, which the caller receives."
                )
            raise Finding(
                f"{describe(command.data)} raised {type(error).__name__}: it stops every member that runs it",
                [str(error)],
                advice,
            ) from error
        overlap = self._limit()
        if overlap and not isinstance(result, Exception) and not overlap.has_result(name_of(command.data)):
            result = None
        return result, outcome(result), self.state()

    def _apply_statements(self, command: Command) -> Any:
        """Return the leader's result as plain data, because this replica's class may lack its type."""
        call = call_in(command.data)
        request = call if call is not None and runs_application(call.name) else True
        requested = msgspec.structs.replace(command, request=request)
        try:
            (result,) = apply_inline(self.adapter, [requested], command.index)
        except Diverged as error:
            raise divergence(describe(command.data), error) from None
        return canonical(plain_result(result)) if isinstance(result, bytes) else result

    def _limit(self) -> CommonState | None:
        return self._overlap if self._overlap is not None and self._overlap.applies(self.adapter) else None

    def state(self) -> Canonical:
        """Return the replicated state: the result of `snapshot` if available, or the object's attributes."""
        if self._database is not None:
            return canonical(self._database.rows())
        overlap = self._limit()
        with self.environment.entered():
            if overlap is None and not self.can_snapshot and isinstance(self.machine, StateMachine):
                return canonical(self.machine)
            try:
                if overlap is None:
                    return canonical(self._snapshot())
                return self.adapter.ask(lambda: overlap.state(self.adapter))
            except Exception as error:
                raise Finding(f"{self.name}.snapshot raised {type(error).__name__}: {error}") from error

    def _snapshot(self) -> Any:
        """Return the result of the state machine's `snapshot` method.

        For a low-level `Machine`, return the results of its parameterless queries instead.
        """
        if self._database is not None:
            return self._database.rows()
        if isinstance(self.machine, StateMachine):
            return self.adapter.state()
        queries = [
            each for each in queries_of(type(self.machine)) if len(inspect.signature(each).parameters) == 1
        ]
        return {each.__name__: each(self.machine) for each in queries}

    def _check_invariant(self, command: Command) -> None:
        if self._check is not None and (wrong := failure_of_check(self._check, self.adapter, self.machine)):
            place = "" if self._ledger is None else self._ledger.place(command.index)
            raise Finding(
                f"the check does not hold after command {place}",
                [wrong, f"on {self._replica}, whose state is then {show(self.state())}"],
            )

    def ask(self, query: Callable[..., Any], arguments: tuple[Any, ...]) -> Any:
        """Run a query, and return its result or exception.

        Raises `Finding` if the query changes the state.
        """
        before = self.state()
        args, kwargs = spec_of(query, self.machine).split(arguments)
        self.environment.forget()
        try:
            with self.environment.entered():
                result = self.adapter.ask(lambda: run_query(self.machine, query, args, kwargs))
        except OarlockError:
            raise
        except Exception as error:
            result = CommandFailed(f"{type(error).__name__}: {error}")
        if changed := differences(before, self.state(), "state"):
            lines = [f"{path}: {old} before, {new} after" for path, old, new in changed]
            raise Finding(
                f"the query {self.name}.{query.__name__}{arguments!r} changed the state",
                [*lines, f"on {self._replica}, where it was executed", *hints(self.environment.used)],
                "Only one replica executes a query: anything that changes the state must be a command.",
            )
        return result

    # ---- Snapshots

    def capture(self) -> Capture:
        try:
            with self.environment.entered():
                return self.adapter.capture()
        except CaptureFailed as failed:
            raise Finding(str(failed)) from failed

    def prepare(self, chunks: Iterable[bytes]) -> Any:
        stored = list(chunks)  # outside the `try`: an aborted transfer is not the machine's fault
        try:
            return self.adapter.prepare(stored)
        except OarlockError as error:
            raise Finding(f"{self.name} cannot read its own snapshot: {error}") from error

    def install(self, prepared: Any, applied_index: int) -> None:
        try:
            with self.environment.entered():
                self.adapter.install(prepared, applied_index)
        except OarlockError as error:
            raise Finding(str(error)) from error
        self._before = None
        if self.adapter.version > self.adapter.code_version:
            raise Finding(f"{self._replica} has installed a snapshot of a newer version: a bug in Oarlock")
        if self._ledger is not None:
            self._ledger.restored(self._replica, applied_index)

    def take_over(self, other: ReplicaUnderTest) -> None:
        """Restore this replica from a snapshot of another replica; may raise `Finding`."""
        before = other.state()
        with closing(other.capture()) as capture:
            self.install(self.prepare(capture.chunks()), other.applied_index)
        if changed := differences(before, self.state(), "state"):
            lines = [f"{path}: {old} was stored, {new} was restored" for path, old, new in changed]
            raise Finding(
                f"{self.name}.restore does not restore what {self.name}.snapshot returned", lines, CAUSES
            )
        if self.can_snapshot and (lost := changed_type(other._snapshot(), self._snapshot())):
            raise Finding(
                f"{self.name}.restore restores another type than {self.name}.snapshot returned",
                [lost],
                "Only restored members have this type, so their commands may return different results.",
            )
