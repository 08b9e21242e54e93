"""Serializes Pydantic models like dataclasses, as a map from field names to values.

These functions are msgspec's hooks for unknown types. The hooks use only the model's own attributes, so
Pydantic is not a dependency.
"""

import re
from collections.abc import Callable, Collection
from datetime import date, datetime
from functools import lru_cache
from types import MethodType
from typing import Any

import msgspec

from oarlock.machine.encoding.encoders import encode_json, guarded, raise_if_out_of_memory
from oarlock.machine.encoding.model_fields import metadata_of
from oarlock.machine.encoding.non_finite import is_spelling, spelled
from oarlock.machine.encoding.table_models import (
    check_loaded,
    is_sqlmodel,
    is_table,
    may_have_tables,
    with_typed_fields,
)


class Incomplete(Exception):
    """A record cannot be built without its own code, which has failed."""


def is_model(kind: Any) -> bool:
    """Whether `kind` is a Pydantic model class."""
    return isinstance(kind, type) and hasattr(kind, "model_validate_json")


def overrides(model: Any, names: Collection[str]) -> bool:
    """Whether a model has its own version of one of Pydantic's methods."""
    own_classes = [base for base in model.__mro__[:-1] if not base.__module__.startswith("pydantic.")]
    return any(name in vars(base) for base in own_classes for name in names)


@lru_cache(4096)
def _is_ordinary(model: Any) -> bool:
    """Whether the hooks can skip a model's methods, which take as long as pydantic-core for a small one.

    The answer is remembered, so a method that is patched after the model's first use is not called.
    """
    has_methods = overrides(model, ("model_dump", "model_validate_json"))
    return hasattr(model, "__pydantic_fields__") and not (has_methods or may_have_tables(model))


@lru_cache(1024)
def written_names(cls: type) -> frozenset[str]:
    """Return the fields of a model that are not excluded. Any other class has none."""
    fields = getattr(cls, "__pydantic_fields__", {})
    return frozenset(name for name, field in fields.items() if not field.exclude)


def is_serialized(model: Any, name: str) -> bool:
    """Whether the application's code encodes a field of a model, or the whole model if the name is ""."""
    decorators = model.__pydantic_decorators__
    if not name:
        return bool(decorators.model_serializers)
    if any({name, "*"} & {*each.info.fields} for each in decorators.field_serializers.values()):
        return True
    metadata = metadata_of(model.model_fields[name]) if name in model.model_fields else ()
    return any(type(each).__name__.endswith("Serializer") for each in metadata)


def fields_of(value: Any) -> Any:
    """Return the fields of a model as plain data. Raises `TypeError` for any other object."""
    kind: Any = type(value)
    if not is_model(kind):
        _check_release(kind)
        raise TypeError(
            f"{type(value).__name__} cannot be stored: use plain data, a dataclass, a msgspec.Struct or a "
            "Pydantic model"
        )
    if _is_ordinary(kind):
        dump = MethodType(value.__pydantic_serializer__.to_python, value)
    else:
        check_loaded(value)
        dump = value.model_dump
    try:  # A value of an unexpected class needs no warning, because it is compared with its copy.
        fields = dump(mode="json", by_alias=False, round_trip=True, warnings=False)
    except UnicodeDecodeError as error:
        raise ValueError(
            f"{type(value).__name__} has bytes that are not UTF-8: set ser_json_bytes and val_json_bytes to "
            '"base64" in its model_config'
        ) from error
    except BaseException as error:
        raise_if_out_of_memory(error)
        raise
    return spelled(fields) if is_spelling() else fields


encode_value = guarded(msgspec.msgpack.Encoder(enc_hook=fields_of))
"""Encodes a value, which may contain models, as MessagePack."""


def from_fields(kind: Any, value: Any) -> Any:
    """Build a model from its fields. If `kind` is not a model class, return the value unchanged."""
    if not is_model(kind):
        _check_release(kind)
        _check_outside_model(kind, value)
        return value
    # Go through JSON: strict models accept dates and decimals as strings only in JSON mode.
    try:
        text = encode_json(value)
        if not _is_ordinary(kind):
            return with_typed_fields(kind.model_validate_json(text, by_alias=False, by_name=True))
        model = kind.__pydantic_validator__.validate_json(text, by_alias=False, by_name=True)
        return model if type(model) is kind else with_typed_fields(model)  # A validator chose a subclass.
    except TypeError:
        _check_release(kind)
        raise


