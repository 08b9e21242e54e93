"""The commands of a user's `Machine`, which are bytes. Both its callers and `BytesBackend` use them."""

from typing import Any, cast

from oarlock.errors import UsageError
from oarlock.machine.declare import StateMachine, command
from oarlock.machine.ports import Machine
from oarlock.machine.values.calls import encode_call

_METHODS = ("applied_index", "apply", "can_snapshot", "capture", "prepare", "install", "close")


class Returned(Exception):
    """Raised from an exception that a `Machine` has returned as a result, which never stops the member."""


class MachineCommands(StateMachine):
    """Declares the one command that the log has for a `Machine`, and hands over its staged result."""

    staged: Any = None

    @command
    def apply(self, data: bytes) -> Any:
        result, self.staged = self.staged, None
        if isinstance(result, Exception):
            raise Returned from result
        return result


def is_machine(machine: object) -> bool:
    """Whether an object implements the low-level `Machine`."""
    return not isinstance(machine, StateMachine | type) and all(hasattr(machine, each) for each in _METHODS)


def stand_in(machine: object) -> Machine | None:
    """Return an instance without a state if given a `Machine` or its class, whose constructor is not run."""
    cls: Any = machine if isinstance(machine, type) else type(machine)
    if issubclass(cls, StateMachine) or not all(hasattr(cls, each) for each in ("apply", "install")):
        return None
    if hasattr(cls, "__del__"):  # it would release what no constructor has opened
        names = {"__del__": lambda _: None, "__orig_class__": cls, "__module__": cls.__module__}
        cls = type(cls)(cls.__name__, (cls,), names)
    return cast("Machine", object.__new__(cls))


def encode_bytes(machine: object, data: bytes, *more: object) -> bytes:
    """Encode a command of a `Machine` for the log. Raises `UsageError`."""
    if isinstance(machine, StateMachine):
        raise UsageError(f"a command of {type(machine).__name__} is one of its methods, not bytes")
    if any(more):
        raise UsageError("a Machine command takes no arguments: encode them in its bytes")
    return encode_call(MachineCommands.apply, (data,), {})
