"""The simulated operator, who changes the membership and transfers leadership.

The operator sends one request at a time, to the leader or another member. Rejections and timeouts are normal
outcomes. Each operator request is an entry in the simulation's fault schedule. The operator's random choices
depend only on the `amount` field of its schedule entry, so they stay the same when the shrinker removes other
faults.

**Bounds.** The operator must not make recovery impossible: there are always at least three voters, and a
majority of them has intact data. Any member may be removed or demoted, including the leader and members that
are down or partitioned.

Two voter removals with unknown outcomes could together leave too few intact voters. Each removal is therefore
conditional on the configuration that the operator saw (`Change.expected_index`), and is rejected if the
configuration has changed since.
"""

import random
from collections.abc import Awaitable, Callable
from functools import partial
from typing import TYPE_CHECKING

from msgspec.structs import replace

from oarlock.errors import OarlockError
from oarlock.node.self_adding import has_added_itself
from oarlock.raft import Configuration, Member, NodeId
from oarlock.raft.types import NOBODY, Change
from oarlock.runtime.leaving import leave
from oarlock.runtime.replacement import replaced_voters
from oarlock.runtime.runtime import Runtime
from oarlock.sim.plan import LEADER, Fault

if TYPE_CHECKING:
    from oarlock.sim.engine.cluster import Cluster
    from oarlock.sim.engine.member import SimMember

VOTERS_MIN = 3
VOTERS_MAX = 7
NEW_MACHINES_MAX = 8
"""Maximum number of machines added in one run."""
_TIMEOUT_FACTOR = 2.0
"""How long the operator waits for a response, as a multiple of the request timeout."""
_POLL_SECONDS = 0.05

_PLACEHOLDER = Member(NOBODY, "")
"""Placeholder for a machine that has not been created yet."""


_Request = Callable[[], Awaitable[object]]


class Operator:
    """Requests the membership changes and leadership transfers that are scheduled in a simulation.

    Attributes:
        shrinking: voter removals that may still take effect. Faults must not damage a member that the cluster
            would need after those removals.
    """

    def __init__(self, cluster: Cluster) -> None:
        self._cluster = cluster
        self._busy: object | None = None
        self.shrinking: list[Change] = []

    def transfer(self, fault: Fault, members: list[SimMember]) -> None:
        """Request a leadership transfer to the fault's first target.

        If that target is already the leader, any other member may take over.
        """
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
        """Request the configuration change that `fault.amount` selects."""
        cluster = self._cluster
        rng = cluster.world.stream(f"operator/{fault.amount}")
        running = cluster.running()
        if not running:
            self._log("change: no member is running")
            return
        leader = cluster.leader()
        asked = leader if leader is not None and rng.random() < 0.4 else rng.choice(running)
        runtime = asked.runtime
        if self._busy is not None or runtime is None:
            self._log("change: the previous one is in progress")
            return
        if not runtime.configuration.voters:
            self._log(f"change: {asked.name} does not know the members yet")
            return
        if runtime.raft.configuration_index > runtime.commit_index:
            self._log(f"change: {asked.name} has one in progress")
            return
        change = ChangePicker(cluster, runtime, rng).choose()
        if change is None:
            self._log("change: none is possible")
            return
        index = runtime.raft.configuration_index
        self.shrinking = [each for each in self.shrinking if each.expected_index >= index]
        if change.expected_index:
            self.shrinking.append(change)
        timeout = cluster.parameters.request_timeout
        request = partial(runtime.change_membership, change, timeout)
        self._ask(asked, _described(change), request, partial(self._start, change))

    def leave(self, member: SimMember, *, restarts: bool) -> None:
        """Let a member leave. Then either switch its machine off for good, or restart it with its data."""
        cluster, runtime = self._cluster, member.runtime
        if runtime is None or self._busy is not None:
            self._log(f"leave: {member.name} cannot be asked now")
            return
        member.is_leaving = True
        member_id = member.id

        async def configuration() -> Configuration:
            return runtime.committed_configuration

        def dispose() -> None:
            if member.removed and member.alive:  # it is still shutting down
                cluster.world.after(_POLL_SECONDS, dispose)
            elif member.id == member_id and not member.lost:
                member.kill()
                member.removed = not (restarts and member.has_disk)
                member.has_left = True
                member.start()

        timeout = cluster.parameters.request_timeout
        request = partial(leave, runtime.status, configuration, runtime.change_membership, timeout)
        self._ask(member, "leave", request, partial(cluster.world.after, _POLL_SECONDS, dispose))

    def _start(self, change: Change) -> None:
        """Start the machines that a completed membership change has added."""
        new = [member.id for member in change.add]
        for machine in self._cluster.members.values():
            if machine.id in new:
                machine.start()

    def _ask(self, asked: SimMember, text: str, request: _Request, made: Callable[[], object]) -> None:
        """Send a request to a member, and call `made` if the member reports success."""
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
        seconds = _TIMEOUT_FACTOR * self._cluster.parameters.request_timeout
        world.after(seconds, lambda: over(f"{asked.name} does not answer", False))

    def _log(self, text: str) -> None:
        self._cluster.world.note("-", "admin", text)


_CHANGE_KINDS = (
    *("add", "add learner", "add two, remove one", "remove", "remove leader", "remove two"),
    *("demote", "promote", "swap", "change priority"),
)
"""Changes that the operator may request."""


