"""`Signatures`: tells whether this member's class reads a call and its result as the leader's has."""

from typing import Any

import msgspec
from msgspec.structs import replace

from oarlock.machine.commands import CommandTable
from oarlock.machine.encoding.unordered_checksum import checksum
from oarlock.machine.values.calls import Call


class Signatures:
    """The checksums of a class's commands, which are the same in each of its processes."""

    def __init__(self, commands: CommandTable) -> None:
        self._commands = commands
        self._known: dict[tuple[str, int], int] = {}

    def of(self, call: Call) -> int:
        """Identify a command's types, and the defaults that a call uses. It is 0 for an unknown command."""
        found, count = self._commands.by_name.get(call.name), len(call.arguments)
        if found is None or count > len(found.spec.names):
            return 0
        if (key := (call.name, count)) not in self._known:
            spec = found.spec
            nodes = (*spec.parameter_types, *spec.result_types)
            types = [replace(each, values=[]) if each.unordered else each for each in nodes]
            defaults = [_encoded(spec.signature.parameters[name].default) for name in spec.names[count:]]
            self._known[key] = checksum((types, defaults)) or 1
        return self._known[key]


def _encoded(default: Any) -> bytes:
    try:
        return msgspec.msgpack.encode(default, order="deterministic")
    except Exception:  # A default can be any object.
        return b""
