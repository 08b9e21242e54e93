"""`OutdatedState`: keeps a program from reading the attributes of a member that stands by."""

from contextlib import suppress
from typing import Any

from oarlock.errors import Busy, with_code
from oarlock.library.remote.state_guard import hiding_class
from oarlock.machine.adapter import MachineAdapter
from oarlock.machine.backends.objects import ObjectBackend


class OutdatedState:
    """Makes reads of a state machine's attributes raise `Busy` while they are out of date.

    Methods, callbacks, settings and the parts themselves stay accessible.
    """

    def __init__(self, adapter: MachineAdapter) -> None:
        self._machines = [adapter.backend.machine, *adapter.parts]
        self._classes = [type(each) for each in self._machines]
        self._hiding: dict[type, type] = {}
        self._reason = ""
        self._settings: frozenset[str] = frozenset()
        backend = adapter.backend
        if isinstance(backend, ObjectBackend) and backend.can_snapshot and backend.methods.derived:
            self._settings = backend.methods.derived.settings.union(backend.methods.derived.inputs)

    def note(self, reason: str) -> None:
        """Hide the state, or show it again if the reason is ""."""
        self._reason = reason
        for machine, cls in zip(self._machines, self._classes, strict=True):
            with suppress(TypeError):  # A class can forbid subclasses, which must not stop its member.
                if reason and cls not in self._hiding:
                    self._hiding[cls] = hiding_class(cls, self._read)
                object.__setattr__(machine, "__class__", self._hiding[cls] if reason else cls)

    def _read(self, machine: Any, name: str) -> Any:
        value = object.__getattribute__(machine, name)
        if name.startswith("__") or name.isupper() or callable(value):
            return value
        is_setting = machine is self._machines[0] and name in self._settings
        if is_setting or any(value is each for each in self._machines):
            return value
        problem = (
            f"{type(machine).__name__}.{name} is out of date on this member: {self._reason}. Read it in a "
            "query, which is forwarded"
        )
        raise with_code(Busy(problem), "other_build")
