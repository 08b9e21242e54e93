"""Lets msgspec describe a type as if the fields of its records had no aliases.

msgspec reads the annotations of a class by itself. So it gets to see stand-ins for the classes, which have
the expanded annotations, and just enough else to pass for their kind of record.
"""

from typing import Any

import msgspec
from msgspec import inspect as types

from oarlock.machine.annotations import arguments_of, with_arguments
from oarlock.machine.encoding.records import Record, Style
from oarlock.machine.encoding.type_tree import Kind, Tree

_DISGUISES: dict[Style, tuple[type, tuple[str, ...]]] = {
    Style.DATACLASS: (object, ("__dataclass_fields__",)),
    Style.ATTRS: (object, ("__attrs_attrs__",)),
    Style.TYPED_DICT: (dict, ("__total__", "__required_keys__")),
    Style.NAMED_TUPLE: (tuple, ("_fields", "_field_defaults")),
}
"""The base class and the attributes by which msgspec knows each kind."""


def has_aliased_fields(tree: Tree) -> bool:
    """Whether msgspec would meet an alias in a class that a type reaches."""
    return any(each.kind is Kind.RECORD and each.record.has_aliases for each in tree.walk(into_models=False))


def native_info(tree: Tree) -> types.Type:
    """Return msgspec's description of a type. Raises what `msgspec.inspect.type_info` raises."""
    records = [each for each in tree.walk(into_models=False) if each.kind is Kind.RECORD]
    pairs = [(each, _stand_in(each.record)) for each in records if has_aliased_fields(each)]
    if not pairs:
        return types.type_info(tree.annotation)

    def replaced(hint: Any) -> Any:
        found = next((stand_in for each, stand_in in pairs if each.annotation == hint), None)
        return found or with_arguments(hint, [replaced(each) for each in arguments_of(hint)])

    for each, stand_in in pairs:
        stand_in.__annotations__ = {field.name: replaced(field.annotation) for field in each.record.fields}
    info = types.type_info(replaced(tree.annotation))
    _restore_classes(info, {stand_in: each.annotation for each, stand_in in pairs})
    return info


def _stand_in(record: Record) -> Any:
    cls = record.cls
    if record.style is not Style.STRUCT:
        base, names = _DISGUISES[record.style]
        return type(cls.__name__, (base,), {name: getattr(cls, name) for name in names})
    tag_field, tag = record.own_tag or (None, None)
    declare: Any = msgspec.field  # Its stub takes either kind of default, although both may be `NODEFAULT`.
    fields = [
        (each.name, Any, declare(default=each.default, default_factory=each.factory, name=each.key))
        for each in record.fields
    ]
    options: dict[str, Any] = {"array_like": record.by_position, "forbid_unknown_fields": record.closed}
    return msgspec.defstruct(cls.__name__, fields, tag_field=tag_field, tag=tag, kw_only=True, **options)


def _restore_classes(info: types.Type, originals: dict[type, Any]) -> None:
    left: list[Any] = [info]
    while left:
        if not isinstance(each := left.pop(), types.Type | types.Field):
            continue
        if (cls := getattr(each, "cls", None)) is not None:
            if not (isinstance(cls, type) and cls in originals):
                continue  # It is restored already, or has no stand-in inside it.
            msgspec.structs.force_setattr(each, "cls", originals[cls])
        for value in msgspec.structs.astuple(each):
            left += value if type(value) is tuple else [value]
