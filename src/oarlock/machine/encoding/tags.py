"""Tags: the name of a value's class, in the places where the annotation does not determine the class.

A record with a tag is a map of `TAG` and all its fields. It is a subclass of the annotated class, an
alternative of a union, or has fields that msgspec would omit. A reader looks the name up among the classes
that the annotation reaches, and their loaded subclasses. It never imports anything.

In a result, a value under `Any` can have a tag as well, with a name from `LITERALS` or `COLLECTIONS`.
"""

import operator
from collections import OrderedDict, deque
from collections.abc import Callable, Collection, Mapping
from copy import copy
from datetime import date, datetime, time, timedelta
from decimal import Decimal
from typing import Any
from uuid import UUID

import msgspec

from oarlock.machine.encoding.atoms import ATOMS
from oarlock.machine.encoding.mappings import MAPPINGS, FrozenDict
from oarlock.machine.encoding.pydantic_models import encode_value, fields_of, from_fields
from oarlock.machine.encoding.records import Style
from oarlock.machine.encoding.round_trip import is_plain
from oarlock.machine.encoding.type_tree import Kind, Tree, why_not_stored

TAG = "oarlock/class"
"""The key of a tag. It cannot be the name of a field."""
OPEN = "+"
"""Follows the name of a `TypedDict`, whose undeclared keys a reader keeps."""
VALUE = "value"
"""The other key of a tagged value under `Any`."""
LITERALS: dict[str, type] = {
    each.__name__: each for each in (Decimal, UUID, date, datetime, time, timedelta, bytearray)
}
COLLECTIONS: dict[str, type] = {each.__name__: each for each in (tuple, set, frozenset, dict)}
SEQUENCES = (list, tuple, set, frozenset, deque)


class UnknownClass(TypeError):
    """A value has a subclass that no tag can name."""


