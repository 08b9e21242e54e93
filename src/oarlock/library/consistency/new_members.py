"""Keeps a new member from replaying the log, because its code may give the old commands another effect.

No checksum of the code shows every edit, so the leader sends every empty member a recent snapshot.
"""

from functools import partial

from oarlock.library.consistency.checked_machine import CheckedMachine
from oarlock.raft import Index, Raft

_STABLE_PACKAGES = ("oarlock.batteries.", "oarlock.library.")
"""The logged commands of these state machines have the same effect in every release."""


def send_snapshots_to_new_members(raft: Raft, machine: CheckedMachine) -> None:
    """Tell the core which entries an empty member must not execute."""
    adapter = machine.adapter
    machines = [adapter.backend.machine, *adapter.parts]
    if not all(type(each).__module__.startswith(_STABLE_PACKAGES) for each in machines):
        raft.snapshots.unrepeatable_index = partial(_unrepeatable_index, machine)


def _unrepeatable_index(machine: CheckedMachine) -> Index:
    adapter = machine.adapter
    if not adapter.snapshots_enabled or adapter.backend.stateless_peers:
        return 0
    return max(adapter.replaced_at, adapter.execution.code_needed_until)
