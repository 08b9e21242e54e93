"""`mismatches`: decides whether one version of a class reads a value as another version meant it.

Decoding alone cannot tell: it drops unknown fields, and reads enums by value and named tuples by position.
So the writer's types are described by name (`Node`), stored with snapshots and checksums, and announced to
members and clients. The same function then judges a snapshot at a start, a call before it is proposed, and a
result before a client returns it.
"""

from __future__ import annotations

import enum
from collections.abc import Iterator
from typing import Any, NamedTuple
from zlib import crc32

import msgspec

from oarlock.errors import DECODE_ERRORS
from oarlock.machine.values.pydantic_models import encode_value


class Node(msgspec.Struct, omit_defaults=True):
    """One type in a list of `Types`."""

    kind: str
    """"record", "array" (a record that is stored by position), "enum", "flag", "literal", "union", "list",
    "tuple", "map", "any", or the name of a scalar."""
    inner: list[int] = []
    """The types of the fields, alternatives or items, as positions in the list."""
    names: list[str] = []
    """The names of the fields or enum members."""
    values: list[Any] = []
    """The values of the enum members, or the checksums of each field's default."""
    required: list[str] = []
    fresh: list[str] = []
    """The fields whose default differs each time, like that of `default_factory=uuid4`."""
    tag: str | int | None = None
    """The value of a record's first field, which distinguishes the alternatives of a union."""
    closed: bool = False
    """Whether decoding fails for an unknown field."""
    label: str = ""


Types = list[Node]
"""A type, followed by the types inside it."""


class ClassSchema(msgspec.Struct, frozen=True):
    """All that one version of a class can read and write, by name."""

    parameters: dict[str, Types] = {}
    """The parameters of each command and query, as an array."""
    results: dict[str, Types] = {}
    state: dict[str, Types] = {}
    """The type of the snapshot, by the path of each part."""
    retired: dict[str, int] = {}
    names: list[tuple[str, str, str]] = []
    """The parts, fields and enum members of the state: see `names_in`."""
    validated: list[str] = []
    """The commands that may reject arguments of the right types: see `Schema.validates`."""


class Problem(enum.Enum):
    DROPPED = "the reader would ignore a field that does not have the writer's default"
    MISREAD = "the reader would give the value another meaning"
    INVENTED = "each reader would make up its own value for a field"
    REJECTED = "decoding would fail"


SILENT = (Problem.MISREAD, Problem.INVENTED)
"""The problems that only the writer's types reveal."""


class Mismatch(NamedTuple):
    problem: Problem
    text: str
    field: str = ""
    value: Any = None
    label: str = ""
    """The name of the reader's class."""


_ANY = Node("any")
_PLAIN: dict[str, tuple[type, ...]] = {
    **dict.fromkeys(("record", "map"), (dict,)),
    **dict.fromkeys(("array", "list", "tuple"), (list, tuple)),
    **dict.fromkeys(("enum", "literal", "flag"), (int, str, float, bool, type(None))),
    **{"none": (type(None),), "bool": (bool,), "int": (int,), "float": (int, float), "str": (str,)},
}


def checksum(value: Any) -> int:
    """Return a value's checksum, which is unaffected by converting the value to builtin types."""
    return crc32(encode_value(value))


def mismatches(
    encoded: bytes | msgspec.Raw, reader: Types, writer: Types | None = None
) -> Iterator[Mismatch]:
    """Yield what would go wrong if an encoded value were decoded with the reader's types.

    Without the writer's types, every unknown field is `DROPPED`, and nothing is `SILENT`.
    """
    if reader == writer:
        return
    try:
        left = [(msgspec.msgpack.decode(encoded), reader[0], writer[0] if writer else _ANY)]
    except (TypeError, *DECODE_ERRORS):  # objects used as dict keys cannot be decoded without a type
        yield from moved_names(reader, writer or [])
        return
    writer = writer or []
    while left:
        value, ours, theirs = left.pop()
        meant = _alternative(value, theirs, writer) or _ANY
        if (node := _alternative(value, ours, reader)) is None:
            if meant is not _ANY:  # otherwise, a model has its own way to encode this type
                yield Mismatch(
                    Problem.REJECTED, f"{value!r:.40} is not of the type {ours.label or ours.kind}"
                )
        elif node.kind in ("record", "array"):
            yield from _check_stored_fields(value, node, meant)
            yield from _check_missing_fields(value, node, meant)
            left += _field_values(value, _fields(node, reader), _fields(meant, writer))
        elif node.kind in ("enum", "flag", "literal"):
            yield from _check_member(value, node, meant)
        elif node.kind == "tuple" and len(value) != len(node.inner):
            yield Mismatch(Problem.REJECTED, f"a tuple has {len(node.inner)} items, not {len(value)}")
        elif node.inner:
            items = [each for pair in value.items() for each in pair] if node.kind == "map" else value
            left += _item_values(items, _inner(node, reader), _inner(meant, writer))


