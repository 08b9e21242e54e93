"""`mismatches`: decides whether one version of a class reads a value as another version meant it.

Decoding alone cannot tell: it drops unknown fields, and reads enums by value and named tuples by position.
So the writer's types are described by name (`Node`), stored with snapshots and checksums, and announced to
members and clients. The same function then judges a snapshot at a start, a call before it is proposed, and a
result before a client returns it.
"""

from __future__ import annotations

import enum
from collections.abc import Collection, Iterator, Mapping
from contextlib import suppress
from itertools import product
from typing import Any, NamedTuple
from zlib import crc32

import msgspec
from msgspec.structs import replace

from oarlock.errors import DECODE_ERRORS
from oarlock.machine.values.encoded import ObjectKey, with_object_keys
from oarlock.machine.values.pydantic_models import encode_value
from oarlock.machine.values.tags import OPEN, TAG


class Local(NamedTuple):
    """What only the process that has a class knows about its fields. It is neither stored nor announced."""

    transient: Collection[str] = ()
    """The fields whose absence stands for no value, like those that a model excludes."""
    defaults: Mapping[str, bytes] = {}
    """The encoded defaults that have other values inside them."""
    wrapped: Mapping[str, bytes | None] = {}
    """The fields whose default is a `pydantic.Field`, which decoding would take for the value. Each has the
    encoded default inside that, if it is a plain constant."""
    aliases: Mapping[str, str] = {}
    """The other name that decoding accepts for each renamed field, with the name that the field has here."""


class Node(msgspec.Struct, omit_defaults=True, dict=True):
    """One type in a list of `Types`."""

    local = Local()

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
    unordered: dict[str, int] = {}
    """For each default that is a set whose order differs between processes, a checksum without that order."""
    subclasses: list[int] = []
    """The subclasses of a record that a tag can name, as positions in the list."""

    hidden: list[Node] = []
    """The enums somewhere inside a type whose structure only Pydantic knows."""
    places: list[str] = []
    """For a hidden enum, the names of the innermost fields that have it. Without any, it may be anywhere."""
    was: dict[str, str] = {}
    """The previous name of each renamed field of an array."""
    inside: int = 0
    """For a type that only Pydantic knows: the position of its annotation, if that has records, or else 0. It
    only serves to find unknown fields."""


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
    """The parts, fields and enum members of the state: see `state_names.names_in`."""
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


class Untranslatable(ValueError):
    """The reader has no name for a part of a value. The message suggests a way out."""


ANY = Node("any")
_ENUMS = ("enum", "flag")
_COMMON_DEFAULTS = {
    crc32(each): each
    for each in map(encode_value, [None, False, True, 0.0, 1.0, "", b"", [], {}, *range(-1, 1001)])
}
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
            owners = [reader[each] for each in ours.inner if _may_have_written(reader[each], value, reader)]
            if len(owners) > 1:
                # Guesses inside a guess would take exponential time.
                yield from () if is_guess else _dropped_by_all(value, owners, theirs, reader, writer)
                continue
            ours = owners[0] if owners else ours
        yield from _check_value(value, ours, theirs, reader, writer, left, is_guess)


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
    meant, node = alternative(value, theirs, writer) or ANY, alternative(value, ours, reader)
    if problem := hidden_renumbering(value, meant, node or ANY, writer, reader):
        yield Mismatch(Problem.MISREAD, problem)
    if node is None:
        if meant is not ANY:  # otherwise, a model has its own way to encode this type
            yield Mismatch(Problem.REJECTED, f"{value!r:.40} is not of the type {ours.label or ours.kind}")
    elif node.kind in ("record", "array"):
        if (aliases := node.local.aliases) and type(value) is dict:
            value = {key if aliases.get(key, key) in value else aliases[key]: value[key] for key in value}
        yield from _check_stored_fields(value, node, meant)
        yield from _check_missing_fields(value, node, meant)
        yield from _check_defaults(value, node, meant, reader, writer)
        left += _field_values(value, _fields(node, reader), _fields(meant, writer))
    elif node.kind in ("enum", "flag", "literal"):
        yield from _check_member(value, node, meant)
    elif node.kind == "float":
        yield from _check_number(value, ours, meant, reader)
    elif node.kind == "tuple" and len(value) != len(node.inner):
        yield Mismatch(Problem.REJECTED, f"a tuple has {len(node.inner)} items, not {len(value)}")
    elif node.inner:
        items = [each for pair in value.items() for each in pair] if node.kind == "map" else value
        left += _item_values(items, _inner(node, reader), _inner(meant, writer))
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
    for start in product(owners, _inner(theirs, writer) if theirs.kind == "union" else [theirs]):
        outcomes.append(found := [*_mismatches(value, reader, writer, start, is_guess=True)])
        if all(each.problem is not Problem.DROPPED for each in found):
            return []
    return min(
        outcomes, key=lambda found: (any(each.problem is Problem.REJECTED for each in found), len(found))
    )