class Tagger:
    """Turns a value into what msgspec has to encode. A value that needs no change is returned itself.

    The outcome depends on the value alone, so that members with equal states write equal snapshots.

    Args:
        known: The subclasses that may be named, or None for all that are loaded.
        tags: If False, only the containers that msgspec does not know are converted.
        untyped: Whether values under `Any` get tags.
    """

    def __init__(self, known: Collection[type] | None, *, tags: bool = True, untyped: bool = False) -> None:
        self._known, self._tags, self._untyped = known, tags, untyped
        self._needed: dict[Tree, bool] = {}
        self._named: dict[tuple[Tree, type], Tree] = {}

    def visit(self, tree: Tree, value: Any) -> Any:
        """Return a value with its tags. Raises `UnknownClass`."""
        if type(value) in ATOMS or not self._is_needed(tree):
            return value
        if type(value) is FrozenDict:
            form = self.visit(tree, items := dict(value))
            return value if form is items else form
        return _VISITS[tree.kind](self, tree, value)

    def _is_needed(self, tree: Tree) -> bool:
        if tree not in self._needed:
            self._needed[tree] = (self._untyped and (tree.has_untyped or tree.has_code)) or (
                _always_visited(tree) or any(type.__subclasses__(each.cls) for each in tree.records)
            )
        return self._needed[tree]

    def _leaf(self, tree: Tree, value: Any) -> Any:
        return value

    def _items(self, tree: Tree, value: Any) -> Any:
        if not isinstance(value, SEQUENCES):
            return value
        trees = tree.inner if tree.kind is Kind.PLACES else tree.inner * len(value)
        if len(trees) != len(value):
            return value
        items = list(map(self.visit, trees, value))
        return value if _same(items, value) and not isinstance(value, deque) else items

    def _pairs(self, tree: Tree, value: Any) -> Any:
        # compat-peer: 0.11 would ignore the tags inside what is annotated as `frozendict`.
        if not isinstance(value, dict) or (tree.cls is FrozenDict and tree.native is not None):
            return value
        keys = list(map(self.visit, tree.inner[:1] * len(value), value))
        values = list(map(self.visit, tree.inner[1:] * len(value), value.values()))
        if not _same(keys, value):  # A key with a tag is a dictionary, and so cannot be a key.
            pairs = encode_value([each for pair in zip(keys, values, strict=True) for each in pair])
            return msgspec.Raw(b"\xdf" + len(keys).to_bytes(4) + pairs[_header_size(pairs) :])
        # msgspec would ignore `move_to_end`.
        is_kept = _same(values, value.values()) and tree.cls is not OrderedDict
        return value if is_kept else dict(zip(keys, values, strict=True))

    def _choice(self, tree: Tree, value: Any) -> Any:
        alternative = alternative_for(tree, value)
        if self._untyped and tree.is_union_with_any:
            if alternative and alternative.kind is Kind.RECORD and _is_instance(value, alternative):
                return self._record(alternative, value, must_tag=True)
            if not _has_container_for(tree, value):
                return self._any(tree, value)
        if alternative is None:
            return value
        if alternative.kind is Kind.RECORD and is_ambiguous(tree):
            return self._record(alternative, value, must_tag=True)
        return self.visit(alternative, value)

    def _record(self, tree: Tree, value: Any, *, must_tag: bool = False) -> Any:
        if isinstance(value, tuple | list) and tree.record.by_position and not _is_instance(value, tree):
            return self._positions(tree, value)
        if not (isinstance(value, dict) or _is_instance(value, tree)):
            return value
        if isinstance(value, dict) and TAG in value and self._tags:  # It may come from a web request.
            raise UnknownClass(f"a dictionary in the place of {tree.cls.__name__} cannot have the key {TAG}")
        own = tree if isinstance(value, dict) or not self._tags else self._tree_of(tree, type(value))
        fields = _storable_fields(own, value)
        changed = self._changed(own, fields)
        has_tag = self._tags and (must_tag or own is not tree or _would_lose_fields(own, value, fields))
        if own.is_model and not isinstance(value, dict):
            return self._model(tree, own, value, changed, has_tag, must_tag)
        if has_tag:
            return {TAG: name_of(own), **fields, **changed}
        return _with_fields(own, value, fields, changed) if changed else value

    def _changed(self, tree: Tree, fields: dict[str, Any]) -> dict[str, Any]:
        """Return the fields of a record that have to be encoded as something else."""
        changed = {}
        for key, (_, inner) in tree.fields.items():
            if key in fields and (new := self.visit(inner, fields[key])) is not fields[key]:
                changed[key] = new
        for key in [key for key in fields if key not in tree.fields] if self._untyped else ():
            changed[key] = self._any(tree, fields[key])
        return changed

    def _positions(self, tree: Tree, value: Any) -> Any:
        """Visit a plain tuple that stands for a record."""
        items = [*map(self.visit, tree.inner, value), *value[len(tree.inner) :]]
        return value if _same(items, value) else items

    def _model(
        self, tree: Tree, own: Tree, value: Any, changed: dict[str, Any], has_tag: bool, must_tag: bool
    ) -> Any:
        for key, each in (value.__pydantic_extra__ or {}).items() if self._untyped else ():
            if (new := self._any(tree, each)) is not each:
                changed[key] = new
        if not (changed or has_tag) or not self._tags:
            return value
        fields = fields_of(value)
        # Pydantic tells the alternatives of its own unions apart, and earlier releases rely on that.
        if not must_tag and _is_restored(tree.cls, fields, value):
            return value
        if own.cls.__pydantic_root_model__:
            fields = {"root": fields}
        elif not isinstance(fields, dict):
            raise UnknownClass(
                f"{own.cls.__name__} is not serialized as a dictionary, so it cannot have a tag"
            )
        return {TAG: own.cls.__name__, **fields, **changed}

    def _any(self, tree: Tree, value: Any) -> Any:
        if not self._untyped:
            return value
        if isinstance(value, tuple) and ATOMS.issuperset(map(type, value)):  # A result may have many rows.
            return {TAG: "tuple", VALUE: [*value]}
        if is_plain(value, without_key=TAG):
            return value
        name = (cls := type(value)).__name__
        if LITERALS.get(name) is cls:
            return {TAG: name, VALUE: value.isoformat() if cls is datetime else value}
        if isinstance(value, MAPPINGS):
            if ATOMS.issuperset(map(type, value)) and TAG not in value:
                return {key: self._any(tree, each) for key, each in value.items()}
            return {TAG: "dict", VALUE: [self._any(tree, each) for pair in value.items() for each in pair]}
        if isinstance(value, list | tuple | set | frozenset):
            items = [self._any(tree, each) for each in value]
            base = next((name for name, each in COLLECTIONS.items() if isinstance(value, each)), "")
            return {TAG: base, VALUE: items} if base else items
        return value

    def _tree_of(self, tree: Tree, cls: type) -> Tree:
        """Return the type of a record's own class. Raises `UnknownClass`."""
        if cls is tree.cls or _model_origin(cls) is tree.cls:
            return tree
        if (tree, cls) not in self._named:
            own, name, base = tree.for_class(cls), cls.__name__, tree.cls.__name__
            if own is None:
                raise UnknownClass(f"{name} would become {base}: {why_not_stored(cls)}")
            if tree.subclasses().get(name) is not cls:
                raise UnknownClass(
                    f"{name} would become {base}: annotate it as {name}, or give it a name of its own"
                )
            if self._known is not None and cls not in self._known:
                raise UnknownClass(f"{name} would become {base}: import it before the member is created")
            self._named[tree, cls] = own
        return self._named[tree, cls]


