"""A program whose cache refers to its state. It takes one order, and prints all."""

from __future__ import annotations

import sys

import oarlock
from oarlock.sync import Replica


class Ledger:
    def __init__(self, rows: list[str]) -> None:
        self.rows = rows


class Orders(oarlock.StateMachine, caches=["ledger"]):
    orders: list[str]
    currency: str

    def __init__(self, currency: str) -> None:
        self.orders, self.currency = [], currency
        self.ledger = Ledger(self.orders)

    @oarlock.command
    def order(self, item: str) -> int:
        self.ledger.rows.append(item)
        return len(self.ledger.rows)

    @oarlock.query
    def listing(self) -> str:
        return " ".join([self.currency, *self.orders])


def main(directory: str, url: str, currency: str, item: str, end: str) -> None:
    options = {"initial_cluster": {"a": url}, "request_timeout": 60, "election_timeout": 0.25}
    with Replica(Orders(currency), name="a", data_dir=directory, **options) as replica:
        if end == "replay":
            replica.machine.unstorable = object()  # A snapshot fails, so the next start replays the order.
        replica.submit(Orders.order, item)
        print(replica.query(Orders.listing))


if __name__ == "__main__":
    main(*sys.argv[1:])
