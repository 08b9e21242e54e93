"""Direct calls of commands are refused if a replica runs the state machine, and ordinary calls otherwise."""

import contextlib

import pytest

import oarlock
from oarlock.machine.adapter import MachineAdapter
from oarlock.machine.ports import Command
from oarlock.machine.values.calls import encode_call
from oarlock.server.processes import PortReservation


class Doubling:
    """A class with commands that is not derived from `StateMachine`."""

    total: int

    @oarlock.command
    def double(self) -> int:
        self.total *= 2
        return self.total


class Purse(Doubling, oarlock.StateMachine):
    def __init__(self) -> None:
        self.total = 0

    @oarlock.command
    def add(self, amount: int, note: str = "") -> int:
        self.total += amount
        return self.total

    @oarlock.command
    def add_twice(self, amount: int) -> int:
        self.add(amount)
        return self.add(amount)

    @oarlock.query
    def read(self) -> int:
        return self.total

    @oarlock.query
    def add_by_mistake(self) -> int:
        return self.add(1)

    def snapshot(self) -> int:
        return self.total

    def restore(self, total: int) -> None:
        self.total = 0
        self.add(total)


class Wallet(Purse):
    @oarlock.command
    def add(self, amount: int, note: str = "") -> int:
        return super().add(amount, note) + 0


@pytest.mark.parametrize("kind", [Purse, Wallet])
async def test_a_direct_call_is_refused_with_the_right_call(kind: type[Purse]) -> None:
    purse = kind()
    assert purse.add(1) == 1  # no replica runs it yet
    purse.total = 0
    with contextlib.closing(PortReservation()) as ports:
        peers = {"a": f"http://127.0.0.1:{ports.take()}"}
        async with oarlock.Replica(purse, name="a", data_dir=None, initial_cluster=peers) as replica:
            assert await replica.submit(kind.add_twice, 5) == 10
            assert await replica.submit(vars(Doubling)["double"]) == 20
            for call, said in (
                (lambda: purse.add(100), f"await replica.submit({kind.__name__}.add, 100)"),
                (lambda: purse.add(1, note="x"), f"await replica.submit({kind.__name__}.add, 1, note='x')"),
                (lambda: purse.double(), f"await replica.submit({kind.__name__}.double)"),
                (lambda: replica.peek(kind.add_by_mistake), f"await replica.submit({kind.__name__}.add, 1)"),
            ):
                with pytest.raises(oarlock.UsageError) as caught:
                    call()
                assert said in str(caught.value)
            assert await replica.submit(purse.add, 0) == 20
            assert purse.read() == 20
            assert kind().add(3) == 3  # another object of the class
    assert purse.add(1) == 21


def test_commands_may_call_each_other_while_a_replica_runs() -> None:
    purse = Purse()
    adapter = MachineAdapter(purse)
    adapter.guard()
    results = adapter.apply([Command(1, 1, encode_call(Purse.add_twice, (5,), {}), request=True)], 1)
    assert results == [10]
    adapter.install(adapter.prepare(adapter.capture().chunks()), 1)
    assert purse.total == 10
    with pytest.raises(oarlock.UsageError):
        purse.add(1)


def test_a_recursive_command_reaches_the_same_depth_as_an_ordinary_method() -> None:
    """If the log has such a command, it must not stop the member after an upgrade."""

    class Deep(oarlock.StateMachine):
        reached = 0

        @oarlock.command
        def down(self, depth: int) -> None:
            self.reached = depth
            self.down(depth + 1)

        def plain(self, depth: int) -> None:
            self.reached = depth
            self.plain(depth + 1)

    def deepest(method: str) -> int:
        deep = Deep()
        with contextlib.suppress(RecursionError):
            getattr(deep, method)(0)
        return deep.reached

    assert deepest("down") >= deepest("plain") - 3
