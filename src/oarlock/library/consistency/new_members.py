"""Keeps a new member from replaying the log, because its code may give the old commands another effect.

No checksum of the code shows every edit, so the leader sends every empty member a recent snapshot.
"""

from oarlock.library.consistency.checked_machine import CheckedMachine
from oarlock.raft import Index

_STABLE_PACKAGES = ("oarlock.batteries.", "oarlock.library.")
"""The logged commands of these state machines have the same effect in every release."""


def has_stable_commands(machine: CheckedMachine) -> bool:
    """Return whether a new member may replay the log after all, because only Oarlock's own code runs it."""
    adapter = machine.adapter
    machines = [adapter.backend.machine, *adapter.parts]
    return all(type(each).__module__.startswith(_STABLE_PACKAGES) for each in machines)


def unrepeatable_index(machine: CheckedMachine) -> Index:
    """Return the last entry that an empty member must not execute, or 0."""
    adapter = machine.adapter
    if not adapter.snapshots_enabled or adapter.backend.stateless_peers:
        return 0
    return max(adapter.replaced_at, adapter.execution.code_needed_until)
