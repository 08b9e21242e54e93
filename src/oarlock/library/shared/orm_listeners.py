"""Refuses the commands of a worker that has a listener on the replicated models, which its member lacks.

The member's process only imports the module of the class, so a listener that the web application registers
never sees the rows of a command. A library's listeners do not count, nor do those that may be meant for
another database.
"""

import inspect
import logging
import sys
from collections.abc import Iterator
from contextlib import suppress
from functools import partial
from types import CodeType, FunctionType
from typing import TYPE_CHECKING, Any, cast

import msgspec

from oarlock.errors import UsageError
from oarlock.library.context.listeners import is_from, listeners_on, registry, unwrapped
from oarlock.library.type_reference import module_of
from oarlock.machine.analysis.contents import file_of, is_installed, package_of
from oarlock.machine.direct_calls import Transactional, original_function

if TYPE_CHECKING:
    from oarlock.sqlite.machine import SqliteMachine
    from oarlock.sqlite.store import Store

_log = logging.getLogger("oarlock.library")

_OF_MAPPERS = {f"{when}_{what}" for when in ("before", "after") for what in ("insert", "update", "delete")}
_OF_ATTRIBUTES = {"set", "append", "remove"}
_OF_SESSIONS = {"before_flush", "after_flush", "after_flush_postexec", "before_commit", "after_commit"}
_WRITES = _OF_MAPPERS | _OF_ATTRIBUTES | _OF_SESSIONS
_READS = {"do_orm_execute", "load"}
_CONFIGURATION = {"before_configured", "mapper_configured", "after_configured"}


class Listeners(msgspec.Struct, frozen=True):
    """The listeners of a member's process, and the build and code of the worker that has started it."""

    build: str
    code: int
    names: list[str]
    tables: list[str] = []
    """The replicated tables whose models have all the listeners that the member is going to give them."""


class MemberListeners:
    """Describes a member's process, to which a method can add models and listeners."""

    def __init__(self, build: str, code: int, machine: object) -> None:
        self._program, self._machine = (build, code), machine
        self._described: object = None
        self._listeners: Listeners | None = None

    def describe(self, version: int) -> Listeners | None:
        """Return None for a class without SQLAlchemy, because a worker's listeners are not meant for it."""
        if "oarlock.sqlalchemy" in sys.modules and isinstance(self._machine, Transactional):
            from oarlock.sqlite.machine import behind  # A Python may lack `sqlite3`.

            # A command may be defining a model, or the database may have failed. The next report tries again.
            with suppress(Exception):
                self._update(behind(cast("SqliteMachine", self._machine).db)[0], version)
        return self._listeners

    def _update(self, store: Store, version: int) -> None:
        is_configured = not any(each._new_mappers for each in _model_registries())
        if (
            state := (len(registry()), len(_mappers()), is_configured, version, store.is_provisional)
        ) == self._described:
            return
        tables = set()
        if is_configured or not _may_add_listeners_on_first_use():
            tables = {name for mapper in _mappers() for name in _tables_of(mapper)} & store.tables()
        names = {_name_of(function, event) for event, function in _registered(_WRITES | _READS)}
        self._described, self._listeners = state, Listeners(*self._program, sorted(names), sorted(tables))