_VISITS: dict[Kind, Callable[[Tagger, Tree, Any], Any]] = {
    Kind.LEAF: Tagger._leaf,
    Kind.UNTYPED: Tagger._any,
    Kind.ITEMS: Tagger._items,
    Kind.PLACES: Tagger._items,
    Kind.PAIRS: Tagger._pairs,
    Kind.CHOICE: Tagger._choice,
    Kind.RECORD: Tagger._record,
}


def name_of(record: Tree) -> str:
    """Return the tag of a class."""
    return f"{record.cls.__name__}{OPEN if record.record.style is Style.TYPED_DICT else ''}"


def named(tree: Tree, name: str) -> Tree | None:
    """Return the type that a tag names in the place of a record or a union, or None."""
    if ("named", name) in tree.memo:
        return tree.memo["named", name]  # type: ignore[no-any-return]
    records = [
        each for each in (tree.inner if tree.kind is Kind.CHOICE else [tree]) if each.kind is Kind.RECORD
    ]
    found = {each.cls: each for each in records if name_of(each) == name}
    for each in [] if found else records:
        if (cls := each.subclasses().get(name)) is not None and (own := each.for_class(cls)) is not None:
            found.setdefault(cls, own)
    if len(found) != 1:
        return None
    [tree.memo["named", name]] = found.values()
    return next(iter(found.values()))


def alternative_for(choice: Tree, value: Any) -> Tree | None:
    """Return the alternative of a union that a container or a record belongs to, or None."""
    by_class = {each.cls: each for each in reversed(choice.inner)}
    records = [by_class[base] for base in type(value).__mro__ if base in by_class and base is not object]
    if records:
        return records[0]
    if isinstance(value, MAPPINGS):
        maps = [each for each in choice.inner if each.kind is Kind.PAIRS] or [
            each for each in choice.inner if each.kind is Kind.RECORD and not each.record.by_position
        ]
        found = [each for each in maps if _fits(each, value)] if len(maps) > 1 else maps
    elif isinstance(value, SEQUENCES):
        found = [each for each in choice.inner if each.kind in (Kind.ITEMS, Kind.PLACES)]
    else:
        return None
    return found[0] if len(found) == 1 else None


def _has_container_for(choice: Tree, value: Any) -> bool:
    """Whether a reader could take a value with the tags of `Any` for another alternative of a union."""
    if isinstance(value, list):
        return any(each.kind in (Kind.ITEMS, Kind.PLACES) for each in choice.inner)
    styles = [each.record.style for each in choice.inner if each.kind is Kind.RECORD]
    is_typed_dict = Style.TYPED_DICT in styles and isinstance(value, MAPPINGS)
    return is_typed_dict or any(each.kind is Kind.PAIRS for each in choice.inner)


