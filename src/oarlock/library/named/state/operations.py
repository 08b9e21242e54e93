"""`operation`: declares what members and clients need to know about a command or a query of `Structures`."""

from collections.abc import Callable, Hashable, Sequence
from typing import Any

from oarlock.machine.declare import needs_level
from oarlock.machine.topics import TopicsOf, topics

Rehearsal = Callable[..., object]
"""Gets a `Draft` and all arguments of a call, and raises whatever the call would raise.

If the call's result can be large, or is used as a condition, the rehearsal has to return that result.
Otherwise, its return value does not matter.
"""
_REHEARSAL = "__oarlock_rehearsal__"


def operation[Function: Callable[..., Any]](
    touches: TopicsOf, *, since: int = 0, step: bool | Rehearsal = False
) -> Callable[[Function], Function]:
    """Declare a method of `Structures`, below its `@command` or `@query`.

    Args:
        touches: What a command changes, or a query reads, so that a member wakes only the watches that it
            concerns. It is usually one of the functions in this module.
        since: The feature level that has introduced the method, as a rule of `Since`. Below that level,
            members accept neither the command nor the step.
        step: Whether a transaction may call the method. With True, the method is its own rehearsal, and gets
            a `Draft` as `self`. So it may use nothing of `self` but `_change_keys` and `_read_keys`.
    """

    def declare(method: Function) -> Function:
        if step:
            setattr(method, _REHEARSAL, method if step is True else step)
        return needs_level(since)(topics(touches)(method))

    return declare


def rehearsal_of(method: object) -> Rehearsal | None:
    """Return the rehearsal of a method, or None if it cannot be a step of a transaction."""
    return getattr(method, _REHEARSAL, None)


# ---- What a call touches. Its first argument is the name of a structure, and its second one may be a key.


def changes_key(machine: object, arguments: Sequence[Any]) -> list[Hashable]:
    """Return the topics of a command that changes one key. Any other command needs `changes_all`."""
    return [(arguments[0], (arguments[1],)), (arguments[0], "any key")]


def changes_all(machine: object, arguments: Sequence[Any]) -> list[Hashable]:
    return [(arguments[0], "any key"), (arguments[0], "all keys")]


def changes_nothing_watched(machine: object, arguments: Sequence[Any]) -> list[Hashable]:
    return []


def reads_key(machine: object, arguments: Sequence[Any]) -> list[Hashable]:
    """Return the topics of a query that reads one key."""
    return [(arguments[0], (arguments[1],)), (arguments[0], "all keys")]


def reads_keys(machine: object, arguments: Sequence[Any]) -> list[Hashable]:
    """Return the topics of a query that reads several keys, which are its only argument after the name."""
    name, keys = arguments
    return [*((name, (key,)) for key in dict.fromkeys(keys)), (name, "all keys")]


def reads_all(machine: object, arguments: Sequence[Any]) -> list[Hashable]:
    return [(arguments[0], "any key")]


def touches_anything(machine: object, arguments: Sequence[Any]) -> None:
    return None