def _may_have_written(node: Node, value: Any, types: Types) -> bool:
    """Whether a plain value has the form, the keys and the discriminator of a union's alternative."""
    if alternative(value, node, types) is None:
        return False
    if node.kind in ("list", "map") and types[node.inner[-1]].kind in ("bool", "int", "float", "str"):
        return all(type(each) is not dict for _, each in _pairs(value))
    if node.kind != "record":
        return True
    fields = _fields(node, types)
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


def tag_in(value: Any, node: Node, types: Types) -> str | None:
    """Return the tag of a plain value in the place of a type, or None."""
    if type(value) is not dict or type(name := value.get(TAG)) is not str:
        return None
    kinds = {types[each].kind for each in node.inner} if node.kind == "union" else {node.kind}
    may_be_data = not kinds.isdisjoint(("map", "any")) and tagged_as(name, node, types) is None
    return None if may_be_data or kinds.isdisjoint(("record", "array")) else name


def _without_tag(value: dict[Any, Any], node: Node) -> dict[Any, Any]:
    """Return the fields that decoding could drop. A `TypedDict` with a tag keeps its undeclared keys."""
    is_open = value[TAG].endswith(OPEN)
    return {key: each for key, each in value.items() if (key in node.names if is_open else key != TAG)}


def tagged_as(name: str, node: Node, types: Types) -> Node | None:
    """Return the record that a tag names in the place of a type. With a tag, it is stored by name."""
    declared = [types[each] for each in node.inner] if node.kind == "union" else [node]
    for each in (*declared, *(types[place] for base in declared for place in base.subclasses)):
        if each.label == name.removesuffix(OPEN) and each.kind in ("record", "array", "any"):
            if each.kind == "any":
                return each
            record = replace(each, kind="record", tag=None)
            record.local = each.local
            return record
    return None


def _field_values(value: Any, ours: dict[Any, Node], theirs: dict[Any, Node]) -> list[tuple[Any, Node, Node]]:
    """Return the value of each field that the reader has, with the reader's and the writer's type."""
    return [(each, ours[key], theirs.get(key, ANY)) for key, each in _pairs(value) if key in ours]


def _item_values(items: Any, ours: list[Node], theirs: list[Node]) -> list[tuple[Any, Node, Node]]:
    """Return each item of a container, with the reader's and the writer's type."""
    return [(each, ours[n % len(ours)], theirs[n % len(theirs)]) for n, each in enumerate(items)]


def _inner(node: Node, types: Types) -> list[Node]:
    return [types[each] for each in node.inner] or [ANY]


def alternative(value: Any, node: Node, types: Types) -> Node | None:
    """Return the type, or the alternative of a union, that a plain value would be decoded as."""
    if node.kind == "union":
        found = [each for place in node.inner if (each := alternative(value, types[place], types))]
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
    members = [(name, each) for name, each in _members(meant).items() if _contains(value, each, meant)]
    try:
        if node.kind != "literal" and member_value(value, meant, node) != value:
            name, each = next(pair for pair in members if _members(node).get(pair[0], pair[1]) != pair[1])
            yield _moved(node, name, next(iter(_names_of(each, node)), "no member"))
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
    if meant.kind in _ENUMS and node.kind in _ENUMS:
        found = (each for value in meant.values for each in _check_member(value, node, meant))
        return any(each.problem is Problem.MISREAD for each in found)
    return meant.kind == node.kind == "array" and any(
        _has_moved(name, position, node, meant) for position, name in enumerate(meant.names)
    )


def may_be_silent(reader: Types, writer: Types) -> bool:
    """Whether any value could have a `SILENT` problem. This is much faster than to look at a large one."""
    return reader != writer and any(
        node.fresh
        or node.hidden
        or node.kind in ("array", "enum", "flag", "float")
        or any(node.values)
        or node.local.wrapped
        for node in reader
    )


# ---- Names


def keeps_members(meant: Node, node: Node) -> bool:
    """Whether the reader's enum has all of the writer's members, with the same values."""
    return _members(meant).items() <= _members(node).items()


