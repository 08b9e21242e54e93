"""`Excuses`: tells which results of unchanged code may differ in a replay without halting the member.

All members can halt at once, so these results are spared, which differ in correct programs too:

- one that contains a sequence, whose order may be that of a set;
- one with a float such as 2.0, which may have been an int before a snapshot was loaded;
- that of an exempt command;
- that of a command that measures a duration.
"""

import sys
import time
from collections.abc import Iterator
from typing import Any

import msgspec

from oarlock.machine.adapter import MachineAdapter
from oarlock.machine.analysis.contents import Program
from oarlock.machine.analysis.reach import Reach
from oarlock.machine.analysis.uses import codes_in, names_in
from oarlock.machine.declare import options_of
from oarlock.machine.encoding.pydantic_models import encode_value
from oarlock.machine.evolution.nodes import Types
from oarlock.machine.fingerprints import is_result

_STOPWATCHES = {
    name + unit: getattr(time, name + unit) for name in ("perf_counter", "monotonic") for unit in ("", "_ns")
}

_SEQUENCES = ("list", "tuple", "array", "any")
"""The kinds of types whose values may be sequences."""


class Excuses:
    """The excuses for the results of one replay."""

    def __init__(self, adapter: MachineAdapter) -> None:
        self._adapter = adapter
        self._varying: set[int] = set()
        self._by_command: dict[str, bool] = {}

    def note_other_result(self, index: int, result: object, recorded: bytes) -> None:
        """Look at a result that has another checksum than recorded, before a later command can change it."""
        # No order explains that a command succeeds whose caller was told that it had failed.
        if is_result(int.from_bytes(recorded, sys.byteorder)) and self._may_vary(index, result):
            self._varying.add(index)

    def _may_vary(self, index: int, result: object) -> bool:
        command = self._adapter.commands.by_name.get("".join(self._adapter.fingerprints.names(index, index)))
        types = [] if command is None else command.spec.result_types
        if command is not None and type(result) is int and command.spec.results.schema.optional:
            # `Results.comparable` has already reduced this result to a checksum.
            return any(each.kind in _SEQUENCES for each in types)
        try:
            values = [*_values_in(msgspec.msgpack.decode(encode_value(result)))]
        except Exception:  # Encoding runs the code of models, and a key may have no plain form.
            return True
        has_whole_float = any(type(each) is float and each.is_integer() for each in values)
        return any(type(each) in (list, tuple) for each in values) or (has_whole_float and _keeps_ints(types))

    def covers(self, name: str, index: int) -> bool:
        """Return whether the command at an index may have another result. Ask only once for each index."""
        if index in self._varying:
            self._varying.remove(index)
            return True
        if name not in self._by_command:
            command = self._adapter.commands.by_name.get(name)
            self._by_command[name] = command is not None and (
                options_of(command.method).is_exempt or self._measures_time(command.method)
            )
        return self._by_command[name]

    def _measures_time(self, method: Any) -> bool:
        machines = (self._adapter.backend.machine, *self._adapter.parts)
        classes = [type(each) for each in machines]
        reach = Reach(Program(classes), [method, *classes])
        names = {
            name for each in reach.functions for code in codes_in(each.__code__) for name in names_in(code)
        }
        # A clock can have another name, as after `self.clock = time.monotonic`.
        values = [value for _, value in reach.data]
        values += [getattr(each, "__dict__", {}).get(name) for each in machines for name in names]
        return any(
            name in names or any(value is clock for value in values) for name, clock in _STOPWATCHES.items()
        )


def _values_in(plain: Any) -> Iterator[Any]:
    """Yield a decoded value, and the keys and values of the dictionaries in it."""
    left = [plain]
    while left:
        yield (value := left.pop())
        if type(value) is dict:
            left += [*value, *value.values()]


def _keeps_ints(types: Types) -> bool:
    """Whether a type has a place for a float where an int stays an int, and so has another checksum."""
    alternatives = [{types[place].kind for place in each.inner} for each in types if each.kind == "union"]
    return any(each.kind == "any" for each in types) or any(each >= {"int", "float"} for each in alternatives)
