"""`StateSums`: the checksums of a state, and which of them two versions of a class can compare."""

from __future__ import annotations

import re
from collections.abc import Callable, Iterator, Mapping, Sequence
from typing import Any, NamedTuple, Protocol, TypeVar

from oarlock.machine.values.graph import ORDER, Checksums

K = TypeVar("K")

StateSums = dict[str, int]
"""The checksums of a state. In a key, PART is the path of a part, or "" for the state machine itself.

- `PART|COLUMN`: one column of the restored objects (`oarlock.machine.values.graph`).
- `PART|ATTRIBUTE#initial`: marks an attribute that has its initial value, which may be a member's setting.
- `PART|#bytes`: the encoded snapshot. Equal bytes mean equal states, however `restore` arranges them.
- `PART:SHAPE`: the snapshot of one type as a whole, for Oarlock 0.2 and for states too large to walk.
- `oarlock/…`: the built-in locks and TTLs.
"""
BYTES, INITIAL = "#bytes", "#initial"
LOSSY = "|#lossy"
"""Marks a state of which a snapshot would omit something, or could not be verified."""
LIVE = "|#live"
"""Marks the checksums of a class without snapshots, which cover its undeclared caches too."""
LIVE_VALUES_MAX = 50_000
"""The state of a class without snapshots is walked on the event loop, and so only up to this size."""


class Checkable(Protocol):
    """A captured state whose checksums a worker thread can compute: see `StateCapture`."""

    @property
    def omissions(self) -> Sequence[str]: ...
    @property
    def verified(self) -> bool: ...
    def add_checksums(self, sums: StateSums) -> Iterator[None]: ...
    def close(self) -> None: ...


class KnownSums(NamedTuple):
    """A state whose checksums a function returns."""

    compute: Callable[[], StateSums]
    release: Callable[[], None] = lambda: None
    omissions: Sequence[str] = ()
    verified: bool = False

    def add_checksums(self, sums: StateSums) -> Iterator[None]:
        sums |= self.compute()
        yield

    def close(self) -> None:
        self.release()


def part_of(key: str) -> str:
    return re.split(r"[|:]", key, maxsplit=1)[0]


def attribute_of(column: str) -> str:
    return re.split(r"[.#]", column, maxsplit=1)[0]


def columns_of(machine: Any, initial: Mapping[str, int], values_max: int) -> dict[str, int]:
    """Return the checksums of an object's columns, with a mark for each attribute that is as in `initial`.

    Raises `TooLarge`.
    """
    walk = Checksums(values_max)
    walk.add([machine])
    sums = walk.by_column()
    changed = {attribute_of(column) for column, each in sums.items() if initial.get(column) != each}
    return sums | {name + INITIAL: 1 for name in map(attribute_of, sums) if name and name not in changed}


def comparable(stated: Mapping[K, StateSums], *, ordered: bool) -> dict[K, StateSums]:
    """Reduce several sets of checksums to those in which a difference means that the states differ.

    Args:
        ordered: Whether the order of lists and dictionaries counts even if a set could have caused it.
    """

    def agreed(key: str) -> bool:
        values = {sums.get(key) for sums in stated.values()}
        return len(values) == 1 and None not in values

    def counts(key: str) -> bool:
        part, is_column, column = key.partition("|")
        if not is_column:
            return not all(f"{key.partition(':')[0]}|{BYTES}" in sums for sums in stated.values())
        if agreed(f"{part}|{BYTES}"):
            return column == BYTES
        if "#" in column and not (ordered and column.endswith(ORDER)):
            return False
        name = f"{part}|{attribute_of(column)}"
        return not all(name + INITIAL in sums for sums in stated.values() if name in sums)

    return {owner: {key: each for key, each in sums.items() if counts(key)} for owner, sums in stated.items()}


def describe(key: str) -> str:
    """Return the attribute that a checksum covers, such as "accounts.balance", or "" for the whole state."""
    return re.split(r"[:#]", key)[0].replace("|", ".").strip(".")
