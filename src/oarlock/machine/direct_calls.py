"""Rejects direct command calls, such as ``counter.add(5)``, on a replicated state machine.

A direct call would change the state of one member only. Without a replica, as in a unit test, commands are
ordinary methods. Commands may also call each other.
"""

import functools
import inspect
import types
import weakref
from collections.abc import Callable, Sequence
from functools import cached_property
from typing import Any, Protocol, cast

from oarlock.errors import UsageError
from oarlock.machine.loans import current_loans, with_loans

_ARGUMENTS_MAX = 200
"""Argument lists longer than this many characters are omitted from the error message."""


class CommandRunner(Protocol):
    """The only object that may execute commands on a state machine.

    Attributes:
        machine: The state machine.
        parts: The state machines that are attributes of `machine`.
        inside: Whether a method of the state machine is running. Only the state machine's own methods may
            call commands directly.
    """

    machine: Any
    parts: Sequence[Any]
    inside: bool


class Transactional:
    """What this package knows of a `SqliteMachine`, whose commands need a transaction even in a unit test."""

    __slots__ = ()

    def __oarlock_backend__(self) -> Any:
        """Return a new `Backend` for this object."""
        raise NotImplementedError

    def __oarlock_start__(self, *, is_member: bool) -> None:
        """Prepare for the start of a replica, whose member may be in another process. Idempotent."""

    def __oarlock_in_transaction__(self) -> bool:
        """Whether the calling thread runs one of this object's commands or upgrades."""
        raise NotImplementedError

    def __oarlock_call__(self, function: Callable[..., Any], /, *args: Any, **kwargs: Any) -> Any:
        """Run a command that was called directly, and undo it if it raises."""
        raise NotImplementedError


def announce_start(machine: object, *, is_member: bool) -> None:
    """Let a state machine prepare for the start of its replica, or refuse that with `UsageError`."""
    if isinstance(machine, Transactional):
        machine.__oarlock_start__(is_member=is_member)


def nested_database_error(cls: type) -> UsageError:
    return UsageError(
        f"{cls.__name__} cannot be a part of another state machine, whose snapshots would lack the database: "
        "give it to the Replica itself"
    )


def check_no_database_inside(machines: Sequence[object]) -> None:
    """Raise `UsageError` if an attribute of a state machine is a `SqliteMachine`."""
    for machine in machines:
        for cls in map(type, getattr(machine, "__dict__", {}).values()):
            if issubclass(cls, Transactional):
                raise nested_database_error(cls)


_runners: list[weakref.ref[Any]] = []
"""The `CommandRunner` of each replicated state machine.

A list is used because state machines may be unhashable.
"""


def refuse_direct_calls(runner: CommandRunner) -> None:
    """Reject all calls to the state machine's commands, except calls made by its `CommandRunner`."""
    _runners.append(weakref.ref(runner, _runners.remove))


def allow_direct_calls(runner: CommandRunner) -> None:
    """Undo the effect of `refuse_direct_calls`."""
    _runners[:] = [each for each in _runners if each() is not runner]


class GuardedCommand:
    """A descriptor that rejects direct calls to a command while its state machine is replicated."""

    def __init__(self, function: Callable[..., Any]) -> None:
        functools.update_wrapper(cast(Any, self), function)
        self.function = function
        self._outermost = (
            function if str(function.__module__).startswith("oarlock.") else with_loans(function)
        )

    def __call__(self, *args: Any, **kwargs: Any) -> Any:
        return self.function(*args, **kwargs)

    def __get__(self, machine: Any, owner: type | None = None) -> Callable[..., Any]:
        if machine is None:
            return self.function
        if issubclass(type(machine), Transactional):
            is_replicated = any(getattr(each(), "machine", None) is machine for each in _runners)
            is_refused = is_replicated and not machine.__oarlock_in_transaction__()
            return types.MethodType(self._refuse if is_refused else self._transaction, machine)
        for each in _runners:
            runner = each()
            if runner is None or runner.inside:
                continue
            if runner.machine is machine:
                return types.MethodType(self._refuse, machine)
            if any(part is machine for part in runner.parts):
                return types.MethodType(self._refuse_part, machine)
        return types.MethodType(self.function if current_loans.get() else self._outermost, machine)

    @cached_property
    def _transaction(self) -> Callable[..., Any]:
        """The function that stands in for the command of a `Transactional`."""

        @functools.wraps(self.function)
        def call(machine: Transactional, /, *args: Any, **kwargs: Any) -> Any:
            return machine.__oarlock_call__(self.function, *args, **kwargs)

        return call

    @cached_property
    def _refuse(self) -> Callable[..., None]:
        """The function that stands in for the command of a replicated state machine."""

        @functools.wraps(self.function)
        def refuse(machine: Any, *args: Any, **kwargs: Any) -> None:
            label = f"{type(machine).__name__}.{self.function.__name__}"
            given = [*map(repr, args), *(f"{name}={each!r}" for name, each in kwargs.items())]
            shown = "".join(f", {each}" for each in given)
            shown = shown if len(shown) <= _ARGUMENTS_MAX else ", …"
            raise UsageError(
                f"{label} was called directly, which would change the state of this member only: use "
                f"await replica.submit({label}{shown})"
            )

        return refuse

    @cached_property
    def _refuse_part(self) -> Callable[..., None]:
        """Like `_refuse`, for the command of a nested state machine."""

        @functools.wraps(self.function)
        def refuse(machine: Any, *args: Any, **kwargs: Any) -> None:
            label = f"{type(machine).__name__}.{self.function.__name__}"
            raise UsageError(
                f"{label} was called directly on a part of a replicated state machine, which would change "
                f"the state of this member only: use await replica.part(…).submit({label}, …)"
            )

        return refuse


def wrap_commands(machine: type, is_command: Callable[[object], bool]) -> None:
    """Wrap each command of a class and its base classes in a `GuardedCommand`."""
    for base in machine.__mro__:
        for name, value in list(vars(base).items()):
            if is_command(value) and inspect.isfunction(value):
                setattr(base, name, GuardedCommand(value))


transparent_wrappers: weakref.WeakSet[Callable[..., Any]] = weakref.WeakSet()
"""The functions with which Oarlock has replaced methods. The checksums of code skip them."""


def original_function(attribute: Any) -> Any:
    """Unwrap a `GuardedCommand`; return anything else unchanged."""
    return attribute.function if type(attribute) is GuardedCommand else attribute
