"""Declares a state machine: a class whose methods are marked as commands or queries.

A command may change the state. With objects, each command runs once on every member, in log order, and must
be deterministic: the same state and arguments always produce the same result. It must not depend on
randomness, set iteration order, or any clock but `oarlock.now`. On SQLite, only the leader runs a command,
which may use all of these. A query runs on one member and must not change the state.
"""

import inspect
from collections.abc import Callable, Iterable, Mapping, Sequence
from datetime import datetime
from types import FunctionType, MethodType
from typing import Any, NamedTuple, overload

from oarlock.errors import UsageError
from oarlock.machine.annotations import signature_of
from oarlock.machine.context import note_context
from oarlock.machine.direct_calls import original_function, wrap_commands
from oarlock.machine.versions import check_version, declare

_KIND = "__oarlock_kind__"
_OPTIONS = "__oarlock_options__"
_EXTENSION = "__oarlock_extension__"
_LEVEL = "__oarlock_needs_level__"


class CommandOptions(NamedTuple):
    """The arguments of the `command` or `upgrade` decorator."""

    since: int | Mapping[str, int] = 1
    was: tuple[str, ...] = ()
    is_exempt: bool = False
    """Whether the command is never refused for not being deterministic."""
    at: str = ""
    """For a timer, the name of the query that returns its deadline."""


class StateMachine:
    """Base class of replicated state machines, whose methods are marked with `command` and `query`.

    The state is kept in memory. A restart replays the log, so `__init__` must always create the same initial
    state.

    Annotate the attributes that commands change in the class body, so that members can take snapshots and
    compact the log::

        class Inventory(oarlock.StateMachine):
            stock: dict[str, int]

            def __init__(self) -> None:
                self.stock = {}

    A class can also define the methods `snapshot` and `restore`, without decorators. The result of `snapshot`
    is encoded immediately, so it need not be a copy. `restore` receives a fresh object of the type that its
    parameter is annotated with.

    An annotated attribute can also be a battery, or another state machine. To rename an attribute, or a field
    of a record, give its class ``__oarlock_was__ = {"new_name": "old_name"}``.

    While a replica uses the state machine, calling a command directly raises `UsageError`.

    The class statement takes four keywords, which subclasses inherit::

        class Bank(oarlock.StateMachine, version=2, retired={"bonus": 2}): ...

    Args:
        version: The version of this code, by default 1. The cluster switches to a version once all members
            support it: see `machine_version`, `command` and `upgrade`.
        retired: A mapping from the names of obsolete commands, fields and nested state machines to the
            version that removes each one. Once the cluster reaches the version that retires a command, calls
            to the command are rejected, and later code may omit the method. A field can be named with its
            class, as in "Order.note".
        skip: Log entries that crash every member, as identified by `oarlock inspect`. Skipped entries fail
            without being executed.
        caches: The attributes that change, but are not state. They are neither stored nor compared. A
            snapshot that replaces the state resets those that hold data: see `after_restore`.
    """

    def __init_subclass__(
        cls,
        *,
        version: int | None = None,
        retired: Mapping[str, int] | None = None,
        skip: Iterable[str] | None = None,
        caches: Iterable[str] = (),
        **options: Any,
    ) -> None:
        super().__init_subclass__(**options)
        declare(cls, version, retired, skip, caches)
        note_context(cls)
        wrap_commands(cls, lambda function: kind_of(function) in ("command", "upgrade"))


@overload
def command[Function: Callable[..., Any]](function: Function) -> Function: ...
@overload
def command[Function: Callable[..., Any]](
    *,
    at: Callable[..., float | datetime | None] | None = None,
    since: int | Mapping[str, int] = 1,
    was: str | Sequence[str] = (),
    unsafe_skip_determinism_check: bool = False,
) -> Callable[[Function], Function]: ...
def command[Function: Callable[..., Any]](
    function: Function | None = None,
    *,
    at: Callable[..., float | datetime | None] | None = None,
    since: int | Mapping[str, int] = 1,
    was: str | Sequence[str] = (),
    unsafe_skip_determinism_check: bool = False,
) -> Function | Callable[[Function], Function]:
    """Mark a method as a command, which may change the state and is replicated.

    If the method raises, the caller gets `CommandFailed`. On SQLite, the command is then undone. Changes to
    objects are not rolled back, so validate first and mutate afterwards.

    The log stores commands by name and arguments by position, so add new parameters only at the end, with a
    default.

    Args:
        at: Makes the command a timer. This query of the same class returns the next deadline: seconds on the
            clock of `oarlock.now`, an aware `datetime`, or None. Once the deadline has passed, one member
            submits the command, with the present time on that clock as its argument. A failover can repeat
            the call, so the command has to check what is due.
        since: The version that added the command, or a mapping from parameter names to the versions that
            added them. A call raises `WrongVersion` if the cluster has not reached the required version.
        was: The former name of a renamed command, or several former names, oldest first. Log entries keep
            using the command's oldest name.
        unsafe_skip_determinism_check: Accept a command on objects although it reads the clock, uses
            randomness or picks from a set of strings, for example because it only logs the time. If its
            changes or its result depend on such a value, the members differ.
    """
    former = (was,) if isinstance(was, str) else tuple(was)
    if not all(isinstance(name, str) and name.isidentifier() for name in former):
        raise UsageError(f"was={was!r}: give the former name of the method")
    for each in since.values() if isinstance(since, Mapping) else [since]:
        check_version(each, "since")
    if at is not None and kind_of(at) != "query":
        raise UsageError(
            f"at={getattr(at, '__qualname__', at)!r}: give the method that returns the next deadline, and "
            "mark it with @oarlock.query"
        )
    if isinstance(unsafe_skip_determinism_check, str):
        raise UsageError('unsafe_skip_determinism_check must be True or False: "0" would be true')
    options = CommandOptions(since, former, unsafe_skip_determinism_check, "" if at is None else at.__name__)

    def mark(function: Function) -> Function:
        setattr(_mark(function, "command"), _OPTIONS, options)
        return function

    return mark if function is None else mark(function)