class ChangePicker:
    """Chooses the next membership change that the operator of a simulated cluster requests.

    Args:
        runtime: the runtime of the member that receives the request. The change is based on this member's
            configuration.
        rng: the random number generator.
    """

    def __init__(self, cluster: Cluster, runtime: Runtime, rng: random.Random) -> None:
        self._cluster = cluster
        self._configuration: Configuration = runtime.configuration
        self._index = runtime.raft.configuration_index
        self._rng = rng

    def choose(self) -> Change | None:
        """Choose a membership change that keeps the cluster recoverable, or return None."""
        kinds = list(_CHANGE_KINDS)
        self._rng.shuffle(kinds)
        if self._rng.random() < 0.3:
            kinds.insert(0, "replace")
        for kind in kinds:
            change = self._replace() if kind == "replace" else self._change(kind)
            if change is not None and self._is_safe(change):
                new = tuple(self._cluster.add() for _ in change.add)
                seen = self._index if change.remove or change.demote or change.update else 0
                return replace(change, add=new, expected_index=seen)
        return None

    def _is_safe(self, change: Change) -> bool:
        before = self._configuration
        if self._returning() & {*change.remove, *change.demote, *change.promote}:
            return False
        after = voters_after(before, change)
        return len(after) >= min(VOTERS_MIN, len(before.voters)) and can_run(self._cluster, after, NOBODY)

    def _returning(self) -> set[NodeId]:
        """Return the voters that lost their data, and the members that are automatically replacing them."""
        configuration = self._configuration
        slots = {member.id: replaced_voters(configuration, member.id) for member in configuration.members}
        return {node_id for replacement, lost in slots.items() if lost for node_id in (replacement, *lost)}

    def _replace(self) -> Change | None:
        """Replace a member whose data is lost or corrupt, before it can rejoin by itself.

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
        enough = len(configuration.voters) > VOTERS_MIN and self._rng.random() < 0.5
        return Change(add=() if enough else self._machines(1), remove=(ids[0],))

    def _change(self, kind: str) -> Change | None:
        """Return a change of this kind, or None if it is not currently possible."""
        configuration, rng = self._configuration, self._rng
        voters = configuration.voters
        # The checkers take every promotion of a member that has added itself for its own request.
        learners = tuple(each for each in configuration.learners if not has_added_itself(each))
        size = len(voters) + len(configuration.joining)
        match kind:
            case "add" if size < VOTERS_MAX and (new := self._machines(1)):
                return Change(add=new)
            case "add learner" if len(learners) < 2 and (new := self._machines(1)):
                return Change(add=new, learners=True)
            case "add two, remove one" if size <= VOTERS_MAX - 2 and (new := self._machines(2)):
                return Change(add=new, remove=(rng.choice(voters),))
            case "remove":
                return Change(remove=(rng.choice(configuration.ids),))
            case "remove leader" if (leader := self._cluster.leader()) and leader.id in configuration.ids:
                return Change(remove=(leader.id,))
            case "remove two" if len(voters) >= VOTERS_MIN + 2:  # atomically, by joint consensus
                one, two = rng.sample(voters, 2)
                if rng.random() < 0.5:
                    return Change(remove=tuple(sorted((one, two))))
                return Change(remove=(one,), demote=(two,))
            case "demote":
                return Change(demote=(rng.choice(voters),))
            case "promote" if learners and len(voters) < VOTERS_MAX:
                return Change(promote=(rng.choice(learners),))
            case "swap" if learners:  # a learner takes the place of a voter, by joint consensus
                learner, voter = rng.choice(learners), rng.choice(voters)
                if rng.random() < 0.5:
                    return Change(promote=(learner,), remove=(voter,))
                return Change(promote=(learner,), demote=(voter,))
            case "change priority" if configuration.members:
                member = rng.choice(configuration.members)
                return Change(update=(replace(member, priority=rng.choice((0, 1, 5))),))
        return None

    def _machines(self, count: int) -> tuple[Member, ...]:
        """Return placeholders for new machines, or nothing if the machine limit is reached."""
        cluster = self._cluster
        if len(cluster.members) + count > cluster.parameters.members + NEW_MACHINES_MAX:
            return ()
        return (_PLACEHOLDER,) * count


def voters_after(configuration: Configuration, change: Change) -> tuple[NodeId, ...]:
    """Return the voters after a membership change, excluding members that it adds."""
    gone = {*change.remove, *change.demote}
    return tuple(sorted({*configuration.voters, *change.promote} - gone))


def can_run(cluster: Cluster, voters: tuple[NodeId, ...], without: NodeId) -> bool:
    """Whether a majority of these voters would still have intact data after one more member's data loss."""
    members = cluster.members.values()
    intact = {member.id for member in members if not (member.damaged or member.is_leaving)} - {without}
    # A learner that has added itself may have requested its promotion just before it lost its data.
    doomed = {member.id for member in members if has_added_itself(member.id) and not member.removed} - intact
    return len(intact.intersection(voters)) > len(doomed.union(voters)) // 2


def can_lose(cluster: Cluster, shrinking: list[Change], member: SimMember) -> bool:
    """Whether the cluster can survive the permanent loss of a member's data.

    The loss is survivable if bootstrap is complete and every possible configuration keeps a quorum. The
    possible configurations are each member's current configuration, and any configuration that a pending
    request may produce.
    """
    runtimes = [each.runtime for each in cluster.members.values() if each.runtime is not None]
    found = [each.configuration for each in runtimes] + [each.committed_configuration for each in runtimes]
    sides = [configuration.voters for configuration in found]
    sides += [configuration.outgoing for configuration in found if configuration.outgoing]
    sides += [(*configuration.voters, *configuration.joining) for configuration in found]
    sides += [voters_after(configuration, change) for configuration in found for change in shrinking]
    return cluster.bootstrapped and bool(sides) and all(can_run(cluster, each, member.id) for each in sides)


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
