"""`Translation`: rewrites an encoded value for another version of its types, by name.

An encoding has only the values of enum members, only the positions of a named tuple's fields, and nothing for
a default that its writer omits. If the class then renumbers the enum, moves a field or changes that default,
the old bytes still decode, but mean something else.

The *writer* is the version of the class that has encoded a value, and the *reader* is the one that decodes
it. The writer's code may be gone, but its `Types` say what the numbers, positions and omissions stood for.
Throughout, `meant` is one of the writer's types, and `node` is the reader's type in the same place. `Details`
accompany an encoding with what it cannot express, and have to move with the fields that they describe.

A translation gives the value the form in which the reader would have stored it, and the reader then decodes
it like its own. Each name keeps its meaning. Where that is impossible, as for an enum member that the reader
lacks, the translation raises `Untranslatable` instead of guessing. It works on the bytes, and so creates no
object of the application.

Most edits concern few types of a large state. So a translation first compares the types, once: a pair of a
writer's and a reader's type is *affected* if the two differ, or contain a pair that does. It then descends
only into the values of affected pairs, and copies all other bytes as they are.
"""

from collections.abc import Collection, Iterator
from functools import cached_property
from typing import Any, NamedTuple
from zlib import crc32

import msgspec
from msgspec import Raw
from msgspec.structs import asdict, replace

from oarlock.errors import DECODE_ERRORS
from oarlock.machine.encoding.details import Details
from oarlock.machine.encoding.encoded import Encoded, Step, header, tag_of
from oarlock.machine.encoding.pydantic_models import encode_value
from oarlock.machine.encoding.tags import OPEN, TAG
from oarlock.machine.encoding.unordered_checksum import checksum
from oarlock.machine.evolution.compatibility import Mismatch, Problem, mismatches, moves_names
from oarlock.machine.evolution.defaults import (
    changed_default,
    invented_default,
    known_default,
    wrapped_default,
)
from oarlock.machine.evolution.enums import hidden_enums, hidden_renumbering, keeps_members, member_value
from oarlock.machine.evolution.nodes import (
    DICTIONARIES,
    Node,
    Types,
    Untranslatable,
    alternative,
    field_names,
    is_listed,
)
from oarlock.machine.evolution.swapped_aliases import swap_between

_RECORDS, _ENUMS = ("record", "array"), ("enum", "flag")
_MAPS, _ARRAYS = ("record", *DICTIONARIES), ("array", "list", "tuple")
_EMPTY = tuple(map(encode_value, (None, [], {})))


class _Type(Node, eq=False):
    """A type that is compared by identity, so that it can be a key."""


_ANY = _Type("any")


class _Value(NamedTuple):
    """A value that is yet to be translated."""

    raw: bytes | Raw
    meant: Node
    """The writer's type."""
    node: Node
    """The reader's type."""
    details: Details | None = None
    """A copy, which is rewritten in place."""


