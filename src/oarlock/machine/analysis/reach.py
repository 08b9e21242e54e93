"""`Reach`: finds the application's functions that some methods may call, and the data that those name.

To tell what a command may change, or whether it reads a clock, one has to know all the code that it runs.
Python does not say: `order.total()` calls the method of whatever `order` holds at that moment. The command
cannot be run to find out, and one run would only show one of its branches.

So the search goes by names. A *root* is a function, class or object from which it starts. A *scope* is a
class or a module of the application that it has come across. Each function that is reached adds its globals
and its closure, and adds the attributes that it mentions to one set of names. Each scope then adds its
members with those names, whichever object the function has meant. That can bring further functions and
scopes, so the two steps alternate until neither finds anything new.

The result errs towards too much: in doubt, a function counts as reachable. So operators, constructors and
validators count although nobody names them, and so do a class's other methods once any function computes a
name for `getattr`. The search does not read the code of libraries, nor follow a name that a function computes
to a function of a module.

The objects that it meets belong to a live program, and looking at one can run code or wake a lazy proxy. That
is why this module asks for `type(value)`, where other code would use `isinstance`.
"""

import sys
from collections import defaultdict
from collections.abc import Iterable, Iterator
from contextlib import suppress
from functools import partial
from inspect import getattr_static
from types import FunctionType, MappingProxyType, ModuleType
from typing import Any

from msgspec import Struct

from oarlock.machine.analysis.contents import (
    LazyImport,
    Program,
    describe,
    globals_of,
    is_machine,
    items_of,
    package_of,
)
from oarlock.machine.analysis.lazy_imports import run_lazy_imports
from oarlock.machine.analysis.uses import CONSTRUCTORS, Uses, codes_in, names_in
from oarlock.machine.declare import StateMachine, kind_of
from oarlock.machine.direct_calls import original_function
from oarlock.machine.encoding.atoms import ATOMS
from oarlock.machine.encoding.graph import OBJECT, layout
from oarlock.machine.encoding.mappings import FrozenDict

_NO_COMMANDS = frozenset({"__init_subclass__", "__class_getitem__", "snapshot", "restore", *CONSTRUCTORS})
"""The methods of a state machine that only run in a command if it calls them by name."""
_ANNOTATIONS = ("__annotate__", "__annotate_func__")
"""These functions compute a class's annotations. They refer to its whole namespace."""
_ITEMS_MAX = 1000


class Reach:
    """Follows names to all that they may refer to. In doubt, a function counts as reachable.

    Args:
        roots: Functions, classes, and objects whose methods may be called.
        named: More roots, each with its name.

    Attributes:
        functions: The application's functions that may be called.
        data: The globals, class attributes and variables of closures that the functions name.
        unchecked: Why an object could not be followed, by the name that has led to it, or "" for a root.
    """

    def __init__(self, program: Program, roots: Iterable[Any], named: Iterable[tuple[str, Any]] = ()) -> None:
        self._program = program
        self.functions: list[FunctionType] = []
        self._names: set[str] = set()
        self._scopes: list[type | ModuleType] = []
        self._seen: dict[int, Any] = {}
        self._looked_up: set[tuple[int, str]] = set()
        self.data: list[tuple[str, Any]] = []
        self.unchecked: dict[str, str] = {}
        self._left = [*(("", each) for each in roots), *named]
        while self._left:
            while self._left:
                name, value = self._left.pop()
                try:
                    self._visit(name, value)
                except Exception as error:  # Looking at an object can run any code of its class.
                    self.unchecked[name] = describe(error)
            for scope in self._scopes:
                self._look_up(scope)

    def code(self) -> list[Any]:
        """Return the functions, classes and modules that were reached. As roots, they reach the same."""
        return [*self.functions, *self._scopes]

    def uses(self) -> Uses:
        machines = [each for each in self._scopes if _is_machine_class(each)]
        return Uses(self.functions, [vars(each).get(name) for each in machines for name in CONSTRUCTORS])

    def _inside(self, value: Any) -> list[Any]:
        cls = type(value)
        if is_machine(value):
            return []
        if cls is partial:
            return [value.func, value.args, value.keywords]
        if cls in (FrozenDict, MappingProxyType):
            return _samples_of([*value, *value.values()])
        if layout(cls).kind is OBJECT and not self._program.has(cls.__module__):
            return _wrapped_by(value)
        return [*_samples_of(items_of(value)), *_wrapped_by(value), *_factories_of(value)]

    def _visit(self, name: str, value: Any) -> None:
        if type(value) in ATOMS or id(value) in self._seen:
            return
        cls = type(value)  # `isinstance` would wake a proxy
        self._seen[id(value)] = value
        self._left += [(name, each) for each in self._inside(value)]
        if cls is FunctionType:
            self._visit_function(value)
        elif issubclass(cls, ModuleType):
            if self._program.has(globals_of(value).get("__name__", "")):
                vars(value)  # A lazy import may fail here.
                self._scopes.append(value)
        elif not issubclass(cls, type):
            self._left.append((name, cls))
        elif self._program.has(value.__module__):
            self._scopes.append(value)
            self._left += [(name, base) for base in value.__mro__]
            for field, factory in () if _is_machine_class(value) else default_factories(value):
                self._add(field, factory)

    def _visit_function(self, function: FunctionType) -> None:
        if not is_written_in(self._program, function):
            return
        self.functions.append(function)
        run_lazy_imports(function)
        names = {name for code in codes_in(function.__code__) for name in names_in(code)}
        self._names |= names - {function.__name__} if function.__name__ in CONSTRUCTORS else names
        for name in sorted(names):
            if name in function.__globals__:
                self._add(name, function.__globals__[name])
            elif name in sys.modules:  # the function may import it
                self._left.append((name, sys.modules[name]))
        for name, cell in zip(function.__code__.co_freevars, function.__closure__ or (), strict=True):
            with suppress(ValueError):  # it is not assigned yet
                self._add(name, cell.cell_contents)
        own = [each for name, each in vars(function).items() if name[:2] != "__"]
        if kind_of(function) is None:  # A command gets copies of its defaults.
            own += [*(function.__defaults__ or ()), *(function.__kwdefaults__ or {}).values()]
        if own:
            self._add(function.__name__, tuple(own))

    def _look_up(self, scope: type | ModuleType) -> None:
        for name, value in [*vars(scope).items()]:
            if (id(scope), name) not in self._looked_up and self._may_use(scope, name, value):
                self._looked_up.add((id(scope), name))
                self._add(name, value)

    def _may_use(self, scope: type | ModuleType, name: str, value: Any) -> bool:
        if name in _ANNOTATIONS or type(value) is LazyImport:
            return False
        is_dunder = name[:2] == "__" == name[-2:]
        if not (type(original_function(value)) is FunctionType or _wrapped_by(value)):
            return name in self._names and not is_dunder
        if name in self._names or isinstance(scope, ModuleType):
            return name in self._names
        if _is_machine_class(scope) and (name in _NO_COMMANDS or kind_of(value) == "query"):
            return False
        # Operators, validators and `getattr` call a method without naming it.
        return (
            is_dunder
            or name in CONSTRUCTORS
            or "__pydantic_decorators__" in vars(scope)
            or "getattr" in self._names
        )

    def _add(self, name: str, value: Any) -> None:
        self._left.append((name, value))
        if not issubclass(type(value), FunctionType | type | ModuleType):
            self.data.append((name, value))


