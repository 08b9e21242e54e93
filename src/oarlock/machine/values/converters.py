"""Finds the validators, serializers and options with which an application converts what Pydantic stores."""

from __future__ import annotations

from typing import Any

_CONVERTERS = ("BeforeValidator", "WrapValidator", "PlainValidator", "PlainSerializer", "WrapSerializer")
_TIME_OPTIONS = ("ser_json_timedelta", "ser_json_temporal", "val_temporal_unit", "json_encoders")


def is_converter(metadata: Any) -> bool:
    """Whether an item of `Annotated` writes stored values, or gets to see them before they are validated."""
    is_foreign = type(metadata).__module__.partition(".")[0] != "pydantic"
    has_schema = hasattr(metadata, "__get_pydantic_core_schema__")
    return type(metadata).__name__ in _CONVERTERS or (is_foreign and has_schema)


def has_converter(cls: Any, name: str) -> bool:
    """Whether a class's code or configuration converts a field, or every field if the name is ""."""
    config = getattr(cls, "model_config", None) or getattr(cls, "__pydantic_config__", {})
    if any(config.get(each) not in (None, "iso8601") for each in _TIME_OPTIONS):
        return True
    if (decorators := getattr(cls, "__pydantic_decorators__", None)) is None:
        # Pydantic also heeds its decorators in a plain dataclass.
        members = (each for base in cls.__mro__ for each in vars(base).values())
        return any(type(each).__name__ == "PydanticDescriptorProxy" for each in members)
    field = getattr(cls, "__pydantic_fields__", {}).get(name)
    if getattr(cls, "__pydantic_custom_init__", False) or decorators.model_serializers:
        return True
    of_fields = [*decorators.field_validators.values(), *decorators.validators.values()]
    found = [*decorators.model_validators.values(), *decorators.root_validators.values()]
    found += [each for each in (*of_fields, *decorators.field_serializers.values()) if _covers(each, name)]
    metadata = () if field is None else field.metadata
    return any(each.info.mode != "after" for each in found) or any(map(is_converter, metadata))


def _covers(decorator: Any, name: str) -> bool:
    return not {name, "*"}.isdisjoint(decorator.info.fields)
