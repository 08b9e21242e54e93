"""The program of the `statements` workload: ledgers whose commands never do the same twice.

Each payment computes its row from the one before. All answers are in euros, whereas each upgrade converts the
rows to a smaller unit. So an answer is wrong if an upgrade has run twice, or only in part.
"""

import sqlite3
import sys
from contextlib import suppress
from random import Random
from typing import cast

from oarlock.machine import command, query, upgrade
from oarlock.machine.versions import machine_version
from oarlock.sim.workloads.statements.turns import take_time
from oarlock.sqlite.machine import SqliteMachine

Receipt = tuple[int, int, str]
"""The position of a payment, the total after it, and its stamp."""

dice = Random()
"""Each run seeds it. All members share it, so no two of them draw the same values."""

_TABLES = """
    create table payments (position integer primary key, payment, fee, total, stamp);
    create table lines (slot integer primary key, luck);
"""
_STAMP = "hex(randomblob(2)) || strftime(' %f', 'now')"
PLAIN_SCHEMA = f"{_TABLES} insert into payments values (0, 0, 1, 1, '');"
"""For clusters that begin by running each command on every member."""
REFUSAL = "refused after "
_SLOTS = 6


class Ledger(SqliteMachine):
    """The first release."""

    schema = f"{_TABLES} insert into payments values (0, 0, 1, 1, {_STAMP});"
    FEE = VERSION = 1

    @command
    def pay_plainly(self, payment: int) -> Receipt:
        """Have the same effect in every run, and with all code."""
        return self._append(payment, 1, "''")

    @command
    def pay(self, payment: int) -> Receipt:
        before = self.latest()
        receipt = self._append(payment, self.FEE * dice.randint(1, 9), _STAMP)
        for _ in range(dice.choice((0, 0, 0, 0, 1, 1, 2, 12))):
            with suppress(sqlite3.IntegrityError):
                self.shuffle()
        if dice.random() < 0.1:
            take_time(dice.choice((0.01, 0.03, 0.12, 0.5)))
        match dice.randrange(25):
            case 0 | 1 | 2:
                raise ValueError(f"{REFUSAL}{before}")
            case 3:
                sys.exit(f"{REFUSAL}{before}")
            case 4:
                return cast(Receipt, None)
        return receipt

    @command
    def shuffle(self) -> None:
        """Move a line. If its new slot is taken, the savepoint of this nested command restores it."""
        self.db.execute("delete from lines where slot = ?", (dice.randrange(_SLOTS),))
        self.db.execute("insert into lines (slot, luck) values (abs(random()) % ?, random())", (_SLOTS,))

    @query
    def latest(self) -> Receipt:
        sql = "select position, total / ?, stamp from payments order by position desc limit 1"
        [(position, total, stamp)] = self.db.execute(sql, (units_per_euro(machine_version()),))
        return position, total, stamp

    def _append(self, payment: int, fee: int, stamp: str) -> Receipt:
        total = (self.latest()[1] + fee) * units_per_euro(machine_version())
        self.db.execute(f"insert into payments values (null, ?, ?, ?, {stamp})", (payment, fee, total))
        return self.latest()

    def _convert(self, column: str) -> None:
        self.db.execute(f"alter table lines add column {column}")
        self.db.execute(f"update lines set {column} = random() % ?", (dice.randint(2, 99),))
        take_time(dice.choice((0.01, 0.3)))
        for (position,) in self.db.execute("select position from payments").fetchall():
            self.db.execute("update payments set total = total * 10 where position = ?", (position,))


class EditedLedger(Ledger):
    FEE = 10


class DimesLedger(Ledger, version=2):
    FEE, VERSION = 100, 2

    @upgrade(to=2)
    def to_dimes(self) -> None:
        self._convert("dimes")


class CentsLedger(DimesLedger, version=3):
    FEE, VERSION = 1000, 3

    @upgrade(to=3)
    def to_cents(self) -> None:
        self._convert("cents")


class FragileLedger(DimesLedger, version=3):
    """Its last upgrade usually fails at its end, even if a rehearsal has succeeded."""

    FEE, VERSION = 10_000, 3

    @upgrade(to=3)
    def to_cents(self) -> None:
        self._convert("cents")
        if dice.random() < 0.7:
            raise ValueError("the payments cannot be converted")


LEDGERS: dict[str, type[Ledger]] = {
    "first": Ledger,
    "first/edited": EditedLedger,
    "second": EditedLedger,
    "dimes": DimesLedger,
    "cents": CentsLedger,
    "fragile": FragileLedger,
}

# A member computes no checksums of Oarlock's own code, so it would not notice an edit.
for _code in (Ledger.pay, *LEDGERS.values()):
    _code.__module__ = "simulated_program"


def units_per_euro(version: int) -> int:
    return int(10 ** (version - 1))
