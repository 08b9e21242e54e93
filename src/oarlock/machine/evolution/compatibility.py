"""`mismatches`: decides whether one version of a class reads a value as another version meant it.

Decoding alone cannot tell: it drops unknown fields, and reads enums by value and named tuples by position.
So the writer's types are described by name (`Node`), stored with snapshots and checksums, and announced to
members and clients. The same function then judges a snapshot at a start, a call before it is proposed, and a
result before a client returns it.
"""

import enum
from collections.abc import Iterator
from contextlib import suppress
from itertools import product
from typing import Any, NamedTuple

import msgspec

from oarlock.errors import DECODE_ERRORS
from oarlock.machine.encoding.encoded import ObjectKey, with_object_keys
from oarlock.machine.encoding.tags import OPEN, TAG
from oarlock.machine.encoding.unordered_checksum import checksum
from oarlock.machine.evolution.defaults import (
    changed_default,
    invented_default,
    wrapped_default,
)
from oarlock.machine.evolution.enums import (
    hidden_renumbering,
    member_value,
    names_of,
)
from oarlock.machine.evolution.nodes import (
    ANY,
    DICTIONARIES,
    ENUMS,
    Node,
    Types,
    Untranslatable,
    alternative,
    field_names,
    field_types,
    inner_types,
    item_values,
    keyed_items,
    tag_in,
    tagged_as,
    values_by_name,
)
from oarlock.machine.evolution.swapped_aliases import swap_between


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


def mismatches(
    encoded: bytes | msgspec.Raw, reader: Types, writer: Types | None = None
) -> Iterator[Mismatch]:
    """Yield what would go wrong if an encoded value were decoded with the reader's types.

    Without the writer's types, every unknown field is `DROPPED`, and nothing is `SILENT`.
    """
    if reader == writer:
        return
    try:
        value = msgspec.msgpack.decode(encoded)
    except (TypeError, *DECODE_ERRORS):  # objects used as dict keys cannot be decoded without a type
        # Oarlock 0.3 finds no unknown fields in such a value, and a logged command must not fail anew.
        with suppress(RecursionError, *DECODE_ERRORS):
            found = _mismatches(with_object_keys(encoded), reader, writer) if writer else ()
            yield from (each for each in found if each.problem in SILENT)
        return
    yield from _mismatches(value, reader, writer or [])


def _mismatches(
    plain: Any,
    reader: Types,
    writer: Types,
    start: tuple[Node, Node] | None = None,
    *,
    is_guess: bool = False,
) -> Iterator[Mismatch]:
    left = [(plain, *(start or (reader[0], writer[0] if writer else ANY)))]
    while left:
        value, ours, theirs = left.pop()
        if type(value) is ObjectKey:
            value = dict(value)
        if (name := tag_in(value, ours, reader)) is not None:
            if (tagged := tagged_as(name, ours, reader)) is None:
                yield Mismatch(Problem.REJECTED, f"no class {name!r:.100} is known")
                continue
            value, ours, theirs = _without_tag(value, tagged), tagged, tagged_as(name, theirs, writer) or ANY
        if start and ours.kind == "union":
            owners = [reader[each] for each in ours.inner if may_have_written(reader[each], value, reader)]
            if len(owners) > 1:
                # Guesses inside a guess would take exponential time.
                yield from () if is_guess else _dropped_by_all(value, owners, theirs, reader, writer)
                continue
            ours = owners[0] if owners else ours
        yield from _check_value(value, ours, theirs, reader, writer, left, is_guess)


def _without_aliases(value: Any, node: Node) -> Any:
    """Return the fields of a stored record under the names that its node has for them."""
    if (aliases := node.local.aliases) and type(value) is dict:
        return {key if aliases.get(key, key) in value else aliases[key]: value[key] for key in value}
    return value


