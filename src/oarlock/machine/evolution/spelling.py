"""Rewrites stored texts as the running Python and Pydantic would write the same values.

Pydantic stores addresses, paths, URLs and durations as text, and a new release may write another text for an
equal value. For example, the address ``::ffff:a00:1`` of Python 3.11.2 is ``::ffff:10.0.0.1`` in 3.14. That
must not be mistaken for a validator that changes a stored value.
"""

from __future__ import annotations

from contextlib import suppress
from typing import Any

from oarlock.caching import cached_property
from oarlock.machine.values.type_tree import Kind, Tree, subclass_trees

_MODULES = frozenset(
    ["datetime", "decimal", "fractions", "ipaddress", "pathlib", "pydantic", "pydantic_core", "uuid"]
)
"""Where the classes are defined whose text the application has no say in."""


class Spelling:
    """The spelling of the values that can be in one place. A container shares the place of its items.

    Args:
        trees: The types that the place may have.
    """

    def __init__(self, *trees: Tree) -> None:
        self._trees: dict[Tree, None] = {}
        left = [*trees]
        while left:
            if (tree := left.pop()) not in self._trees:
                self._trees[tree] = None
                left += _in_same_place(tree)
        self._records = [each for each in self._trees if each.kind is Kind.RECORD]
        self._fields: dict[Any, Spelling] = {}

    def current(self, plain: Any) -> Any:
        """Return plain data with its texts in the current spelling."""
        if type(plain) is list:
            return [self.current(each) for each in plain]
        if type(plain) is dict:
            return {self.current(key): self.below(key).current(each) for key, each in plain.items()}
        for adapter in self._adapters if type(plain) is str else ():
            with suppress(Exception):  # The text belongs to another of the types.
                value = adapter.validate_strings(plain)
                text = adapter.dump_python(value, mode="json")
                if adapter.validate_strings(text) == value:  # The text of a secret is not its value.
                    return text
        return plain

    def below(self, key: Any) -> Spelling:
        """Return the spelling of a record's field, or of a dictionary's values."""
        if key not in self._fields:
            if not (trees := [each.fields[key][1] for each in self._records if key in each.fields]):
                return self
            maps = [each for each in self._trees if each.kind is Kind.PAIRS]  # It may be a key of these, too.
            self._fields[key] = Spelling(*trees, *(each.inner[1] for each in maps))
        return self._fields[key]

    @cached_property
    def _adapters(self) -> list[Any]:
        leaves = [each for each in self._trees if each.kind is Kind.LEAF and each.cls is not None]
        classes = {each.cls for each in leaves} - {type(None)}
        if len(classes) > 1 or any(each.kind is Kind.UNTYPED for each in self._trees):
            # A text may belong to another of the types, and almost any would pass for a path or a number.
            leaves = [each for each in leaves if each.cls.__name__.startswith("IPv")]
        return [adapter for each in leaves if (adapter := _adapter_of(each)) is not None]


def _in_same_place(tree: Tree) -> list[Tree]:
    if tree.kind is not Kind.RECORD:
        return tree.inner
    has_no_keys = tree.record.by_position or (tree.is_model and tree.cls.__pydantic_root_model__)
    return [*subclass_trees(tree), *(tree.inner if has_no_keys else ())]


def _adapter_of(leaf: Tree) -> Any:
    """Return what converts between a class and its text, without the application's validators, or None."""
    if "spelling" not in leaf.memo:
        adapter = None
        if str(leaf.cls.__module__).partition(".")[0] in _MODULES:
            with suppress(Exception):  # Pydantic is not installed, or does not know the class.
                import pydantic

                adapter = pydantic.TypeAdapter(leaf.cls)
        leaf.memo["spelling"] = adapter
    return leaf.memo["spelling"]
