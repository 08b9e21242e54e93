"""`Originals`: notices when an attribute holds an object of which a battery has kept a copy."""

from collections import deque
from contextlib import suppress
from itertools import islice
from typing import Any

from oarlock.machine.analysis.contents import all_attributes, is_mutable, items_of, walk
from oarlock.machine.parts import Parts
from oarlock.machine.snapshots.initial import machines_in
from oarlock.machine.values.generics import GenericMachine

_REMEMBERED = 256
"""How many objects wait for the next look at the attributes."""
_VISITED_MAX = 50_000
"""How many objects one look visits, because it blocks the event loop."""


class Originals:
    """The objects that recent commands have stored in batteries: see `oarlock.machine.loans`.

    To look after every command would cost as much as a snapshot. So the attributes are searched ever more
    rarely for each command, and whenever the state is captured.

    Args:
        surprises: Receives the findings.
    """

    def __init__(self, machine: Any, surprises: dict[str, str]) -> None:
        self._machine, self._surprises = machine, surprises
        self._recent = deque[tuple[str, Any]](maxlen=_REMEMBERED)
        self._runs: dict[str, int] = {}
        self._has_attributes = not all(
            isinstance(each, GenericMachine | Parts) for each in machines_in(machine)
        )

    def add(self, command: str, items: list[Any]) -> None:
        if not self._has_attributes:
            return
        self._recent.extend((command, item) for item in items)
        runs = self._runs[command] = self._runs.get(command, 0) + 1
        if runs.bit_count() == 1:
            self.check()

    def check(self) -> None:
        commands = {id(item): command for command, item in self._recent if is_mutable(item)}
        with suppress(RuntimeError):  # another thread changes a cache
            for name, value in all_attributes(self._machine).items() if commands else ():
                for each in islice(walk([value], self._inside), _VISITED_MAX):
                    if command := commands.get(id(each)):
                        self._surprises[f"{command} {name}"] = (
                            f"the command {command} stores one object of the class {type(each).__name__} in "
                            f"a battery and in the attribute {name}, which are separate copies from then "
                            "on: keep its key in the attribute, or store an explicit copy"
                        )
        self._recent.clear()

    def _inside(self, value: Any) -> list[Any]:
        return [] if value is self._machine or issubclass(type(value), GenericMachine) else items_of(value)
