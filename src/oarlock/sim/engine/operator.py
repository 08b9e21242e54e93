"""The operator of a simulated cluster, who changes the membership and transfers leadership.

The operator sends one request at a time, to the leader or another member. The member may refuse the request,
or not answer in time: both are normal outcomes. Each request is a fault in the simulation's plan. The
operator's random choices depend only on that fault's `amount`, so they stay the same when other faults are
removed from the plan.

**Bounds.** The operator's changes must not prevent the cluster from recovering. There are always at least
three voters, and the data of a majority of them is undamaged. Members that are down or cut off may be removed
or demoted, and so may the leader.

Two removals of voters with unknown outcomes could together violate the bounds. So each request to remove a
voter names the configuration that the operator saw (`Change.expected_index`). The cluster refuses the request
if the configuration has changed since.
"""

from __future__ import annotations

import random
from collections.abc import Callable, Coroutine
from typing import TYPE_CHECKING, Any

from msgspec.structs import replace

from oarlock.errors import OarlockError
from oarlock.raft import Configuration, Member, NodeId
from oarlock.raft.succession import vacant_seats
from oarlock.raft.types import NOBODY, Change
from oarlock.runtime import Runtime
from oarlock.sim.plan import LEADER, Fault

if TYPE_CHECKING:
    from oarlock.sim.engine.cluster import Cluster
    from oarlock.sim.engine.member import SimMember

VOTERS_MIN = 3
VOTERS_MAX = 7
NEW_MACHINES_MAX = 8
"""Most machines that are added in one run."""
_PATIENCE = 2.0
"""Number of request timeouts that the operator waits for a member that does not answer."""

_TO_COME = Member(NOBODY, "")
"""Stands for a new machine that has not been created yet."""


class Operator:
    """Changes the membership and the leader of a simulated cluster, as the simulation's plan says.

    Attributes:
        shrinking: requested changes that remove voters and may still take effect. Faults must not damage a
            member that the cluster would need after such a change.
    """

    def __init__(self, cluster: Cluster) -> None:
        self._cluster = cluster
        self._busy: object | None = None
        self.shrinking: list[Change] = []

    def transfer(self, fault: Fault, members: list[SimMember]) -> None:
        """Ask the leader to transfer its leadership to the first target; to any member if that leads."""
        cluster = self._cluster
        leader = cluster.leader()
        if leader is None or leader.runtime is None:
            self._log("transfer: there is no leader")
            return
        anyone = not members or fault.targets[:1] == (LEADER,) or members[0] is leader
        target = NOBODY if anyone else members[0].id
        runtime, timeout = leader.runtime, cluster.parameters.request_timeout
        text = f"transfer leadership to {'anyone' if anyone else members[0].name}"
        self._ask(leader, text, lambda: runtime.transfer_leadership(target, timeout), lambda: None)

    def change(self, fault: Fault) -> None:
        """Ask for a configuration change, which `fault.amount` determines."""
        cluster = self._cluster
        chance = cluster.world.stream(f"operator/{fault.amount}")
        running = cluster.running()
        if not running:
            self._log("change: no member is running")
            return
        leader = cluster.leader()
        asked = leader if leader is not None and chance.random() < 0.4 else chance.choice(running)
        runtime = asked.runtime
        if self._busy is not None or runtime is None:
            self._log("change: the previous one is in progress")
            return
        if not runtime.configuration.voters:
            self._log(f"change: {asked.name} does not know the members yet")
            return
        if runtime.raft.configuration_index > runtime.commit_index:
            self._log(f"change: {asked.name} knows of one in progress")
            return
        change = ChangePicker(cluster, runtime, chance).choose()
        if change is None:
            self._log("change: none is possible")
            return
        self._forget_outdated(runtime)
        if change.expected_index:
            self.shrinking.append(change)
        timeout = cluster.parameters.request_timeout
        self._ask(
            asked,
            _described(change),
            lambda: runtime.change_membership(change, timeout),
            lambda: self._start(change),
        )

    def _start(self, change: Change) -> None:
        """Start the machines that a completed change has added."""
        new = [member.id for member in change.add]
        for machine in self._cluster.members.values():
            if machine.id in new:
                machine.start()

    def _forget_outdated(self, runtime: Runtime) -> None:
        index = runtime.raft.configuration_index
        self.shrinking = [change for change in self.shrinking if change.expected_index >= index]

    def _ask(
        self,
        asked: SimMember,
        text: str,
        request: Callable[[], Coroutine[Any, Any, object]],
        made: Callable[[], None],
    ) -> None:
        """Send a request to a member. `made` is called when the member reports success."""
        process, world = asked.host.process, self._cluster.world
        if self._busy is not None or process is None:
            self._log(f"{text}: the operator is busy")
            return
        self._busy = operation = object()
        self._log(f"asks {asked.name} to {text}")

        def over(outcome: str, done: bool) -> None:
            if self._busy is operation:
                self._busy = None
                self._log(f"{text}: {outcome}")
                if done:
                    made()

        async def work() -> None:
            try:
                await request()
            except OarlockError as error:
                over(f"{type(error).__name__}: {error}", False)
            else:
                over("done", True)

        process.enter(lambda: process.create_task(work()))
        seconds = _PATIENCE * self._cluster.parameters.request_timeout
        world.after(seconds, lambda: over(f"{asked.name} does not answer", False))

    def _log(self, text: str) -> None:
        self._cluster.world.note("-", "admin", text)