def _field_values(value: Any, ours: dict[Any, Node], theirs: dict[Any, Node]) -> list[tuple[Any, Node, Node]]:
    """Return the value of each field that the reader has, with the reader's and the writer's type."""
    return [(each, ours[key], theirs.get(key, _ANY)) for key, each in _pairs(value) if key in ours]


def _item_values(items: Any, ours: list[Node], theirs: list[Node]) -> list[tuple[Any, Node, Node]]:
    """Return each item of a container, with the reader's and the writer's type."""
    return [(each, ours[n % len(ours)], theirs[n % len(theirs)]) for n, each in enumerate(items)]


def _inner(node: Node, types: Types) -> list[Node]:
    return [types[each] for each in node.inner] or [_ANY]


def _alternative(value: Any, node: Node, types: Types) -> Node | None:
    """Return the type, or the alternative of a union, that a plain value would be decoded as."""
    if node.kind == "union":
        found = [each for place in node.inner if (each := _alternative(value, types[place], types))]
        return min(found, key=lambda each: _misfit(value, each), default=None)
    if node.kind not in _PLAIN:
        return node if node.kind == "any" or type(value) not in (list, dict, bool, type(None)) else None
    if type(value) not in _PLAIN[node.kind]:
        return None
    first = node.names[0] if node.kind == "record" and node.names else 0
    return node if node.tag is None or dict(_pairs(value)).get(first) == node.tag else None


def _misfit(value: Any, node: Node) -> int:
    """Rank the alternatives that only Pydantic allows in one union."""
    if node.kind == "record":
        return len(value.keys() ^ set(node.names))
    return int(bool(node.values) and value not in node.values)


def _pairs(value: Any) -> Any:
    return value.items() if type(value) is dict else enumerate(value)


def _fields(node: Node, types: Types) -> dict[Any, Node]:
    keys = node.names if node.kind == "record" else range(len(node.names))
    return {key: types[each] for key, each in zip(keys, node.inner, strict=False)}


def _check_stored_fields(value: Any, node: Node, meant: Node) -> Iterator[Mismatch]:
    label, by_position = node.label, node.kind == "array"
    defaults = dict(zip(meant.names, meant.values, strict=False))
    for key, each in _pairs(value):
        name = meant.names[key] if by_position and key < len(meant.names) else key
        if by_position and name in node.names and node.names.index(name) != key:
            yield _moved(node, name)
        elif key >= len(node.names) if by_position else key not in node.names:
            problem = Problem.REJECTED if node.closed else Problem.DROPPED
            field = key if type(key) is str else f"#{key}"
            if node.closed or checksum(each) not in defaults.get(name, ()):
                yield Mismatch(problem, f"{label} has no {name!r:.100}", field, each, label)


def _check_missing_fields(value: Any, node: Node, meant: Node) -> Iterator[Mismatch]:
    label, by_position = node.label, node.kind == "array"
    for name in (
        node.names[len(value) :] if by_position else [each for each in node.names if each not in value]
    ):
        if name in node.required:
            yield Mismatch(Problem.REJECTED, f"{label} needs a value for {name!r}", name, label=label)
        elif name in node.fresh and meant.names and name not in meant.names:
            yield Mismatch(
                Problem.INVENTED,
                f"each member would compute its own default for the new field {label}.{name}: give it a "
                "constant default, such as None, and set it in a command",
            )


