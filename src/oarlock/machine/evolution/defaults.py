"""Compares the defaults of two versions of a field, of which a description only has the checksums."""

from typing import Any
from zlib import crc32

import msgspec

from oarlock.machine.encoding.encoded import with_object_keys
from oarlock.machine.encoding.pydantic_models import encode_value
from oarlock.machine.encoding.unordered_checksum import checksum
from oarlock.machine.evolution.enums import (
    member_value,
)
from oarlock.machine.evolution.nodes import (
    ANY,
    ENUMS,
    Node,
    Types,
    Untranslatable,
    alternative,
    field_names,
    field_types,
    inner_types,
    item_values,
    values_by_name,
)

_COMMON_DEFAULTS = {
    crc32(each): each
    for each in map(encode_value, [None, False, True, 0.0, 1.0, "", b"", [], {}, *range(-1, 1001)])
}


def invented_default(node: Node, name: str) -> str:
    """Describe a new field whose default differs each time."""
    return (
        f"each member would compute its own default for the new field {node.label}.{name}: give it a "
        "constant default, such as None, and set it in a command"
    )


def wrapped_default(node: Node, name: str) -> str:
    """Describe a new field of a dataclass whose default is a `pydantic.Field`."""
    return (
        f"the new field {node.label}.{name} is not stored, and its `pydantic.Field` has no plain default: "
        "give it one, such as None, or use a `dataclasses.field`"
    )


def changed_default(name: str, meant: Node, node: Node, writer: Types, reader: Types) -> str:
    """Describe how the reader would change a field that was omitted as the writer's default, or return ""."""
    own = field_names(meant, node).get(name)
    if (
        own is None
        or not (meant.values and node.values)
        or name in meant.local.transient
        or own in node.local.transient
        or _is_same_default(name, own, meant, node, writer, reader)
    ):
        return ""
    return (
        f"the default of {node.label}.{own} has changed, but values with the previous one were stored "
        "without it: first store them again with that default and without omit_defaults, or declare the "
        "field as retired to give them the new default"
    )


def _is_same_default(name: str, own: str, meant: Node, node: Node, writer: Types, reader: Types) -> bool:
    theirs, ours = values_by_name(meant)[name], values_by_name(node)[own]
    if not theirs:
        return True  # the field had no default, so its absence stands for no value
    before, after = (_field_type(name, meant, writer), writer), (_field_type(own, node, reader), reader)
    if (default := known_default(name, meant, writer)) is not None:
        return _checksum_as(default, before, after) in ours
    if own in node.unordered:  # Oarlock 0.3 has stored no checksum that could be compared
        return meant.unordered.get(name, node.unordered[own]) == node.unordered[own]
    if name in meant.local.defaults:
        return _checksum_as(meant.local.defaults[name], before, after) in ours
    if own in node.local.defaults:
        return _checksum_as(node.local.defaults[own], after, before) in theirs
    return not {*theirs}.isdisjoint(ours)


def _checksum_as(default: bytes, source: tuple[Node, Types], target: tuple[Node, Types]) -> int | None:
    """Return the checksum that a default has with another version's enums, or None if they lack a member."""
    plain = with_object_keys(default)
    try:
        renumbered = _renumbered(plain, source[0], target[0], source[1], target[1])
    except Untranslatable:
        return None
    return crc32(default) if renumbered == plain else checksum(renumbered)


def _renumbered(value: Any, meant: Node, node: Node, writer: Types, reader: Types) -> Any:
    """Return a small plain value with the reader's values for its enum members."""
    meant = alternative(value, meant, writer) or ANY
    options = inner_types(node, reader) if node.kind == "union" else [node]
    if meant.kind in ENUMS:
        return next((member_value(value, meant, each) for each in options if each.kind in ENUMS), value)
    node = alternative(value, node, reader) or ANY
    if meant.kind == node.kind == "record":
        theirs, ours = field_types(meant, writer), field_types(node, reader)
        return {
            key: _renumbered(each, theirs.get(key, ANY), ours.get(key, ANY), writer, reader)
            for key, each in value.items()
        }
    if type(value) is list:
        items = item_values(value, inner_types(meant, writer), inner_types(node, reader))
        return [_renumbered(*each, writer, reader) for each in items]
    return value


def known_default(name: str, node: Node, types: Types) -> bytes | None:
    """Return the encoded default of a field, if it is so common that its checksum tells.

    Those are a few plain values, enum members, and a record in which each field has such a default.
    """
    records = [each for each in _types_of(name, node, types) if each.kind in ("record", "array")]
    return _plain_default(name, node, types) or next(
        (
            each
            for record in records
            if crc32(each := _blank(record, types)) in values_by_name(node).get(name, ())
        ),
        None,
    )


def _plain_default(name: str, node: Node, types: Types) -> bytes | None:
    values = [encode_value(value) for each in _enums_in(name, node, types) for value in each.values]
    members = {crc32(each): each for each in values}
    sums = values_by_name(node).get(name, ())
    return next((members.get(each) or _COMMON_DEFAULTS.get(each) for each in sums), None)


def _blank(record: Node, types: Types) -> bytes:
    """Encode a record with those of its defaults that are known."""
    defaults = {name: _plain_default(name, record, types) for name in record.names}
    fields = {name: msgspec.Raw(each) for name, each in defaults.items() if each is not None}
    return encode_value(fields if record.kind == "record" else [*fields.values()])


def _types_of(name: str, node: Node, types: Types) -> list[Node]:
    """Return the type of a field, or the alternatives if it is a union."""
    field = _field_type(name, node, types)
    return [types[each] for each in field.inner] if field.kind == "union" else [field]


def _field_type(name: str, node: Node, types: Types) -> Node:
    return types[node.inner[node.names.index(name)]]


def _enums_in(name: str, node: Node, types: Types) -> list[Node]:
    return [each for each in _types_of(name, node, types) if each.kind in ("enum", "flag")]
