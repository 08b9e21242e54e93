"""`Parts`: a state machine composed of other state machines, each with its own snapshot."""

from __future__ import annotations

from collections.abc import Callable, Iterator
from contextlib import contextmanager
from types import MethodType
from typing import Any

from oarlock.errors import UsageError
from oarlock.machine.declare import StateMachine, check_method
from oarlock.machine.values.generics import GenericMachine


class Parts(StateMachine):
    """Base class of state machines that are composed of nested state machines, which are called parts.

    ::

        class Shop(Parts):
            def __init__(self) -> None:
                self.stock = Dict[str, int]()
                self.orders = Queue[str]()

            @oarlock.command
            def order(self, item: str) -> None:
                if not self.stock.get(item):
                    raise LookupError(f"no {item} left")
                self.orders.put(item)  # first, because it may raise `Full`, which undoes nothing
                self.stock[item] -= 1

    All state must be kept in the nested state machines. Snapshots store nested state machines by attribute
    name, so a new version of the program can add such attributes but not rename them. Any state machine with
    `snapshot` and `restore` methods can be nested.
    """

    def __setattr__(self, name: str, value: Any) -> None:
        label = f"{type(self).__name__}.{name}"
        if name in vars(self):
            raise UsageError(f"{label} cannot be replaced: change the part itself")
        if not name.startswith("__") and not _has_snapshots(value):
            raise UsageError(
                f"{label} cannot be of type {type(value).__name__}, because a snapshot would omit it: "
                "keep state in parts, for example in a Counter or a Dict, and constants in the class"
            )
        super().__setattr__(name, value)

    def snapshot(self) -> dict[str, Any]:
        return {name: part.snapshot() for name, part in parts_of(self).items()}

    def restore(self, state: dict[str, Any]) -> None:
        for name, part in parts_of(self).items():
            if name in state:  # otherwise, a version without this part wrote the snapshot
                part.restore(state[name])


def _has_snapshots(value: object) -> bool:
    return isinstance(value, StateMachine) and hasattr(value, "snapshot") and hasattr(value, "restore")


def parts_of(machine: object) -> dict[str, Any]:
    """Return the nested state machines (parts) of a state machine, by attribute name.

    For a subclass of `Parts`, the result includes every attribute that is a state machine. For classes that
    do not inherit from `Parts`, the result includes only the built-in data structures (`oarlock.batteries`).
    """
    own = getattr(machine, "__dict__", {})
    if not isinstance(machine, Parts):  # `isinstance` would wake an attribute that is a lazy proxy.
        own = {name: each for name, each in own.items() if issubclass(type(each), GenericMachine)}
    return {name: each for name, each in own.items() if isinstance(each, StateMachine)}


def parts_by_path(machine: object, *outer: object) -> dict[str, Any]:
    """Return the parts of a state machine and all their parts, by paths such as "branch.stock".

    Args:
        outer: The state machines that contain this one. References back to them are not followed.
    """
    outer = (*outer, machine)
    parts = {
        name: part for name, part in parts_of(machine).items() if all(part is not each for each in outer)
    }
    for name, part in list(parts.items()):
        parts |= {f"{name}.{path}": each for path, each in parts_by_path(part, *outer).items()}
    return parts


def by_prefix(machine: object) -> dict[str, Any]:
    """Return a state machine and all its parts, by the prefix of their commands: "", "stock." and so on."""
    return {"": machine} | {f"{path}.": part for path, part in parts_by_path(machine).items()}


def name_of_part(machine: object, part: StateMachine) -> str:
    """Return the path of a part, such as "stock" or "branch.stock".

    Raises `UsageError` if `part` is not nested in `machine`.
    """
    parts = parts_by_path(machine)
    for name, each in parts.items():
        if each is part:
            return name
    known = f"which has {', '.join(parts)}" if parts else "which has none"
    raise UsageError(
        f"this {type(part).__name__} is not a part of the {type(machine).__name__} that the replica runs, "
        f"{known}: pass an attribute of that object, which is `machine` of the replica or client"
    )


def locate(machine: Any, prefix: str, method: Callable[..., Any]) -> tuple[Any, str, Callable[..., Any]]:
    """Return the state machine, the prefix and the function that a caller means. Raises `UsageError`.

    A bound method, such as `shop.stock.add`, addresses its object: `machine`, or one of its parts.
    """
    if isinstance(method, MethodType) and isinstance(part := method.__self__, StateMachine):
        if part is not machine:
            machine, prefix = part, f"{prefix}{name_of_part(machine, part)}."
        method = getattr(type(part), method.__name__, method)
    check_method(machine, method)
    return machine, prefix, method


@contextmanager
def keeping_parts(machine: object) -> Iterator[None]:
    """Let the parts keep their identity if `restore` replaces them: commands and handles refer to them."""
    before = by_prefix(machine)
    yield
    for owner_prefix, owner in before.items():
        for name, new in parts_of(owner).items():
            old = before.get(f"{owner_prefix}{name}.")
            if old is not new and type(old) is type(new) and all(new is not each for each in before.values()):
                vars(new).update({key: each for key, each in vars(old).items() if key == "__orig_class__"})
                object.__setattr__(old, "__dict__", vars(new))
                vars(owner)[name] = old
