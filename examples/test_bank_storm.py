"""Test a bank's state machine under faults: run it with `pytest examples/test_bank_storm.py`.

Oarlock provides the `storm` fixture. Each seed simulates a cluster that replicates the bank while members
crash, lose power and lose their connections. See docs/guide/library/test-your-state-machine.md.
"""

from collections.abc import Callable
from random import Random

import oarlock

FULL = 100


class Bank(oarlock.StateMachine):
    def __init__(self) -> None:
        self.accounts = {"ann": FULL, "bob": 0, "eve": 0}

    @oarlock.command
    def transfer(self, giver: str, taker: str, amount: int) -> int:
        """Move money between accounts, and return the giver's new balance."""
        if amount < 0 or self.accounts[giver] < amount:
            raise ValueError(f"{giver} cannot give {amount}")
        self.accounts[giver] -= amount
        self.accounts[taker] += amount
        return self.accounts[giver]

    @oarlock.query
    def balance(self, name: str) -> int:
        return self.accounts[name]

    def snapshot(self) -> dict[str, int]:
        return self.accounts

    def restore(self, accounts: dict[str, int]) -> None:
        self.accounts = accounts


def somebody(random: Random) -> str:
    return random.choice(["ann", "bob", "eve"])


def test_no_money_is_made_or_lost(storm: Callable[..., object]) -> None:
    storm(
        Bank,
        commands=[
            (Bank.transfer, lambda random: (somebody(random), somebody(random), random.randint(0, 60)))
        ],
        queries=[(Bank.balance, somebody)],
        check=lambda bank: sum(bank.accounts.values()) == FULL,
        seeds=5,
    )
