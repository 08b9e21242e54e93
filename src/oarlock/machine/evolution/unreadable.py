"""`why_unreadable`: tells from two versions of a type alone that a reader can decode none of its values.

A command on objects has taken effect by the time its result exists, so only the types can tell beforehand.
In doubt, a value counts as readable.
"""

from datetime import datetime
from types import NoneType

from oarlock.machine.encoding.converters import has_converter
from oarlock.machine.evolution.nodes import DICTIONARIES, Node, Types, field_names, inner_types
from oarlock.machine.evolution.translation import distinct

_RECORDS, _ENUMS = ("record", "array"), ("enum", "flag")
_WRITTEN: dict[str, set[type]] = {
    **{each.__name__: {each} for each in (bool, int, str, bytes)},
    **{each: {str} for each in ("uuid", "date", "time", "timedelta")},
    **{each: {dict} for each in ("record", *DICTIONARIES)},
    **{each: {list} for each in ("array", "list", "tuple")},
    "none": {NoneType},
    "float": {int, float},
    "flag": {int},
    "datetime": {str, datetime},
    "decimal": {str, float},
}
"""The plain values as which each kind of type is encoded."""
_READ: dict[str, set[type]] = {
    **_WRITTEN,
    "decimal": {str, int, float},
    "uuid": {str, bytes},
}
_COERCED = {bool, int, float, str, bytes, datetime}
"""Pydantic converts some of these values to each scalar type other than `str`."""


def why_unreadable(reader: Types, writer: Types, *, unless_empty: bool = False) -> str:
    """Return why no value of the writer's type could be read with the reader's, or "".

    Args:
        unless_empty: Whether to disregard `None` and empty containers, if the type has other values.
    """
    if reader == writer:
        return ""
    search = _Search(reader, writer, unless_empty)
    return search.any_of(search.writer[0], search.reader[0])


def why_uncallable(reader: Types, writer: Types) -> str:
    """Return why a method with the reader's parameters could take no call with the writer's, or ""."""
    ours, theirs, search = writer[0], reader[0], _Search(reader, writer, False)
    if len(theirs.required) > len(ours.names):
        return f"it needs an argument for {theirs.names[len(ours.names)]!r}"
    if len(ours.required) > len(theirs.names):
        return f"it has no parameter {ours.names[len(theirs.names)]!r}"
    pairs = zip(ours.inner[: len(ours.required)], theirs.inner, strict=False)
    found = (search.any_of(search.writer[meant], search.reader[node]) for meant, node in pairs)
    return next(filter(None, found), "")


class _Search:
    """Compares the writer's types, `meant`, with the reader's, `node`."""

    def __init__(self, reader: Types, writer: Types, unless_empty: bool) -> None:
        self.reader, self.writer, self._unless_empty = distinct(reader), distinct(writer), unless_empty
        self._known: dict[tuple[Node, Node, bool], str] = {}

    def any_of(self, meant: Node, node: Node, coerces: bool = False) -> str:
        if (key := (meant, node, coerces)) not in self._known:
            self._known[key] = ""  # A type that contains itself gets the benefit of the doubt.
            written, read = _alternatives(meant, self.writer), _alternatives(node, self.reader)
            if self._unless_empty:
                written = [each for each in written if each.kind != "none"] or written
            found = [self._one(ours, theirs, coerces) for ours in written for theirs in read]
            self._known[key] = found[0] if found and all(found) else ""
        return self._known[key]

    def _one(self, meant: Node, node: Node, coerces: bool) -> str:
        if meant.kind in _RECORDS and node.kind in _RECORDS:
            return self._record(meant, node, coerces)
        if meant.kind in _ENUMS and node.kind in _ENUMS:
            return ""  # Their members are read by name, whatever their values are.
        written, read = _forms(meant, _WRITTEN), _forms(node, _READ)
        if coerces and read & _COERCED:
            read = read | ({bytes} if node.kind == "str" else _COERCED)
        if written and read and written.isdisjoint(read) and not _has_converter(node, ""):
            return f"{meant.label or meant.kind} is not of the type {node.label or node.kind}"
        return self._items(meant, node, coerces) if meant.kind == node.kind and meant.inner else ""

    def _items(self, meant: Node, node: Node, coerces: bool) -> str:
        if meant.kind == "tuple" and len(meant.inner) != len(node.inner):
            return f"a tuple has {len(node.inner)} items, not {len(meant.inner)}"
        if meant.kind != "tuple" and not self._unless_empty:
            return ""
        pairs = zip(inner_types(meant, self.writer), inner_types(node, self.reader), strict=False)
        return next(filter(None, (self.any_of(*pair, coerces) for pair in pairs)), "")

    def _record(self, meant: Node, node: Node, coerces: bool) -> str:
        config = getattr(node.local.cls, "model_config", {})
        if _has_converter(node, "") or config.get("coerce_numbers_to_str"):
            return ""
        # An announced type has no class, so it may be a model.
        coerces |= node.local.cls is None or hasattr(node.local.cls, "__pydantic_decorators__")
        names = field_names(meant, node)
        if missing := [each for each in node.required if each not in names.values()]:
            return f"{node.label} needs a value for {missing[0]!r}"
        for name in meant.required:  # Any other field may be omitted.
            if (own := names.get(name)) is None:
                if node.closed:
                    return f"{node.label} has no {name!r}"
            elif not _has_converter(node, own):
                ours, theirs = meant.inner[meant.names.index(name)], node.inner[node.names.index(own)]
                if problem := self.any_of(self.writer[ours], self.reader[theirs], coerces):
                    return f"in {node.label}.{own}, {problem}"
        return ""


def _alternatives(node: Node, types: Types) -> list[Node]:
    declared = inner_types(node, types) if node.kind == "union" else [node]
    return [*declared, *(types[place] for each in declared for place in each.subclasses)]


def _forms(node: Node, forms: dict[str, set[type]]) -> set[type]:
    """Return the plain values that a type has. The set is empty if they are unknown."""
    return {*map(type, node.values)} if node.kind in ("enum", "literal") else forms.get(node.kind, set())


def _has_converter(node: Node, field: str) -> bool:
    return node.local.cls is not None and has_converter(node.local.cls, field)
