"""`StateSums`: the checksums of a state, and which of them two versions of a class can compare."""

import re
from collections.abc import Callable, Iterable, Iterator, Mapping, Sequence
from typing import Any, NamedTuple, Protocol

from oarlock.machine.encoding.graph import ORDER, Checksums

StateSums = dict[str, int]
"""The checksums of a state, as they are stored and sent. `parse_sums` prepares them for a comparison.

In a key, PART is the path of a part, or "" for the state machine itself.

- `PART|COLUMN`: one column of the restored objects (`oarlock.machine.encoding.graph`).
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


class SumKey(NamedTuple):
    """What a checksum covers: a key of `StateSums`, parsed."""

    part: str
    """The path of a part, "" for the state machine itself, or the name of an extension."""
    column: str | None = None
    """A column or a mark of the part; None if the checksum covers the whole part."""
    shape: str = ""
    """For a checksum of the whole part, identifies the type of its snapshot."""

    @property
    def attribute(self) -> str:
        """The attribute of the part to which the column belongs, or ""."""
        return attribute_of(self.column or "")

    @property
    def path(self) -> str:
        """The covered attribute for messages, such as "accounts.balance", or "" for the whole state."""
        fields = re.split(r"[:#]", self.column or "")[0]
        return f"{self.part}.{fields}".strip(".")


ParsedSums = dict[SumKey, int]


def parse_key(key: str) -> SumKey:
    head, is_column, column = key.partition("|")
    part, _, shape = head.partition(":")
    return SumKey(part, column if is_column else None, shape)


def parse_sums(sums: StateSums) -> ParsedSums:
    return {parse_key(key): each for key, each in sums.items()}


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


def comparable[K](stated: Mapping[K, ParsedSums], *, ordered: bool) -> dict[K, ParsedSums]:
    """Reduce several sets of checksums to those in which a difference means that the states differ.

    Args:
        ordered: Whether the order of lists and dictionaries counts even if a set could have caused it.
    """

    def agreed(key: SumKey) -> bool:
        values = {sums.get(key) for sums in stated.values()}
        return len(values) == 1 and None not in values

    def counts(key: SumKey) -> bool:
        column, encoded = key.column, SumKey(key.part, BYTES)
        if column is None:
            # The checksum of a whole part is the fallback for a member that has no columns.
            return not all(encoded in sums for sums in stated.values())
        if agreed(encoded):
            return column == BYTES
        if "#" in column and not (ordered and column.endswith(ORDER)):
            return False
        # An attribute that no member has changed may be a setting, in which members can differ.
        attribute, initial = SumKey(key.part, key.attribute), SumKey(key.part, key.attribute + INITIAL)
        return not all(initial in sums for sums in stated.values() if attribute in sums)

    return {owner: {key: each for key, each in sums.items() if counts(key)} for owner, sums in stated.items()}


def paths_of(keys: Iterable[SumKey]) -> list[str]:
    """Return the attributes that some checksums cover, each once."""
    return list(dict.fromkeys(key.path for key in keys if key.path))
