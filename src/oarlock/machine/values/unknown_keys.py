"""Finds the keys that a record ignores when it is built from a dictionary, such as a misspelled field."""

from __future__ import annotations

from collections.abc import Callable, Iterator
from functools import lru_cache
from typing import Any

from oarlock.machine.encoding.converters import has_converter
from oarlock.machine.encoding.graph import attributes
from oarlock.machine.encoding.records import style_of
from oarlock.machine.encoding.type_tree import Kind, Tree, tree_of

_CONTAINERS = (dict, list, tuple)
_tree_of: Callable[[Any], Tree] = lru_cache(maxsize=1024)(tree_of)


def unknown_keys(given: Any, built: Any, path: str) -> Iterator[tuple[str, str]]:
    """Yield the path of each such key at any depth, with the name of the class that lacks it."""
    if not isinstance(given, _CONTAINERS):
        return
    if getattr(type(built), "__pydantic_root_model__", False):
        if not has_converter(type(built), "root"):
            yield from unknown_keys(given, built.root, path)
    elif not isinstance(given, dict):
        if isinstance(built, list | tuple) and len(given) == len(built):
            for number, pair in enumerate(zip(given, built, strict=True)):
                yield from unknown_keys(*pair, f"{path}[{number}]")
    elif isinstance(built, dict):
        if len(given) == len(built):  # The keys may have been converted.
            for (key, value), copy in zip(given.items(), built.values(), strict=True):
                yield from unknown_keys(value, built.get(key, copy), f"{path}[{key!r:.40}]")
    elif style_of(type(built)) and (tree := _tree_of(type(built))).kind is Kind.RECORD:
        yield from _in_record(tree, given, built, path)


def _in_record(tree: Tree, given: dict[Any, Any], built: Any, path: str) -> Iterator[tuple[str, str]]:
    for key, value in given.items():
        below = f"{path}.{key!s:.40}"
        if (field := tree.fields.get(tree.record.current_keys.get(key, key))) is None:
            if not _is_expected(tree, key):
                yield below, tree.cls.__name__
        elif isinstance(value, _CONTAINERS) and not has_converter(tree.cls, field[0]):
            yield from unknown_keys(value, attributes(built).get(field[0]), below)


def _is_expected(tree: Tree, key: Any) -> bool:
    """Whether a class has provided for a key that is no field."""
    if not tree.is_model:
        return key in (tree.record.own_tag or ())[:1] or "extra" in getattr(
            tree.cls, "__pydantic_config__", {}
        )
    # A model may say what becomes of other keys, or have a validator that reads them.
    model = tree.cls
    return "extra" in model.model_config or key in model.model_computed_fields or has_converter(model, "")
