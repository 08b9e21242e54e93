"""Simulates a rolling upgrade to a new state machine class, with occasional rollbacks.

A newly added member may run either the old or the new class. A member that runs the old class must reject the
log entry that activates the new version, and any snapshot of the new version. The simulator upgrades a member
that halts for this reason, as an operator would. All members are upgraded by the end of the fault injection
phase.
"""

from collections.abc import Callable
from typing import Any

from oarlock.machine import StateMachine
from oarlock.machine.adapter import MachineAdapter
from oarlock.machine.parts import parts_of
from oarlock.raft import Index, NodeId
from oarlock.sim.engine.cluster import Cluster
from oarlock.sim.engine.member import SimMember
from oarlock.sim.machine_tests.canonical_form import Canonical, canonical
from oarlock.sim.machine_tests.execution_history import Finding

Make = Callable[[], StateMachine]

_ROLLBACK_SHARE = 0.25
_STEPS_PER_MEMBER = 3
"""Approximate number of restarts per member during the fault injection phase."""
_DOWN_SECONDS = 0.1


class CommonState:
    """The results and state that the old and new classes have in common, and that must match in an upgrade.

    A command's result or a nested state machine is compared only if it has the same annotated type in both
    classes.
    """

    def __init__(self, old: MachineAdapter, new: MachineAdapter) -> None:
        self._old_version, self._has_switch = old.code_version, new.code_version > old.code_version
        self._parts = {key.rpartition(":")[0] for key in {*old.state_keys} & {*new.state_keys}}
        self._attributes = vars(old.machine).keys() & vars(new.machine).keys()
        self._derived = old.backend.is_derived or new.backend.is_derived
        theirs = new.commands.by_name
        self._reshaped = {
            name
            for name, ours in old.commands.by_name.items()
            if name in theirs and ours.spec.result_shape != theirs[name].spec.result_shape
        }

    def applies(self, adapter: MachineAdapter) -> bool:
        """Whether old code may still be running at this log position."""
        return not self._has_switch or adapter.version <= self._old_version

    def has_result(self, name: str) -> bool:
        return name not in self._reshaped

    def state(self, adapter: MachineAdapter) -> Canonical:
        machine: Any = adapter.machine
        if not adapter.can_snapshot or self._derived:
            return canonical({name: each for name, each in vars(machine).items() if name in self._attributes})
        parts: dict[str, Any] = {"": machine, **parts_of(machine)}
        return canonical({name: part.snapshot() for name, part in parts.items() if name in self._parts})


class Upgrade:
    """The deployment of a new class in one simulation.

    Attributes:
        ran_new: the members that have ever participated in the cluster while running the new class.
    """

    def __init__(self, old: Make, new: Make) -> None:
        self.old, self._new = old, new
        self.overlap = CommonState(MachineAdapter(old()), MachineAdapter(new()))
        self._cluster: Cluster | None = None
        self._upgraded: dict[str, bool] = {}
        """For each host, whether its next process will run the new class."""
        self.ran_new: set[NodeId] = set()
        self._over = False

    def begin(self, cluster: Cluster) -> None:
        """Schedule the rolling restarts. Before this call, all members run the old class."""
        if self._cluster is not None:
            return
        self._cluster, self._rng = cluster, cluster.world.stream("upgrade")
        self._upgraded = dict.fromkeys(cluster.members, False)
        seconds = cluster.parameters.safety_seconds
        for _ in range(_STEPS_PER_MEMBER * len(cluster.members)):
            cluster.world.at(self._rng.uniform(0.1, 0.8) * seconds, self._step, cluster)
        cluster.world.at(0.99 * seconds, self._finish, cluster)

    def code_for(self, name: str) -> Make:
        """Return the state machine class that a host's next process will run."""
        if self._cluster is not None and name not in self._upgraded:
            self._upgraded[name] = self._over or self._rng.random() < 0.5
        return self._new if self._upgraded.get(name) else self.old

    def refused(self, name: str) -> None:
        """Upgrade a member that has halted because it runs the old code."""
        if self._cluster is not None:
            self._cluster.world.soon(self._deploy, self._cluster.members[name], True, True)

    def check_switch(self, name: str, index: Index) -> None:
        """Raise `Finding` if the cluster switched versions before every member had run the new class."""
        runtime = None if self._cluster is None else self._cluster.members[name].runtime
        if runtime is None:
            return  # another member checks it
        _, configuration = runtime.raft.configurations.at(index)
        if late := [f"n{each}" for each in configuration.ids if each not in self.ran_new]:
            raise Finding(
                f"the cluster has switched at index {index} without {', '.join(late)}: a bug in Oarlock"
            )

    def _step(self, cluster: Cluster) -> None:
        back = self._rng.random() < _ROLLBACK_SHARE
        members = [each for each in cluster.members.values() if self._upgraded.get(each.name, False) == back]
        if members:
            self._deploy(self._rng.choice(members), not back, self._rng.random() < 0.5)

    def _finish(self, cluster: Cluster) -> None:
        self._over = True
        for member in cluster.members.values():
            if not self._upgraded.get(member.name):
                self._deploy(member, True, True)
            elif member.alive and not member.wanted:
                member.kill()  # its old process has not finished its shutdown

    def _deploy(self, member: SimMember, new: bool, kill: bool) -> None:
        self._upgraded[member.name] = new
        member.log("start", f"gets the {'new' if new else 'old'} class")
        if member.alive:  # otherwise, a fault or the supervisor starts it
            member.kill() if kill else member.stop()
            member.world.after(_DOWN_SECONDS, member.start)
