"""A class with a dangerous command, and some variants of it."""

import time

import oarlock


class Store(oarlock.StateMachine):
    rows: dict[int, int]

    def __init__(self) -> None:
        self.rows = {}

    @oarlock.command
    def add(self, key: int, amount: int) -> int:
        if amount < 0:
            raise ValueError("negative")
        self.rows[key] = self.rows.get(key, 0) + amount
        return self.rows[key]

    @oarlock.command
    def note(self, key: int) -> None:
        self.rows[key] = 0

    @oarlock.command
    def wipe(self, reason: str) -> int:
        count, self.rows = len(self.rows), {}
        return count

    @oarlock.query
    def all(self) -> dict[int, int]:
        return self.rows


class StoreWithFee(Store):
    @oarlock.command
    def add(self, key: int, amount: int) -> int:
        return super().add(key, amount - 1)


class StoreWithMore(Store):
    @oarlock.command
    def note(self, key: int) -> None:
        self.rows[key] = 1


class StoreWithPrices(Store):
    def __init__(self, prices: dict[int, int]) -> None:
        super().__init__()
        self.prices = prices

    @oarlock.command
    def note(self, key: int) -> None:
        self.rows[key] = self.prices[key]


class StoreWithSharedList(Store):
    notes: list[int] = []  # noqa: RUF012

    @oarlock.command
    def note(self, key: int) -> None:
        self.notes.append(key)


class StoreWithClock(Store):
    @oarlock.command(unsafe_skip_determinism_check=True)
    def note(self, key: int) -> None:
        self.rows[key] = time.time_ns()
