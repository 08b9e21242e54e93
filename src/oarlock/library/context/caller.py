"""`CallerVariables`: gives a query the context variables of its caller, or refuses the call.

A query in its caller's task has them by itself. A watch runs its query later, so it takes the context along.
No variable can follow a query to another process.
"""

import decimal
import sys
from collections.abc import Callable, Hashable
from contextvars import Context, ContextVar, copy_context
from functools import lru_cache
from typing import Any, cast
from uuid import UUID

from oarlock.errors import UsageError
from oarlock.library.context.holders import variables_held_by
from oarlock.library.context.listeners import ReadListeners
from oarlock.library.context.reads import Variables, program_of, variables_of
from oarlock.machine.analysis.contents import is_known_library

_OF_CALLS = ("oarlock_inline", "oarlock_claim")
"""The variables that Oarlock itself leaves in the context of a caller."""

_PLAIN = (str, int, UUID)
"""The types whose equal values mean the same. Any other value is compared by its identity."""
_OWNERS_MAX = 1000

ELSEWHERE = "whose value cannot follow the call: the member runs in another process"
FORWARDED = "whose value cannot follow the call: this member stands by, and forwards it to another build"
AT_START = "whose value would not be the caller's, but that of the code that has started the member"


class CallerVariables:
    """Knows which context variables the queries of one state machine and its parts read. Thread-safe."""

    def __init__(self) -> None:
        self._known: dict[object, tuple[int, object, Variables]] = {}
        """The variables of each query, with the number of modules and the listeners at that time."""
        self._listeners = ReadListeners()
        self._owners: dict[ContextVar[Any], tuple[int, bool]] = {}
        """Whether the application holds each variable, with the number of modules at that time."""

    def check(
        self, machine: object, query: Callable[..., Any], why: str, context: Context | None = None
    ) -> None:
        """Raise `UsageError` if a query that runs in another process would lose a variable of its caller.

        Args:
            why: `ELSEWHERE`, `FORWARDED` or `AT_START`.
            context: That of the caller, unless it is the current one.
        """
        context = copy_context() if context is None else context
        # Most programs set no variable, and need no analysis.
        if not variables_in(context) or _is_built_in(cast(Hashable, type(machine))):
            return
        found = self.of(machine, query)
        for variable in found.inherited:
            if _is_lost(variable, context, found.everywhere):
                raise UsageError(
                    f"{type(machine).__name__}.{query.__name__} was not run, because it or an ORM listener "
                    f"reads the context variable {variable.name!r}, {why}. Pass the value as an argument, "
                    "and put the method's body into a block such as `with variable.set(value):`"
                )

    def for_watch(self, machine: object, query: Callable[..., Any]) -> WatchContext | None:
        """Remember the context of a new watch, unless its query cannot read a variable."""
        return None if _is_built_in(cast(Hashable, type(machine))) else WatchContext(self, machine, query)

    def of(self, machine: object, query: Callable[..., Any]) -> Variables:
        """Return the variables of the method that answers a query, which may be an override."""
        key = type(machine), query
        if (known := self._known.get(key)) is not None:
            modules, listeners, variables = known
            # An import or a new listener can add to the code of a query.
            if modules == len(sys.modules) and (
                not variables.uses_orm or listeners == self._listeners.code()
            ):
                return variables
        modules, listeners = len(sys.modules), self._listeners.code()
        variables = variables_of(machine, getattr(type(machine), query.__name__))
        self._known[key] = modules, listeners, variables
        return variables

    def values_in(self, machine: object, context: Context) -> Hashable:
        """Return a key that is equal for contexts in which the application's variables are the same.

        It is only valid while the context exists.
        """
        variables = [each for each in variables_in(context) if _is_set(each, context)]
        return frozenset((each, _key_of(context[each])) for each in self._of_program(machine, variables))

    def _of_program(self, machine: object, variables: list[ContextVar[Any]]) -> list[ContextVar[Any]]:
        owners, modules = self._owners, len(sys.modules)
        if any(owners.get(each, (0, False))[0] != modules for each in variables):
            held = variables_held_by(program_of(machine))
            found = {each: (modules, each in held) for each in variables}
            self._owners = owners = owners | found if len(owners) < _OWNERS_MAX else found
        return [each for each in variables if owners[each][1]]


class WatchContext:
    """The context in which the query of one watch runs."""

    def __init__(self, variables: CallerVariables, machine: object, query: Callable[..., Any]) -> None:
        self._variables, self._machine, self._query = variables, machine, query
        self._created_in = copy_context()

    def check(self, why: str) -> None:
        """See `CallerVariables.check`."""
        self._variables.check(self._machine, self._query, why, self._current())

    def own(self, of_member: Context) -> tuple[Context | None, Hashable]:
        """Return a context for the next result, and a key that is equal for the watches that may share it.

        Both are None if the member's own context is as good.
        """
        variables, machine, context = self._variables, self._machine, self._current()
        if variables.of(machine, self._query).used:
            return context, object()
        # The analysis can miss a read, which must not give one caller the result of another.
        values = variables.values_in(machine, context)
        return (None, None) if values == variables.values_in(machine, of_member) else (context, values)

    def _current(self) -> Context:
        """Return the context of the iterating caller, with what it lacks from that of the watch's creator.

        A request's handler may create a watch for a streaming response, which begins after it has returned.
        """
        context = copy_context()
        for variable, value in self._created_in.items():
            if variable.name not in _OF_CALLS and not _is_set(variable, context):
                context.run(variable.set, value)
        return context


def variables_in(context: Context) -> list[ContextVar[Any]]:
    """Return the variables of a context, except for those that any caller may have."""
    return [
        variable
        for variable, value in context.items()
        if type(value) is not decimal.Context and variable.name not in _OF_CALLS
    ]


@lru_cache(maxsize=256)
def _is_built_in(cls: Any) -> bool:
    """Whether a class is a battery, or another one without any code of the application."""
    return all(is_known_library(each.__module__) for each in cls.__mro__)


def _is_lost(variable: ContextVar[Any], context: Context, everywhere: dict[ContextVar[Any], object]) -> bool:
    """Whether a caller has given a variable a value that another process lacks."""
    if variable in everywhere:
        return variable in context and not _is_same(context[variable], everywhere[variable])
    return _is_set(variable, context)


def _is_set(variable: ContextVar[Any], context: Context) -> bool:
    """Whether a variable has another value in a context than its default."""
    if variable not in context:
        return False
    try:
        return not _is_same(context[variable], Context().run(variable.get))
    except LookupError:
        return True


def _is_same(value: object, other: object) -> bool:
    return _key_of(value) == _key_of(other)


def _key_of(value: object) -> Hashable:
    return (type(value), value) if type(value) in _PLAIN else id(value)