class Translation:
    """Translates values from the writer's types to the reader's. Creating one takes longer than using it.

    Args:
        writer: The list is empty if the writer's types are unknown, and then no value is changed.
        replicated: Whether several members decode the value, so that none may compute a default of its own.
    """

    def __init__(self, reader: Types, writer: Types, *, replicated: bool = False) -> None:
        self._reader, self._writer, self._replicated = distinct(reader), distinct(writer), replicated
        self.written, self._is_same = writer, reader == writer
        self._affected = self._affected_pairs() if writer and not self._is_same else set()

    @property
    def is_needed(self) -> bool:
        """Whether any value could be changed or refused."""
        return bool(self._affected)

    @property
    def moves_names(self) -> bool:
        """Whether the two versions store an enum member or a field of an array differently."""
        hidden = (each for pair in self._affected for each in hidden_enums(*pair, self._writer, self._reader))
        pairs = [*self._affected, *((each.before, each.after) for each in hidden)]
        return any(moves_names(*pair) for pair in pairs)

    def rewrite(
        self, encoded: bytes | Raw, details: Details | None = None, retired: Collection[str] = ()
    ) -> tuple[bytes | Raw, Details | None]:
        """Return an encoded value and its details as the reader would have stored them.

        Args:
            retired: The fields whose stored values may be given up.

        Raises:
            Untranslatable: The reader has no name for a part of the value.
        """
        if not self._affected or self._is_unchanged(encoded, self._writer[0], self._reader[0]):
            return encoded, details
        details = None if details is None else replace(details)
        output = bytearray()
        left: list[_Value | bytes | Raw] = [_Value(encoded, self._writer[0], self._reader[0], details)]
        while left:  # a recursion could fail for a value that its writer could still store
            if isinstance(each := left.pop(), _Value):
                left += reversed(self._pieces(each, retired))
            else:
                output += each
        return bytes(output), details

    def dropped(self, rewritten: bytes | Raw) -> list[Mismatch]:
        """Return the fields that the reader would ignore in a result of `rewrite`."""
        found = () if self._is_same else mismatches(rewritten, self._reader, self._writer or None)
        return [each for each in found if each.problem is Problem.DROPPED]

    # ---- Types

    def _affected_pairs(self) -> set[tuple[Node, Node]]:
        """Return the pairs of a writer's and a reader's type that differ, or that lead to such a pair."""
        outer: dict[tuple[Node, Node], list[tuple[Node, Node]]] = {(self._writer[0], self._reader[0]): []}
        left, differing = [(self._writer[0], self._reader[0])], []
        while left:
            pair = left.pop()
            if self._differs(*pair):
                differing.append(pair)
            for inner in self._inner_pairs(*pair):
                if inner not in outer:
                    left.append(inner)
                outer.setdefault(inner, []).append(pair)
        found = set[tuple[Node, Node]]()
        while differing:
            if (key := differing.pop()) not in found:
                found.add(key)
                differing += outer[key]
        return found

    def _differs(self, meant: Node, node: Node) -> bool:
        if hidden_enums(meant, node, self._writer, self._reader):
            return True
        if swap_between(node, self._reader, meant, self._writer):
            return True
        if meant.kind in _ENUMS and node.kind in _ENUMS:
            return not keeps_members(meant, node)
        if meant.kind not in _RECORDS or node.kind not in _RECORDS:
            return meant.kind == "array" and node.kind in _ARRAYS  # its details go by name
        if "array" in (meant.kind, node.kind) and (
            meant.kind != node.kind or meant.names != node.names[: len(meant.names)]
        ):
            return True
        if self._replicated and any(name not in meant.names for name in node.fresh):
            return True
        if any(name not in meant.names for name in node.local.wrapped):
            return True
        return any(changed_default(name, meant, node, self._writer, self._reader) for name in meant.names)

    @cached_property
    def _full_headers(self) -> dict[tuple[Node, Node], bytes]:
        """For the records in which only defaults differ, the start of an encoding that omits no field."""
        return {
            (meant, node): header(
                len(meant.names) * (1 + (meant.kind == "record")), is_map=meant.kind == "record"
            )
            for meant, node in self._affected
            if meant.kind in _RECORDS and (meant.kind, meant.names) == (node.kind, node.names)
            if all(
                each == (meant, node) or each not in self._affected for each in self._inner_pairs(meant, node)
            )
        }

    def _tagged_pairs(self, meant: Node, node: Node) -> dict[str, tuple[Node, Node]]:
        """Return the writer's and the reader's type of each class that a tag can name in both."""
        theirs, ours = _classes(meant, self._writer), _classes(node, self._reader)
        return {name: (each, ours[name]) for name, each in theirs.items() if name in ours}

    def _inner_pairs(self, meant: Node, node: Node) -> Iterator[tuple[Node, Node]]:
        yield from self._tagged_pairs(meant, node).values()
        if "union" in (meant.kind, node.kind):
            yield from ((each, self._counterpart(each, node)) for each in _alternatives(meant, self._writer))
        elif meant.kind in _RECORDS and node.kind in _RECORDS:
            for name, own in field_names(meant, node).items():
                yield _field(meant, name, self._writer), _field(node, own, self._reader)
        elif meant.kind in _MAPS and node.kind in _MAPS:
            for name in meant.names + node.names:
                yield _field(meant, name, self._writer), _field(node, name, self._reader)
            if "record" not in (meant.kind, node.kind):
                yield from (self._item_types(meant, node, position) for position in (0, 1))
        elif meant.kind in _ARRAYS and node.kind in _ARRAYS:
            count = max(len(meant.inner), len(node.inner))
            yield from (self._item_types(meant, node, position) for position in range(count))

    def _item_types(self, meant: Node, node: Node, position: int) -> tuple[Node, Node]:
        return _item(meant, position, self._writer), _item(node, position, self._reader)

    def _counterpart(self, meant: Node, node: Node) -> Node:
        """Return the alternative of the reader's union that stands for one of the writer's types."""
        form = next((kinds for kinds in (_MAPS, _ARRAYS, _ENUMS) if meant.kind in kinds), ())

        def likeness(each: Node) -> tuple[bool, bool, int]:
            same_class = bool(meant.names) and each.label == meant.label
            return same_class, each.kind in form, len({*each.names} & {*meant.names})

        found = [
            each
            for each in _alternatives(node, self._reader)
            if each.kind in form or (each.kind in _RECORDS and meant.kind in _RECORDS)
            if None in (each.tag, meant.tag) or each.tag == meant.tag
        ]
        hiding = (each for each in _alternatives(node, self._reader) if each.hidden)
        return max(found, key=likeness, default=next(hiding, _ANY))

    # ---- Values

    def _is_unchanged(self, raw: bytes | Raw, meant: Node, node: Node) -> bool:
        """Whether a value certainly needs no translation."""
        if (meant, node) not in self._affected:
            return True
        start = self._full_headers.get((meant, node))
        return start is not None and memoryview(raw)[: len(start)] == start and not tag_of(raw)

    def _pieces(self, value: _Value, retired: Collection[str]) -> list[_Value | bytes | Raw]:
        """Translate one level of a value, and return the pieces of its new encoding."""
        raw, meant, node, details = value
        if self._is_unchanged(raw, meant, node):
            return [raw]
        if (problem := swap_between(node, self._reader, meant, self._writer)) and bytes(raw) not in _EMPTY:
            raise Untranslatable(problem)
        if (tag := tag_of(raw)) and (pair := self._tagged_pairs(meant, node).get(tag.removesuffix(OPEN))):
            return self._record(_Value(raw, *pair, details), Encoded(raw, tagged=True), retired, tag)
        if "union" in (meant.kind, node.kind):
            if meant.kind == "union":
                meant = alternative(_outline(raw), meant, self._writer) or _ANY
            return [_Value(raw, meant, self._counterpart(meant, node), details)]
        if meant.hidden or node.hidden:
            plain = msgspec.msgpack.decode(raw)
            if problem := hidden_renumbering(plain, meant, node, self._writer, self._reader):
                raise Untranslatable(problem)
            return [raw]
        if meant.kind in _ENUMS:
            return [encode_value(member_value(_scalar(raw), meant, node))]
        stored = Encoded(raw)
        if not (stored.is_map if meant.kind in _MAPS else stored.is_array):
            return [raw]  # a model has its own way to encode this type
        if meant.kind in _RECORDS and node.kind in _RECORDS:
            return [raw] if tag else self._record(value, stored, retired)
        return self._container(value, stored)

    def _container(self, value: _Value, stored: Encoded) -> list[_Value | bytes | Raw]:
        _, meant, node, details = value
        below = _details_by_position(details, stored, meant)
        if details is not None and meant.kind == "array":
            details.inner = {position: each for position, (_, each) in below.items()}
        pieces: list[_Value | bytes | Raw] = [header(len(stored.items), is_map=stored.is_map)]
        names = {position: name for name, position in stored.names.items()}
        is_uniform = meant.kind == node.kind and meant.kind in ("list", *DICTIONARIES)
        alternating = [self._item_types(meant, node, position) for position in (0, 1)]
        for position, item in enumerate(stored.items):
            if is_uniform:
                types = alternating[position % 2]
            elif "record" not in (meant.kind, node.kind):
                types = self._item_types(meant, node, position)
            elif (name := names.get(position)) is not None:
                types = _field(meant, name, self._writer), _field(node, name, self._reader)
            else:
                types = _ANY, _ANY
            if self._is_unchanged(item, *types):
                pieces.append(item)
            else:
                pieces.append(_Value(item, *types, below[position][1] if position in below else None))
        return pieces

    def _record(
        self, value: _Value, stored: Encoded, retired: Collection[str], tag: str = ""
    ) -> list[_Value | bytes | Raw]:
        _, meant, node, details = value
        positions = (
            stored.names if stored.is_map else dict(zip(meant.names, range(len(stored.items)), strict=False))
        )
        names, below = field_names(meant, node, retired), _details_by_position(details, stored, meant)
        by_position = node.kind == "array" and not tag  # with a tag, every record is a map
        fields: dict[str, _Value] = {}
        unknown: dict[str, _Value] = {}
        for name, position in positions.items():
            inner = below[position][1] if position in below else None
            own = names.get(name, name)
            types = _field(meant, name, self._writer), _field(node, own, self._reader)
            is_known = own in node.names or not by_position
            (fields if is_known else unknown)[own] = _Value(stored.items[position], *types, inner)
        self._complete(fields, meant, node, retired)
        if details is not None and "array" in (meant.kind, node.kind):
            _name_steps(
                details, below, {position: names.get(name) for name, position in positions.items()}, meant
            )
        if by_position:
            items = self._by_position(fields, node)
            items += _unknown_tail(unknown, meant, node, retired)
            return [header(len(items), is_map=False), *items]
        pairs: list[_Value | bytes | Raw] = [encode_value(TAG), encode_value(tag)] if tag else []
        for name, field in fields.items():
            pairs += [encode_value(name), field]
        return [header(len(pairs), is_map=True), *pairs]

    def _complete(self, fields: dict[str, _Value], meant: Node, node: Node, retired: Collection[str]) -> None:
        """Add the fields that a record lacks, and for which the reader's default would be wrong."""
        names = field_names(meant, node, retired)
        for name, own in names.items():
            if own not in fields and not is_listed(retired, node.label, name):
                fields |= self._omitted(name, own, meant, node)
        for name in node.fresh if self._replicated else ():
            if name not in fields and name not in names.values():
                raise Untranslatable(invented_default(node, name))
        for name, default in node.local.wrapped.items():
            if name not in fields:
                if default is None:
                    raise Untranslatable(wrapped_default(node, name))
                fields[name] = _Value(default, _ANY, _ANY)

    def _omitted(self, name: str, own: str, meant: Node, node: Node) -> dict[str, _Value]:
        """Return a field that the writer has omitted as its default, unless that is the reader's, too."""
        if not (problem := changed_default(name, meant, node, self._writer, self._reader)):
            return {}
        default = known_default(name, meant, self._writer) or node.local.defaults.get(own)
        if default is None or crc32(default) not in meant.values[meant.names.index(name)]:
            raise Untranslatable(problem)
        return {own: _Value(default, _field(meant, name, self._writer), _field(node, own, self._reader))}

    def _by_position(self, fields: dict[str, _Value], node: Node) -> list[_Value | bytes | Raw]:
        """Return fields in the reader's order, with its defaults in the gaps."""
        items: list[_Value | bytes | Raw] = []
        for name in node.names[: max(map(node.names.index, fields), default=-1) + 1]:
            if name in fields:
                items.append(fields[name])
            elif not items and node.tag is not None:
                items.append(encode_value(node.tag))
            elif (default := known_default(name, node, self._reader)) is not None:
                items.append(default)
            else:
                raise Untranslatable(
                    f"no value is stored for {node.label}.{name}: add new fields at the end, with a default"
                )
        return items