def member_value(value: Any, meant: Node, node: Node) -> Any:
    """Return the reader's value for the enum member or the flags that a stored value stands for.

    A value that the reader does not know in any way is returned as it is, for decoding to reject.

    Raises:
        Untranslatable: The name is gone, and the value belongs to another member.
    """
    if keeps_members(meant, node):
        return value
    if meant.kind == "flag" and type(value) is int:
        return _flags(value, meant, node)
    for each in meant.values:
        if value == each:
            return _by_name(each, meant, node)
        if value == str(each):  # Pydantic writes the keys of a dictionary as text
            return str(_flags(each, meant, node) if meant.kind == "flag" else _by_name(each, meant, node))
    return value


def _by_name(value: Any, meant: Node, node: Node) -> Any:
    names, ours = _names_of(value, meant), _members(node)
    found = {ours[name] for name in names if name in ours}
    if len(found) > 1:
        raise Untranslatable(
            f"{' and '.join(names)} were stored as one member of {node.label}, but are no longer aliases: "
            "remove the alias in one deployment, and add the new member in the next"
        )
    if found:
        return found.pop()
    if not (heirs := _names_of(value, node)) or _is_renamed(value, meant, node):
        return value
    raise Untranslatable(
        f"{node.label} has no member {names[0]}, which would be read as {heirs[0]}: keep the member, or if "
        f"you have renamed it, keep its name as an alias, as in {names[0]} = NEW_NAME"
    )


def _is_renamed(value: Any, meant: Node, node: Node) -> bool:
    """Whether a value that has lost its name certainly stands for the same member.

    A text identifies its member by itself. A number may have been counted by `auto()`, so it does so only if
    nothing but names has changed.
    """
    if any(name in meant.names for name in _names_of(value, node)):
        return False
    ours = _members(node)
    return isinstance(value, str) or (
        {*meant.values} == {*node.values}
        and all(ours.get(name, each) == each for name, each in _members(meant).items())
    )


def _flags(value: int, meant: Node, node: Node) -> int:
    found, unnamed = 0, value
    # A combination counts only for the bits that have no name of their own.
    for each in sorted({*meant.values}, key=int.bit_count):
        if each & unnamed and each & value == each:
            found |= _by_name(each, meant, node)
            unnamed &= ~each
    ours = _members(node)
    if unnamed and any(ours.get(name, each) != each for name, each in _members(meant).items()):
        raise Untranslatable(f"the value {value} of {node.label} has bits without a name: keep the values")
    return found | unnamed


class Renumbered(NamedTuple):
    """An enum that has changed."""

    before: Node
    after: Node
    place: str
    """The name of the innermost field that has it, or "" if it may be anywhere."""


def hidden_enums(meant: Node, node: Node, writer: Types, reader: Types) -> list[Renumbered]:
    """Return the enums that have changed, if the writer's or the reader's type hides any."""
    if not (meant.hidden or node.hidden):
        return []
    theirs, ours = _enums_below(meant, writer), _enums_below(node, reader)
    # compat-data: 0.3 hides enums, but may have them in another place
    if meant.kind == "any" and not theirs:
        theirs = {place: _namesakes(enums, writer) for place, enums in ours.items()}
    found = []
    for place, enums in theirs.items():
        labels = {each.label for each in enums}
        elsewhere = [each for others in ours.values() for each in others if each.label in labels]
        pairs = _paired(enums, ours.get(place, elsewhere))
        found += [Renumbered(*pair, place) for pair in pairs if not keeps_members(*pair)]
    return found


def _enums_below(node: Node, types: Types) -> dict[str, list[Node]]:
    """Return the enums that a type reaches, by the name of the innermost field that has them."""
    found: dict[str, list[Node]] = {}
    left, seen = [("", node)], set[tuple[str, int]]()
    while left:
        place, node = left.pop()
        for each in [node] if node.kind in _ENUMS else node.hidden:
            for name in each.places or [""]:
                found.setdefault(name or place, []).append(each)
        names = node.names if node.kind == "record" else [place] * len(node.inner)
        inner = [*zip(names, node.inner, strict=False), *((place, each) for each in node.subclasses)]
        left += [(name, types[each]) for name, each in reversed(inner) if (name, each) not in seen]
        seen.update(inner)
    return found


def _namesakes(enums: list[Node], types: Types) -> list[Node]:
    """Return the enums among some types that have the name of one of these, unless that one is among them."""
    found = []
    for own in enums:
        same = [each for each in types if each.kind in _ENUMS and each.label == own.label]
        found += [] if any(keeps_members(each, own) for each in same) else same
    return found


