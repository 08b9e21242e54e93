"""Resets the attributes that an upgrade has changed, so that the snapshot from before it undoes it.

A class's own `restore` may leave a new attribute alone if the snapshot is too old to have it. That attribute
would keep what the upgrade has put there.
"""

from collections.abc import Iterator
from contextlib import contextmanager
from typing import Any

from oarlock.machine.analysis.contents import is_machine
from oarlock.machine.encoding.graph import Checksums, attributes
from oarlock.machine.parts import has_snapshot_methods
from oarlock.machine.snapshots.initial import InitialState
from oarlock.machine.snapshots.settings import Changes

_VALUES_MAX = 10_000
"""A larger attribute is not compared. It is reset unless the code of the upgrades shows that they keep it."""


@contextmanager
def resetting_changes(initial: InitialState) -> Iterator[None]:
    """Give the attributes that a block changes their initial values, even if it raises an exception."""
    machine = initial.machine
    before = {name: _checksums(value) for name, value in attributes(machine).items()}
    try:
        yield
    finally:
        after, blank = dict(attributes(machine)), initial.attributes_for(machine)
        for name in after.keys() - before.keys():
            object.__delattr__(machine, name)
        for name, sums in before.items():
            if name not in blank or (name in after and _is_unchanged(initial, name, after[name], sums)):
                continue
            if has_snapshot_methods(after.get(name)):  # Handles and commands refer to this very object.
                after[name].restore(blank[name].snapshot())
            elif not is_machine(after.get(name)):
                object.__setattr__(machine, name, blank[name])


def _is_unchanged(initial: InitialState, name: str, value: Any, before: dict[str, int] | None) -> bool:
    if before is not None:
        return _checksums(value) == before
    try:
        return Changes(initial.copy, ["upgrade"]).leaves_alone(name, attributes(initial.copy)[name])
    except Exception:  # In doubt, the code changes it.
        return False


def _checksums(value: Any) -> dict[str, int] | None:
    try:
        (walk := Checksums(_VALUES_MAX)).add([value])
        return walk.by_column()
    except Exception:  # It is too large, or its class refuses to be examined.
        return None
