"""`Node`: the description of a type by name, which members store and announce, and the ways to follow one."""

from collections.abc import Callable, Collection, Mapping
from typing import Any, NamedTuple

import msgspec
from msgspec.structs import replace

from oarlock.machine.encoding.tags import OPEN, TAG


class Misreading(NamedTuple):
    """The outlines of two readings of an alias: see `oarlock.machine.evolution.swapped_aliases`."""

    meant: frozenset[str]
    former: frozenset[str]
    generic: frozenset[str]
    """The names of the classes that get type arguments from the alias."""
    advice: str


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
    misreadings: tuple[Misreading, ...] = ()
    """The aliases that this type may have come from, and that Oarlock 0.11 took for another type."""
    cls: Any = None
    """The class of a record."""
    is_default: Callable[..., bool] = lambda *_: False
    """Of a method's parameters: whether an argument is the default, given its place, encoding and details."""


class Node(msgspec.Struct, omit_defaults=True, dict=True):
    """One type in a list of `Types`."""

    local = Local()

    kind: str
    """"record", "array" (a record that is stored by position), "enum", "flag", "literal", "union", "list",
    "tuple", "map", "frozendict", "any", or the name of a scalar."""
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
    version: int | msgspec.UnsetType = msgspec.UNSET
    """The version of a class on SQLite. Only callers get it, so it is in no checksum and in no file."""


class Untranslatable(ValueError):
    """The reader has no name for a part of a value. The message suggests a way out."""


ANY = Node("any")
ENUMS = ("enum", "flag")
DICTIONARIES = ("map", "frozendict")
_PLAIN: dict[str, tuple[type, ...]] = {
    **dict.fromkeys(("record", *DICTIONARIES), (dict,)),
    **dict.fromkeys(("array", "list", "tuple"), (list, tuple)),
    **dict.fromkeys(("enum", "literal", "flag"), (int, str, float, bool, type(None))),
    **{"none": (type(None),), "bool": (bool,), "int": (int,), "float": (int, float), "str": (str,)},
}


def tag_in(value: Any, node: Node, types: Types) -> str | None:
    """Return the tag of a plain value in the place of a type, or None."""
    if type(value) is not dict or type(name := value.get(TAG)) is not str:
        return None
    kinds = {types[each].kind for each in node.inner} if node.kind == "union" else {node.kind}
    may_be_data = not kinds.isdisjoint((*DICTIONARIES, "any")) and tagged_as(name, node, types) is None
    return None if may_be_data or kinds.isdisjoint(("record", "array")) else name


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


def item_values(items: Any, ours: list[Node], theirs: list[Node]) -> list[tuple[Any, Node, Node]]:
    """Return each item of a container, with the reader's and the writer's type."""
    return [(each, ours[n % len(ours)], theirs[n % len(theirs)]) for n, each in enumerate(items)]


def inner_types(node: Node, types: Types) -> list[Node]:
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
    return node if node.tag is None or dict(keyed_items(value)).get(first) == node.tag else None


def _misfit(value: Any, node: Node) -> int:
    """Rank the alternatives that only Pydantic allows in one union."""
    if node.kind == "record":
        return len(value.keys() ^ set(node.names))
    return int(bool(node.values) and value not in node.values)


def keyed_items(value: Any) -> Any:
    """Return the items of a plain map with their keys, or those of a list with their positions."""
    return value.items() if type(value) is dict else enumerate(value)


def field_types(node: Node, types: Types) -> dict[Any, Node]:
    """Return the type of each field, by the name or the position under which it is stored."""
    keys = node.names if node.kind == "record" else range(len(node.names))
    return {key: types[each] for key, each in zip(keys, node.inner, strict=False)}


def values_by_name(node: Node) -> dict[str, Any]:
    """Return the value of each enum member, or the checksums of each field's default."""
    return dict(zip(node.names, node.values, strict=False))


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
