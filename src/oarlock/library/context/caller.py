"""`CallerVariables`: gives a query the context variables of its caller, or refuses the call.

A query in its caller's task has them by itself. A watch runs its query later, so it takes the context along.
No variable can follow a query to another process.
"""

from __future__ import annotations

import decimal
import sys
from collections.abc import Callable, Hashable
from contextvars import Context, ContextVar, copy_context
from functools import lru_cache
from typing import Any, cast

from oarlock.errors import UsageError
from oarlock.library.context.listeners import ReadListeners
from oarlock.library.context.reads import Variables, variables_of
from oarlock.machine.analysis.contents import is_known_library

_OF_CALLS = ("oarlock_inline", "oarlock_claim")
"""The variables that Oarlock itself leaves in the context of a caller."""

ELSEWHERE = "the member runs in another process"
FORWARDED = "this member stands by, and forwards its queries to another build"


class CallerVariables:
    """Knows which context variables the queries of one state machine and its parts read. Thread-safe."""

    def __init__(self) -> None:
        self._known: dict[object, tuple[int, object, Variables]] = {}
        """The variables of each query, with the number of modules and the listeners at that time."""
        self._listeners = ReadListeners()

    def check(
        self, machine: object, query: Callable[..., Any], why: str, context: Context | None = None
    ) -> None:
        """Raise `UsageError` if a query that runs in another process would lose a variable of its caller.

        Args:
            why: `ELSEWHERE` or `FORWARDED`.
            context: That of the caller, unless it is the current one.
        """
        context = copy_context() if context is None else context
        for variable, value in context.items():
            if type(value) is not decimal.Context and variable.name not in _OF_CALLS:
                break
        else:
            return  # Most programs set no variable, and need no analysis.
        if _is_built_in(cast(Hashable, type(machine))):
            return
        found = self.of(machine, query)
        for variable in found.inherited:
            if _is_lost(variable, context, found.everywhere):
                raise UsageError(
                    f"{type(machine).__name__}.{query.__name__} was not run, because it or an ORM listener "
                    f"reads the context variable {variable.name!r}, whose value cannot follow the call: "
                    f"{why}. Pass the value as an argument, and set the variable at the beginning of the "
                    "method"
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


class WatchContext:
    """The context in which the query of one watch runs, if it reads variables."""

    def __init__(self, variables: CallerVariables, machine: object, query: Callable[..., Any]) -> None:
        self._variables, self._machine, self._query = variables, machine, query
        self._created_in = copy_context()

    def check(self, why: str) -> None:
        """See `CallerVariables.check`."""
        self._variables.check(self._machine, self._query, why, self._current())

    def own(self) -> Context | None:
        """Return a context for the next result, or None if the watch can share that with others."""
        return self._current() if self._variables.of(self._machine, self._query).used else None

    def _current(self) -> Context:
        """Return the context of the iterating caller, with what it lacks from that of the watch's creator.

        A request's handler may create a watch for a streaming response, which begins after it has returned.
        """
        context = copy_context()
        for variable, value in self._created_in.items():
            if variable.name not in _OF_CALLS and not _is_set(variable, context):
                context.run(variable.set, value)
        return context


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
    return value is other or (type(value) is type(other) and type(value) in (str, int) and value == other)