def _check_outside_model(kind: Any, value: Any) -> None:
    """Raise `TypeError` for a class such as `EmailStr`, which only Pydantic can decode."""
    if (
        isinstance(kind, type)
        and hasattr(kind, "__get_pydantic_core_schema__")
        and not isinstance(value, kind)
    ):
        plain = next(
            (each for each in ("datetime", "date") if kind.__name__.lower().endswith(each)),
            type(value).__name__,
        )
        raise TypeError(
            f"{kind.__name__} only works in a field of a Pydantic model: put the value into a model, or "
            f"annotate it as {plain}"
        )


def _check_release(kind: Any) -> None:
    """Raise `TypeError` if a class is a model of a Pydantic that is too old."""
    modules = {base.__module__ for base in getattr(kind, "__mro__", ())}
    if "pydantic.v1.main" in modules:
        raise TypeError(
            f"{kind.__name__} is a model of pydantic.v1, which Oarlock does not support: derive it from "
            "pydantic.BaseModel"
        )
    if "pydantic.main" in modules:
        from pydantic import VERSION  # It is installed, because it has made the model.

        if tuple(map(int, re.findall(r"\d+", VERSION)[:2])) < (2, 11):
            raise TypeError(
                f"{kind.__name__} is a model of Pydantic {VERSION}, but Oarlock needs 2.11 or later: run "
                'pip install "pydantic>=2.11"'
            )


def validate(kind: Any, plain: dict[str, Any], built: dict[str, Any]) -> Any:
    """Build a model from some fields as plain data, and others that are decoded already."""
    if not built:
        return from_fields(kind, plain["root"] if kind.__pydantic_root_model__ else plain)
    fields = built["root"] if kind.__pydantic_root_model__ else plain | built
    try:
        return validate_by_name(kind, fields, strict=False)
    except TypeError:
        _check_release(kind)
        raise


def validate_by_name(kind: Any, fields: Any, *, strict: bool | None = None) -> Any:
    """Call `model_validate` without aliases. SQLModel overrides that method, and lacks these options."""
    build = kind.__pydantic_validator__.validate_python if is_sqlmodel(kind) else kind.model_validate
    return with_typed_fields(build(fields, strict=strict, by_alias=False, by_name=True))


def construct(kind: Any, plain: dict[str, Any], built: dict[str, Any], read: Callable[[str], Any]) -> Any:
    """Return a model without running its validators, or None if it might lack something."""
    fields, stored = kind.model_fields, plain.keys() | built.keys()
    if is_table(kind):
        return None  # It would lack SQLAlchemy's state.
    if kind.__private_attributes__ and kind.__pydantic_decorators__.model_validators:
        return None  # These validators may compute the private attributes.
    if any(each.is_required() and name not in stored for name, each in fields.items()):
        return None
    if kind.model_config.get("extra") == "forbid" and not stored <= fields.keys():
        return None
    values = {name: read(name) if name in fields else each for name, each in plain.items()} | built
    model = kind.model_construct(**values)
    vars(model).update({name: each for name, each in values.items() if name in fields})  # despite aliases
    return model


def read_field(tree: Any, plain: Any, model: Any) -> Any:
    """Decode a part of a model's field, without the constraints in its annotation. Raises `ValueError`."""
    if ("adapter", model) not in tree.memo:
        import pydantic  # It is installed, because it has made the model.

        clock_bound = dict.fromkeys((pydantic.FutureDatetime, pydantic.PastDatetime), datetime)
        clock_bound |= dict.fromkeys((pydantic.FutureDate, pydantic.PastDate), date)  # type: ignore[arg-type]
        annotation = (
            tree.annotation.__origin__ if hasattr(tree.annotation, "__metadata__") else tree.annotation
        )
        # A tuple takes the model's configuration, which a class with its own would refuse.
        wrapped: Any = tuple[clock_bound.get(tree.cls, annotation)]  # type: ignore[misc]
        config: Any = {key: each for key, each in model.model_config.items() if key in _ENCODING_OPTIONS}
        tree.memo["adapter", model] = pydantic.TypeAdapter(wrapped, config=config)
    adapter = tree.memo["adapter", model]
    return adapter.validate_json(encode_json([plain]), by_alias=False, by_name=True)[0]


_ENCODING_OPTIONS = ("arbitrary_types_allowed", "use_enum_values", "val_json_bytes", "val_temporal_unit")
