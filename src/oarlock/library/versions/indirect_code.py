"""Finds what commands may use without naming a function or a constant, such as an operator or a table."""

from __future__ import annotations

from collections import OrderedDict, defaultdict
from collections.abc import Iterator
from contextlib import suppress
from datetime import date, time, timedelta
from decimal import Decimal
from enum import Enum, EnumType
from fractions import Fraction
from functools import partial
from inspect import getattr_static
from types import FunctionType, MemberDescriptorType, ModuleType
from typing import Any, get_args, get_type_hints

from oarlock.library.versions.code_identity import dotted_names
from oarlock.machine.adapter import MachineAdapter
from oarlock.machine.analysis.contents import Program, globals_of, is_known_library, is_machine, walk
from oarlock.machine.analysis.reach import Reach
from oarlock.machine.analysis.uses import CONSTRUCTORS, codes_in
from oarlock.machine.direct_calls import original_function
from oarlock.machine.encoding.atoms import ATOMS
from oarlock.machine.encoding.graph import attributes
from oarlock.machine.encoding.records import Style, style_of
from oarlock.machine.snapshots.settings import COMMANDS, checksum_of, methods_of

_TABLES = (tuple, frozenset, list, set, dict, defaultdict, OrderedDict)
_SCALARS = (*ATOMS, Decimal, Fraction, Enum, date, time, timedelta)
_MISSING = object()


def reached_by_commands(adapter: MachineAdapter) -> tuple[list[FunctionType], list[str]]:
    """Return the functions that commands may call, and sorted texts for the plain values that they read.

    An object does not count as a whole, because one that holds a program's settings differs between hosts.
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
    tables += [(name, (each.args, each.keywords)) for name, each in reach.data if type(each) is partial]
    functions = [each for each in reach.functions if each not in own]
    if not adapter.backend.is_derived:  # Otherwise, the snapshots know which attributes are settings.
        names = {name for each in functions for code in codes_in(each.__code__) for name in code.co_names}
        tables += [each for each in attributes(machines[0]).items() if each[0] in names]
    values = [each for each in tables if type(each[1]) in _TABLES]
    values += [each for function in functions for each in _attributes_read_by(function)]
    distinct = {(name, id(value)): value for name, value in values}  # Many functions may name a large table.
    plain = [(name, value) for (name, _), value in distinct.items() if _is_plain(value)]
    return functions, sorted({f"{name}={checksum_of(value)}" for name, value in plain})


def _attributes_read_by(function: FunctionType) -> Iterator[tuple[str, Any]]:
    """Yield the scalars and tables that a function reads from global objects, without running their code."""
    for first, *rest in (each for code in codes_in(function.__code__) for each in dotted_names(code)):
        value, path = function.__globals__.get(first), first
        for name in rest:
            if issubclass(type(value), ModuleType | type) and is_known_library(_module_of(value)):
                break
            owner, value, path = value, getattr_static(value, name, _MISSING), f"{path}.{name}"
            if type(value) is MemberDescriptorType and not issubclass(type(owner), type):
                value = getattr(owner, name, _MISSING)
            elif style_of(type(owner)) is Style.NAMED_TUPLE:
                value = attributes(owner).get(name, value)
            is_object = not issubclass(type(owner), ModuleType | type)
            if is_object and (issubclass(type(value), _SCALARS) or type(value) in _TABLES):
                yield path, value
                break


def _module_of(value: Any) -> str:
    return str(value.__module__ if isinstance(value, type) else globals_of(value).get("__name__"))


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


def _is_plain(value: Any) -> bool:
    """Whether a value has only scalars, tables and records. An empty table is probably a cache."""
    if type(value) in _TABLES and not value:
        return False
    classes = map(type, walk([value]))
    return all(each in _TABLES or issubclass(each, _SCALARS) or style_of(each) for each in classes)