_WISHES = (
    *("add", "add learner", "add two, remove one", "remove", "remove leader", "remove two"),
    *("demote", "promote", "swap", "change priority"),
)
"""Changes that the operator may request."""


class ChangePicker:
    """Chooses the next membership change that the operator of a simulated cluster requests.

    Args:
        runtime: the runtime of the member that gets the request. The change is based on the configuration
            that this member knows.
        chance: makes the random choices.
    """

    def __init__(self, cluster: Cluster, runtime: Runtime, chance: random.Random) -> None:
        self._cluster = cluster
        self._configuration: Configuration = runtime.configuration
        self._index = runtime.raft.configuration_index
        self._chance = chance

    def choose(self) -> Change | None:
        """Choose a change that keeps the bounds, or None."""
        wishes = list(_WISHES)
        self._chance.shuffle(wishes)
        if self._chance.random() < 0.3:
            wishes.insert(0, "replace")
        for wish in wishes:
            change = self._replace() if wish == "replace" else self._change(wish)
            if change is not None and self._is_bearable(change):
                new = tuple(self._cluster.add() for _ in change.add)
                seen = self._index if change.remove or change.demote or change.update else 0
                return replace(change, add=new, expected_index=seen)
        return None

    def _is_bearable(self, change: Change) -> bool:
        before = self._configuration
        if self._returning() & {*change.remove, *change.demote, *change.promote}:
            return False
        after = voters_after(before, change)
        return len(after) >= min(VOTERS_MIN, len(before.voters)) and can_run(self._cluster, after, NOBODY)

    def _returning(self) -> set[NodeId]:
        """Return the voters that have lost their data, and their successors: they settle that themselves."""
        configuration = self._configuration
        seats = {member.id: vacant_seats(configuration, member.id) for member in configuration.members}
        return {node_id for heir, lost in seats.items() if lost for node_id in (heir, *lost)}

    def _replace(self) -> Change | None:
        """Replace a member whose data are lost or damaged, before it returns on its own.

        With few voters, the new member is added first.
        """
        configuration = self._configuration
        damaged = [member.id for member in self._cluster.members.values() if member.damaged]
        ids = [node_id for node_id in damaged if node_id in configuration.ids]
        if not ids:
            return None
        if ids[0] in configuration.voters and len(configuration.voters) <= VOTERS_MIN:
            new = () if configuration.joining else self._machines(1)
            return Change(add=new) if new else None
        enough = len(configuration.voters) > VOTERS_MIN and self._chance.random() < 0.5
        return Change(add=() if enough else self._machines(1), remove=(ids[0],))

    def _change(self, wish: str) -> Change | None:
        """Return a change of this kind; None: it is not possible now."""
        configuration, chance = self._configuration, self._chance
        voters, learners = configuration.voters, configuration.learners
        size = len(voters) + len(configuration.joining)
        match wish:
            case "add" if size < VOTERS_MAX and (new := self._machines(1)):
                return Change(add=new)
            case "add learner" if len(learners) < 2 and (new := self._machines(1)):
                return Change(add=new, learners=True)
            case "add two, remove one" if size <= VOTERS_MAX - 2 and (new := self._machines(2)):
                return Change(add=new, remove=(chance.choice(voters),))
            case "remove":
                return Change(remove=(chance.choice(configuration.ids),))
            case "remove leader" if (leader := self._cluster.leader()) and leader.id in configuration.ids:
                return Change(remove=(leader.id,))
            case "remove two" if len(voters) >= VOTERS_MIN + 2:  # at once, by joint consensus
                one, two = chance.sample(voters, 2)
                if chance.random() < 0.5:
                    return Change(remove=tuple(sorted((one, two))))
                return Change(remove=(one,), demote=(two,))
            case "demote":
                return Change(demote=(chance.choice(voters),))
            case "promote" if learners and len(voters) < VOTERS_MAX:
                return Change(promote=(chance.choice(learners),))
            case "swap" if learners:  # a learner takes the place of a voter, by joint consensus
                learner, voter = chance.choice(learners), chance.choice(voters)
                if chance.random() < 0.5:
                    return Change(promote=(learner,), remove=(voter,))
                return Change(promote=(learner,), demote=(voter,))
            case "change priority" if configuration.members:
                member = chance.choice(configuration.members)
                return Change(update=(replace(member, priority=chance.choice((0, 1, 5))),))
        return None

    def _machines(self, count: int) -> tuple[Member, ...]:
        """Return placeholders for machines that a successful change creates, or none if there are enough."""
        cluster = self._cluster
        if len(cluster.members) + count > cluster.parameters.members + NEW_MACHINES_MAX:
            return ()
        return (_TO_COME,) * count


