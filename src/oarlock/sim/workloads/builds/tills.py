"""The builds of the `builds` workload: tills that charge different fees, and count in different units.

All of them answer in euros. So an answer is wrong if an upgrade has not run yet, or has run twice.
"""

import logging

from oarlock.machine import StateMachine, command, query, upgrade
from oarlock.sim.workloads.library_member import running_host

OPENING_TOTAL = 1
"""An empty till would look the same in every unit."""
ROUND_PAYMENT = 4
"""The upgrade of `FragileTill` only succeeds if the number of the latest payment is a multiple of this."""


class Till(StateMachine):
    """The first build. The state is small, because the simulator transfers snapshots slowly."""

    FEE = UNITS_PER_EURO = VERSION = 1

    def __init__(self) -> None:
        self.units, self.payment, self.fee = OPENING_TOTAL, 0, 0

    @command
    def pay(self, payment: int) -> int:
        self.units += self.FEE * self.UNITS_PER_EURO
        self.payment, self.fee = payment, self.FEE
        return self.units // self.UNITS_PER_EURO

    @query
    def read(self) -> int:
        return self.units // self.UNITS_PER_EURO

    def snapshot(self) -> tuple[int, int, int]:
        return self.units, self.payment, self.fee

    def restore(self, state: tuple[int, int, int]) -> None:
        self.units, self.payment, self.fee = state


class RewordedTill(Till):
    """An edit that changes no command."""


class EditedTill(Till):
    FEE = 10**3


class SecondTill(Till):
    FEE = 10**4


class CentsTill(Till, version=2):
    FEE, UNITS_PER_EURO, VERSION = 10**5, 100, 2

    @upgrade(to=2)
    def to_cents(self) -> None:
        self.units *= 100


class MillsTill(CentsTill, version=3):
    FEE, UNITS_PER_EURO, VERSION = 10**6, 1000, 3

    @upgrade(to=3)
    def to_mills(self) -> None:
        self.units *= 10


class FragileTill(CentsTill, version=3):
    """Its last upgrade fails halfway on most states."""

    FEE, UNITS_PER_EURO, VERSION = 10**7, 1000, 3

    @upgrade(to=3)
    def to_mills(self) -> None:
        self.units *= 5
        if self.payment % ROUND_PAYMENT:
            raise ValueError(f"the payment {self.payment} cannot be converted")
        self.units *= 2


class StrictTill(MillsTill, version=3):
    """It fails halfway through loading a state whose latest payment another build has taken."""

    FEE = 10**8

    def restore(self, state: tuple[int, int, int]) -> None:
        self.units, self.payment = 0, 0
        if state[2] not in (0, self.FEE):
            raise ValueError(f"the fee {state[2]} is unknown")
        super().restore(state)


class LoggingTill(Till):
    """A harmless edit, whose command names its host. Each host therefore has its own checksum of it."""

    def __init__(self) -> None:
        super().__init__()
        self.host = running_host()

    @command
    def pay(self, payment: int) -> int:
        logging.getLogger("till").debug("%s takes the payment %d", self.host, payment)
        return super().pay(payment)


class DearLoggingTill(LoggingTill):
    """Only its source files tell that this edit is more than another host."""

    FEE = 10**3


class CheckingTill(Till):
    """A harmless edit, which is the same on all hosts."""

    @command
    def pay(self, payment: int) -> int:
        if payment < 0:
            raise ValueError("a payment has no negative number")
        return super().pay(payment)


TILLS: dict[str, type[Till]] = {
    "first": Till,
    "first/reworded": RewordedTill,
    "first/edited": EditedTill,
    "second": SecondTill,
    "cents": CentsTill,
    "mills": MillsTill,
    "fragile": FragileTill,
    "strict": StrictTill,
}
SOUND = [build for build, till in TILLS.items() if till not in (FragileTill, StrictTill)]
"""The builds that work with any state that is not too new for them, in the order of their versions."""
HARMLESS: dict[str, type[Till]] = {
    "first": Till,
    "first/reworded": RewordedTill,
    "logging": LoggingTill,
    "checking": CheckingTill,
}
"""Edits that change no answer, so that any mixture of them may execute."""
ON_HOSTS: dict[str, type[Till]] = {
    "logging": LoggingTill,
    "logging/dear": DearLoggingTill,
    "first": Till,
    "second": SecondTill,
}
"""Edits of the fee, with and without a value that differs between hosts."""

# A member computes no checksums of Oarlock's own code, so it would not notice that an edit changes the fee.
for _code in (*(TILLS | HARMLESS | ON_HOSTS).values(), Till.pay, LoggingTill.pay, CheckingTill.pay):
    _code.__module__ = "simulated_program"


def obstacle(till: type[Till], state: Till, version: int) -> str:
    """Return why a build cannot take over a state, in words that its member has to use, or ""."""
    if version > till.VERSION:
        return f"was migrated to version {version}"
    if till is FragileTill and version < till.VERSION and state.payment % ROUND_PAYMENT:
        return "cannot be converted"
    if till is StrictTill and state.fee not in (0, till.FEE):
        return "is unknown"
    return ""
