"""Describes any supported annotation with the classes of `msgspec.inspect`, also one that msgspec rejects."""

from contextlib import suppress
from typing import Any

from msgspec import inspect as types

from oarlock.machine.encoding.records import Style
from oarlock.machine.encoding.stand_in_records import has_aliased_fields, native_info
from oarlock.machine.encoding.type_tree import Kind, Tree

_COLLECTIONS: dict[type, Any] = {
    set: types.SetType,
    frozenset: types.FrozenSetType,
    tuple: types.VarTupleType,
}


def info_of(tree: Tree) -> types.Type:
    """Return the description of a type. Raises `TypeError` if its values cannot be decoded."""
    if "info" not in tree.memo:
        tree.memo["info"] = _info(tree, {})
    info: types.Type = tree.memo["info"]
    return info


def _info(tree: Tree, records: dict[Tree, Any]) -> types.Type:
    if tree.native is not None or tree.kind is Kind.LEAF:
        return native_info(tree)
    # To describe a type, msgspec builds its decoder.
    if not (tree.has_unknown_containers or tree.crashes_msgspec) and has_aliased_fields(tree):
        with suppress(TypeError):  # Something else than an alias keeps msgspec from decoding the type.
            return native_info(tree)
    if tree.kind is Kind.RECORD:
        return records.get(tree) or _record_info(tree, records)
    inner = tuple(_info(each, records) for each in tree.inner)
    if tree.kind is Kind.CHOICE:
        return types.UnionType(inner)
    if tree.kind is Kind.PLACES:
        return types.TupleType(inner)
    if tree.kind is Kind.PAIRS:
        return types.DictType(inner[0], inner[1])
    described: types.Type = _COLLECTIONS.get(tree.cls, types.ListType)(inner[0])
    return described


def _record_info(tree: Tree, records: dict[Tree, Any]) -> types.Type:
    record, cls = tree.record, tree.annotation
    info: Any
    if record.style is Style.STRUCT:
        tag_field, tag = record.own_tag or (None, None)
        info = types.StructType(cls, (), tag_field, tag, record.by_position, record.closed)
    elif record.style is Style.NAMED_TUPLE:
        info = types.NamedTupleType(cls, ())
    else:
        info = (types.TypedDictType if record.style is Style.TYPED_DICT else types.DataclassType)(cls, ())
    records[tree] = info  # It is registered before its fields, because the class may be recursive.
    info.fields = tuple(
        types.Field(each.name, each.key, _info(inner, records), each.required, each.default, each.factory)
        for each, inner in zip(record.fields, tree.inner, strict=True)
    )
    return records[tree]  # type: ignore[no-any-return]
