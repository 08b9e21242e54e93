"""What the schedule of the backups and that of the log have in common: what to save, and who goes first."""

from oarlock.machine.adapter import MachineAdapter
from oarlock.machine.versions import BUILT_IN
from oarlock.raft import NodeId
from oarlock.runtime.runtime import Runtime


def last_command(adapter: MachineAdapter) -> int:
    """Return the index of the application's latest command, or 0.

    A restore ends all locks and sessions, so their renewals are not worth saving.
    """
    last_run = adapter.last_run.copy()  # A worker thread may be applying commands.
    return max((index for name, index in last_run.items() if not name.startswith(BUILT_IN)), default=0)


def in_turn(runtime: Runtime) -> list[NodeId]:
    """Return this member and the connected ones in order. The leader is last, because it is the busiest."""
    members = [runtime.node_id, *filter(runtime.is_connected, runtime.others)]
    return sorted(members, key=lambda each: (each == runtime.leader_id, each))
