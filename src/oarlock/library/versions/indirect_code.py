"""Finds what commands may use without naming a function or a constant, such as an operator or a table."""

from __future__ import annotations

from collections.abc import Iterable, Iterator
from contextlib import suppress
from enum import EnumType
from types import FunctionType
from typing import Any, get_args, get_type_hints

from oarlock.machine.adapter import MachineAdapter
from oarlock.machine.analysis.contents import Program, is_machine
from oarlock.machine.analysis.reach import Reach
from oarlock.machine.analysis.uses import CONSTRUCTORS
from oarlock.machine.direct_calls import original_function
from oarlock.machine.encoding.atoms import ATOMS
from oarlock.machine.encoding.graph import attributes
from oarlock.machine.snapshots.settings import COMMANDS, checksum_of, methods_of

_TABLES = (tuple, frozenset, list, set, dict)


def reached_by_commands(adapter: MachineAdapter) -> tuple[list[FunctionType], list[str]]:
    """Return the functions that commands may call, and sorted texts for the tables and enums that they name.

    Other objects are left out. One that holds a program's settings usually differs between hosts.
    """
    machines = [adapter.backend.machine, *adapter.parts]
    roots = [method for each in machines for method in methods_of(each, COMMANDS)]
    roots += [cls for each in adapter.commands.by_name.values() for cls in each.spec.classes]
    roots += adapter.backend.classes()
    roots += [enum for each in roots for enum in _enums_of(each)]
    roots += [value for each in machines for value in attributes(each).values() if not is_machine(value)]
    reach = Reach(Program(map(type, machines)), roots)
    # `Reach` goes by names, so any call of `super().__init__` leads it to these, which no command runs.
    own = {vars(base).get(name) for each in machines for base in type(each).__mro__ for name in CONSTRUCTORS}
    enums = [each for each in reach.code() if isinstance(each, EnumType)]
    tables = [*reach.data, *((each.__name__, _values_of(each)) for each in enums)]
    texts = {f"{name}={checksum_of(value)}" for name, value in tables if _is_table(value)}
    return [each for each in reach.functions if each not in own], sorted(texts)


def _enums_of(annotated: Any) -> Iterator[type]:
    """Yield the enums in the annotations of a class or a function. A command need not name them."""
    left: list[Any] = []
    with suppress(Exception):  # An annotation may name a local class.
        left += get_type_hints(original_function(annotated)).values()
    while left:
        left += get_args(hint := left.pop())
        if isinstance(hint, EnumType):
            yield hint


def _values_of(enum: Any) -> dict[str, Any]:
    return {name: each.value for name, each in enum.__members__.items()}


def _is_table(value: Any) -> bool:
    """Whether a value is a collection of plain values. An empty one is probably a cache."""
    return type(value) in _TABLES and bool(value) and _is_plain(value, depth=4)


def _is_plain(value: Any, depth: int) -> bool:
    if type(value) not in _TABLES:
        return type(value) in ATOMS
    items: Iterable[Any] = value.items() if type(value) is dict else value
    return depth > 0 and all(_is_plain(each, depth - 1) for each in items)
