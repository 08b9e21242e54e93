"""`has_only_known_fields`: a quick test that spares most calls the search for unknown fields.

A member checks each call of a client or a session on its event loop. `mismatches` takes microseconds for each
value inside the arguments. This test looks at all values of one type together, which leaves the loops to C.
"""

from collections.abc import Iterable
from itertools import chain, zip_longest
from typing import Any

import msgspec

from oarlock.errors import DECODE_ERRORS
from oarlock.machine.evolution.nodes import DICTIONARIES, Node, Types

_CONTAINERS = frozenset([dict, list, tuple])
_MAPS, _SEQUENCES = ("record", *DICTIONARIES), ("array", "list", "tuple")
_MAY_HAVE_FIELDS = frozenset([*_MAPS, *_SEQUENCES, "union", "any"])

_Column = tuple[Iterable[Any], int]
"""Plain values, and the position of their type."""


def has_only_known_fields(encoded: bytes | msgspec.Raw, types: Types) -> bool:
    """Return True if decoding certainly drops no field. False means that only `mismatches` can tell."""
    try:
        left: list[_Column] = [([msgspec.msgpack.decode(encoded)], 0)]
    except (TypeError, *DECODE_ERRORS):
        return False
    while left:
        column, place = left.pop()
        if types[place].kind not in _MAY_HAVE_FIELDS:
            continue
        if values := [each for each in column if type(each) in _CONTAINERS]:
            node = _only_reading(types[place], types)
            if node is None or (columns := _columns_of(values, node)) is None:
                return False
            left += columns
    return True


def _only_reading(node: Node, types: Types) -> Node | None:
    """Return the type as which a container is decoded in the place of a type, or None if that depends."""
    for _ in types:  # A type can be inside itself.
        if node.kind == "union":
            candidates = [types[each] for each in node.inner if types[each].kind in _MAY_HAVE_FIELDS]
            if len(candidates) != 1:
                return None
            node = candidates[0]
        elif node.inside and node.kind == "any":
            node = types[node.inside]
        else:
            return None if node.inside else node
    return None


def _columns_of(values: list[Any], node: Node) -> Iterable[_Column] | None:
    """Return what is inside some containers, or None if one may not fit their type."""
    if node.kind not in (*_MAPS, *_SEQUENCES):
        return ()
    if not set(map(type, values)) <= ({dict} if node.kind in _MAPS else {list, tuple}):
        return None
    if node.kind == "record":
        keys = set(chain.from_iterable(values))
        if not keys.issubset(node.names) or not keys.isdisjoint(node.local.aliases):
            return None
        fields = zip(node.names, node.inner, strict=True)
        return [(_field(values, name), place) for name, place in fields if name in keys]
    if node.kind in DICTIONARIES:
        items = chain.from_iterable(values), chain.from_iterable(map(dict.values, values))
        return zip(items, node.inner, strict=True) if len(node.inner) == len(items) else None
    if node.kind == "list":
        return [(chain.from_iterable(values), node.inner[0])] if len(node.inner) == 1 else None
    if max(map(len, values)) > len(node.inner):
        return None
    return zip(zip_longest(*values), node.inner, strict=False)


def _field(records: list[dict[Any, Any]], name: str) -> Iterable[Any]:
    return (each.get(name) for each in records)
