"""Reads from Pydantic's core schema which types a model stores unchanged.

The annotations do not say that, because validators, serializers and options can come from many places. They
all end up in the schema. Whatever is not listed here, such as an option of a later Pydantic, makes a type
unknown, and its values are then compared with their copies.
"""

from datetime import date, datetime, time, timedelta
from decimal import Decimal
from typing import Any, Literal, cast
from uuid import UUID

from oarlock.machine.encoding.encoders import encode_json, raise_if_out_of_memory
from oarlock.machine.encoding.pydantic_models import overrides
from oarlock.machine.encoding.records import Record, Style
from oarlock.machine.encoding.type_tree import Kind, Tree, tree_of

_LEAVES: dict[str, Any] = {"none": None, "any": Any} | {
    each.__name__.lower(): each
    for each in (bool, int, float, str, bytes, Decimal, UUID, date, datetime, time, timedelta)
}
_COLLECTIONS = {"list": list, "set": set, "frozenset": frozenset}
_STRUCTURE = frozenset(
    [
        *("type", "ref", "metadata", "schema", "schema_ref", "definitions", "choices", "expected"),
        *("cls", "generic_origin", "config", "model_name", "fields", "computed_fields"),
        *("items_schema", "variadic_item_index", "keys_schema", "values_schema", "members", "sub_type"),
    ]
)
_CONSTRAINTS = frozenset(
    [
        *("gt", "ge", "lt", "le", "multiple_of", "max_digits", "decimal_places", "allow_inf_nan"),
        *("min_length", "max_length", "pattern", "regex_engine"),
        *("strict", "tz_constraint", "version", "fail_fast"),
    ]
)
"""These can reject a value, but do not change it.

A model's `str_min_length` and `str_max_length` can change one: a union converts the text that they reject.
"""
_WITHOUT_EFFECT = frozenset(
    [
        *("default", "default_factory", "default_factory_takes_data", "validate_default", "frozen"),
        *("validation_alias", "serialization_alias", "loc_by_alias", "serialize_by_alias"),
        *("validate_by_alias", "validate_by_name", "from_attributes", "revalidate_instances"),
        *("title", "hide_input_in_errors", "extra_fields_behavior", "microseconds_precision"),
    ]
)
"""These do not matter for JSON that has exactly the model's fields, under their names."""
_HARMLESS = _STRUCTURE | _CONSTRAINTS | _WITHOUT_EFFECT
_METHODS = ("model_dump", "model_validate_json", "__eq__", "__new__", "__getattribute__")
_UNKNOWN = Tree(None, Kind.LEAF)
_ANY = {"type": "any"}


def model_type(model: Any) -> Tree:
    """Return a model's type as Pydantic sees it. An unknown type is a leaf without a class."""
    schema = getattr(model, "__pydantic_core_schema__", None)
    return _tree(schema, {}) if type(schema) is dict else _UNKNOWN


def dump_exact(model: Any) -> Any:
    """Like `fields_of`, for an exact model. Its class does not override the methods that this skips."""
    try:
        return model.__pydantic_serializer__.to_python(model, mode="json", by_alias=False, round_trip=True)
    except BaseException as error:
        raise_if_out_of_memory(error)
        raise


def load_exact(cls: Any, fields: Any) -> Any:
    """Like `from_fields`, for a part of an exact value."""
    if cls is object:
        return fields
    return cls.__pydantic_validator__.validate_json(encode_json(fields), by_alias=False, by_name=True)


def _is_harmless(options: dict[str, Any]) -> bool:
    return all(key in _HARMLESS or each is None or each is False for key, each in options.items())


def _tree(schema: dict[str, Any], definitions: dict[str, Any]) -> Tree:
    if not _is_harmless(schema):
        return _UNKNOWN
    match schema["type"]:
        case "definitions":
            return _tree(
                schema["schema"], definitions | {each["ref"]: each for each in schema["definitions"]}
            )
        case "definition-ref":
            return _defined(schema["schema_ref"], definitions)
        case "model-field" | "default":
            return _tree(schema["schema"], definitions)
        case "model":
            return _model(schema, definitions)
        case "enum":
            return Tree(schema["cls"], Kind.LEAF, schema["cls"])
        case "literal":
            return Tree(cast(Any, Literal)[tuple(schema["expected"])], Kind.LEAF)
        case name if name in _LEAVES:
            return tree_of(_LEAVES[name])
    kind, cls, inner = _contents(schema)
    tree = Tree(None, kind, cls)
    tree.inner = [_tree(each, definitions) for each in inner]
    return tree


def _defined(reference: str, definitions: dict[str, Any]) -> Tree:
    """Convert a definition when it is first needed. Inside itself, it is unknown."""
    if type(schema := definitions.setdefault(reference, _UNKNOWN)) is dict:
        definitions[reference] = _UNKNOWN
        definitions[reference] = _tree(schema, definitions)
    return cast(Tree, definitions[reference])


def _contents(schema: dict[str, Any]) -> tuple[Kind, type | None, list[Any]]:
    """Return the kind and the class of a container or a union, and the schemas inside it."""
    match schema["type"]:
        case "nullable":
            return Kind.CHOICE, None, [schema["schema"], {"type": "none"}]
        # If a constraint rejected a value, another alternative might convert it.
        case "union" if all(type(each) is dict and len(each) == 1 for each in schema["choices"]):
            return Kind.CHOICE, None, schema["choices"]
        case "dict":
            return Kind.PAIRS, dict, [schema.get("keys_schema", _ANY), schema.get("values_schema", _ANY)]
        case "tuple" if schema.get("variadic_item_index") is None:
            return Kind.PLACES, tuple, schema["items_schema"]
        case "tuple" if len(schema["items_schema"]) == 1:
            return Kind.ITEMS, tuple, schema["items_schema"]
        case name if name in _COLLECTIONS:
            return Kind.ITEMS, _COLLECTIONS[name], [schema.get("items_schema", _ANY)]
    return Kind.LEAF, None, []


def _model(schema: dict[str, Any], definitions: dict[str, Any]) -> Tree:
    cls, body = schema["cls"], schema["schema"]
    if body["type"] != "model-fields" or not (_is_harmless(body) and _is_harmless(schema.get("config", {}))):
        return _UNKNOWN
    if overrides(cls, _METHODS):
        return _UNKNOWN
    if cls.__private_attributes__ or body["fields"].keys() != cls.model_fields.keys():
        return _UNKNOWN
    tree = Tree(cls, Kind.RECORD, cls)
    tree.record = Record(cls, Style.MODEL)
    tree.inner = [_tree(body["fields"][each.name], definitions) for each in tree.record.fields]
    return tree
