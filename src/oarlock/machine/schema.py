"""`Schema`: finds fields that are in stored data but missing from the annotated type.

msgspec and Pydantic ignore unknown fields. If unknown fields went undetected, older code would drop the
fields that a newer version of a class has written, and the next snapshot would make the loss permanent.
"""

from __future__ import annotations

from collections.abc import Iterator
from typing import Any
from zlib import crc32

import msgspec
from msgspec import inspect as types

from oarlock.errors import DECODE_ERRORS
from oarlock.machine.pydantic_models import encode_value, is_model

Defaults = dict[str, list[int]]
"""Maps the name of each field or nested state machine to the checksums of its default values."""

_RECORDS = (types.StructType, types.DataclassType, types.TypedDictType, types.NamedTupleType)
_EMPTY = (list, dict, set, frozenset, tuple)
"""Default factories that are safe to call."""


def checksum(value: Any) -> int:
    """Return a value's checksum, which is unaffected by converting the value to builtin types."""
    return crc32(encode_value(value))


class _Record:
    """A class with fields. Records are stored as a map, or as an array if `by_position` is set."""

    def __init__(self, info: Any) -> None:
        self.by_position = isinstance(info, types.NamedTupleType) or getattr(info, "array_like", False)
        self.tag = getattr(info, "tag", None)
        self.tag_field = getattr(info, "tag_field", None)
        self.fields: dict[Any, types.Type] = {}
        if self.tag is not None:
            self.fields[0 if self.by_position else self.tag_field] = types.NoneType()

    def stored_fields(self, plain: Any) -> Any:
        """Return the field names and values in decoded data, or nothing if the data has another type."""
        if not isinstance(plain, list if self.by_position else dict):
            return ()
        found: Any = dict(enumerate(plain)) if self.by_position else plain
        if self.tag is not None and found.get(0 if self.by_position else self.tag_field) != self.tag:
            return ()
        return found.items()


class Schema:
    """The structure of the values that match an annotation.

    Attributes:
        shape: A checksum of the structure. Checksums of two values are comparable only if their schemas have
            the same `shape`.
        defaults: The default values of all fields.
        optional: The default values of the fields that may be missing from an encoding. Two equal dataclass
            instances can have different encodings, because msgspec omits some fields unless they were set.
        converts: Whether decoding may change how a value is encoded, for example from 0 to 0.0.
        has_decimals: Whether decoding may turn a number into a string.
        ordered: Whether equal values have the same encoding in every process. Sets do not.
    """

    def __init__(self, annotation: Any) -> None:
        self.defaults: Defaults = {}
        self.optional: Defaults = {}
        self.converts = self.has_decimals = False
        self.ordered = True
        self._records: dict[Any, _Record] = {}
        self._info = types.type_info(annotation)
        self.shape = crc32(self._visit(self._info).encode())

    @property
    def has_fields(self) -> bool:
        """Whether values may contain objects with fields."""
        return bool(self._records)

    def unknown_fields(self, encoded: bytes | msgspec.Raw) -> Iterator[tuple[str, Any]]:
        """Yield the name and plain value of each field in encoded data that decoding would drop."""
        if not self._records:
            return
        try:
            plain = msgspec.msgpack.decode(encoded)
        except (TypeError, *DECODE_ERRORS):  # objects used as dict keys cannot be decoded without a type
            return
        left = [(self._info, plain)]
        while left:
            info, value = left.pop()
            if not isinstance(value, list | dict):
                continue
            record = self._records.get(getattr(info, "cls", None))
            if record is None:
                left += _children(info, value)
                continue
            for key, item in record.stored_fields(value):
                if key in record.fields:
                    left.append((record.fields[key], item))
                else:
                    yield _name(key), item

    def _visit(self, info: Any) -> str:
        """Describe a type's structure without class names, and collect the classes with fields inside it."""
        if isinstance(info, types.Metadata):
            return self._visit(info.type)
        self.converts |= isinstance(info, types.FloatType | types.DecimalType)
        self.has_decimals |= isinstance(info, types.DecimalType)
        if isinstance(info, types.AnyType | types.CustomType | types.SetType | types.FrozenSetType):
            self.ordered = False
        if isinstance(info, _RECORDS):
            fields = [
                (each.encode_name, each.type, each.default, each.default_factory) for each in info.fields
            ]
            return self._visit_record(info, fields)
        if isinstance(info, types.CustomType) and is_model(info.cls) and _has_plain_fields(info.cls):
            return self._visit_record(info, _model_fields(info.cls))
        inner = [getattr(info, name, None) for name in ("key_type", "value_type", "item_type")]
        inner += [*getattr(info, "item_types", ()), *getattr(info, "types", ())]
        return f"{type(info).__name__}[{','.join(self._visit(each) for each in inner if each is not None)}]"

    def _visit_record(self, info: Any, fields: list[tuple[str, types.Type, Any, Any]]) -> str:
        if info.cls in self._records:
            return "again"
        record = self._records[info.cls] = _Record(info)
        shapes = []
        for name, kind, default, factory in fields:
            key = len(record.fields) if record.by_position else name
            record.fields[key] = kind
            shapes.append(f"{key}:{self._visit(kind)}")
            try:
                value = checksum(factory() if factory in _EMPTY else default)
            except (TypeError, ValueError, OverflowError):  # there is no default, or it cannot be stored
                continue
            self.defaults.setdefault(_name(key), []).append(value)
            if isinstance(info, types.DataclassType) and factory is msgspec.NODEFAULT:
                self.optional.setdefault(name, []).append(value)
                self.converts, self.ordered = True, False
        return f"{{{','.join(shapes)}}}"


def _name(key: Any) -> str:
    return key if isinstance(key, str) else f"#{key}"


def _children(info: Any, plain: list[Any] | dict[Any, Any]) -> list[tuple[types.Type, Any]]:
    """Return the values in a container, each with its type."""
    match info:
        case types.Metadata():
            return [(info.type, plain)]
        case types.UnionType():
            return [(each, plain) for each in info.types]
        case types.DictType() if isinstance(plain, dict):
            return [(info.value_type, each) for each in plain.values()]
        case types.TupleType() if isinstance(plain, list):
            return list(zip(info.item_types, plain, strict=False))
        case types.CollectionType() if isinstance(plain, list):
            return [(info.item_type, each) for each in plain]
    return []


def _has_plain_fields(model: Any) -> bool:
    """Whether a Pydantic model is stored as exactly the fields that it declares."""
    return not (
        model.__pydantic_root_model__
        or model.__pydantic_decorators__.model_serializers
        or model.model_config.get("extra") == "allow"
    )


def _model_fields(model: Any) -> list[tuple[str, types.Type, Any, Any]]:
    fields = []
    for name, field in model.model_fields.items():
        kind: types.Type = types.AnyType()
        if not field.metadata and not model.__pydantic_decorators__.field_serializers:
            try:
                kind = types.type_info(field.annotation)
            except (TypeError, NameError, RecursionError):
                pass  # only Pydantic knows this type
        fields.append((name, kind, field.default, field.default_factory))
    return fields
