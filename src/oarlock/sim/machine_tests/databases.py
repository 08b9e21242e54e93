"""What `storm` does differently for a `SqliteMachine`, whose commands only the leader runs.

Its replicas apply the same statements whatever their classes. So the two classes of a deployment are compared
afterwards, by running each logged call with both.
"""

from collections.abc import Callable, Sequence
from contextlib import closing
from typing import TYPE_CHECKING, Any, cast

from oarlock.errors import IncompatibleCode
from oarlock.library.versions.logged_calls import executed_command_in, plain_result
from oarlock.machine import Command
from oarlock.machine.adapter import MachineAdapter
from oarlock.machine.backends.base import StatementLog
from oarlock.machine.backends.bytes import apply_inline
from oarlock.machine.backends.entries import Executed
from oarlock.machine.built_in.extensions import encode_enable
from oarlock.machine.execution.on_leader.executor import Batch, Executor, as_logged
from oarlock.machine.levels import LEVEL
from oarlock.machine.ports import Diverged
from oarlock.machine.values.calls import Call
from oarlock.sim.machine_tests.canonical_form import show
from oarlock.sim.machine_tests.execution_history import ROW_ORDER, ExecutionHistory, Finding, name_of
from oarlock.sim.machine_tests.fake_environment import FakeEnvironment

if TYPE_CHECKING:
    from oarlock.library.past.repeated_calls import CallRepeater, Run
    from oarlock.sim.machine_tests.upgrades import CommonState
    from oarlock.sqlite.backend import SqliteBackend


class SeededExecutor(Executor):
    """Gives commands the `random` numbers of one replica, so that a seed repeats them."""

    def __init__(self, adapter: MachineAdapter, log: StatementLog, environment: FakeEnvironment) -> None:
        super().__init__(adapter, log)
        self._environment = environment

    def execute(self, *arguments: Any, **options: Any) -> Batch:
        with self._environment.own_random_numbers():
            return super().execute(*arguments, **options)


class AnySender:
    """The `SenderGuard` of replicas that do not announce their classes."""

    def check_sender(self, member: int, call: Call) -> None:
        pass

    def readable(self, member: int, forwarder: int, name: str, result: bytes) -> bytes:
        return result


def database_of(adapter: MachineAdapter) -> SqliteBackend | None:
    return cast("SqliteBackend", adapter.backend) if adapter.backend.has_transactions else None


def vary_row_order(database: SqliteBackend, number: int) -> None:
    """Let every third replica take the freedom that another SQLite has."""
    database.store.reverses_rows = number % 3 == 2


def schema_entries(make: Callable[[], Any]) -> list[bytes]:
    """Return the first entries of a new cluster, which give all replicas the same initial rows."""
    with closing(MachineAdapter(make())) as adapter:
        return [*as_logged(adapter, encode_enable(LEVEL), 0)]


def apply_schema(adapter: MachineAdapter, entries: Sequence[bytes]) -> None:
    """Apply those entries before the simulated log begins. Raises `Finding`."""
    try:
        apply_inline(adapter, [Command(0, 0, each) for each in entries], 0)
    except Diverged as error:
        raise divergence("the schema", error) from None


def divergence(what: str, error: Diverged) -> Finding:
    return Finding(
        f"a statement of {what} has different effects on the replicas", [error.difference], ROW_ORDER
    )


def compare_classes(
    old: MachineAdapter, new: MachineAdapter, ledger: ExecutionHistory, overlap: CommonState
) -> set[str]:
    """Run the calls before the switch with both classes, and return the commands that are not repeatable.

    Raises:
        Finding: The classes treat a call differently.
    """
    # These are imported late, because a Python may lack `sqlite3`.
    from oarlock.library.past.repeated_calls import CallRepeater
    from oarlock.sqlite.schema import check_unedited

    try:
        check_unedited(ledger.machine, cast(Any, new.machine).schema, cast(Any, old.machine).schema)
    except IncompatibleCode as error:
        raise Finding(str(error)) from None
    repeaters = CallRepeater(old), CallRepeater(new)
    for done in ledger.commands():
        if entry := executed_command_in(done.data):
            _compare_call(*repeaters, entry, ledger.place(done.index), overlap.has_result(name_of(done.data)))
        command = Command(done.index, 0, done.data, None, done.time)
        apply_inline(new, [command], done.index)
        if not overlap.applies(new):
            break
        apply_inline(old, [command], done.index)
    return {name for each in repeaters for name in each.unrepeatable}


def _compare_call(
    old: CallRepeater, new: CallRepeater, entry: Executed, place: str, has_result: bool
) -> None:
    before, after = old.run(entry), new.run(entry)
    if before.refusal or after.refusal:
        return  # Its caller gets `WrongVersion`, and no member halts.
    difference = new.difference(after, before, compares_results=has_result)
    if difference and old.is_repeatable(before):
        raise Finding(
            f"with the new class, command {place}, {difference}",
            [*_describe("old", before), *_describe("new", after)],
            "During the deployment, it depends on the leader which class runs a call. An intended change "
            "needs no declaration: pass builds=True to `storm`, which then does not compare the classes. If "
            "the old logic must never run after the new one, raise the class's `version` instead.",
        )


def _describe(label: str, run: Run) -> list[str]:
    if run.entry.failed is not None:
        return [f"the {label} class raises {run.entry.failed.text}"]
    statements = [f"  {show(sql)} with {show(each.parameters)}" for sql, each in run.statements()]
    return [f"the {label} class returns {show(plain_result(run.result()))}", *statements[:5]]
