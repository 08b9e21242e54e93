"""`Timer`: a command that is declared with `at`, together with the query that returns its deadline.

The deadlines are ordinary state, and the command is an ordinary entry. So a timer plays no part in applying
the log: `oarlock.library.member.timers` submits its command like any other caller.
"""

import math
from collections.abc import Callable
from datetime import datetime
from types import NoneType, UnionType
from typing import Annotated, Any, NamedTuple, Union, get_args, get_origin

from oarlock.errors import UsageError
from oarlock.machine.declare import StateMachine, kind_of, options_of
from oarlock.machine.direct_calls import original_function
from oarlock.machine.values.calls import MethodSignature, spec_of
from oarlock.machine.values.generics import hints_of

_DEADLINES = "return seconds on the clock of oarlock.now(), a datetime with a time zone, or None"


class Deadline(NamedTuple):
    """When a timer is due: in Unix time if it is a time of day, and otherwise on the cluster clock."""

    seconds: float
    is_time_of_day: bool


class Timer(NamedTuple):
    """One timer of a state machine, or of the part whose commands begin with `prefix`."""

    machine: StateMachine
    prefix: str
    command: MethodSignature
    query: Callable[..., Any]

    @property
    def name(self) -> str:
        return self.prefix + self.command.name

    def deadline_in(self, result: object) -> Deadline | None:
        """Convert a result of the query. Raises `UsageError` if it is neither a deadline nor None."""
        if result is None or result == math.inf:
            return None
        if isinstance(result, datetime) and result.utcoffset() is not None:
            return Deadline(result.timestamp(), True)
        if isinstance(result, int | float) and not isinstance(result, bool) and not math.isnan(result):
            return Deadline(float(result), False)
        raise UsageError(f"{self.query.__qualname__} has returned {result!r:.100}: {_DEADLINES}")

    def encode(self, now: float | datetime) -> bytes:
        """Encode a call of the command. Raises `UsageError` if it takes the other kind of time."""
        return self.command.encode(self.prefix, *self.command.split([now]))


def timer_queries(cls: type) -> dict[str, str]:
    """Return the name of each timer's query, by the name of its command. An override stays a timer."""
    members = (item for base in reversed(cls.__mro__) for item in vars(base).items())
    commands = ((name, each) for name, each in members if kind_of(each) == "command")
    return {name: at for name, each in commands if (at := options_of(original_function(each)).at)}


def has_timers(cls: type) -> bool:
    return bool(timer_queries(cls))


def timers_of(machine: StateMachine, prefix: str) -> list[Timer]:
    """Return the timers of a state machine, without those of its parts.

    Raises:
        UsageError: A timer could never fire.
    """
    cls, timers = type(machine), []
    for name, query_name in sorted(timer_queries(cls).items()):
        # Both are found by name, so that a subclass can override either.
        command, query = getattr(cls, name), getattr(cls, query_name, None)
        label = f"{cls.__qualname__}.{name}"
        if query is None or kind_of(query) != "query":
            raise UsageError(
                f"{label} has at={query_name}, but {cls.__qualname__} has no such query: define it in this "
                "class, and mark it with @oarlock.query"
            )
        if not spec_of(query, machine).accepts(0):
            raise UsageError(f"{label} has at={query_name}, so that query must need no argument besides self")
        if not (spec := spec_of(command, machine)).accepts(1):
            raise UsageError(
                f"{label} is a timer, so it gets one argument, the present time: define it as "
                f"{name}(self, now)"
            )
        timers.append(timer := Timer(machine, prefix, spec, query))
        _check_annotations(timer)
    return timers


def _check_annotations(timer: Timer) -> None:
    """Refuse at the start what would otherwise only fail at the first deadline."""
    returned = _classes_in(hints_of(timer.query, timer.machine).get("return", Any))
    taken = _classes_in(timer.command.annotations[0])
    if returned is None:
        return
    kinds = {datetime if issubclass(each, datetime) else float for each in returned if _is_time(each)}
    if returned and not kinds:
        raise UsageError(f"{timer.query.__qualname__} cannot return a {returned[0].__name__}: {_DEADLINES}")
    for kind in (float, datetime):
        if kind in kinds and taken is not None and not any(issubclass(kind, each) for each in taken):
            raise UsageError(
                f"{timer.command.qualname} gets the present time on the clock of {timer.query.__name__}: "
                f"annotate its parameter {timer.command.names[0]} with {kind.__name__}"
            )


def _is_time(cls: type) -> bool:
    return issubclass(cls, int | float | datetime) and cls is not bool


def _classes_in(hint: Any) -> list[type] | None:
    """Return the classes that an annotation allows besides None, or None if only a value can tell."""
    if get_origin(hint) is Annotated:
        return _classes_in(get_args(hint)[0])
    if get_origin(hint) in (Union, UnionType):
        choices = [_classes_in(each) for each in get_args(hint)]
        return None if None in choices else [cls for each in choices for cls in each or ()]
    if hint is None or hint is NoneType:
        return []
    # A library's class, such as Pydantic's `AwareDatetime`, may stand for values of another.
    is_plain = type(hint) is type and hint is not object and hint.__module__ in ("builtins", "datetime")
    return [hint] if is_plain else None