def _fits(tree: Tree, value: Mapping[Any, Any]) -> bool:
    """Whether a dictionary has the keys of a `TypedDict`."""
    if tree.kind is not Kind.RECORD or tree.record.style is not Style.TYPED_DICT:
        return False
    required = {each.key for each in tree.record.fields if each.required}
    return required <= value.keys() <= tree.fields.keys()


def is_ambiguous(choice: Tree) -> bool:
    """Whether the records in a union need tags, because msgspec could not tell its alternatives apart."""
    if "ambiguous" not in choice.memo:
        records = [each for each in choice.inner if each.kind is Kind.RECORD]
        others = [each for each in choice.inner if each.cls is not type(None)]
        choice.memo["ambiguous"] = bool(records) and len(others) > 1 and choice.native is None
    return bool(choice.memo["ambiguous"])


def _always_visited(tree: Tree) -> bool:
    """Whether the values of a type may need a change even if none of its classes has a subclass."""
    if "visited" not in tree.memo:
        tree.memo["visited"] = any(
            each.cls in (deque, OrderedDict)
            or (each.kind is Kind.CHOICE and is_ambiguous(each))
            or (each.kind is Kind.RECORD and (each.record.style is Style.TYPED_DICT or _has_private(each)))
            for each in tree.walk()
        )
    return bool(tree.memo["visited"])


def _has_private(tree: Tree) -> bool:
    """Whether a class has fields that msgspec decodes, but does not encode."""
    return tree.record.style is Style.ATTRS and any(name.startswith("_") for name in tree.fields)


def _storable_fields(tree: Tree, value: Any) -> dict[str, Any]:
    """Return a record's fields, without the private helpers of an attrs class, such as a lock."""
    fields = tree.record.read(value)
    for each in tree.record.fields if _has_private(tree) else ():
        if each.name.startswith("_") and not each.required and not is_encodable(fields.get(each.key)):
            del fields[each.key]
    return fields


def is_encodable(value: Any) -> bool:
    try:
        encode_value(list(value) if isinstance(value, deque) else value)
    except TypeError, ValueError, OverflowError, RecursionError, msgspec.EncodeError:
        return False
    return True


def _would_lose_fields(tree: Tree, value: Any, fields: dict[str, Any]) -> bool:
    if tree.record.style is Style.TYPED_DICT:
        return not fields.keys() <= tree.fields.keys()
    if isinstance(value, dict) or not _has_private(tree):
        return False
    # A private field that has its default, or that the class computes, needs no tag and no feature level.
    return not all(
        each.name in tree.record.computed or is_default(fields[each.key], each.default, each.factory)
        for each in tree.record.fields
        if each.name.startswith("_") and each.key in fields
    )


def is_default(value: Any, default: Any, factory: Any) -> bool:
    """Whether a field has its default."""
    if factory in (list, dict, set):
        return type(value) is factory and not value
    return value is default or (type(value) in ATOMS and type(value) is type(default) and value == default)


def _is_instance(value: Any, tree: Tree) -> bool:
    return tree.record.style is not Style.TYPED_DICT and tree.cls in type(value).__mro__


def _model_origin(cls: type) -> Any:
    """Return the generic model of which a class is a parametrization, or None."""
    return getattr(cls, "__pydantic_generic_metadata__", {}).get("origin")


def _is_restored(cls: type, fields: Any, model: Any) -> bool:
    try:
        return bool(from_fields(cls, fields) == model)
    except MemoryError:
        raise
    except Exception:  # A validator can raise anything.
        return False


def _with_fields(tree: Tree, value: Any, fields: dict[str, Any], changed: dict[str, Any]) -> Any:
    """Return what encodes like a record without a tag, but with other values in some of its fields."""
    if isinstance(value, msgspec.Struct):
        value = copy(value)
        for key, each in changed.items():
            msgspec.structs.force_setattr(value, tree.fields[key][0], each)
        return value
    return list((fields | changed).values()) if isinstance(value, tuple) else fields | changed


def _same(new: list[Any], old: Any) -> bool:
    return all(map(operator.is_, new, old))


def _header_size(encoded: bytes) -> int:
    return {0xDC: 3, 0xDD: 5}.get(encoded[0], 1)
