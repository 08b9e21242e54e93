"""Finds the keys that a record ignores when it is built from a dictionary, such as a misspelled field."""

from collections import deque
from collections.abc import Callable, Iterator
from functools import lru_cache
from typing import Any

from oarlock.machine.encoding.converters import has_converter, is_converter
from oarlock.machine.encoding.graph import attributes
from oarlock.machine.encoding.mappings import FrozenDict, thawed
from oarlock.machine.encoding.records import Style, style_of
from oarlock.machine.encoding.type_tree import Kind, Tree, tree_of

_ANY = tree_of(Any)
_CONTAINERS = (dict, FrozenDict, list, tuple)
_tree_of: Callable[[Any], Tree] = lru_cache(maxsize=1024)(tree_of)


def unknown_keys(
    tree: Tree, given: Any, built: Any, path: str, is_open: bool = False
) -> Iterator[tuple[str, str]]:
    """Yield the path of each such key at any depth, with the name of the class that lacks it.

    Args:
        tree: The annotation. Nothing else shows that a built dictionary is a `TypedDict`.
        is_open: Whether the enclosing model sets `extra`, which Pydantic applies to a `TypedDict`, too.
    """
    if not isinstance(given, _CONTAINERS):
        return
    given, built = thawed(given), thawed(built)
    tree = _alternative(tree, built)
    if style_of(type(built)) and type(built) is not tree.cls:
        tree = _tree_of(type(built))
    if getattr(type(built), "__pydantic_root_model__", False):
        if tree.inner and not has_converter(type(built), "root"):
            yield from unknown_keys(tree.inner[0], given, built.root, path)
    elif not isinstance(given, dict):
        if isinstance(built, list | tuple | deque) and len(given) == len(built):
            for number, pair in enumerate(zip(given, built, strict=True)):
                yield from unknown_keys(_item(tree, number), *pair, f"{path}[{number}]", is_open)
    elif tree.kind is Kind.RECORD:
        if isinstance(built, dict if _is_typed_dict(tree) else tree.cls):
            yield from _in_record(tree, given, built, path, is_open)
    elif isinstance(built, dict) and len(given) == len(built):  # The keys may have been converted.
        for (key, value), copy in zip(given.items(), built.values(), strict=True):
            below = f"{path}[{key!r:.40}]"
            yield from unknown_keys(_item(tree, 1), value, built.get(key, copy), below, is_open)


def _is_typed_dict(tree: Tree) -> bool:
    return tree.kind is Kind.RECORD and tree.record.style is Style.TYPED_DICT


def _alternative(tree: Tree, built: Any) -> Tree:
    """Return the type that a value was built as, or `Any` if a validator may have read its keys."""
    if any(map(is_converter, tree.metadata)):
        return _ANY
    if tree.kind is not Kind.CHOICE:
        return tree
    if isinstance(built, dict):
        records = [each for each in tree.inner if _is_typed_dict(each) and built.keys() <= each.record.names]
        fitting = records or [each for each in tree.inner if each.kind is Kind.PAIRS]
    else:
        fitting = [each for each in tree.inner if each.cls is type(built)]
    return _alternative(fitting[0], built) if fitting else _ANY


def _item(tree: Tree, number: int) -> Tree:
    """Return the type at a position of a sequence. That of a dictionary's values has the number 1."""
    number = 0 if tree.kind is Kind.ITEMS else number
    return tree.inner[number] if number < len(tree.inner) else _ANY


def _in_record(
    tree: Tree, given: dict[Any, Any], built: Any, path: str, is_open: bool
) -> Iterator[tuple[str, str]]:
    arrived = built if _is_typed_dict(tree) else attributes(built)
    if tree.is_model:
        is_open = "extra" in tree.cls.model_config
    for key, value in given.items():
        below = f"{path}.{key!s:.40}"
        if (field := tree.fields.get(tree.record.current_keys.get(key, key))) is None:
            if not (_is_expected(tree, key) or (_is_typed_dict(tree) and (is_open or key in arrived))):
                yield below, tree.cls.__name__
        elif isinstance(value, _CONTAINERS) and not has_converter(tree.cls, field[0]):
            yield from unknown_keys(field[1], value, arrived.get(field[0]), below, is_open)


def _is_expected(tree: Tree, key: Any) -> bool:
    """Whether a class has provided for a key that is no field."""
    if not tree.is_model:
        return key in (tree.record.own_tag or ())[:1] or "extra" in getattr(
            tree.cls, "__pydantic_config__", {}
        )
    # A model may say what becomes of other keys, or have a validator that reads them.
    model = tree.cls
    return "extra" in model.model_config or key in model.model_computed_fields or has_converter(model, "")