def voters_after(configuration: Configuration, change: Change) -> tuple[NodeId, ...]:
    """Return the voters after the change, as far as the change determines them."""
    gone = {*change.remove, *change.demote}
    return tuple(sorted({*configuration.voters, *change.promote} - gone))


def can_run(cluster: Cluster, voters: tuple[NodeId, ...], without: NodeId) -> bool:
    """Whether a majority of these voters still has its data if the members `without` lose theirs."""
    sound = [
        member
        for member in cluster.members.values()
        if member.id in voters and member.id != without and not member.damaged
    ]
    return len(sound) > len(voters) // 2


def can_lose(cluster: Cluster, shrinking: list[Change], member: SimMember) -> bool:
    """Whether the cluster can continue for good without a member's data; asked before a fault damages it.

    This must hold once all founding members take part, and in every configuration that is in effect on any
    member, and in those that may follow from requests.
    """
    found: list[Configuration] = []
    for runtime in (each.runtime for each in cluster.members.values()):
        if runtime is not None:
            found += [runtime.committed_configuration, runtime.configuration]
    sides = [configuration.voters for configuration in found]
    sides += [configuration.outgoing for configuration in found if configuration.outgoing]
    sides += [(*configuration.voters, *configuration.joining) for configuration in found]
    sides += [voters_after(configuration, change) for configuration in found for change in shrinking]
    return cluster.founded and bool(sides) and all(can_run(cluster, voters, member.id) for voters in sides)


def _described(change: Change) -> str:
    parts = []
    for word, ids in (
        ("add learners" if change.learners else "add", [member.id for member in change.add]),
        ("promote", change.promote),
        ("demote", change.demote),
        ("remove", change.remove),
        ("prefer", [member.id for member in change.update]),
    ):
        if ids:
            parts.append(f"{word} {' '.join(f'n{node_id}' for node_id in ids)}")
    if change.expected_index:
        parts.append(f"unless the membership changed after {change.expected_index}")
    return ", ".join(parts)
