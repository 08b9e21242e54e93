"""Serializes Pydantic models like dataclasses, as a map from field names to values.

These functions are msgspec's hooks for unknown types. The hooks call only the model's own methods, so
Pydantic is not a dependency.
"""

from __future__ import annotations

from typing import Any

import msgspec


def is_model(kind: Any) -> bool:
    """Whether `kind` is a Pydantic model class."""
    return isinstance(kind, type) and hasattr(kind, "model_validate_json")


def fields_of(value: Any) -> Any:
    """Return the fields of a model as plain data. Raises `TypeError` for any other object."""
    if not is_model(type(value)):
        raise TypeError(
            f"{type(value).__name__} cannot be stored: use plain data, a dataclass, a msgspec.Struct or a "
            "Pydantic model"
        )
    try:
        return value.model_dump(mode="json", by_alias=False, round_trip=True)
    except UnicodeDecodeError as error:
        raise ValueError(
            f"{type(value).__name__} has bytes that are not UTF-8: set ser_json_bytes and val_json_bytes to "
            '"base64" in its model_config'
        ) from error


encode_value = msgspec.msgpack.Encoder(enc_hook=fields_of).encode
"""Encodes a value, which may contain models, as MessagePack."""


def from_fields(kind: Any, value: Any) -> Any:
    """Build a model from its fields. If `kind` is not a model class, return the value unchanged."""
    if not is_model(kind):
        return value
    # Go through JSON: strict models accept dates and decimals as strings only in JSON mode.
    return kind.model_validate_json(msgspec.json.encode(value), by_alias=False, by_name=True)
