"""`Interface`: the methods of a state machine, for a caller whose member runs in another process.

Such a caller only encodes calls and decodes results. So it needs neither a `MachineAdapter` nor the code for
snapshots, and for the named structures it only works out the signatures of the methods that it calls.
"""

from collections.abc import Callable, Sequence
from contextlib import suppress
from types import MethodType
from typing import TYPE_CHECKING, Any

import msgspec

from oarlock import __version__
from oarlock.errors import UsageError
from oarlock.machine.built_in.extensions import LOCKS, Extensions
from oarlock.machine.byte_commands import MachineCommands
from oarlock.machine.commands import BoundCommand, CommandTable
from oarlock.machine.declare import StateMachine, commands_of, kind_of, options_of, queries_of
from oarlock.machine.encoding.unordered_checksum import checksum
from oarlock.machine.evolution.nodes import ClassSchema
from oarlock.machine.parts import by_prefix, parts_by_path
from oarlock.machine.ports import Machine
from oarlock.machine.values.calls import spec_of
from oarlock.machine.versions import declared_by

if TYPE_CHECKING:
    from oarlock.machine.adapter import MachineAdapter

_STRUCTURES_CHECKSUM = checksum(f"the named structures of Oarlock {__version__}")
"""The release determines their methods, so a client need not describe them all to recognize them."""


def _is_structures(machine: object) -> bool:
    """Recognize the class of a ready member by its name, so that other programs need not import it."""
    cls = type(machine)
    return (cls.__module__, cls.__qualname__) == ("oarlock.library.named.state.structures", "Structures")


def interface_checksum(commands: CommandTable) -> int:
    """Return a member's counterpart of `Interface.checksum`."""
    is_ready = _is_structures(commands.machines[""])
    return _STRUCTURES_CHECKSUM if is_ready else checksum(commands.describe())


def schema_for_callers(machine: MachineAdapter) -> ClassSchema:
    """Return what a member tells a `SchemaGuard` about its class."""
    schema = machine.schema
    return (
        schema if machine.executor is None else msgspec.structs.replace(schema, version=machine.code_version)
    )


class Interface:
    """The commands and queries of a state machine, of its parts, and of the built-in locks.

    Args:
        served: A `StateMachine`, or an instance of a low-level `Machine`. Its state is never used.

    Attributes:
        machine: The `StateMachine` whose methods the calls name.
        machines: That machine, its parts and the locks, by the prefix of their methods' names.
        checksum: Identifies the methods. A member that reports the same one needs no translation.
        version: The version that the class declares.

    Raises:
        UsageError: The declarations contradict each other, or a parameter cannot be stored.
    """

    inside = False
    """No command ever runs here: see `CommandRunner`."""

    def __init__(self, served: StateMachine | Machine) -> None:
        self.machine = served if isinstance(served, StateMachine) else MachineCommands()
        self._parts = parts_by_path(self.machine)
        self.parts: Sequence[Any] = list(self._parts.values())
        self.extensions = Extensions(self.machine)
        self._label, self.version = type(served).__name__, declared_by(type(self.machine)).version
        self._table: CommandTable | None = None
        self._found: dict[str, BoundCommand] = {}
        self._methods: dict[str, tuple[Callable[..., Any], Any]] = {}
        if _is_structures(served):
            self.checksum = _STRUCTURES_CHECKSUM
        else:
            self.checksum = checksum(self.describe())
        self.machines: dict[str, StateMachine] = by_prefix(self.machine) | {LOCKS: self.extensions.locks}
        for prefix, each in self.machines.items():
            with suppress(UsageError):  # A program need not call a part of a part, so `find` reports it.
                self._add(prefix, each, [*queries_of(type(each)), *commands_of(type(each)).values()])
        if served is not self.machine:
            self._add("", served, queries_of(type(served)))

    def _add(self, prefix: str, machine: object, functions: list[Callable[..., Any]]) -> None:
        for function in functions:
            for name in (function.__name__, *options_of(function).was):
                self._methods[prefix + name] = function, machine

    def _whole_table(self) -> CommandTable:
        """Return the table with all signatures, which takes milliseconds for each method."""
        if self._table is None:
            self._table = CommandTable(self.machine, self._parts, self._label)
        return self._table

    def describe(self) -> ClassSchema:
        """Return the types of all methods."""
        return self._whole_table().describe()

    def find(self, name: str) -> BoundCommand:
        """Return the command with this name. Raises `UsageError`."""
        if (found := self._found.get(name)) is None:
            function, machine = self._methods.get(name, (None, None))
            if self._table is None and function is not None and kind_of(function) == "command":
                found = BoundCommand(name, MethodType(function, machine), spec_of(function, machine))
            else:
                found = self._whole_table().find(name)
            self._found[name] = found
        return found

    def decoder(self, name: str) -> Callable[[bytes], Any]:
        """Return the function that decodes a method's results. It raises `UsageError` for a wrong type."""
        method = self._methods.get(name)
        return msgspec.msgpack.decode if method is None else spec_of(*method).results.decode
