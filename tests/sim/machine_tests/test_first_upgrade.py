"""A new database has its tables only after its upgrades."""

import oarlock
from oarlock.machine.versions import encode_switch
from oarlock.sim.machine_tests.replica_under_test import failure_of_check
from tests.sqlite.members import Leader, Script


class Late(Script, version=2):
    @oarlock.upgrade(to=2)
    def create_table(self) -> None:
        self.db.execute("create table late (x)")


def test_the_check_begins_once_they_have_run():
    def has_rows(machine):
        return bool(machine.select("select * from late"))

    leader = Leader(Late())
    assert failure_of_check(has_rows, leader.adapter, leader.machine) == ""
    leader.apply(encode_switch(2))
    assert failure_of_check(has_rows, leader.adapter, leader.machine) == "it returned False"
