"""Decides whether the readers of a dictionary could read a value that was written without their classes.

One value of another type makes `copy` and `scan` raise. Members do not know the type of a dictionary, but its
values show it: a value with fields or enums has their description, and any other one is an example.
"""

from collections.abc import Iterable, Iterator, Sequence
from datetime import date, datetime, time, timedelta
from decimal import Decimal
from typing import Any
from uuid import UUID

import msgspec

from oarlock.errors import UsageError
from oarlock.library.named.client.json_values import Pairs, Plain
from oarlock.machine.encoding.tags import OPEN, TAG
from oarlock.machine.evolution.nodes import DICTIONARIES, Node, Types, alternative, tagged_as

_SCALARS: dict[str, Any] = {
    "none": type(None),
    **{each.__name__.lower(): each for each in (bool, int, float, str, bytes, bytearray, Decimal, UUID)},
    **{each.__name__: each for each in (date, datetime, time, timedelta)},
}
_WORDS = {
    type(None): "null",
    bool: "true or false",
    int: "an integer",
    float: "a number with a fraction",
    str: "a text",
    bytes: '{"$bytes": …}',
    datetime: '{"$time": …}',
    list: "a list",
    Pairs: "an object",
}


def types_for(value: Any, examples: Sequence[Plain]) -> bytes:
    """Return the encoded types to store with a value, which are those of the first example that it is like.

    Raises:
        UsageError: The value is unlike all examples.
    """
    groups: dict[bytes, list[Plain]] = {}
    for each in examples:
        groups.setdefault(each.encoded_types, []).append(each)
    objections = []
    for encoded_types, group in groups.items():
        # Pydantic stores some types in its own way, such as bytes as a text. Only examples show that.
        if (types := group[0].types) and not any(_misfits(group[0].value, types[0], types, "")):
            found = _misfits(value, types[0], types, "the value")
        else:
            found = _differences(value, [each.value for each in group], "the value")
        if (objection := next(found, None)) is None:
            return encoded_types
        objections.append(objection)
    if objections:
        raise UsageError(objections[0])
    return b""


def _words(values: Iterable[Any]) -> str:
    return " or ".join(dict.fromkeys(_WORDS.get(type(each), "something else") for each in values))


def _differences(value: Any, examples: list[Any], place: str) -> Iterator[str]:
    """Yield how a value differs from all examples."""
    kinds = (int, float) if type(value) is int else (type(value),)
    alike = [each for each in examples if type(each) in kinds]
    if examples and not alike:
        yield f"{place} is {_words([value])}, where the stored values have {_words(examples)}"
    elif isinstance(value, Pairs):
        pairs = [pair for each in alike for pair in each]
        keys, values = [key for key, _ in pairs], [each for _, each in pairs]
        by_key: dict[str, list[Any]] = {}
        for key, each in pairs:
            by_key.setdefault(repr(key), []).append(each)
        for key, each in value:
            yield from _differences(key, keys, f"a key of {place}")
            yield from _differences(each, by_key.get(repr(key), values), f"{place}[{key!r:.50}]")
    elif isinstance(value, list):
        items = [item for each in alike for item in each]
        for number, each in enumerate(value):
            yield from _differences(each, items, f"{place}[{number}]")


def _misfits(value: Any, node: Node, types: Types, place: str) -> Iterator[str]:
    """Yield why a value is not of a described type."""
    if node.kind == "any":
        return
    if isinstance(value, Pairs) and value and value[0][0] == TAG and node.kind not in DICTIONARIES:
        if (tagged := tagged_as(name := str(value[0][1]), node, types)) is None:
            yield f"{place} names the class {name!r:.50}, which no stored value has"
        elif not name.endswith(OPEN):
            yield from _misfits(Pairs(value[1:]), tagged, types, place)
    elif node.kind == "union":
        yield from _union_misfits(value, node, types, place)
    elif node.kind in ("record", "array"):
        yield from _field_misfits(value, node, types, place)
    elif node.kind in (*DICTIONARIES, "list", "tuple"):
        yield from _item_misfits(value, node, types, place)
    elif node.kind in ("enum", "literal"):
        if not any(type(value) is type(each) and value == each for each in node.values):
            yield f"{place} is not one of {msgspec.json.encode(node.values).decode():.200}"
    else:
        kind = int if node.kind == "flag" else _SCALARS.get(node.kind, Any)
        try:
            msgspec.convert(value, kind, builtin_types=(bytes, bytearray))
        except msgspec.ValidationError:
            yield f"{place} is {_words([value])}, which is no valid {node.kind}"


def _union_misfits(value: Any, node: Node, types: Types, place: str) -> Iterator[str]:
    if all(any(_misfits(value, types[each], types, place)) for each in node.inner):
        plain = {str(key): each for key, each in value} if isinstance(value, Pairs) else value
        yield from _misfits(value, alternative(plain, node, types) or types[node.inner[0]], types, place)


def _field_misfits(value: Any, node: Node, types: Types, place: str) -> Iterator[str]:
    if type(value) is not (Pairs if node.kind == "record" else list):
        yield f"{place} is {_words([value])}, but a {node.label} has the fields {', '.join(node.names)}"
        return
    if node.kind == "array" and len(value) > len(node.names):
        yield f"{place} has more items than the fields of a {node.label}: {', '.join(node.names)}"
    pairs = value if node.kind == "record" else zip(node.names, value, strict=False)
    given = {str(key): each for key, each in pairs}
    if node.tag is not None and given.get(node.names[0]) != node.tag:
        yield f"{place} needs {node.tag!r} as its {node.names[0]!r}"
    fields = dict(zip(node.names, node.inner, strict=False))
    for name, each in given.items():
        if name in fields:
            yield from _misfits(each, types[fields[name]], types, f"{place}[{name!r}]")
        else:
            yield f"{place} has the field {name!r:.50}, but a {node.label} has only {', '.join(node.names)}"
    for name in (*node.required, *node.fresh):
        if name not in given:
            yield f"{place} lacks the field {name!r} of a {node.label}"


def _item_misfits(value: Any, node: Node, types: Types, place: str) -> Iterator[str]:
    expected = Pairs() if node.kind in DICTIONARIES else []
    if type(value) is not type(expected):
        yield f"{place} is {_words([value])}, and has to be {_words([expected])}"
    elif node.kind == "tuple" and len(value) != len(node.inner):
        yield f"{place} has {len(value)} items, and needs {len(node.inner)}"
    elif node.kind in DICTIONARIES:
        for key, each in value:
            yield from _misfits(key, types[node.inner[0]], types, f"a key of {place}")
            yield from _misfits(each, types[node.inner[1]], types, f"{place}[{key!r:.50}]")
    elif node.inner:
        for number, each in enumerate(value):
            inner = types[node.inner[number % len(node.inner)]]
            yield from _misfits(each, inner, types, f"{place}[{number}]")
