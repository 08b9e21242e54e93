"""Finds the validators, serializers and options with which an application converts what Pydantic stores."""

from copy import deepcopy
from typing import Any

from oarlock.machine.encoding.model_fields import metadata_of

_CONVERTERS = ("BeforeValidator", "WrapValidator", "PlainValidator", "PlainSerializer", "WrapSerializer")
_TIME_OPTIONS = ("ser_json_timedelta", "ser_json_temporal", "val_temporal_unit")


def is_converter(metadata: Any) -> bool:
    """Whether an item of `Annotated` writes stored values, or gets to see them before they are validated."""
    is_foreign = type(metadata).__module__.partition(".")[0] != "pydantic"
    has_schema = hasattr(metadata, "__get_pydantic_core_schema__")
    return type(metadata).__name__ in _CONVERTERS or (is_foreign and has_schema)


def converts_times(cls: Any) -> bool:
    """Whether a class is configured to write or read times as numbers."""
    return any(_config_of(cls).get(each) not in (None, "iso8601") for each in _TIME_OPTIONS)


def has_converter(cls: Any, name: str) -> bool:
    """Whether a class's code converts a field, or the record as a whole if the name is ""."""
    if _config_of(cls).get("json_encoders"):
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
    metadata = () if field is None else metadata_of(field)
    return any(each.info.mode != "after" for each in found) or any(map(is_converter, metadata))


def has_own_converter(cls: Any, name: str) -> bool:
    """Like `has_converter`, without the code that sees all fields, and so may be meant for another one."""
    if (decorators := getattr(cls, "__pydantic_decorators__", None)) is None:
        return has_converter(cls, name)
    found = [
        *decorators.field_validators.values(),
        *decorators.validators.values(),
        *decorators.field_serializers.values(),
    ]
    field = getattr(cls, "__pydantic_fields__", {}).get(name)
    metadata = () if field is None else metadata_of(field)
    return any(name in each.info.fields and each.info.mode != "after" for each in found) or any(
        map(is_converter, metadata)
    )


def needs_no_coercion(model: Any, stored: dict[str, Any], name: str) -> bool:
    """Whether a model's validators give a stored field its type, and leave no conversion to Pydantic."""
    errors = _strict_errors(model, stored)
    others = {(each,) for each in model.model_fields if each != name}
    return errors is not None and all(each["loc"][:1] in others for each in errors)


def is_passed_on(model: Any, stored: dict[str, Any], name: str) -> bool:
    """Whether a model's validators certainly leave a stored field as it is, for Pydantic to convert."""
    return any(
        each["loc"][:1] == (name,) and each["type"].endswith("_type") and each["input"] == stored[name]
        for each in _strict_errors(model, stored) or ()
    )


def _strict_errors(model: Any, stored: dict[str, Any]) -> list[Any] | None:
    """Return the errors of a stored model in strict mode, or None if a validator fails in another way.

    Pydantic converts nothing in that mode, so it rejects the fields that validators have only passed on.
    """
    from pydantic import ValidationError  # It is installed, because it has made the model.

    try:
        given = deepcopy(stored["root"] if model.__pydantic_root_model__ else stored)
        model.model_validate(given, strict=True, by_alias=False, by_name=True)
    except ValidationError as error:
        return error.errors()
    except Exception:  # A validator can raise anything.
        return None
    return []


def sees_all_fields(model: Any) -> bool:
    """Whether a model has code that could move data from one field to another."""
    decorators = model.__pydantic_decorators__
    has_method = model.__pydantic_custom_init__ or model.__pydantic_post_init__
    return bool(has_method or decorators.model_validators or decorators.root_validators)


def _config_of(cls: Any) -> Any:
    return getattr(cls, "model_config", None) or getattr(cls, "__pydantic_config__", {})


def _covers(decorator: Any, name: str) -> bool:
    return bool(name) and not {name, "*"}.isdisjoint(decorator.info.fields)