def upgrade[Function: Callable[..., Any]](to: int) -> Callable[[Function], Function]:
    """Mark a method that migrates the state when the cluster switches to the version `to`.

    The method takes no arguments and takes effect once, at the same log index on all members. Upgrades also
    run in a new cluster, which starts at version 1. On SQLite or with a build, an upgrade that raises
    changes nothing. Otherwise, the members stop applying entries until the code is fixed.
    """
    if check_version(to, "@oarlock.upgrade(to=…)") == 1:
        raise UsageError("@oarlock.upgrade(to=1) would never run, because every cluster starts at version 1")

    def mark(function: Function) -> Function:
        setattr(_mark(function, "upgrade"), _OPTIONS, CommandOptions(to))
        if len(signature_of(function).parameters) != 1:
            raise UsageError(f"{function.__qualname__}: an upgrade takes no arguments besides self")
        return function

    return mark


def query[Function: Callable[..., Any]](function: Function) -> Function:
    """Mark a method as a query, which reads the state of one member."""
    return _mark(function, "query")


def after_restore[Function: Callable[..., Any]](function: Function) -> Function:
    """Mark a method that rebuilds the caches whenever a snapshot has replaced the state.

    The method takes no arguments, and must not change the state. It also runs on the copies with which
    snapshots are verified, so it must not change anything outside its object either.
    """
    _mark(function, "hook")
    if len(signature_of(function).parameters) != 1:
        raise UsageError(f"{function.__qualname__}: a hook takes no arguments besides self")
    return function


def extension[Function: Callable[..., Any]](function: Function) -> Function:
    """Mark a method that a battery has gained since 0.1, so that a subclass may already use its name."""
    setattr(function, _EXTENSION, True)
    return function


def needs_level[Function: Callable[..., Any]](level: int) -> Callable[[Function], Function]:
    """Mark a command of Oarlock's own classes that members refuse until the cluster has a feature level."""

    def declare(function: Function) -> Function:
        setattr(function, _LEVEL, level)
        return function

    return declare


def level_of(function: object) -> int:
    """Return the feature level that a command needs, or 0."""
    return getattr(function, _LEVEL, 0)


def _mark[Function: Callable[..., Any]](function: Function, kind: str) -> Function:
    if not inspect.isfunction(function):
        raise UsageError(
            f"{function!r}: a {kind} must be an ordinary method, with @oarlock.{kind} as its innermost "
            "decorator"
        )
    if inspect.iscoroutinefunction(function) or inspect.isasyncgenfunction(function):
        raise UsageError(
            f"{function.__qualname__}: a {kind} cannot be async, because it must not depend on timing"
        )
    if kind_of(function) not in (None, kind):
        raise UsageError(
            f"{function.__qualname__}: a method is either a command or a query: remove one of its decorators"
        )
    if inspect.isgeneratorfunction(function):
        raise UsageError(f"{function.__qualname__}: a {kind} cannot yield: it must run to completion")
    setattr(function, _KIND, kind)
    return function


def kind_of(function: object) -> str | None:
    """Return "command", "query", "upgrade", "hook", or None for anything else."""
    if type(function) is FunctionType or type(original_function(function)) in (FunctionType, MethodType):
        # Every call comes this way, and must not swallow the exception of a signal handler.
        return getattr(function, _KIND, None)
    try:
        kind = getattr(function, _KIND, None) if callable(function) else None
    except Exception:  # A class may hold a lazy proxy, whose target does not exist yet.
        return None
    return kind if type(kind) is str else None


def options_of(function: object) -> CommandOptions:
    """Return the arguments of a method's decorator."""
    return getattr(function, _OPTIONS, CommandOptions())


def check_method(machine: object, function: Callable[..., Any]) -> None:
    """Raise `UsageError` unless the function is an unbound method of the state machine."""
    name = getattr(function, "__name__", "")
    for base in type(machine).__mro__:  # Every query comes this way.
        if base.__dict__.get(name) is function:
            return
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
        defined = [base.__dict__[name] for base in machine.__mro__ if name in base.__dict__]
        if "command" not in map(kind_of, defined):
            continue
        # compat-data: 0.1. The log of a subclass may use the name of a method that its battery gained later.
        marked = {kind_of(each) for each in defined if each is defined[0] or not hasattr(each, _EXTENSION)}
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


def hooks_of(machine: type) -> list[str]:
    """Return the names of the methods with `after_restore`, first those of base classes."""
    members = (item for base in reversed(machine.__mro__) for item in vars(base).items())
    marked = (name for name, each in members if kind_of(each) == "hook" and inspect.isfunction(each))
    return [*dict.fromkeys(marked)]


def upgrades_of(machine: type) -> list[tuple[int, Callable[..., Any]]]:
    """Return the upgrades of a class with their versions, including inherited ones, sorted by name."""
    found = [method for name in dir(machine) if kind_of(method := getattr(machine, name)) == "upgrade"]
    return [(check_version(options_of(each).since, "to"), each) for each in found]
