"""`deep_copy`: copies an item of a battery without running its `__post_init__` again."""

from __future__ import annotations

from copy import copy, deepcopy
from typing import Any, TypeVar

import msgspec

from oarlock.machine.values.graph import LEAF, MAP, OBJECT, attributes, layout

T = TypeVar("T")


def deep_copy(value: T) -> T:
    """Like `deepcopy`, which calls the constructor of a `Struct`, and so may change or reject its copy."""
    structs = _structs_with_code(value)
    copies = {id(each): copy(each) for each in structs}
    for each in structs:
        for name, field in attributes(each).items():
            if name in each.__struct_fields__:
                msgspec.structs.force_setattr(copies[id(each)], name, deepcopy(field, copies))
            else:
                vars(copies[id(each)])[name] = deepcopy(field, copies)
    return deepcopy(value, copies)


def _structs_with_code(value: Any) -> list[Any]:
    found, left, seen = [], [value], dict[int, Any]()
    while left:
        if (kind := layout(type(each := left.pop())).kind) is LEAF or id(each) in seen:
            continue
        seen[id(each)] = each
        if isinstance(each, msgspec.Struct) and hasattr(each, "__post_init__"):
            found.append(each)
        left += (
            attributes(each).values() if kind is OBJECT else [*each, *each.values()] if kind is MAP else each
        )
    return found
