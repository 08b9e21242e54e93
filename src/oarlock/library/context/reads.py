"""`variables_of`: finds the context variables that a query reads, also through the ORM's listeners.

Only the application's code counts. In doubt, a query reads a variable.
"""

import gc
import sys
from collections.abc import Callable, Iterable, Iterator
from contextlib import suppress
from contextvars import ContextVar
from itertools import islice
from types import FunctionType, ModuleType
from typing import Any, NamedTuple, get_args, get_origin

from oarlock.library.context.holders import globals_of_program
from oarlock.library.context.listeners import listeners_of_reads
from oarlock.library.context.orm_objects import code_in, makers_of_other_databases
from oarlock.library.context.settings import Names, sets_before_reading
from oarlock.machine.analysis.contents import Program, globals_of, is_machine, owner_of, walk
from oarlock.machine.analysis.reach import Reach
from oarlock.machine.analysis.uses import CONSTRUCTORS, attributes_of, codes_in, names_in
from oarlock.machine.annotations import attribute_hints, parts_of, type_hints
from oarlock.machine.context import context_of_definition
from oarlock.machine.declare import kind_of
from oarlock.machine.direct_calls import original_function
from oarlock.machine.encoding.graph import attributes
from oarlock.machine.instructions import bypass_of, mentions_in
from oarlock.machine.parts import by_prefix

_ORMS = ("sqlalchemy", "sqlmodel")
_OF_CONTAINERS = frozenset(name for each in (dict, list, set, str) for name in dir(each))
_NOT_OF_READS = CONSTRUCTORS | {
    *("__enter__", "__exit__", "__setattr__", "__delattr__", "__setitem__", "__delitem__", "__del__"),
    *("__init_subclass__", "__annotate__", "__annotate_func__"),
}
"""The special methods that only count if a query names their class."""
_VALUES_MAX = 1000
"""How many values of one global or attribute are searched for variables."""


class Variables(NamedTuple):
    """The context variables of a query."""

    used: tuple[ContextVar[Any], ...]
    inherited: tuple[ContextVar[Any], ...]
    """Those that it may read before it has set them."""
    uses_orm: bool
    everywhere: dict[ContextVar[Any], object]
    """The values that the module of the class gives them in every process that imports it."""


def variables_of(machine: object, query: Callable[..., Any]) -> Variables:
    """Analyze a query of a state machine. This takes milliseconds."""
    program = program_of(machine)
    own = _Code(program, [query], _machines_in(machine))
    uses_orm = own.uses_orm()
    listeners = listeners_of_reads(makers_of_other_databases(program, own.values())) if uses_orm else []
    of_listeners = _Code(program, listeners, []).variables() if listeners else {}
    found = {variable: Names(set(), set()) for variable in of_listeners} | own.variables()
    inherited = [
        variable
        for variable, names in found.items()
        if not sets_before_reading(query, own.functions, names, has_listener=variable in of_listeners)
    ]
    return Variables((*found,), (*inherited,), uses_orm, _values_of_import(type(machine), inherited))


def program_of(machine: object) -> Program:
    return Program(base for each in _machines_in(machine) for base in type(each).__mro__)


def _machines_in(machine: object) -> list[Any]:
    return [*by_prefix(machine).values()] if is_machine(machine) else [machine]


def _values_of_import(cls: type, variables: list[ContextVar[Any]]) -> dict[ContextVar[Any], object]:
    """Return the values that a module sets above a class. Any other may be that of an importing request."""
    cls = next((each for each in cls.__mro__ if "__firstlineno__" in vars(each)), cls)  # See `hide_state`.
    context, scope = context_of_definition(cls), globals_of(sys.modules.get(cls.__module__))
    if "<locals>" in cls.__qualname__ or not any(each in context for each in variables):
        return {}
    try:
        mentions = mentions_in(code := scope["__loader__"].get_code(scope["__name__"]))
    except Exception:  # Not every module has a loader that can do this.
        return {}
    line = vars(cls).get("__firstlineno__", 0)
    above = [each for each in mentions if each.place[0] < line and each.attribute == "set"]
    named = [scope.get(each.name) for each in above if not bypass_of(code, each).hands_back]
    return {
        each: context[each] for each in variables if each in context and any(each is one for one in named)
    }