def distinct(types: Types) -> Types:
    """Return copies of some types that are compared by identity, and so can be keys."""
    copies: Types = [_Type(**asdict(each)) for each in types]
    for copy, each in zip(copies, types, strict=True):
        copy.local = each.local
    return copies


def _alternatives(node: Node, types: Types) -> list[Node]:
    if node.kind != "union":
        return [node]
    return [each for place in node.inner for each in _alternatives(types[place], types)]


def _classes(node: Node, types: Types) -> dict[str, Node]:
    """Return the records that a tag can name in the place of a type."""
    declared = [each for each in _alternatives(node, types) if each.kind in _RECORDS]
    subclasses = [types[place] for each in declared for place in each.subclasses]
    return {each.label: each for each in (*subclasses, *declared) if each.kind in _RECORDS}


def _field(node: Node, name: str, types: Types) -> Node:
    """Return the type of a record's field, or of a dictionary's values."""
    if node.kind in DICTIONARIES:
        return _item(node, 1, types)
    return types[node.inner[node.names.index(name)]] if name in node.names else _ANY


def _item(node: Node, position: int, types: Types) -> Node:
    if not node.inner or (node.kind in ("array", "tuple") and position >= len(node.inner)):
        return _ANY
    return types[node.inner[position % len(node.inner)]]


