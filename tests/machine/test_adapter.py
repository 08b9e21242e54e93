"""How commands from the log are applied. Exceptions are results, and the same on every member."""

from typing import Any

import msgspec
import pytest
from hypothesis import given
from hypothesis import strategies as st

from oarlock.errors import CommandFailed, IncompatibleCode, UsageError
from oarlock.machine import Command, StateMachine, command
from oarlock.machine.adapter import MachineAdapter
from oarlock.machine.built_in.extensions import encode_enable
from oarlock.machine.levels import LEVEL
from oarlock.machine.values.calls import encode_call


class Account(StateMachine):
    def __init__(self) -> None:
        self.balance = 0

    @command
    def pay_in(self, amount: int) -> int:
        self.balance += amount
        return self.balance

    @command
    def draw(self, amount: int) -> int:
        if amount > self.balance:
            raise ValueError(f"only {self.balance} left")
        self.balance -= amount
        return self.balance

    @command
    def half_done(self) -> None:
        self.balance += 1000
        raise RuntimeError("too late")

    @command
    def exhaust(self) -> None:
        raise MemoryError

    @command
    def dig(self) -> None:
        self.dig()

    @command
    def quit(self) -> None:
        raise SystemExit(3)

    @command
    def give_exception(self) -> Any:
        return ValueError("as a value")

    @command
    def give_object(self) -> object:
        self.balance += 1
        return object()


def call(function: Any, *args: Any, request: Any = True) -> Command:
    return Command(1, 1, encode_call(function, args, {}), request)


def apply(machine: StateMachine, *commands: Command) -> list[Any]:
    return MachineAdapter(machine).apply(commands, len(commands))


def test_every_command_has_a_result_even_after_one_fails() -> None:
    account = Account()
    results = apply(account, call(Account.pay_in, 5), call(Account.draw, 9), call(Account.draw, 2))
    assert results[0] == 5
    assert results[2] == 3
    assert isinstance(results[1], CommandFailed)
    assert str(results[1]) == "ValueError: only 5 left"
    assert isinstance(results[1].__cause__, ValueError)


def test_changes_before_an_exception_remain() -> None:
    account = Account()
    [failure] = apply(account, call(Account.half_done))
    assert isinstance(failure, CommandFailed)
    assert account.balance == 1000


@pytest.mark.parametrize("function", [Account.exhaust, Account.dig, Account.quit])
def test_running_out_of_memory_or_stack_is_not_a_result(function: Any) -> None:
    """Another member may have had enough memory: the states would differ if this one continued."""
    with pytest.raises((MemoryError, RecursionError, SystemExit)):
        apply(Account(), call(function))


def test_an_unknown_command_is_not_skipped_but_named() -> None:
    """This happens on a member with older code, or after a command was renamed."""
    with pytest.raises(IncompatibleCode, match="at index 1: Account has no command 'renamed'"):
        apply(Account(), Command(1, 1, msgspec.msgpack.encode(["renamed", []])))


@pytest.mark.parametrize("name", ["balance", "__init__", "__class__", "plain", ""])
def test_only_marked_methods_can_be_called(name: str) -> None:
    with pytest.raises(IncompatibleCode, match="has no command"):
        apply(Account(), Command(1, 1, msgspec.msgpack.encode([name, []])))


@pytest.mark.slow
@given(st.binary(max_size=40) | st.builds(lambda tail: msgspec.msgpack.encode("pay_in") + tail, st.binary()))
def test_arbitrary_bytes_are_neither_logged_nor_applied(data: bytes) -> None:
    account = Account()
    with pytest.raises(UsageError):
        MachineAdapter(account).commands.admit(data, 1)
    with pytest.raises(IncompatibleCode):
        apply(account, Command(1, 1, data))
    assert account.balance == 0


@pytest.mark.slow
@given(st.binary(max_size=20))
def test_arguments_are_checked_again_when_a_command_is_applied(raw: bytes) -> None:
    """The log may come from a version of the class with other annotations."""
    data = msgspec.msgpack.encode(["pay_in", [raw]])
    with pytest.raises(IncompatibleCode, match="Expected `int`, got `bytes`"):
        apply(Account(), Command(1, 1, data))


@pytest.mark.parametrize("function", [Account.give_exception, Account.give_object])
def test_a_result_that_cannot_be_returned_is_an_error_for_its_caller_only(function: Any) -> None:
    [error] = apply(Account(), call(function))
    assert isinstance(error, UsageError)
    assert "ran, but its result cannot be returned" in str(error)


def test_the_state_does_not_depend_on_which_member_proposed_a_command() -> None:
    here, there = Account(), Account()
    apply(here, call(Account.give_object), call(Account.pay_in, 2))
    apply(there, call(Account.give_object, request=None), call(Account.pay_in, 2, request=None))
    assert here.balance == there.balance == 3


def test_the_applied_index_is_reported_and_starts_at_0_after_a_restart() -> None:
    adapter = MachineAdapter(Account())
    adapter.apply([call(Account.pay_in, 1)], 7)
    assert adapter.applied_index == 7
    adapter.close()
    assert MachineAdapter(Account()).applied_index == 0


class Stored(Account):
    """An account with snapshots."""

    def snapshot(self) -> int:
        return self.balance

    def restore(self, state: int) -> None:
        self.balance = state


def test_a_watcher_sees_which_command_of_a_batch_is_running_until_it_unsubscribes() -> None:
    adapter, seen = MachineAdapter(Account()), []
    calls = [encode_call(method, (5,), {}) for method in (Account.pay_in, Account.draw, Account.draw)]
    # The second entry raises the feature level, so the rest is applied separately.
    calls.insert(1, encode_enable(LEVEL))

    def watcher(name: str, arguments: Any) -> None:
        seen.append((name, adapter.running.index))

    adapter.watch(watcher)
    adapter.watch(watcher)
    adapter.apply([Command(index, 1, data) for index, data in enumerate(calls, 1)], 4)
    adapter.unwatch(watcher)
    adapter.apply([Command(5, 1, calls[0])], 5)
    assert seen == [("pay_in", 1), ("oarlock/enable", 2), ("draw", 3), ("draw", 4)]
    assert (adapter.running, adapter.changed_at) == (None, 5)