class _Code:
    """What some functions reach, including the methods and attributes of the state that they name.

    The classes of the state are no roots, because their constructors would count, which few queries call.
    """

    def __init__(self, program: Program, roots: list[Any], machines: list[Any]) -> None:
        self._program = program
        held = [item for each in machines for item in [*getattr(each, "__dict__", {}).items()]]
        members = _members_around(program, machines, held)
        named: list[tuple[str, Any]] = []
        while True:
            self._reach = Reach(program, roots, named)
            self.functions = self._reach.functions
            self._names = {name for each in self.functions for name in _names_of(each)}
            more = [(name, each) for name, each in members if self._may_use(name, each)]
            more += [item for each in self.functions for item in _relative_imports(each)]
            values = [*self._reach.data, *more, *(item for item in held if item[0] in self._names)]
            more += [(name, code) for name, each in values for code in code_in(each)]
            if len(more) <= len(named):
                break
            named = more
        named += [(name, each) for name, each in held if name in self._names]
        unused = self._names_of_past_constructors()
        self._names -= unused
        self._data = [(name, each) for name, each in (*self._reach.data, *named) if name not in unused]

    def _names_of_past_constructors(self) -> set[str]:
        """Return the names that only the `__init__` of a global object has, such as that of all variables."""
        classes = {type(each) for _, each in self._reach.data if type(each).__name__ not in self._names}
        past = [vars(cls).get("__init__") for cls in classes]
        others = [each for each in self.functions if all(each is not done for done in past)]
        return self._names.difference(*map(_names_of, others))

    def _may_use(self, name: str, member: Any) -> bool:
        # An operator, or `getattr` with a computed name, calls a method without naming it.
        if name[:2] == "__" or "getattr" in self._names:
            return True
        if name not in self._names:
            return False
        if name not in _OF_CONTAINERS or _kind_of(member) != "query":
            return True
        # `self.prices.get` is no call of the query `get`.
        return any(name in _attributes_of_parameters(each) for each in self.functions)

    def values(self) -> list[Any]:
        """Return the globals and attributes that the code names."""
        return [each for _, each in self._data]

    def uses_orm(self) -> bool:
        """Whether the code may run statements through SQLAlchemy, unlike `self.db.execute`."""
        values = self.values() + self._reach.code()
        values += [each.__globals__.get(name) for each in self.functions for name in _names_of(each)]
        modules = {*self._names, *(module for each in values for module in _modules_of(each))}
        return any(orm in module for module in modules for orm in _ORMS)

    def variables(self) -> dict[ContextVar[Any], Names]:
        found: dict[ContextVar[Any], Names] = {}
        for name, value in self._data:
            with suppress(Exception):  # Looking at an object can run any code of its class.
                for alias, variable, is_direct in self._variables_in(name, value):
                    names = found.setdefault(variable, Names(set(), set()))
                    (names.direct if is_direct else names.indirect).add(alias)
        return found

    def _variables_in(self, name: str, value: Any) -> Iterator[tuple[str, ContextVar[Any], bool]]:
        """Yield each variable in a value, with a name that leads to it, and whether that is its own."""
        if type(value) is ContextVar:
            yield name, value, True
            return
        direct = set()
        for holder in islice(walk([value], self._inside), _VALUES_MAX):
            if type(holder) is ContextVar and holder not in direct:
                yield name, holder, False
            for attribute, each in self._named_attributes(holder).items():
                if type(each) is ContextVar:
                    direct.add(each)
                    yield attribute, each, True

    def _inside(self, value: Any) -> list[Any]:
        cls = type(value)
        if cls is ContextVar or is_machine(value) or issubclass(cls, type | ModuleType | FunctionType):
            return []
        if self._program.has(cls.__module__):
            return [*self._named_attributes(value).values()]
        if (owner := owner_of(value)) is not None:
            return [owner]
        if cls in (dict, list, tuple):
            return [*islice(value.values() if cls is dict else value, _VALUES_MAX)]
        # A library's proxy, such as Werkzeug's `LocalProxy`, can stand for a variable of the application.
        held = [each for each in gc.get_referents(value)[:_VALUES_MAX] if type(each) is ContextVar]
        return [each for each in held if self._is_global_of_program(each)]

    def _named_attributes(self, value: Any) -> dict[str, Any]:
        cls = type(value)
        if is_machine(value) or not self._program.has(cls.__module__) or issubclass(cls, type):
            return {}
        return {name: each for name, each in attributes(value).items() if name in self._names}

    def _is_global_of_program(self, variable: ContextVar[Any]) -> bool:
        return any(each is variable for each in globals_of_program(self._program))