def _scalar(raw: bytes | Raw) -> Any:
    """Decode a value, unless it is a container."""
    if Encoded.is_container(raw):
        return None
    try:
        return msgspec.msgpack.decode(raw)
    except DECODE_ERRORS:
        return None


def _outline(raw: bytes | Raw) -> Any:
    """Decode as much of a value as it takes to tell the alternatives of a union apart."""
    stored = Encoded(raw)
    if stored.is_map:
        return {name: _scalar(stored.items[position]) for name, position in stored.names.items()}
    return [*map(_scalar, stored.items[:1])] if stored.is_array else _scalar(raw)


def _unknown_tail(
    unknown: dict[str, _Value], meant: Node, node: Node, retired: Collection[str]
) -> list[_Value]:
    """Return the last fields of an array that the reader lacks, for the usual check of unknown fields.

    Raises:
        Untranslatable: Such a field has a value, and no place in the reader's array.
    """
    if meant.kind == "array" and not node.closed and meant.names[: len(node.names)] == node.names:
        return [*unknown.values()]
    defaults = dict(zip(meant.names, meant.values, strict=False))
    for name, each in unknown.items():
        if not is_listed(retired, node.label, name) and checksum(Raw(each.raw)) not in defaults.get(name, ()):
            raise Untranslatable(
                f"{node.label} has no field {name!r:.100}: keep the field, or declare it as retired to "
                "delete its values. If you have renamed it, give the class the attribute "
                f"__oarlock_was__ = {{'NEW_NAME': {name!r:.100}}}"
            )
    return []


def _details_by_position(
    details: Details | None, stored: Encoded, meant: Node
) -> dict[int, tuple[Step, Details]]:
    """Give details their own copies of those below them. Return these, with their steps, by position."""
    if details is None or not details.inner:
        return {}
    details.inner = {step: replace(each) for step, each in details.inner.items()}
    found = {}
    for step, each in details.inner.items():
        if isinstance(step, int):
            is_moved = details.order and 0 <= step // 2 < len(details.order)
            position = 2 * details.order[step // 2] + step % 2 if details.order and is_moved else step
        elif stored.is_map:
            position = stored.names.get(each.key or step, -1)
        else:
            position = meant.names.index(name) if (name := each.key or step) in meant.names else -1
        if 0 <= position < len(stored.items):
            found[position] = step, each
    return found


def _name_steps(
    details: Details, below: dict[int, tuple[Step, Details]], names: dict[int, str | None], meant: Node
) -> None:
    """Let the details of a record whose fields have moved go by the reader's names."""
    inner, details.order = details.inner or {}, None
    for step, _ in below.values():
        del inner[step]
    for position, (_, each) in below.items():
        if (name := names.get(position)) is not None:
            inner[name], each.key = each, name
