"""Finds what commands may use without naming a function or a constant, such as an operator or a table."""

from collections import Counter, OrderedDict, defaultdict, deque
from collections.abc import Container, Iterator
from contextlib import suppress
from datetime import date, time, timedelta
from decimal import Decimal
from enum import Enum, EnumType
from fractions import Fraction
from functools import partial
from inspect import getattr_static
from operator import attrgetter, itemgetter, methodcaller
from re import Pattern
from string import Template
from types import BuiltinFunctionType, FunctionType, MappingProxyType, MemberDescriptorType, ModuleType
from typing import Any, NamedTuple, get_type_hints

from oarlock.library.versions.code_identity import detail_of, dotted_names
from oarlock.machine.adapter import MachineAdapter
from oarlock.machine.analysis.contents import (
    Program,
    Sentinel,
    globals_of,
    is_known_library,
    is_machine,
    owner_of,
    walk,
)
from oarlock.machine.analysis.reach import Reach
from oarlock.machine.analysis.uses import CONSTRUCTORS, codes_in
from oarlock.machine.annotations import parts_of
from oarlock.machine.direct_calls import original_function
from oarlock.machine.encoding.atoms import ATOMS
from oarlock.machine.encoding.graph import attributes, token
from oarlock.machine.encoding.mappings import FrozenDict
from oarlock.machine.encoding.records import Style, style_of
from oarlock.machine.snapshots.settings import COMMANDS, checksum_of, methods_of

_MAPS = (dict, FrozenDict, MappingProxyType, defaultdict, OrderedDict, Counter)
_TABLES = (tuple, frozenset, list, set, deque, *_MAPS)
_HOLDERS = (*_TABLES, attrgetter, itemgetter, methodcaller, Template)
"""These do nothing but what their contents say."""
_SCALARS = (*ATOMS, Decimal, Fraction, Enum, date, time, timedelta, range, Pattern)
_NAMED = (FunctionType, BuiltinFunctionType, type, Sentinel)
"""In a table, these count by their names."""
_MISSING = object()


class Reached(NamedTuple):
    """What commands may use. The texts are sorted."""

    functions: list[FunctionType]
    indirect: list[str]
    """Describes those functions that the commands do not name."""
    values: list[str]
    classes: list[str]


def reached_by_commands(adapter: MachineAdapter, named: Container[str]) -> Reached:
    """Return the functions that commands may call, with their plain values and their classes.

    An object does not count as a whole, because one that holds a program's settings differs between hosts.

    Args:
        named: The `detail_of` the functions that are left out, together with their constants.
    """
    machines = [adapter.backend.machine, *adapter.parts]
    program = Program(map(type, machines))
    reach = Reach(program, _roots(adapter, machines))
    # `Reach` goes by names, so any call of `super().__init__` leads it to these, which no command runs.
    own = {vars(base).get(name) for each in machines for base in type(each).__mro__ for name in CONSTRUCTORS}
    functions = [each for each in reach.functions if each not in own]
    names = {name for each in functions for code in codes_in(each.__code__) for name in code.co_names}
    tables = _named_data(reach)
    if not adapter.backend.is_derived:  # Otherwise, the snapshots know which attributes are settings.
        tables += [each for each in attributes(machines[0]).items() if each[0] in names]
    values = [each for each in tables if type(each[1]) in _HOLDERS]
    indirect = {each: detail for each in functions if (detail := detail_of(each)) not in named}
    for function in functions:
        with_constants = function in indirect and _is_likely_to_run(function, names)
        values += _values_read_by(function, with_constants=with_constants)
    traits = sorted({*_traits_of_classes(reach)})
    return Reached(functions, sorted({*indirect.values()}), _texts_of(values, program), traits)


def checksum_in_build(value: Any, program: Program) -> int | None:
    """Like `checksum_of`, but with the order of most lists, and with what tells lambdas apart."""
    return checksum_of(value, is_ordered=True, token=partial(_token_of, program))


def _token_of(program: Program, leaf: Any) -> Any:
    is_inner = type(leaf) is FunctionType and "<" in leaf.__code__.co_qualname
    if not (is_inner and program.has(leaf.__globals__.get("__name__", ""))):
        return token(leaf)
    # The functions from one factory have the same name and the same bytecode.
    constants = [token(each) for _, each in _closure_of(leaf) if issubclass(type(each), _SCALARS)]
    return ascii((leaf.__name__, detail_of(leaf), constants))


def _traits_of_classes(reach: Reach) -> Iterator[str]:
    """Describe what decides how the instances of classes are caught and compared, although it is no code."""
    for cls in (each for each in reach.code() if isinstance(each, type)):
        if issubclass(cls, BaseException):
            yield f"{cls.__name__}{[each.__name__ for each in cls.__bases__]}"
        fields = vars(cls).get("__dataclass_fields__", {})
        yield from (f"{cls.__name__}.{name}" for name, each in fields.items() if not each.compare)


