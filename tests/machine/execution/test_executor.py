"""What the leader decides before and while it runs a command."""

import oarlock
from oarlock.machine.built_in.extensions import LOCKS
from oarlock.machine.built_in.lock_table import LockTable
from oarlock.machine.built_in.sessions import encode_open
from oarlock.machine.values.calls import encode_call
from oarlock.machine.versions import encode_switch
from tests.sqlite.members import Bank, IndexedBank, Leader


def test_a_serial_number_that_a_lock_has_used_in_the_same_batch_runs_no_command() -> None:
    leader = Leader(Bank())
    [session] = leader.apply(encode_open(1000))
    place = {"session": session, "serial": 1, "lowest": 1}
    _, refusal = leader.apply(
        encode_call(LockTable.release, ("lock", "me"), {}, LockTable(), prefix=LOCKS, **place),
        encode_call(Bank.transfer, ("ann", "bob", 1), {}, leader.machine, **place),
    )
    assert ("was used for another command" in str(refusal), leader.machine.last_id()) == (True, 0)


def test_a_command_that_is_no_longer_wanted_ends_at_its_next_statement() -> None:
    class Looping(Bank):
        @oarlock.command
        def loop(self) -> None:
            for number in range(100):
                self.transfer("ann", "bob", 1)
                reached.append(number)
                executor.should_stop = number >= 2

    leader, reached = Leader(Looping()), []
    executor = leader.adapter.executor
    executor.execute([leader.encode(Looping.loop)], 0)
    executor.should_stop = False
    assert (reached, leader.submit(Bank.transfer, "ann", "bob", 1)) == ([0, 1, 2], 1)


def test_a_switch_ends_a_batch_so_that_later_commands_see_its_upgrade() -> None:
    leader = Leader(IndexedBank())
    transfer = leader.encode(Bank.transfer, "ann", "bob", 1)
    assert leader.apply(transfer, encode_switch(2), transfer) == [1, 2, 2]
    assert [row[-1] for row in leader.rows()["audit"]] == [1, 2]
