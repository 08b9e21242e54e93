"""Declares a state machine: a class whose methods are marked as commands or queries.

A command may change the state. It runs once on every member, in the same order, and must be deterministic:
the same state and arguments always lead to the same result. So it must not use randomness, the order of a
set, or any clock but `oarlock.now`. A query must not change the state. It runs on one member.
"""

from __future__ import annotations

import inspect
from collections.abc import Callable
from typing import Any, TypeVar

from oarlock.errors import UsageError
from oarlock.machine.direct_calls import original_function, wrap_commands

Function = TypeVar("Function", bound=Callable[..., Any])

_KIND = "__oarlock_kind__"


class StateMachine:
    """Base class of replicated state machines, whose methods are marked with `command` and `query`.

    The state is kept in memory. After a restart, the commands in the log are applied again, so `__init__`
    must always create the same initial state.

    Add two methods, without marks, so that members can write snapshots and delete old parts of the log::

        def snapshot(self) -> dict[str, int]:      # everything that commands can change
            return self.stock

        def restore(self, stock: dict[str, int]) -> None:
            self.stock = stock

    The result of `snapshot` is encoded immediately, so it need not be a copy. `restore` receives a new
    object, which matches the annotation of its parameter.

    While a replica uses the state machine, calling a command directly raises `UsageError`.
    """

    def __init_subclass__(cls, **options: Any) -> None:
        super().__init_subclass__(**options)
        wrap_commands(cls, lambda function: kind_of(function) == "command")


def command(function: Function) -> Function:
    """Mark a method as a command, which may change the state and is replicated.

    If the method raises an exception, the caller gets `CommandFailed`. Changes that it made before remain, on
    every member, so check everything before you change the state.

    The log contains the names of commands and their arguments by position. So do not rename a command, and
    add new parameters only at the end, with a default.
    """
    return _mark(function, "command")


def query(function: Function) -> Function:
    """Mark a method as a query, which reads the state of one member."""
    return _mark(function, "query")


def _mark(function: Function, kind: str) -> Function:
    if not inspect.isfunction(function):
        raise UsageError(
            f"{function!r}: a {kind} must be an ordinary method, and its mark the innermost decorator"
        )
    if inspect.iscoroutinefunction(function) or inspect.isasyncgenfunction(function):
        raise UsageError(
            f"{function.__qualname__}: a {kind} cannot be async, because it must not depend on timing"
        )
    if kind_of(function) not in (None, kind):
        raise UsageError(f"{function.__qualname__}: a method is either a command or a query")
    if inspect.isgeneratorfunction(function):
        raise UsageError(
            f"{function.__qualname__}: a {kind} cannot yield: it has to be complete when it returns"
        )
    setattr(function, _KIND, kind)
    return function


def kind_of(function: object) -> str | None:
    """Return "command", "query", or None for anything else."""
    return getattr(function, _KIND, None)


def check_method(machine: StateMachine, function: Callable[..., Any]) -> None:
    """Raise `UsageError` unless the function is a method of the state machine, taken from its class."""
    name = getattr(function, "__name__", "")
    function = original_function(function)
    for base in type(machine).__mro__:
        if original_function(base.__dict__.get(name)) is function:
            return
    label = type(machine).__name__
    if inspect.ismethod(function):
        raise UsageError(f"{name} is bound to an object: pass it as {label}.{name}, taken from the class")
    what = function.__qualname__ if inspect.isfunction(function) else repr(function)
    raise UsageError(f"{what} is not a method of {label}: pass it as {label}.method, without calling it")


def commands_of(machine: type) -> dict[str, Callable[..., Any]]:
    """Return the commands of a class by name, including inherited ones.

    Raises:
        UsageError: Two classes disagree on whether a method is a command, or a command has two names.
    """
    found = {}
    for name in dir(machine):
        marked = {kind_of(base.__dict__[name]) for base in machine.__mro__ if name in base.__dict__}
        if "command" not in marked:
            continue
        if marked != {"command"}:
            raise UsageError(
                f"{machine.__qualname__}.{name} is a command in one class and not in another: "
                "mark it with @oarlock.command in all"
            )
        function = original_function(inspect.getattr_static(machine, name))
        if function.__name__ != name:
            raise UsageError(
                f"{machine.__qualname__}.{name}: a command can have only one name: {function.__name__}"
            )
        found[name] = function
    return found


def queries_of(machine: type) -> list[Callable[..., Any]]:
    """Return the queries of a class, including inherited ones, sorted by name."""
    return [method for name in dir(machine) if kind_of(method := getattr(machine, name)) == "query"]
