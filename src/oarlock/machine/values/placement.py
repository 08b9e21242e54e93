"""`placed`: finds the places of stored `Details` in a value that another version of its class has decoded.

Details refer to the value that their writer had: by position in a dictionary or a sequence, and by attribute
name in an object. A reader may drop, reorder or rename fields, or decode them into another kind of record.
The encoding still has the writer's keys in the writer's order. So each detail is traced to its key in the
encoding, and from there to the value that the reader has made of that key.

Only exact names count. Where they do not explain a value, its details stay as they were stored.
"""

from __future__ import annotations

from typing import Any, NamedTuple

import msgspec
from msgspec import Raw
from msgspec.structs import replace

from oarlock.machine.values.compatibility import Node, Types
from oarlock.machine.values.details import Details
from oarlock.machine.values.encoded import Encoded, Step
from oarlock.machine.values.graph import OBJECT, attributes, layout
from oarlock.machine.values.pydantic_models import encode_value, is_model

_ANY = Node("any")


def placed(
    details: Details | None, decoded: Any, encoded: bytes | Raw, written: Types | None = None
) -> Details | None:
    """Return the details as `with_details` needs them for `decoded`, without those of dropped fields.

    Args:
        written: The writer's types. The list is empty if they are unknown.
    """
    if details is None:
        return None
    found = replace(details)
    left = [_Level(found, decoded, encoded, written[0] if written else _ANY)]
    while left:  # a recursion could fail for a value that its writer could still store
        left += _place(left.pop(), written or [])
    return found


class _Level(NamedTuple):
    """A decoded value, with the details, the encoding and the type that its writer has stored."""

    details: Details
    value: Any
    raw: bytes | Raw
    node: Node


class _Slot(NamedTuple):
    """A value inside a decoded one."""

    step: Step
    value: Any


def _place(level: _Level, types: Types) -> list[_Level]:
    """Rewrite one level of details in place, and return the levels below it."""
    details, value, raw, node = level
    if not (details.inner or details.order):
        return []
    stored = Encoded(raw)
    node = _alternative(node, stored, types)
    slots = _fields(value, stored) if layout(type(value)).kind is OBJECT else _items(value, stored, node)
    if slots is None:
        return []
    if details.order:
        if sorted(details.order) != [*range(len(stored.items) // 2)]:
            return []
        slots = _reorder(details, details.order, value, slots)
    details.inner = inner = _inner(details, value, stored, slots, node)
    if is_model(type(value)):  # its serializers may have stored other keys than its fields had
        return []
    return [
        _Level(inner[slot.step], slot.value, stored.items[position], _below(node, stored, position, types))
        for position, slot in slots.items()
        if slot.step in inner
    ]


def _alternative(node: Node, stored: Encoded, types: Types) -> Node:
    """Return the alternative of a union that an encoded container belongs to, if that is certain."""
    if node.kind != "union":
        return node
    kinds = ("record", "map") if stored.is_map else ("array", "list", "tuple")
    head = [bytes(each) for each in stored.items[:2]]
    found = [
        each
        for each in map(types.__getitem__, node.inner)
        if each.kind in kinds and (each.tag is None or encode_value(each.tag) in head)
    ]
    return found[0] if len(found) == 1 else _ANY


def _below(node: Node, stored: Encoded, position: int, types: Types) -> Node:
    """Return the writer's type of an item."""
    if node.kind == "record":
        fields = zip(node.names, node.inner, strict=False)
        return next((types[each] for name, each in fields if stored.names.get(name) == position), _ANY)
    return types[node.inner[position % len(node.inner)]] if node.inner else _ANY


def _fields(value: Any, stored: Encoded) -> dict[int, _Slot] | None:
    """Return the attributes of an object by the position that each was decoded from, or None if unknown."""
    if is_model(type(value)) and (value.__pydantic_root_model__ or not stored.is_map):
        return None
    own = attributes(value)
    names = keys = tuple(own)
    first = 0
    if isinstance(value, msgspec.Struct):
        names, keys = value.__struct_fields__, value.__struct_encode_fields__
        first = int(value.__struct_config__.tag is not None)
    positions = map(stored.names.get, keys) if stored.is_map else range(first, len(stored.items))
    return {
        position: _Slot(name, own[name])
        for position, name in zip(positions, names, strict=False)
        if position is not None and name in own
    }


def _items(value: Any, stored: Encoded, node: Node) -> dict[int, _Slot] | None:
    """Return the items of a container by the position that each was decoded from, or None if unknown."""
    if type(value) in (list, tuple) and stored.is_array:
        items = value
    elif type(value) is dict and stored.is_map:
        items = [each for pair in value.items() for each in pair]
        is_record = node.kind == "record" and all(type(key) is str for key in value)
        if is_record or all(key in stored.names for key in value):
            return {
                stored.names[key] - 1 + side: _Slot(2 * number + side, items[2 * number + side])
                for number, key in enumerate(value)
                if key in stored.names
                for side in (0, 1)
            }
    else:
        return None
    if len(items) != len(stored.items):
        return None
    return {position: _Slot(position, each) for position, each in enumerate(items)}


def _reorder(details: Details, order: list[int], value: Any, slots: dict[int, _Slot]) -> dict[int, _Slot]:
    """Rewrite the steps of an `OrderedDict` as positions in its encoding, which ignores `move_to_end`.

    Returns:
        The slots, with the steps that they have once `with_details` has restored the order.
    """
    positions = [2 * each + side for each in order for side in (0, 1)]
    inner = details.inner or {}
    details.inner = {position: inner[step] for step, position in enumerate(positions) if step in inner}
    kept = [position for position in positions if position in slots]
    if type(value) is not dict or len(kept) != 2 * len(value):
        details.order = None
        return slots
    details.order = [int(slots[position].step) // 2 for position in kept[::2]]
    return {position: _Slot(step, slots[position].value) for step, position in enumerate(kept)}


def _inner(
    details: Details, value: Any, stored: Encoded, slots: dict[int, _Slot], node: Node
) -> dict[Step, Details]:
    """Return a copy of `Details.inner` by the reader's steps, without the fields that it has dropped."""
    own = attributes(value)
    found: dict[Step, Details] = {}
    for step, each in (details.inner or {}).items():
        if step in own:
            found[step] = replace(each)
        elif stored.is_array and step in node.names and (number := node.names.index(str(step))) in slots:
            found.setdefault(slots[number].step, replace(each))
        elif (position := stored.position(each.key or step)) in slots:
            found.setdefault(slots[position].step, replace(each))
    return found
