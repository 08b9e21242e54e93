"""Takes a battery through an encoded snapshot."""

from typing import Any

from oarlock.machine.adapter import MachineAdapter


def restored(battery: Any) -> Any:
    """Return a new battery with the state of this one."""
    fresh = getattr(battery, "__orig_class__", type(battery))()
    source, target = MachineAdapter(battery), MachineAdapter(fresh)
    target.install(target.prepare(source.capture().chunks()), 1)
    return fresh