def _may_run_in_query(name: str, member: Any) -> bool:
    if name[:2] == "__":
        return name not in _NOT_OF_READS and type(original_function(member)) is FunctionType
    return _kind_of(member) != "command"


def _members_around(
    program: Program, machines: list[Any], held: list[tuple[str, Any]]
) -> list[tuple[str, Any]]:
    """Return the attributes of classes, and those that the state machines hold, which a query may run."""
    members = [item for cls in _classes_around(program, machines) for item in [*vars(cls).items()]]
    members = [(name, each) for name, each in members if _may_run_in_query(name, each)]
    return members + [(name, each) for name, each in held if callable(each)]


def _classes_around(program: Program, machines: list[Any]) -> list[type]:
    """Return the application's classes whose instances the state or an argument may have."""
    bases = [base for each in machines for base in type(each).__mro__ if program.has(base.__module__)]
    methods = [original_function(each) for base in bases for each in [*vars(base).values()]]
    methods = [each for each in methods if type(each) is FunctionType]
    left = [*bases, *Reach(program, methods).code()]
    left += [type(value) for each in machines for value in [*getattr(each, "__dict__", {}).values()]]
    for method in filter(kind_of, methods):
        with suppress(Exception):  # A call of the method reports that.
            left += [each for hint in type_hints(method).values() for each in parts_of(hint)]
    seen: dict[int, Any] = {}
    classes: list[type] = []
    while left:
        if id(hint := left.pop()) in seen:
            continue
        seen[id(hint)] = hint
        left += [get_origin(hint), *get_args(hint)]
        if issubclass(type(hint), type) and program.has(hint.__module__):
            classes.append(hint)
            left += [*hint.__mro__, *(() if hint in bases else type.__subclasses__(hint))]
            with suppress(Exception):  # An annotation can be any expression.
                left += [each for field in attribute_hints(hint).values() for each in parts_of(field)]
    return classes


def _names_of(function: FunctionType) -> set[str]:
    return {name for code in codes_in(function.__code__) for name in names_in(code)}


def _attributes_of_parameters(function: FunctionType) -> set[str]:
    """Return the attributes that a function may load from a state machine."""
    if "super" in function.__code__.co_names:
        return _names_of(function)
    parameters = function.__code__.co_varnames[: function.__code__.co_argcount]
    codes = codes_in(function.__code__)
    return {name for code in codes for each in parameters for name in attributes_of(code, each)}


def _relative_imports(function: FunctionType) -> Iterator[tuple[str, Any]]:
    """Yield the loaded modules that a statement such as `from .tenancy import tenant` in it may import."""
    package = str(function.__globals__.get("__package__") or "")
    while package:
        for name in _names_of(function):
            if (module := sys.modules.get(f"{package}.{name}" if name else package)) is not None:
                yield name, module
        package = package.rpartition(".")[0]


def _modules_of(value: Any) -> Iterable[str]:
    """Return the modules that define a value, its class, or their base classes."""
    cls = type(value)
    if issubclass(cls, ModuleType):
        return [str(globals_of(value).get("__name__"))]
    definitions = [value] if cls is FunctionType else (value if issubclass(cls, type) else cls).__mro__
    return [str(each.__module__) for each in definitions]


def _kind_of(member: Any) -> str | None:
    """Like `kind_of`, without waking a proxy."""
    return kind_of(function) if type(function := original_function(member)) is FunctionType else None
