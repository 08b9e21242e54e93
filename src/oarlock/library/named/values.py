"""`Values`: encodes and validates the values of a named structure, in the client."""

from __future__ import annotations

from collections.abc import Collection
from functools import lru_cache
from typing import Any

import msgspec

from oarlock.batteries import List
from oarlock.decoders import msgpack_decoder
from oarlock.errors import UsageError, WrongVersion
from oarlock.machine.calls import spec_of, was_interrupted
from oarlock.machine.compatibility import Mismatch, Problem, Types, mismatches
from oarlock.machine.details import Details, details_of, with_details
from oarlock.machine.schema import Schema

_PARTIAL_MAX = 10_000
"""How many keys with unknown fields a process remembers per type. Beyond that, it remembers structures."""


class _Stored(msgspec.Struct, array_like=True):
    """A value as members store it. A field that is added later needs a default."""

    value: msgspec.Raw
    types: bytes
    """The writer's encoded `Types`, if they have fields or enum members that a reader may have changed."""
    details: Details | None


_decode, _decode_types = msgpack_decoder(_Stored).decode, lru_cache(64)(msgpack_decoder(Types).decode)


class Values:
    """The values of one type, which are checked like the arguments of a command."""

    def __init__(self, type_: Any) -> None:
        self._label = type_.__name__ if isinstance(type_, type) else str(type_)
        self._spec = spec_of(List.append, List[type_]())
        self._types = Schema(type_).types
        self._written = (
            msgspec.msgpack.encode(self._types) if any(each.names for each in self._types) else b""
        )
        self._partial: dict[tuple[str, str] | str, set[str]] = {}
        """The fields that the latest read has dropped, by structure and key."""

    def encode(self, value: object, name: str) -> bytes:
        try:
            [raw], [copy] = self._spec.pack((value,), {})
            return msgspec.msgpack.encode(_Stored(raw, self._written, details_of(value, copy)))
        except UsageError as error:
            why = str(error).removeprefix("List.append: ").replace("argument item", "the value", 1)
            raise UsageError(f"{name!r} holds {self._label}: {why}") from None

    def decode(self, encoded: bytes, name: str) -> Any:
        try:
            return self._decode(encoded)
        except Exception as error:  # a validator can raise anything
            if was_interrupted(self._decode, encoded):
                raise
            raise UsageError(f"{name!r} has a value that is no {self._label}: {error}") from error

    def _decode(self, encoded: bytes) -> Any:
        stored = _decode(encoded)
        for each in self._mismatches(stored, Problem.MISREAD):
            raise ValueError(each.text)
        return with_details(self._spec.decoders[0](stored.value), stored.details, trusted=False)

    def note_read(self, encoded: bytes | None, name: str, key: str) -> None:
        """Remember whether this type lacks fields of a key's value."""
        if fields := encoded and {each.field for each in self._mismatches(_decode(encoded), Problem.DROPPED)}:
            if len(self._partial) < _PARTIAL_MAX or (name, key) in self._partial:
                self._partial[name, key] = fields
            else:
                self._partial[name] = fields | self._partial.get(name, set())
        elif self._partial:
            self._partial.pop((name, key), None)

    def _mismatches(self, stored: _Stored, problem: Problem) -> list[Mismatch]:
        if not self._written or stored.types == self._written:
            return []
        writer = _decode_types(stored.types) if stored.types else None
        return [each for each in mismatches(stored.value, self._types, writer) if each.problem is problem]

    def check_write(self, name: str, key: str, retired: Collection[str]) -> None:
        """Raise `WrongVersion` if writing a key would erase fields that this process could not read."""
        dropped = self._partial.get((name, key)) or self._partial.get(name, set())
        if fields := sorted(each for each in dropped if each not in retired):
            raise WrongVersion(
                f"the value of {key!r:.100} in {name!r} has fields that this {self._label} lacks, and would "
                f"erase: run the newer code, or pass retired={fields} to `dict` if they are obsolete"
            )


values_of = lru_cache(maxsize=1024)(Values)