def is_written_in(program: Program, function: FunctionType) -> bool:
    """Whether a function is part of the application's source."""
    # The methods that `dataclass` and attrs write have no file, and belong to no class statement.
    is_generated = function.__code__.co_filename[:1] == "<" and function.__code__.co_qualname[:2] == "__"
    return not is_generated and program.has(function.__globals__.get("__name__", function.__module__))


def _samples_of(items: list[Any]) -> list[Any]:
    """Return the items that can lead to code. In a large table, one row stands for all of its class."""
    if len(items) <= _ITEMS_MAX:
        return items
    one_of_each = dict(zip(map(type, items), items, strict=True))
    return [*items[:_ITEMS_MAX], *one_of_each.values(), *filter(callable, items)]


def _is_machine_class(scope: Any) -> bool:
    """Whether a class is a state machine, or a mixin of one."""
    return isinstance(scope, type) and (
        issubclass(scope, StateMachine)
        or any(issubclass(each, StateMachine) for each in type.__subclasses__(scope))
    )


def _wrapped_by(value: Any) -> list[Any]:
    """Return the functions behind a method, a property, a command or a decorator."""
    cls = type(value)
    if issubclass(cls, type | ModuleType):
        return []
    if package_of(cls.__module__) not in ("builtins", "enum", "functools", "oarlock"):
        # A library's decorator, such as wrapt's, binds like a function. A lazy proxy must stay asleep.
        is_decorator = hasattr(cls, "__get__") and getattr_static(value, "__wrapped__", None) is not None
        return [value.__wrapped__] if is_decorator else []
    inner = (getattr(value, name, None) for name in ("__func__", "fget", "fset", "func", "__wrapped__"))
    return [each for each in inner if each is not None]


def _factories_of(value: Any) -> Iterator[Any]:
    if issubclass(type(value), defaultdict) and (factory := value.default_factory):
        yield factory


def default_factories(cls: type) -> Iterator[tuple[str, Any]]:
    """Yield the default factory of each field of a dataclass, model, struct or attrs class."""
    fields = getattr_static(cls, "__dataclass_fields__", None) or getattr_static(
        cls, "__pydantic_fields__", {}
    )
    found = [(name, each.default_factory) for name, each in fields.items()]
    defaults = [(each.name, each.default) for each in getattr_static(cls, "__attrs_attrs__", ())]
    if issubclass(cls, Struct):
        defaults += zip(reversed(cls.__struct_fields__), reversed(cls.__struct_defaults__), strict=False)
    found += [(name, getattr(each, "factory", None)) for name, each in defaults]
    return ((name, factory) for name, factory in found if callable(factory))
