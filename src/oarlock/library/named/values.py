"""`Values`: encodes and validates the values of a named structure, in the client."""

from __future__ import annotations

from collections import deque
from collections.abc import Collection
from functools import lru_cache
from typing import Any

import msgspec

from oarlock.batteries import List
from oarlock.decoders import msgpack_decoder
from oarlock.errors import UsageError, WrongVersion
from oarlock.machine.values.calls import spec_of, was_interrupted
from oarlock.machine.values.compatibility import Mismatch, Problem, Types, mismatches
from oarlock.machine.values.details import Details, details_of, with_details
from oarlock.machine.values.placement import placed
from oarlock.machine.values.schema import Schema

_WHOLE_MAX = 64
"""How many of the latest values with unknown fields a process keeps per type, to write them back whole."""
dropped: dict[type, frozenset[str]] = {}
"""For each class, the fields that this process has read but the class lacks."""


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
        self._types, self._classes = (schema := Schema(type_)).types, schema.classes
        self._written = (
            msgspec.msgpack.encode(self._types) if any(each.names for each in self._types) else b""
        )
        self._whole: deque[tuple[object, bytes]] = deque(maxlen=_WHOLE_MAX)

    def write(self, value: object, name: str, retired: Collection[str]) -> bytes:
        """Encode a value to store it. Raises `WrongVersion` if it may have lost fields when it was read."""
        for read, encoded in self._whole.copy():
            if read is value and value == self._decode(encoded)[0]:
                return encoded
        self.check_write(name, retired)
        return self.encode(value, name)

    def encode(self, value: object, name: str) -> bytes:
        try:
            [raw], [copy] = self._spec.pack((value,), {})
            return msgspec.msgpack.encode(_Stored(raw, self._written, details_of(value, copy)))
        except UsageError as error:
            why = str(error).removeprefix("List.append: ").replace("argument item", "the value", 1)
            raise UsageError(f"{name!r} holds {self._label}: {why}") from None

    def decode(self, encoded: bytes, name: str, retired: Collection[str] = ()) -> Any:
        try:
            value, lost = self._decode(encoded)
        except Exception as error:  # a validator can raise anything
            if was_interrupted(self._decode, encoded):
                raise
            raise UsageError(f"{name!r} has a value that is no {self._label}: {error}") from error
        if lost := [each for each in lost if each.field not in retired]:
            self._whole.append((value, encoded))
            for cls in self._classes:
                if fields := {each.field for each in lost if each.label == cls.__name__}:
                    dropped[cls] = dropped.get(cls, frozenset()) | fields
        return value

    def _decode(self, encoded: bytes) -> tuple[Any, list[Mismatch]]:
        """Return a value, and the fields that it has lost."""
        stored, found = _decode(encoded), []
        if self._written and stored.types != self._written:
            found = [
                *mismatches(stored.value, self._types, _decode_types(stored.types) if stored.types else None)
            ]
        for each in found:
            if each.problem is Problem.MISREAD:
                raise ValueError(each.text)
        value, details = self._spec.decoders[0](stored.value), stored.details
        if details is not None and stored.types != self._written:
            details = placed(
                details, value, stored.value, _decode_types(stored.types) if stored.types else []
            )
        value = with_details(value, details, trusted=False)
        return value, [each for each in found if each.problem is Problem.DROPPED]

    def check_write(self, name: str, retired: Collection[str]) -> None:
        """Raise `WrongVersion` if this process has dropped fields of one of the type's classes."""
        for cls in self._classes if dropped else ():
            if fields := sorted(each for each in dropped.get(cls, ()) if each not in retired):
                raise WrongVersion(
                    f"this process has read fields that its {cls.__name__} lacks, which a write to {name!r} "
                    f"could erase: run the newer code, or pass retired={fields} if they are obsolete"
                )


values_of = lru_cache(maxsize=1024)(Values)
