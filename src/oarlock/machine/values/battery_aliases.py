"""Refuses a battery whose type has an alias that Oarlock 0.11 has taken for another type.

A battery converts what a command stores in it. The command's entry does not show with which of the two types
it did so, and so a replay could store another value.
"""

# compat-data: 0.11

from collections.abc import Iterable, Iterator
from contextlib import suppress
from typing import Any

from oarlock.errors import UsageError
from oarlock.machine.annotations import Swap, swaps_in
from oarlock.machine.encoding.type_tree import Kind, subclass_trees, tree_of
from oarlock.machine.evolution.swapped_aliases import advice_for
from oarlock.machine.values.generics import GenericMachine, type_arguments


def check_battery_aliases(machines: Iterable[object]) -> None:
    """Raise `UsageError` if one of some state machines is such a battery."""
    for battery in (each for each in machines if isinstance(each, GenericMachine)):
        for hint in (each for bindings in type_arguments(battery).values() for each in bindings.values()):
            with suppress(NameError, TypeError):  # The battery's methods explain a type that is not valid.
                for swap in _swaps_at_any_depth(hint):
                    raise UsageError(
                        f"the log does not show which release has stored the items of a "
                        f"{type(battery).__name__}, and {advice_for(swap)}"
                    )


def _swaps_at_any_depth(hint: Any) -> Iterator[Swap]:
    """Like `swaps_in`, but also in the fields of records, apart from those that Pydantic builds."""
    yield from swaps_in(hint)
    left, seen = [tree_of(hint)], set[type]()
    while left:
        for tree in left.pop().walk(into_models=False):
            if tree.kind is Kind.RECORD and not tree.is_model:
                yield from (swap for each in tree.record.aliased for swap in swaps_in(each))
                left += [] if tree.cls in seen else subclass_trees(tree)
                seen.add(tree.cls)