class ListenerCheck:
    """Compares a worker with its member before each command, because it may add listeners after its start."""

    def __init__(self, build: str, code: int, cls: type) -> None:
        self._program, self._class = (build, code), cls
        self._compared: object = None
        self._reported: set[str] = set()

    @property
    def is_needed(self) -> bool:
        return issubclass(self._class, Transactional) and "sqlalchemy" in sys.modules

    def check(self, member: Listeners | None) -> None:
        """Raise `UsageError` if the member's commands would miss a listener on writes."""
        # During a deployment, the member of the previous code cannot have a new listener.
        if member is None or (member.build, member.code) != self._program:
            return
        if (state := (member, len(registry()))) == self._compared:
            return
        try:
            missing = {each for each in self._own_listeners(member.tables) if each[1] not in member.names}
        except Exception:  # Another thread may be defining a model. The next command tries again.
            return
        if on_writes := {name for event, name in missing if event in _WRITES}:
            raise UsageError(f"this command was not executed, because {self._explain(on_writes)}")
        self._compared = state
        if unreported := {name for _, name in missing} - self._reported:
            self._reported |= unreported
            _log.warning("%s", self._explain(unreported))

    def _explain(self, names: set[str]) -> str:
        return (
            "the shared member's process lacks listeners that this one has on the replicated models: "
            f"{', '.join(sorted(names))}. Register them when {module_of(self._class)} is imported"
        )

    def _own_listeners(self, tables: list[str]) -> Iterator[tuple[str, str]]:
        """Yield the event and the name of the application's listeners that concern some tables."""
        mappers = [each for each in _mappers() if not _tables_of(each).isdisjoint(tables)]
        found = [each for mapper in mappers for each in _listeners_of(mapper)]
        models = {each.class_.__name__ for each in mappers}
        for event, function in _registered(_OF_SESSIONS | {"do_orm_execute"}):
            if not models.isdisjoint(_names_in(function)):  # Otherwise, it may serve another database.
                found.append((event, function))
        bases = [each for each in self._class.__mro__ if package_of(each.__module__) != "oarlock"]
        methods = [original_function(each) for base in bases for each in vars(base).values()]
        functions = [inspect.unwrap(each) for each in methods if type(each) is FunctionType]
        imported = {
            name
            for each in functions
            for name in _names_in(each).difference(getattr(each, "__globals__", ()))
        }
        for event, function in found:
            module = function.__module__
            is_own = package_of(module) == package_of(self._class.__module__) or not is_installed(
                file_of(module)
            )
            # A method that imports the listener's module registers it in time.
            if is_own and imported.isdisjoint((module, module.rpartition(".")[2])):
                yield event, _name_of(function, event)


def _may_add_listeners_on_first_use() -> bool:
    hooks = ("__declare_first__", "__declare_last__")
    return any(_registered(_CONFIGURATION)) or any(
        hasattr(each.class_, hook) for each in _mappers() for hook in hooks
    )


def _listeners_of(mapper: Any) -> Iterator[tuple[str, Any]]:
    """Yield the event and the function of each listener on a model, including the inherited ones."""
    manager = mapper.class_manager
    targets = [
        (mapper, _OF_MAPPERS),
        (manager, {"load"}),
        *((each, _OF_ATTRIBUTES) for each in manager.values()),
    ]
    for target, events in targets:
        for event in events:
            for function in map(_function_of, [*getattr(target.dispatch, event)]):
                if _is_named(function):
                    yield event, function


def _registered(events: set[str]) -> Iterator[tuple[str, Any]]:
    """Yield the event and the function of this process's listeners on any target."""
    for event, listener in listeners_on(events):
        if _is_named(function := _function_of(listener)):
            yield event, function


def _code_of(function: Any) -> Iterator[CodeType]:
    """Yield the code of a function, and of the functions inside it."""
    code = getattr(inspect.unwrap(function), "__code__", None) if callable(function) else function
    if type(code) is CodeType:
        yield code
        for each in code.co_consts:
            yield from _code_of(each)


def _names_in(function: Any) -> set[str]:
    return {name for code in _code_of(function) for name in (*code.co_names, *code.co_freevars)}


def _model_registries() -> list[Any]:
    return [*getattr(sys.modules.get("sqlalchemy.orm.mapper"), "_all_registries", tuple)()]


def _mappers() -> list[Any]:
    return [mapper for each in _model_registries() for mapper in each.mappers]


def _tables_of(mapper: Any) -> set[str]:
    return {each.name.lower() for each in mapper.tables}


def _name_of(function: Any, event: str) -> str:
    return f"{module_of(function)}.{function.__qualname__} on {event}"


def _is_named(function: Any) -> bool:
    has_name = isinstance(getattr(function, "__module__", None), str) and hasattr(function, "__qualname__")
    return has_name and not is_from(function, "sqlalchemy", "oarlock")


def _function_of(listener: Any) -> Any:
    listener = unwrapped(listener)
    return listener.func if isinstance(listener, partial) else listener