def _paired(theirs: list[Node], ours: list[Node]) -> list[tuple[Node, Node]]:
    """Pair the enums of one place by their names, and the rest by their order, or else in every way."""
    pairs: list[tuple[Node, Node]] = []
    for label in dict.fromkeys(each.label for each in theirs):
        before, after = ([each for each in side if each.label == label] for side in (theirs, ours))
        if not after:  # The class may have been renamed.
            before, after = (
                [each for each in side if all(each.label != known.label for known in other)]
                for side, other in ((theirs, ours), (ours, theirs))
            )
        pairs += zip(before, after, strict=True) if len(before) == len(after) else product(before, after)
    return pairs


def hidden_renumbering(value: Any, meant: Node, node: Node, writer: Types, reader: Types) -> str:
    """Describe a hidden enum member that a plain value may contain, and that the reader would misread."""
    for before, after, place in hidden_enums(meant, node, writer, reader):
        kinds = {str, *map(type, before.values)}
        for each in _scalars(value, place):
            try:
                if type(each) not in kinds or member_value(each, before, after) == each:
                    continue
            except Untranslatable as error:
                return str(error)
            return (
                f"{after.label} has other values than before, and it is not known where a model with "
                "constraints, serializers, extra fields or a root has stored it: keep the values"
            )
    return ""


def _scalars(value: Any, place: str) -> Iterator[Any]:
    """Yield the scalars below each key with this name, or all of them if the name is ""."""
    left = [(value, not place)]
    while left:
        each, is_inside = left.pop()
        if type(each) is dict:
            left += [(key, is_inside) for key in each]
            left += [(item, is_inside or key == place) for key, item in each.items()]
        elif type(each) in (list, tuple):
            left += [(item, is_inside) for item in each]
        elif is_inside:
            yield each


def _members(node: Node) -> dict[str, Any]:
    return dict(zip(node.names, node.values, strict=False))


def _names_of(value: Any, node: Node) -> list[str]:
    """Return the name of an enum member, and its aliases."""
    return [name for name, each in _members(node).items() if each == value]


def _contains(value: Any, member: Any, meant: Node) -> bool:
    return bool(
        member & value if meant.kind == "flag" and type(value) is int else value in (member, str(member))
    )


def is_listed(retired: Collection[str], label: str, field: str) -> bool:
    """Whether a field is among the retired names, alone or with its class, as in "Order.note"."""
    return field in retired or f"{label}.{field}" in retired


def field_names(meant: Node, node: Node, retired: Collection[str] = ()) -> dict[str, str]:
    """Return the reader's name for each of the writer's fields that it has.

    Fields that are stored by position count as renamed if a class says so, or if nothing but names has
    changed. A retired field has not been renamed if the one in its place has a default.
    """
    common = {name: name for name in meant.names if name in node.names}
    declared = [*meant.was.items(), *((old, new) for new, old in node.was.items())]
    for name, own in (*declared, *node.local.aliases.items()):
        if name in meant.names and own in node.names and name not in common and own not in common.values():
            common[name] = own
    if meant.kind == node.kind == "array" and len(meant.names) == len(node.names):
        renamed = dict(zip(meant.names, node.names, strict=True))
        is_replaced = any(
            is_listed(retired, node.label, name) and name not in common and own not in node.required
            for name, own in renamed.items()
        )
        if common.items() <= renamed.items() and not is_replaced:
            return renamed
    return common


# ---- Defaults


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
    theirs, ours = _members(meant)[name], _members(node)[own]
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
    options = _inner(node, reader) if node.kind == "union" else [node]
    if meant.kind in _ENUMS:
        return next((member_value(value, meant, each) for each in options if each.kind in _ENUMS), value)
    node = alternative(value, node, reader) or ANY
    if meant.kind == node.kind == "record":
        theirs, ours = _fields(meant, writer), _fields(node, reader)
        return {
            key: _renumbered(each, theirs.get(key, ANY), ours.get(key, ANY), writer, reader)
            for key, each in value.items()
        }
    if type(value) is list:
        items = _item_values(value, _inner(meant, writer), _inner(node, reader))
        return [_renumbered(*each, writer, reader) for each in items]
    return value


def known_default(name: str, node: Node, types: Types) -> bytes | None:
    """Return the encoded default of a field, if it is so common that its checksum tells.

    Those are a few plain values, enum members, and a record in which each field has such a default.
    """
    records = [each for each in _types_of(name, node, types) if each.kind in ("record", "array")]
    return _plain_default(name, node, types) or next(
        (each for record in records if crc32(each := _blank(record, types)) in _members(node).get(name, ())),
        None,
    )


def _plain_default(name: str, node: Node, types: Types) -> bytes | None:
    values = [encode_value(value) for each in _enums_in(name, node, types) for value in each.values]
    members = {crc32(each): each for each in values}
    sums = _members(node).get(name, ())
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
