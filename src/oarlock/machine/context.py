"""`FixedContext`: the context variables, such as decimal's rounding, with which a state machine's code runs.

A callback of the event loop inherits the context of whoever has scheduled it. Without a context of its own, a
command would round as the caller who happened to begin its batch does, and differently in a replay.
"""

from __future__ import annotations

import decimal
from collections.abc import Callable
from contextvars import Context, copy_context
from typing import Any, TypeVar
from weakref import WeakKeyDictionary

T = TypeVar("T")

_defined_in: WeakKeyDictionary[type, Context] = WeakKeyDictionary()


def note_context(machine: type) -> None:
    """Remember the context of a class statement, because another thread may create the member."""
    _defined_in[machine] = copy_context()


class FixedContext:
    """A copy of the context in which a class was defined, and in which its member was created and started.

    Where those differ, the later one counts. A decimal context only counts if the program has changed it,
    because each thread gets the default one when it first computes.

    Attributes:
        of_commands: The context of all commands. It lasts, so that it does not matter where a batch ends.
    """

    def __init__(self, machine: type) -> None:
        self._sources: list[Context] = [_defined_in.get(machine, Context())]
        self.adopt_current()

    def adopt_current(self) -> None:
        """Add the context of the caller. No command may have run yet."""
        self._sources.append(copy_context())
        self._initial = Context()
        self._decimal = decimal.Context()
        untouched = (_settings(self._decimal), _PYTHONS_SETTINGS)
        for source in self._sources:
            for variable, value in source.items():
                if not isinstance(value, decimal.Context):
                    self._initial.run(variable.set, value)
                elif _settings(value) not in untouched:
                    self._decimal = value.copy()
        self.reset()

    def reset(self) -> None:
        """Undo what commands have changed."""
        self.of_commands = self._initial.copy()
        self.of_commands.run(decimal.setcontext, self._decimal.copy())

    def run(self, function: Callable[..., T], *arguments: Any) -> T:
        """Call anything but a command, in any thread. What it changes in the context ends with the call."""
        return self._initial.copy().run(self._call, function, arguments)

    def _call(self, function: Callable[..., T], arguments: tuple[Any, ...]) -> T:
        decimal.setcontext(self._decimal.copy())
        return function(*arguments)

    def has_changed(self) -> bool:
        """Whether commands have changed the decimal context, which no snapshot stores."""
        return _settings(self.of_commands.copy().run(decimal.getcontext)) != _settings(self._decimal)


def _settings(context: decimal.Context) -> tuple[Any, ...]:
    traps = {signal for signal, is_set in context.traps.items() if is_set}
    return context.prec, context.rounding, context.Emin, context.Emax, context.capitals, context.clamp, traps


_PYTHONS_SETTINGS = (
    *(28, decimal.ROUND_HALF_EVEN, -999_999, 999_999, 1, 0),
    {decimal.InvalidOperation, decimal.DivisionByZero, decimal.Overflow},
)
"""The settings of `decimal.DefaultContext`, unless the program has changed those."""