def _roots(adapter: MachineAdapter, machines: list[Any]) -> list[Any]:
    """Return the methods, classes and objects from which the search for functions begins."""
    roots: list[Any] = [method for each in machines for method in methods_of(each, COMMANDS)]
    roots += [cls for each in adapter.commands.by_name.values() for cls in each.spec.classes]
    roots += adapter.backend.classes()
    roots += [enum for each in roots for enum in _enums_of(each)]
    roots += [value for each in machines for value in attributes(each).values() if not is_machine(value)]
    return roots


def _named_data(reach: Reach) -> list[tuple[str, Any]]:
    """Return the data that the code names, with the values of its enums and the arguments of its partials."""
    enums = [each for each in reach.code() if isinstance(each, EnumType)]
    tables = [*reach.data, *((each.__name__, _values_of(each)) for each in enums)]
    tables += [(name, (each.args, each.keywords)) for name, each in reach.data if type(each) is partial]
    owners = ((name, owner_of(each)) for name, each in reach.data)  # as in `label = "No. {}".format`
    tables += [(name, (each,)) for name, each in owners if issubclass(type(each), str | Pattern)]
    return tables


def _texts_of(values: list[tuple[str, Any]], program: Program) -> list[str]:
    """Return the name and the checksum of each plain value, as sorted texts."""
    distinct = {(name, id(value)): value for name, value in values}  # Many functions may name a large table.
    readable = [(name, _without_proxies(value)) for (name, _), value in distinct.items()]
    plain = [(name, value) for name, value in readable if _is_plain(value)]
    return sorted({f"{name}={checksum_in_build(value, program)}" for name, value in plain})


def _is_likely_to_run(function: FunctionType, names: Container[str]) -> bool:
    """Whether commands probably call a function. Any other may well read something like the host's name."""
    owner, _, name = function.__qualname__.rpartition(".")
    is_method = owner and not owner.endswith("<locals>")
    return name != "__init__" and (not is_method or name in names or name.startswith(("__", "<")))


def _values_read_by(function: FunctionType, *, with_constants: bool) -> Iterator[tuple[str, Any]]:
    """Yield the scalars and tables that a function reads from global objects, without running their code.

    Args:
        with_constants: Whether to add those that it reads from modules, from classes and from its closure.
    """
    for first, *rest in (each for code in codes_in(function.__code__) for each in dotted_names(code)):
        value, path, is_field = function.__globals__.get(first, _MISSING), first, False
        for name in rest:
            is_namespace = issubclass(type(value), ModuleType | type)
            is_end = _is_data(value) and (
                is_field or not issubclass(type(value), Enum)
            )  # as before `Zone.CITY.fee`
            if is_end or (is_namespace and is_known_library(_module_of(value))):
                break
            value, path, is_field = _attribute_of(value, name), f"{path}.{name}", not is_namespace
        if _is_data(value) and (is_field or (with_constants and not path.endswith("__"))):
            yield path, value
    if with_constants:
        yield from ((name, each) for name, each in _closure_of(function) if _is_data(each))


def _closure_of(function: FunctionType) -> Iterator[tuple[str, Any]]:
    for name, cell in zip(function.__code__.co_freevars, function.__closure__ or (), strict=True):
        with suppress(ValueError):  # It is not assigned yet.
            yield name, cell.cell_contents


def _attribute_of(owner: Any, name: str) -> Any:
    value = getattr_static(owner, name, _MISSING)
    if type(value) is MemberDescriptorType and not issubclass(type(owner), type):
        return getattr(owner, name, _MISSING)
    return attributes(owner).get(name, value) if style_of(type(owner)) is Style.NAMED_TUPLE else value


def _is_data(value: Any) -> bool:
    return issubclass(type(value), _SCALARS) or type(value) in _HOLDERS


def _without_proxies(value: Any) -> Any:
    """Replace the read-only views of dictionaries, into which a checksum cannot look."""
    if type(value) is not MappingProxyType:
        return value
    return {key: _without_proxies(each) for key, each in value.items()}


def _module_of(value: Any) -> str:
    return str(value.__module__ if isinstance(value, type) else globals_of(value).get("__name__"))


def _enums_of(annotated: Any) -> Iterator[type]:
    """Yield the enums in the annotations of a class or a function. A command need not name them."""
    hints: list[Any] = []
    with suppress(Exception):  # An annotation may name a local class.
        hints += get_type_hints(original_function(annotated)).values()
    return (each for hint in hints for each in parts_of(hint) if isinstance(each, EnumType))


def _values_of(enum: Any) -> dict[str, Any]:
    return {name: each.value for name, each in enum.__members__.items()}


def _is_plain(value: Any) -> bool:
    """Whether a value has only scalars, tables and records. An empty table is probably a cache."""
    if type(value) in _TABLES and not value:
        return False
    classes = map(type, walk([value]))
    return all(each in _HOLDERS or issubclass(each, _SCALARS + _NAMED) or style_of(each) for each in classes)
