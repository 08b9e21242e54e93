"""Checks the clients' answers against the final ledger, which gives the order in which they took effect."""

from collections import Counter
from collections.abc import Iterable, Sequence
from itertools import pairwise
from typing import NamedTuple

import msgspec

from oarlock.machine.backends.entries import EXECUTED_PREFIX, Executed, Subject, decode_executed
from oarlock.machine.values.calls import decode_call
from oarlock.sim.checks.history import Call, LoggedOperation, find_reversed
from oarlock.sim.workloads.statements.ledgers import REFUSAL, Receipt

UNDONE = "undone"
"""The answer to a payment whose result was unusable."""


class Row(NamedTuple):
    """A payment in the ledger, in euros."""

    position: int
    payment: int
    fee: int
    total: int
    stamp: str

    @property
    def receipt(self) -> Receipt:
        return self.position, self.total, self.stamp


def problem_of_ledger(rows: Sequence[Row]) -> str | None:
    for before, row in pairwise(rows):
        if (row.position, row.total) != (before.position + 1, before.total + row.fee):
            return f"{row} does not continue {before}"
    [(payment, times)] = Counter(row.payment for row in rows).most_common(1)
    return f"pay({payment}) has taken effect {times} times" if times > 1 else None


def problem_of_log(rows: Sequence[Row], commands: Iterable[bytes]) -> str | None:
    """Find committed statements that all members have skipped, whatever their caller was told."""
    paid = {row.payment for row in rows}
    for entry in payments_in(commands):
        if entry.failed is None and number_of(entry) not in paid:
            return f"the entry of pay({number_of(entry)}) has had no effect"
    return None


def payments_in(commands: Iterable[bytes]) -> list[Executed]:
    entries = (decode_executed(each) for each in commands if each.startswith(EXECUTED_PREFIX))
    return [each for each in entries if each.subject is Subject.COMMAND]


def number_of(payment: Executed) -> int:
    return msgspec.msgpack.decode(decode_call(payment.call).arguments[0], type=int)


def problem_of_answers(rows: Sequence[Row], calls: Sequence[Call]) -> str | None:
    """Check payments and reads. A refusal counts as a read of the receipt that it names."""
    paid, by_receipt = {row.payment: row for row in rows}, {str(row.receipt): row for row in rows}
    operations = []
    for call in calls:
        row = own = paid.get(call.arguments[0]) if call.arguments else None
        is_refused = call.failed or isinstance(call.result, str)
        if is_refused and own is not None:
            return f"{call.name} was refused, but has taken effect"
        if call.returned is not None and call.result != UNDONE:
            row = by_receipt.get(str(call.result).rpartition(REFUSAL)[2])
            if row is None or (call.arguments and not is_refused and row is not own):
                return f"the ledger contradicts the answer {call.result} to {call.name}"
        if row is not None:
            operations.append(
                LoggedOperation(call.called, call.returned, row.position, row is own, call.name)
            )
    return problem_of_order(operations)


def problem_of_order(operations: Sequence[LoggedOperation]) -> str | None:
    if (found := find_reversed(operations)) is None:
        return None
    later, earlier = found
    return f"linearizability: {later.what} at {later.called:.3f} s has missed {earlier.what}"
