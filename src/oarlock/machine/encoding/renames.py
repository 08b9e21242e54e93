"""Converts values between the current names of their fields and the names under which they are stored.

A renamed field keeps its former name in every encoding and in every `Schema`. So a class with the
declaration writes the same bytes, and announces the same types, as the class before it, and other members
and clients need not know about the rename. Decoding accepts both names.

A record that is stored by position has no names in its encoding: see `Node.was`.
"""

from collections.abc import Iterator
from typing import Any, Literal, get_args, get_origin

import msgspec

from oarlock.machine.encoding.atoms import ATOMS
from oarlock.machine.encoding.encoded import ObjectKey, decode_plain
from oarlock.machine.encoding.former_names import DECLARATION, check_former_names
from oarlock.machine.encoding.mappings import MAPPINGS, thawed
from oarlock.machine.encoding.pydantic_models import encode_value, fields_of, is_model
from oarlock.machine.encoding.records import Style, style_of
from oarlock.machine.encoding.tags import SEQUENCES, TAG, alternative_for, is_default, named
from oarlock.machine.encoding.type_tree import Kind, Tree, subclass_trees, tree_of, with_subclasses


def has_renames(tree: Tree) -> bool:
    """Whether a type reaches a class with a renamed field, also through the subclasses loaded so far."""
    if "renames" not in tree.memo:
        tree.memo["renames"] = any(each.record.stored_keys for each in with_subclasses(tree))
    return bool(tree.memo["renames"])


def check_renames(tree: Tree) -> None:
    """Raise `TypeError` if a class that a type reaches has a faulty declaration."""
    for each in with_subclasses(tree):
        if not each.record.by_position:
            check_former_names(each.cls, each.record.names)
    if has_renames(tree):
        for inner in dict.fromkeys(inner for each in with_subclasses(tree) for inner in each.walk()):
            if inner.kind is Kind.CHOICE:
                _check_union(inner)


def _check_union(choice: Tree) -> None:
    """Raise `TypeError` if stored data would not tell which container of a union has a renamed field."""
    for kinds in ((Kind.PAIRS,), (Kind.ITEMS, Kind.PLACES)):
        containers = [each for each in choice.inner if each.kind in kinds]
        if len(containers) > 1 and any(map(has_renames, containers)):
            raise TypeError(
                f"{DECLARATION} cannot rename a field inside {choice.annotation}, because these containers "
                "are stored alike: keep the old name, or move the union inside one container"
            )


def with_stored_names(tree: Tree, form: Any) -> Any:
    """Return what msgspec has to encode for a value, or for what the `Tagger` has made of it."""
    return _Renamer(to_stored=True).visit(tree, form)


def with_current_names(tree: Tree, encoded: bytes | msgspec.Raw) -> bytes | msgspec.Raw:
    """Return an encoded value as msgspec and Pydantic have to see it."""
    if not has_renames(tree):
        return encoded
    return encode_value(_Renamer(to_stored=False).visit(tree, decode_plain(encoded)))


def encode_default(default: Any) -> bytes:
    """Encode the default of a field, which may be a record."""
    if style_of(type(default)) is not None:
        default = with_stored_names(tree_of(type(default)), default)
    return encode_value(default)


def in_sorted_encoding(tree: Tree, encoded: bytes) -> bytes:
    """Give the stored names to an encoding whose dictionaries are sorted, and keep them sorted."""
    return encode_value(_Renamer(to_stored=True, sorts=True).visit(tree, decode_plain(encoded)))


def has_renamed_keys(tree: Tree) -> bool:
    """Whether a type reaches a `TypedDict` with a renamed key. Its values do not know their class."""
    return has_renames(tree) and any(
        each.record.stored_keys and each.record.style is Style.TYPED_DICT for each in with_subclasses(tree)
    )


def rename_to_stored_keys(tree: Tree, value: Any) -> None:
    """Give each `TypedDict` in a decoded value its stored keys, for checksums. That spoils the value."""
    if not has_renamed_keys(tree):
        return
    for record, each in [*records_in(tree, value)]:
        if isinstance(each, dict):
            fields = _renamed(each, record.record.stored_keys)
            each.clear()
            each.update(fields)


def records_in(tree: Tree, value: Any) -> Iterator[tuple[Tree, Any]]:
    """Yield each record in a value or in its plain data, with its type. Those in keys are left out."""
    left = [(tree, value)]
    while left:
        tree, value = left.pop()
        if type(value) in ATOMS or not tree.records:
            continue
        if tree.kind is Kind.CHOICE:
            left += [(each, value) for each in [alternative_of(tree, value)] if each is not None]
        elif _is_plain_root(tree, value):
            left.append((tree.inner[0], value))
        elif tree.kind is Kind.RECORD and type(value) is list:
            left += zip(tree.inner, value[tree.record.own_tag is not None :], strict=False)
        elif tree.kind is Kind.RECORD:
            own = tagged_type(tree, value) if isinstance(value, dict) else tree.for_class(type(value))
            yield (own := own or tree), value
            fields = _renamed(own.record.read(value), own.record.current_keys)
            left += [(own.fields[key][1], each) for key, each in fields.items() if key in own.fields]
        elif tree.kind is Kind.PAIRS and isinstance(value, MAPPINGS):
            left += [(tree.inner[1], each) for each in value.values()]
        elif isinstance(value, SEQUENCES):
            left += zip(_item_trees(tree, value), value, strict=False)