def _check_value(
    value: Any,
    ours: Node,
    theirs: Node,
    reader: Types,
    writer: Types,
    left: list[tuple[Any, Node, Node]],
    is_guess: bool,
) -> Iterator[Mismatch]:
    """Check one value, and add the values inside it to `left`."""
    if value not in (None, [], {}) and (problem := swap_between(ours, reader, theirs, writer)):
        yield Mismatch(Problem.MISREAD, problem)
    meant, node = alternative(value, theirs, writer) or ANY, alternative(value, ours, reader)
    if problem := hidden_renumbering(value, meant, node or ANY, writer, reader):
        yield Mismatch(Problem.MISREAD, problem)
    if node is None:
        if meant is not ANY:  # otherwise, a model has its own way to encode this type
            yield Mismatch(Problem.REJECTED, f"{value!r:.40} is not of the type {ours.label or ours.kind}")
    elif node.kind in ("record", "array"):
        value = _without_aliases(value, node)
        yield from _check_stored_fields(value, node, meant)
        yield from _check_missing_fields(value, node, meant)
        yield from _check_defaults(value, node, meant, reader, writer)
        left += _field_values(value, field_types(node, reader), field_types(meant, writer))
    elif node.kind in ("enum", "flag", "literal"):
        yield from _check_member(value, node, meant)
    elif node.kind == "float":
        yield from _check_number(value, ours, meant, reader)
    elif node.kind == "tuple" and len(value) != len(node.inner):
        yield Mismatch(Problem.REJECTED, f"a tuple has {len(node.inner)} items, not {len(value)}")
    elif node.inner:
        items = [each for pair in value.items() for each in pair] if node.kind in DICTIONARIES else value
        left += item_values(items, inner_types(node, reader), inner_types(meant, writer))
    else:
        yield from _check_inside(value, node, meant, reader, writer, is_guess)


def _check_inside(
    value: Any, node: Node, meant: Node, reader: Types, writer: Types, is_guess: bool
) -> Iterator[Mismatch]:
    """Yield the unknown fields in a value that Pydantic decodes, which has its own rules for all else."""
    if node.inside:
        start = reader[node.inside], writer[meant.inside] if 0 < meant.inside < len(writer) else meant
        found = _mismatches(value, reader, writer, start, is_guess=is_guess)
        yield from (each for each in found if each.problem is Problem.DROPPED)


def _dropped_by_all(
    value: Any, owners: list[Node], theirs: Node, reader: Types, writer: Types
) -> list[Mismatch]:
    """Return the mismatches of a union's best alternative, if it drops a field whichever Pydantic takes."""
    outcomes = []
    for start in product(owners, inner_types(theirs, writer) if theirs.kind == "union" else [theirs]):
        outcomes.append(found := [*_mismatches(value, reader, writer, start, is_guess=True)])
        if all(each.problem is not Problem.DROPPED for each in found):
            return []
    return min(
        outcomes, key=lambda found: (any(each.problem is Problem.REJECTED for each in found), len(found))
    )


def may_have_written(node: Node, value: Any, types: Types) -> bool:
    """Whether a plain value has the form, the keys and the discriminator of a union's alternative."""
    if alternative(value, node, types) is None:
        return False
    if node.kind in ("list", *DICTIONARIES) and types[node.inner[-1]].kind in ("bool", "int", "float", "str"):
        return all(type(each) is not dict for _, each in keyed_items(value))
    if node.kind != "record":
        return True
    fields = field_types(node, types)
    return all(
        key in fields and (fields[key].kind != "literal" or each in fields[key].values)
        for key, each in ((node.local.aliases.get(key, key), each) for key, each in value.items())
    )


def _check_number(value: Any, ours: Node, meant: Node, reader: Types) -> Iterator[Mismatch]:
    is_exact = ours.kind == "union" and any(reader[each].kind == "int" for each in ours.inner)
    is_converted = type(value) is int and meant is not ANY and meant.kind != "float" and not is_exact
    if is_converted and float(value) != value:
        problem = f"the integer {value} would be rounded: annotate it as `int | float`, or round it first"
        yield Mismatch(Problem.MISREAD, problem)


def _without_tag(value: dict[Any, Any], node: Node) -> dict[Any, Any]:
    """Return the fields that decoding could drop. A `TypedDict` with a tag keeps its undeclared keys."""
    is_open = value[TAG].endswith(OPEN)
    return {key: each for key, each in value.items() if (key in node.names if is_open else key != TAG)}


