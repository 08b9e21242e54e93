"""One counter in each kind of class. The process of a shared member imports this module, so it is small."""

import oarlock
from tests.setups.setup import Setup


class Counter(oarlock.StateMachine):
    def __init__(self) -> None:
        self.value = 0

    @oarlock.command
    def add(self, amount: int) -> int:
        if self.value + amount < 0:
            raise ValueError("the total must not be negative")
        self.value += amount
        return self.value

    @oarlock.query
    def read(self) -> int:
        return self.value


class Ledger(Counter):
    """A counter with snapshots, so that its log can be compacted."""

    def snapshot(self) -> int:
        return self.value

    def restore(self, state: int) -> None:
        self.value = state


class SqliteCounter(oarlock.SqliteMachine, Counter):
    schema = "create table counter (value integer); insert into counter values (0);"

    def __init__(self) -> None:
        """Leave out the attribute of `Counter`."""

    @oarlock.command
    def add(self, amount: int) -> int:
        self.db.execute("update counter set value = value + ?", (amount,))
        if self.value < 0:
            raise ValueError("the total must not be negative")
        return self.value

    @property
    def value(self) -> int:
        return self.db.execute("select value from counter").fetchone()[0]


def counter_for(setup: Setup, *, snapshots: bool = False) -> type[Counter]:
    if setup.sqlite:
        return SqliteCounter
    return Ledger if snapshots or setup.build else Counter
