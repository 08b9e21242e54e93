"""Lets methods declare what they touch, so that a member wakes only the callers that a command concerns.

A *topic* is a tuple of arguments, such as a key. A method without a declaration may touch anything, except
that the methods of batteries stay within their battery.
"""

import inspect
import math
from collections.abc import Callable, Hashable, Sequence
from enum import Enum
from typing import Any

from oarlock.errors import UsageError
from oarlock.machine.annotations import signature_of
from oarlock.machine.parts import parts_of

TopicsOf = Callable[[Any, Sequence[Any]], Sequence[Hashable] | None]
"""Returns the topics of a call, given the state machine and the arguments. None stands for all topics."""

_TOPICS, _SUPPLIES, _CLAIMS = "__oarlock_topics__", "__oarlock_supplies__", "__oarlock_claims__"
_NOT_CALLED_BY_METHODS = ("__init__", "__getattribute__", "__repr__", "snapshot", "restore")


def topic[Function: Callable[..., Any]](parameter: str) -> Callable[[Function], Function]:
    """Declare that a command changes, or a query reads, only the state that one parameter selects.

    A watched query with a topic is not re-evaluated after commands with other values: ``@topic("key")``.
    """

    def declare(function: Function) -> Function:
        names = list(signature_of(function).parameters)[1:]
        if parameter not in names:
            raise UsageError(
                f"{function.__qualname__}: a topic names a parameter, but {parameter!r} is not one of {names}"
            )
        place = names.index(parameter)

        def topics_of(machine: object, arguments: Sequence[Any]) -> Sequence[Hashable] | None:
            try:
                found: list[Hashable] = list({(arguments[place],): None})
            except Exception:  # The argument is omitted, or is not hashable.
                return None
            return found if _equals_its_copies(arguments[place]) else None

        return topics(topics_of)(function)

    if not isinstance(parameter, str):
        raise UsageError('a topic names a parameter: write @topic("key")')
    return declare


def topics[Function: Callable[..., Any]](topics_of: TopicsOf) -> Callable[[Function], Function]:
    """Like `topic`, with a function that computes the topics. For a command, it sees the state afterwards."""
    return lambda function: _marked(function, _TOPICS, topics_of)


def supplies[Function: Callable[..., Any]](function: Function) -> Function:
    """Declare that a command adds one item for workers, immediately unless it is given a `delay`."""
    return _marked(function, _SUPPLIES, list(signature_of(function).parameters).index("delay") - 1)


def claims[Function: Callable[..., Any]](function: Function) -> Function:
    """Declare that a worker calls this command to get an item."""
    return _marked(function, _CLAIMS, True)


def supplied_with(machine: object, name: str) -> int | None:
    """Return the highest argument count with which a command `supplies` an item at once, or None."""
    return _inherited(machine, name, _SUPPLIES)


def is_claim(machine: object, name: str) -> bool:
    return bool(_inherited(machine, name, _CLAIMS))


def scope_of(machine: object, name: str) -> TopicsOf | None:
    """Return the function that finds a method's topics, or None if it may touch other parts, too."""
    classes = type(machine).__mro__
    owner = next((each for each in classes if name in vars(each)), None)
    if owner is None or parts_of(machine):
        return None
    for subclass in classes[: classes.index(owner)]:
        overrides = (each for each in vars(subclass) if inspect.isroutine(getattr(owner, each, None)))
        if not _is_ours(subclass) and any(each not in _NOT_CALLED_BY_METHODS for each in overrides):
            return None  # the method may call the override
    return getattr(vars(owner)[name], _TOPICS, (lambda *_: None) if _is_ours(owner) else None)


def _equals_its_copies(value: object) -> bool:
    """Whether a value can be a topic. A command and a query each decode their own copy of it."""
    if type(value).__eq__ is object.__eq__:
        return isinstance(value, Enum | None)
    return not (isinstance(value, float) and math.isnan(value))


def _is_ours(kind: type) -> bool:
    return kind.__module__.startswith(("oarlock.batteries.", "oarlock.machine.built_in.lock_table"))


def _marked[Function: Callable[..., Any]](function: Function, mark: str, value: object) -> Function:
    setattr(function, mark, value)
    return function


def _inherited(machine: object, name: str, mark: str) -> int | None:
    found = (getattr(vars(each).get(name), mark, None) for each in type(machine).__mro__)
    return next((each for each in found if each is not None), None)
