"""`FixedContext`: the context variables, such as decimal's rounding, with which a state machine's code runs.

A callback of the event loop inherits the context of whoever has scheduled it. Without a context of its own, a
command would round as the caller who happened to begin its batch does, and differently in a replay.
"""

import decimal
import inspect
from collections.abc import Callable
from contextvars import Context, ContextVar, copy_context
from typing import Any
from weakref import WeakKeyDictionary

DecimalSettings = tuple[int, str, int, int, int, int, list[str]]
"""The precision, rounding, exponent limits, `capitals`, `clamp` and traps of a decimal context."""

_defined_in: WeakKeyDictionary[type, Context] = WeakKeyDictionary()


def note_context(machine: type) -> None:
    """Remember the context of a class statement, because another thread may create the member."""
    frame = inspect.currentframe()
    while frame is not None and frame.f_code.co_name != "<module>":
        frame = frame.f_back
    # A module may change its decimal context below the class. The copy only sees that if the context exists.
    if frame is not None and "getcontext" in frame.f_code.co_names:
        decimal.getcontext()
    _defined_in[machine] = untraced_context()


def context_of_definition(machine: type) -> Context:
    """Return the context of a class statement."""
    return _defined_in.get(machine, Context())


def untraced_context() -> Context:
    """Return a copy of the current context without OpenTelemetry's, for work that outlasts the caller."""
    context = Context()
    for variable, value in copy_context().items():
        if not type(value).__module__.startswith("opentelemetry."):
            context.run(variable.set, value)
    return context


class FixedContext:
    """A copy of the context in which a class was defined, and in which its member was created and started.

    Where those differ, the later one counts. A decimal context only counts if the program has changed it,
    because each thread gets the default one when it first computes. The trace that was active is left out,
    because the commands have nothing to do with it.

    Attributes:
        of_commands: The context of all commands. It lasts, so that it does not matter where a batch ends.
    """

    def __init__(self, machine: type) -> None:
        self._sources: list[Context] = [context_of_definition(machine)]
        self.adopt_current()

    def adopt_current(self) -> None:
        """Add the context of the caller. No command may have run yet."""
        self._sources.append(untraced_context())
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

    def reset(self, stored: DecimalSettings | None = None) -> None:
        """Undo what commands have changed, and adopt the decimal context of a snapshot that has one."""
        self.of_commands = self._initial.copy()
        self.of_commands.run(decimal.setcontext, _decimal_context(stored) if stored else self._decimal.copy())

    def run[T](self, function: Callable[..., T], *arguments: Any) -> T:
        """Store or load a snapshot, in any thread. What that changes in the context ends with the call."""
        return self._initial.copy().run(self._call, function, arguments)

    def _call[T](self, function: Callable[..., T], arguments: tuple[Any, ...]) -> T:
        self.set_decimal()
        return function(*arguments)

    def set_decimal(self) -> None:
        """Give the current context the decimal context with which commands begin."""
        decimal.setcontext(self._decimal.copy())

    def changed_decimal(self) -> DecimalSettings | None:
        """Return the decimal context if commands have changed it, which makes it a part of the state."""
        current = _settings(self.of_commands.copy().run(decimal.getcontext))
        return None if current == _settings(self._decimal) else current

    def has_changed(self, variable: ContextVar[Any]) -> bool:
        """Whether commands have left a variable with another value, which no snapshot stores."""
        if variable not in self.of_commands:
            return False
        try:
            return self.of_commands[variable] is not self._initial.copy().run(variable.get)
        except LookupError:
            return True


def isolated[T](command: Callable[..., T], *arguments: Any) -> T:
    """Run a command on one member only. What it changes in the current context ends with it."""
    context = copy_context()
    context.run(decimal.setcontext, decimal.getcontext().copy())
    return context.run(command, *arguments)


def _decimal_context(settings: DecimalSettings) -> decimal.Context:
    *numbers, traps = settings
    context = decimal.Context(*numbers, flags=[])  # type: ignore[arg-type, misc]
    for signal in context.traps:
        context.traps[signal] = signal.__name__ in traps
    return context


def _settings(context: decimal.Context) -> DecimalSettings:
    traps = sorted(signal.__name__ for signal, is_set in context.traps.items() if is_set)
    return context.prec, context.rounding, context.Emin, context.Emax, context.capitals, context.clamp, traps


_PYTHONS_SETTINGS = (
    *(28, decimal.ROUND_HALF_EVEN, -999_999, 999_999, 1, 0),
    ["DivisionByZero", "InvalidOperation", "Overflow"],
)
"""The settings of `decimal.DefaultContext`, unless the program has changed those."""