def _check_member(value: Any, node: Node, meant: Node) -> Iterator[Mismatch]:
    ours = dict(zip(node.names, node.values, strict=False))
    for name, each in zip(meant.names, meant.values, strict=False):
        # Pydantic writes the keys of a dictionary as text.
        if not (each & value if meant.kind == "flag" and type(value) is int else value in (each, str(each))):
            continue
        taken = [other for other in ours if ours[other] == each]
        if not taken:
            yield Mismatch(Problem.REJECTED, f"{node.label} has no member {name} with the value {each!r}")
        elif name not in taken and (name in ours or taken[0] in meant.names):  # otherwise, it was renamed
            yield _moved(node, name, taken[0])
    if not meant.names and node.kind != "flag" and value not in node.values and meant is not _ANY:
        yield Mismatch(Problem.REJECTED, f"{value!r:.40} is not one of {node.values!r:.100}")


def _moved(node: Node, name: str, other: str = "another member") -> Mismatch:
    if node.kind == "array":
        text = f"{name!r} has another position in {node.label}: keep the order, and add new names at the end"
    else:
        text = (
            f"{node.label}.{name} would be read as {other}: keep the values, and add new members at the end"
        )
    return Mismatch(Problem.MISREAD, text)


def moved_names(reader: Types, writer: Types) -> Iterator[Mismatch]:
    """Yield the enum members and positions that classes of the same name number differently."""

    def numbers(node: Node) -> dict[str, Any]:
        values = range(len(node.names)) if node.kind == "array" else node.values
        return {} if node.kind == "record" else dict(zip(node.names, values, strict=False))

    before = {node.label: numbers(node) for node in writer}
    for node in reader:
        for name, number in numbers(node).items():
            if before.get(node.label, {}).get(name, number) != number:
                yield _moved(node, name)


def may_be_silent(reader: Types, writer: Types) -> bool:
    """Whether any value could have a `SILENT` problem. This is much faster than to look at a large one."""
    written = [(each.label, each.names, each.values) for each in writer]
    return any(
        (node.fresh or node.kind in ("array", "enum", "flag"))
        and (node.label, node.names, node.values) not in written
        for node in reader
    )


def rewritten_field(stored: bytes | msgspec.Raw, again: bytes) -> str:
    """Return a field whose values differ between two encodings of a state, or "".

    Fields that only one has, values of another type, and the order of items do not count.
    """
    ours, theirs = _value_sums(stored), _value_sums(again)
    for (path, kind), (count, total) in ours.items():
        if (other := theirs.get((path, kind))) is not None and other[0] == count and other[1] != total:
            return ".".join(map(str, path))
    return ""


def _value_sums(encoded: bytes | msgspec.Raw) -> dict[tuple[tuple[Any, ...], type], tuple[int, int]]:
    sums: dict[tuple[tuple[Any, ...], type], tuple[int, int]] = {}
    try:
        left: list[tuple[tuple[Any, ...], Any]] = [((), msgspec.msgpack.decode(encoded))]
    except (TypeError, *DECODE_ERRORS):  # objects used as dict keys cannot be decoded without a type
        return sums
    while left:
        path, value = left.pop()
        if type(value) is dict:
            left += [((*path, key), each) for key, each in value.items()]
        elif type(value) is list:
            left += [(path, each) for each in value]
        else:
            count, total = sums.get((path, type(value)), (0, 0))
            sums[path, type(value)] = count + 1, total + checksum(value)
    return sums


def names_in(state: dict[str, Types]) -> set[tuple[str, str, str]]:
    """Return the parts, fields and enum members of a state, each as (part, path of its owner, name)."""
    found = {("", "", name) for path in state for name in path.split(".") if name}
    for part, types in state.items():
        left, seen = [("", 0)], set[int]()
        while left:
            path, place = left.pop()
            if place not in seen:
                seen.add(place)
                node = types[place]
                found.update((part, path, name) for name in node.names)
                names = node.names or [""] * len(node.inner)
                left += [(path + name, each) for name, each in zip(names, node.inner, strict=False)]
    return found
