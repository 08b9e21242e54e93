"""Blocks reads of a state machine's attributes in a process that does not hold the state."""

import types
from collections.abc import Callable
from functools import cache
from typing import Any

from oarlock.errors import UsageError
from oarlock.machine import StateMachine
from oarlock.machine.parts import by_prefix, parts_of


def hide_state(machine: StateMachine) -> None:
    """Make direct reads of a machine's state raise `UsageError`. Nested state machines stay accessible."""
    for each in by_prefix(machine).values():
        kind: Any = type(each)
        object.__setattr__(each, "__class__", _hidden(kind))


@cache
def _hidden(kind: type) -> type:
    return hiding_class(kind, _read)


def hiding_class(kind: type, read: Callable[[Any, str], Any]) -> type:
    """Derive a class that only differs in how it reads attributes."""
    names = {name: getattr(kind, name) for name in ("__module__", "__qualname__", "__doc__")}
    names["__getattribute__"] = lambda machine, name: read(machine, name)
    return types.new_class(kind.__name__, (kind,), exec_body=lambda body: body.update(names))


def _read(machine: Any, name: str) -> Any:
    """Return a method, class constant or nested state machine. Otherwise, raise `UsageError`."""
    value = object.__getattribute__(machine, name)
    if name.startswith("__") or name not in vars(machine):
        return value
    if any(value is part for part in parts_of(machine).values()):
        return value
    label = type(machine).__name__
    raise UsageError(
        f"{label}.{name} cannot be read here, because the state is in the member's process: "
        f"write a method with @oarlock.query, and use await replica.query({label}.method)"
    )
