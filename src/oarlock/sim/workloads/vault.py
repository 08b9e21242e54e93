"""A state machine for testing client sessions.

The state has three parts, each of which exposes a different kind of bug.

- *Accounts*: money is moved but never created or lost, so the total never changes.
- *Registers* support read, write and compare-and-swap. The results of register operations reveal stale reads
  and lost writes.
- *Notes*: a list in which each note must appear once. A command that is executed twice appends its note
  twice, and a lost command appends nothing. The notes are in the order in which the commands were executed.
"""

import msgspec

from oarlock.machine import StateMachine, command, query

ACCOUNTS = ("a", "b", "c", "d")
OPENING_BALANCE = 100
TOTAL = OPENING_BALANCE * len(ACCOUNTS)


class VaultState(msgspec.Struct):
    """The state of the state machine `Vault`: accounts, registers and notes."""

    balances: dict[str, int]
    registers: dict[str, int]
    notes: list[int]


class Overdrawn(Exception):
    """An account has less money than the command wants to move."""


class Vault(StateMachine):
    """A state machine to test client sessions, with accounts, registers and notes."""

    def __init__(self) -> None:
        self.contents = VaultState(dict.fromkeys(ACCOUNTS, OPENING_BALANCE), {}, [])

    def snapshot(self) -> VaultState:
        return self.contents

    def restore(self, contents: VaultState) -> None:
        self.contents = contents

    @command
    def transfer(self, source: str, target: str, amount: int) -> int:
        """Move money between two accounts, and return the source account's remaining balance.

        Raises `Overdrawn`.
        """
        balances = self.contents.balances
        if balances[source] < amount:
            raise Overdrawn(f"{source} has {balances[source]}")
        balances[source] -= amount
        balances[target] += amount
        return balances[source]

    @command
    def write(self, register: str, value: int) -> None:
        self.contents.registers[register] = value

    @command
    def cas(self, register: str, old: int | None, new: int) -> bool:
        """Write `new` if the register holds `old` (None if never written). Return whether it matched."""
        if self.contents.registers.get(register) != old:
            return False
        self.contents.registers[register] = new
        return True

    @command
    def note(self, number: int) -> int:
        """Append a note; returns the number of notes."""
        self.contents.notes.append(number)
        return len(self.contents.notes)

    @query
    def read(self, register: str) -> int | None:
        return self.contents.registers.get(register)

    @query
    def balances(self) -> dict[str, int]:
        return self.contents.balances

    @query
    def notes(self) -> list[int]:
        return self.contents.notes