def _is_plain_root(tree: Tree, value: Any) -> bool:
    """Whether a value is the plain data of a `RootModel`, which has no level for the model itself."""
    is_plain = type(value) is list or (type(value) is dict and TAG not in value)
    return is_plain and tree.is_model and tree.cls.__pydantic_root_model__


class _Renamer:
    """Copies the containers and records on the way to each renamed field, as lists and dictionaries.

    What does not fit its type is left as it is, for decoding to reject.

    Args:
        sorts: Whether the keys of a `TypedDict` are sorted.
    """

    def __init__(self, *, to_stored: bool, sorts: bool = False) -> None:
        self._to_stored, self._sorts = to_stored, sorts

    def visit(self, tree: Tree, value: Any) -> Any:
        if type(value) in ATOMS or not has_renames(tree):
            return value
        value = thawed(value)
        if type(value) is msgspec.Raw:  # The `Tagger` has encoded a dictionary whose keys have tags.
            value = decode_plain(value)
        if tree.kind is Kind.CHOICE:
            alternative = alternative_of(tree, value)
            return value if alternative is None else self.visit(alternative, value)
        if tree.kind is Kind.RECORD:
            return self._record(tree, value)
        if tree.kind is Kind.PAIRS and isinstance(value, dict):
            keys, items = tree.inner
            return {_hashable(self.visit(keys, key)): self.visit(items, each) for key, each in value.items()}
        if tree.kind is not Kind.PAIRS and isinstance(value, SEQUENCES):
            return self._items(_item_trees(tree, value), [*value])
        return value

    def _items(self, trees: list[Tree], items: list[Any]) -> list[Any]:
        return [*map(self.visit, trees, items), *items[len(trees) :]]

    def _record(self, tree: Tree, value: Any) -> Any:
        if isinstance(value, dict):
            tree, is_tagged = tagged_type(tree, value) or tree, TAG in value
        elif is_model(type(value)):
            value, is_tagged = fields_of(value), False
        else:
            value, is_tagged = _opened(tree, value), False
        if tree.is_model and tree.cls.__pydantic_root_model__ and not is_tagged:
            return self.visit(tree.inner[0], value)
        if isinstance(value, dict):
            return self._fields(tree, value)
        if isinstance(value, list | tuple) and tree.record.by_position:
            start = int(tree.record.own_tag is not None)
            return [*value[:start], *self._items(tree.inner, [*value[start:]])]
        return value

    def _fields(self, tree: Tree, value: dict[Any, Any]) -> dict[Any, Any]:
        types, stored_keys, current_keys = _fields_of(tree)
        fields = _renamed(value, current_keys)
        fields = {key: self.visit(types[key], each) if key in types else each for key, each in fields.items()}
        if self._to_stored:
            fields = _renamed(fields, stored_keys)
        if self._sorts and tree.record.style is Style.TYPED_DICT:
            return {key: fields[key] for key in sorted(fields)}
        return fields


def tagged_type(tree: Tree, value: dict[Any, Any]) -> Tree | None:
    return named(tree, tag) if isinstance(tag := value.get(TAG), str) else None


def _fields_of(tree: Tree) -> tuple[dict[str, Tree], dict[str, str], dict[str, str]]:
    """Return the type and the stored key of each field of a record, and the current key of each stored one.

    The fields of subclasses count too, because the plain encoding of a result has them without a tag.
    """
    if "keys" not in tree.memo:
        types, stored_keys = dict[str, Tree](), dict[str, str]()
        for each in [tree, *subclass_trees(tree)]:
            new = {key: inner for key, (_, inner) in each.fields.items() if key not in types}
            stored_keys |= {key: stored for key, stored in each.record.stored_keys.items() if key in new}
            types |= new
        current_keys = {stored: key for key, stored in stored_keys.items() if stored not in tree.fields}
        tree.memo["keys"] = types, stored_keys, current_keys
    found: tuple[dict[str, Tree], dict[str, str], dict[str, str]] = tree.memo["keys"]
    return found


def _renamed(fields: dict[Any, Any], names: dict[str, str]) -> dict[Any, Any]:
    """Rename some keys, but never to a key that is there already."""
    return {
        names[key] if key in names and names[key] not in fields else key: each for key, each in fields.items()
    }


