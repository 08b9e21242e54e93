"""`Values`: encodes and validates the values of a named structure, in the client."""

from __future__ import annotations

from collections.abc import Collection
from functools import lru_cache
from typing import Any

import msgspec

from oarlock.batteries import List
from oarlock.errors import UsageError, WrongVersion
from oarlock.machine.calls import spec_of

_PARTIAL_MAX = 10_000
"""How many keys with unknown fields a process remembers per type. Beyond that, all keys count as such."""


class Values:
    """The values of one type, which are checked like the arguments of a command."""

    def __init__(self, type_: Any) -> None:
        self._label = type_.__name__ if isinstance(type_, type) else str(type_)
        self._spec = spec_of(List.append, List[type_]())
        self._partial: dict[tuple[str, str] | None, set[str]] = {}
        """The fields that the latest read has dropped, by structure and key."""

    def encode(self, value: object, name: str) -> bytes:
        try:
            return bytes(self._spec.pack((value,), {})[0][0])
        except UsageError as error:
            why = str(error).removeprefix("List.append: ").replace("argument item", "the value", 1)
            raise UsageError(f"{name!r} holds {self._label}: {why}") from None

    def decode(self, encoded: bytes, name: str) -> Any:
        try:
            return self._spec.decoders[0](encoded)
        except Exception as error:  # a validator can raise anything
            raise UsageError(f"{name!r} has a value that is no {self._label}: {error}") from error

    def note_read(self, encoded: bytes | None, name: str, key: str) -> None:
        """Remember whether this type lacks fields of a key's value."""
        if fields := encoded and {field for field, _ in self._spec.unknown_fields([msgspec.Raw(encoded)])}:
            self._partial[(name, key) if len(self._partial) < _PARTIAL_MAX else None] = fields
        elif self._partial:
            self._partial.pop((name, key), None)

    def check_write(self, name: str, key: str, retired: Collection[str]) -> None:
        """Raise `WrongVersion` if writing a key would erase fields that this process could not read."""
        dropped = self._partial.get((name, key)) or self._partial.get(None, set())
        if fields := sorted(each for each in dropped if each not in retired):
            raise WrongVersion(
                f"the value of {key!r:.100} in {name!r} has fields that this {self._label} lacks, and would "
                f"erase: run the newer code, or pass retired={fields} to `dict` if they are obsolete"
            )


values_of = lru_cache(maxsize=1024)(Values)
