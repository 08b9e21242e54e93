"""Draws random commands and queries to test a user's state machine.

The user can provide functions that draw the arguments. By default, the arguments are random values of the
annotated types. They are always in the order of the parameters, including keyword-only ones.
"""

import inspect
import random
from collections.abc import Callable, Sequence
from typing import Any

from oarlock.errors import UsageError
from oarlock.machine import StateMachine
from oarlock.machine.declare import commands_of, kind_of, queries_of
from oarlock.machine.timers import timer_queries
from oarlock.machine.values.calls import spec_of
from oarlock.machine.values.generics import hints_of
from oarlock.sim.machine_tests.values import values_of

Method = Callable[..., Any]
Draw = Callable[[random.Random], Any]
Asked = Method | tuple[Method, Draw]
"""A method whose arguments are generated from its annotations, or a (method, argument generator) pair."""

_QUERY_SHARE = 0.3


def apply(data: bytes) -> None:
    """A placeholder method for the commands of a low-level `Machine`, which are plain bytes."""


class Operations:
    """Draws random commands and queries to test a user's state machine.

    Args:
        commands, queries: the machine's methods to call. None selects all commands, or all queries.
        drawn: a function that generates a whole call as ``(method, argument, …)``, or as bytes for a
            `Machine`. `drawn` is mutually exclusive with `commands` and `queries`.
        old: the pre-upgrade machine, whose commands are also called.

    Raises:
        UsageError: the machine has no such command or query, or the method does not accept the generated
            arguments.
    """

    def __init__(
        self,
        machine: object,
        commands: Sequence[Asked] | None = None,
        queries: Sequence[Asked] | None = None,
        drawn: Draw | None = None,
        old: StateMachine | None = None,
    ) -> None:
        self._machine = machine
        kind = type(machine)
        self._drawn = drawn
        if drawn is not None and (commands is not None or queries is not None):
            raise UsageError("give operations, or commands and queries, not both")
        kinds = [kind] if old is None else [kind, type(old)]
        every = dict.fromkeys(method for each in kinds for method in commands_of(each).values())
        # The members fire the timers. A random argument would be a time that has not come.
        timers = {name for each in kinds for name in timer_queries(each)}
        others = [method for method in every if method.__name__ not in timers]
        named: Sequence[Asked] = (others or list(every)) if commands is None else commands
        self._commands = [self._operation(each, "command") for each in named]
        named = queries_of(kind) if queries is None else queries
        self._queries = [self._operation(each, "query") for each in named]
        if drawn is None:
            if not self._commands:
                raise UsageError(f"{kind.__name__} has no command to test: give operations")
            for method, draw in self._commands + self._queries:
                self.arguments(method, draw, random.Random(0))  # fail early, not during the simulation

    @property
    def queries(self) -> list[tuple[Method, Draw]]:
        """The queries that can be generated without calling the user's `operations` function."""
        return [] if self._drawn is not None else self._queries

    def draw(self, rng: random.Random) -> tuple[Method, tuple[Any, ...]]:
        """Pick a random method of the state machine, and generate its arguments; may raise `UsageError`."""
        if self._drawn is None:
            queries = self._queries and rng.random() < _QUERY_SHARE
            method, draw = rng.choice(self._queries if queries else self._commands)
            return method, self.arguments(method, draw, rng)
        drawn = self._drawn(rng)
        if isinstance(drawn, bytes):
            return apply, (drawn,)
        if not isinstance(drawn, tuple) or not drawn or kind_of(drawn[0]) is None:
            raise UsageError(
                f"operations returned {drawn!r}: return a tuple of a command or query and arguments, as in "
                f"({type(self._machine).__name__}.method, 1, 2)"
            )
        return drawn[0], drawn[1:]

    def _operation(self, asked: Asked, kind: str) -> tuple[Method, Draw]:
        method, draw = asked if isinstance(asked, tuple) else (asked, None)
        if kind_of(method) != kind:
            name = getattr(method, "__qualname__", repr(method))
            raise UsageError(f"{name} is not a {kind}: mark it with @oarlock.{kind}, or list it elsewhere")
        return method, arguments_by_types(method, self._machine) if draw is None else draw

    def arguments(self, method: Method, draw: Draw, rng: random.Random) -> tuple[Any, ...]:
        drawn = draw(rng)
        arguments = drawn if isinstance(drawn, tuple) else (drawn,)
        try:
            args, kwargs = spec_of(method, self._machine).split(arguments)
            inspect.signature(method).bind(None, *args, **kwargs)
        except TypeError as error:
            raise UsageError(f"{method.__qualname__} does not take {arguments!r}: {error}") from None
        return arguments


def arguments_by_types(method: Method, machine: object) -> Draw:
    """Return a function that draws the arguments of a method from its annotations."""
    hints = hints_of(method, machine)
    parameters = list(inspect.signature(method).parameters.values())[1:]
    draws = {each.name: values_of(hints[each.name]) for each in parameters if each.name in hints}
    spec = spec_of(method, machine)

    def draw(rng: random.Random) -> tuple[Any, ...]:
        values: list[Any] = []
        for parameter in parameters:
            if spec.accepts(len(values)) and rng.random() < 0.3:
                break
            try:
                if parameter.name not in draws:
                    raise UsageError("no random values for a parameter without an annotation")
                values.append(draws[parameter.name](rng))
            except UsageError as error:
                name = method.__qualname__
                raise UsageError(
                    f"{name}, parameter {parameter.name}: {error}: define how to draw its arguments, with "
                    f"({name}, lambda random: (…,)) in commands or queries"
                ) from None
        return tuple(values)

    return draw