def _opened(tree: Tree, value: Any) -> Any:
    """Return an instance of a record as the list or dictionary that msgspec would encode."""
    if isinstance(value, tuple | list) or style_of(type(value)) is None:
        return value
    if (own := tree.for_class(type(value))) is None:
        return value
    record, fields = own.record, own.record.read(value)
    if record.style is Style.ATTRS:
        return {key: each for key, each in fields.items() if not key.startswith("_")}
    if record.style is not Style.STRUCT:
        return fields
    omitted = [
        each.key
        for each in record.fields
        if own.cls.__struct_config__.omit_defaults and _is_omitted(fields.get(each.key), each)
    ]
    tag = dict([record.own_tag] if record.own_tag else [])
    if not record.by_position:
        return tag | {key: each for key, each in fields.items() if key not in omitted}
    while fields and next(reversed(fields)) in omitted:
        fields.popitem()
    return [*tag.values(), *fields.values()]


def _is_omitted(value: Any, field: Any) -> bool:
    return not field.required and is_default(value, field.default, field.factory)


def _item_trees(tree: Tree, value: Any) -> list[Tree]:
    return tree.inner if tree.kind is Kind.PLACES else tree.inner * len(value)


def _hashable(key: Any) -> Any:
    if type(key) is list:
        return tuple(map(_hashable, key))
    return ObjectKey(key) if type(key) is dict else key


def alternative_of(choice: Tree, value: Any) -> Tree | None:
    """Return the alternative of a union that a value or its plain data belongs to, or None."""
    if isinstance(value, dict):
        if (own := tagged_type(choice, value)) is not None:
            return own
    elif type(value) not in SEQUENCES:
        return alternative_for(choice, value)
    containers, records = _stored_like(choice, value)
    # Only Pydantic has unions of a record and a container without tags, and it prefers an exact fit.
    fitting = [each for each in records if not containers or not any(_misfit(each, value))]
    return min(fitting, key=lambda each: _misfit(each, value), default=_likeliest(containers, value))


def _likeliest(containers: list[Tree], value: Any) -> Tree | None:
    """Return the container whose records most resemble the first item of a value."""
    first = next(iter(value.values() if isinstance(value, dict) else value), None)
    if (
        type(first) is dict
        and containers
        and all(each.inner and each.inner[-1].kind is Kind.RECORD for each in containers)
    ):
        return min(containers, key=lambda each: _misfit(each.inner[-1], first))
    return next(iter(containers), None)


def is_ambiguous(choice: Tree, value: Any) -> bool:
    """Whether several alternatives of a union may have written a plain dictionary or list."""
    if isinstance(value, dict) and tagged_type(choice, value) is not None:
        return False
    containers, records = _stored_like(choice, value)
    fitting = [each for each in records if not any(_misfit(each, value))]
    return len(containers) + len(fitting) > 1


def _stored_like(choice: Tree, value: Any) -> tuple[list[Tree], list[Tree]]:
    """Return the containers and the records of a union that have the form of a dictionary or a sequence."""
    is_map = isinstance(value, dict)
    kinds = (Kind.PAIRS, Kind.UNTYPED) if is_map else (Kind.ITEMS, Kind.PLACES, Kind.UNTYPED)
    containers = [each for each in choice.inner if each.kind in kinds and _may_hold(each, value)]
    records = [each for each in choice.inner if each.kind is Kind.RECORD]
    return containers, [each for each in records if each.record.by_position != is_map]


def _may_hold(container: Tree, value: Any) -> bool:
    """Whether a container may have a value's items. One of plain scalars has no dictionaries."""
    if container.kind not in (Kind.ITEMS, Kind.PAIRS):
        return True
    item = container.inner[-1]
    if item.cls not in (bool, int, float, str) or item.metadata or container.metadata:
        return True
    return all(type(each) is not dict for each in (value.values() if isinstance(value, dict) else value))


def _misfit(record: Tree, value: Any) -> tuple[bool, int]:
    """Return whether plain data has the tag or a literal of another class, and how many keys do not fit."""
    own_tag = record.record.own_tag
    if not isinstance(value, dict):
        return own_tag is not None and [*value][:1] != [own_tag[1]], 0
    fields = _renamed(value, _fields_of(record)[2])
    allowed = {
        key: [getattr(each, "value", each) for each in get_args(inner.annotation)]
        for key, (_, inner) in record.fields.items()
        if get_origin(inner.annotation) is Literal
    } | ({own_tag[0]: [own_tag[1]]} if own_tag else {})
    required = {each.key for each in record.record.fields if each.required}
    is_other = any(key in fields and fields[key] not in each for key, each in allowed.items())
    return is_other, len(fields.keys() - record.fields.keys() - allowed.keys()) + len(
        required - fields.keys()
    )