def _field_values(value: Any, ours: dict[Any, Node], theirs: dict[Any, Node]) -> list[tuple[Any, Node, Node]]:
    """Return the value of each field that the reader has, with the reader's and the writer's type."""
    return [(each, ours[key], theirs.get(key, ANY)) for key, each in keyed_items(value) if key in ours]


def _check_stored_fields(value: Any, node: Node, meant: Node) -> Iterator[Mismatch]:
    label, by_position = node.label, node.kind == "array"
    defaults = dict(zip(meant.names, meant.values, strict=False))
    for key, each in keyed_items(value):
        name = meant.names[key] if by_position and key < len(meant.names) else key
        if by_position and _has_moved(name, key, node, meant):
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
            yield Mismatch(Problem.INVENTED, invented_default(node, name))
        elif node.local.wrapped.get(name, b"") is None and meant.names and name not in meant.names:
            yield Mismatch(Problem.MISREAD, wrapped_default(node, name))


def _check_defaults(value: Any, node: Node, meant: Node, reader: Types, writer: Types) -> Iterator[Mismatch]:
    if meant.kind == node.kind and len(value) < len(meant.names):
        for name in meant.names[len(value) :] if node.kind == "array" else meant.names:
            is_omitted = node.kind == "array" or name not in value
            if is_omitted and (problem := changed_default(name, meant, node, writer, reader)):
                yield Mismatch(Problem.MISREAD, problem)


def _has_moved(name: Any, position: int, node: Node, meant: Node) -> bool:
    """Whether the reader would take an item of an array for another field."""
    if name in node.names:
        return node.names.index(name) != position
    # The array of a method's parameters has no `values`. Their names are no part of a call.
    is_record = meant.kind == "array" and bool(meant.values) and name in meant.names
    return (
        is_record
        and position < len(node.names)
        and field_names(meant, node).get(name) != node.names[position]
    )


def _check_member(value: Any, node: Node, meant: Node) -> Iterator[Mismatch]:
    if meant.kind not in ("enum", "flag"):
        if node.kind != "flag" and value not in node.values and meant is not ANY:
            yield Mismatch(Problem.REJECTED, f"{value!r:.40} is not one of {node.values!r:.100}")
        return
    members = [(name, each) for name, each in values_by_name(meant).items() if _contains(value, each, meant)]
    try:
        if node.kind != "literal" and member_value(value, meant, node) != value:
            name, each = next(
                pair for pair in members if values_by_name(node).get(pair[0], pair[1]) != pair[1]
            )
            yield _moved(node, name, next(iter(names_of(each, node)), "no member"))
    except Untranslatable as error:
        yield Mismatch(Problem.MISREAD, str(error))
    for name, each in members:
        if each not in node.values:
            yield Mismatch(Problem.REJECTED, f"{node.label} has no member {name} with the value {each!r}")


def _moved(node: Node, name: str, other: str = "another member") -> Mismatch:
    if node.kind == "array":
        text = f"{name!r} has another position in {node.label}: keep the order, and add new names at the end"
    else:
        text = (
            f"{node.label}.{name} would be read as {other}: keep the values, and add new members at the end"
        )
    return Mismatch(Problem.MISREAD, text)


def moves_names(meant: Node, node: Node) -> bool:
    """Whether two versions of an enum or an array store any name differently."""
    if meant.kind in ENUMS and node.kind in ENUMS:
        found = (each for value in meant.values for each in _check_member(value, node, meant))
        return any(each.problem is Problem.MISREAD for each in found)
    return meant.kind == node.kind == "array" and any(
        _has_moved(name, position, node, meant) for position, name in enumerate(meant.names)
    )


def may_be_silent(reader: Types, writer: Types) -> bool:
    """Whether any value could have a `SILENT` problem. This is much faster than to look at a large one."""
    return reader != writer and any(
        node.fresh
        or node.local.misreadings
        or node.hidden
        or node.kind in ("array", "enum", "flag", "float")
        or any(node.values)
        or node.local.wrapped
        for node in reader
    )


def _contains(value: Any, member: Any, meant: Node) -> bool:
    return bool(
        member & value if meant.kind == "flag" and type(value) is int else value in (member, str(member))
    )
