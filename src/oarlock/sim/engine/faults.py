"""Fault injection: what each kind of fault does to the cluster, and how it ends.

Each scheduled fault has a kind, targets, a duration (`seconds`), and an `amount` from 0 to 1 that selects its
severity or variant. Most faults end after `seconds`.

=============  ==================================================================================
kill           the targets' processes are killed at a random point of their work, and restart after `seconds`;
               with an amount below 0.2, they are shut down cleanly instead (SIGTERM); with an amount above
               0.6, they are killed again while they start
power          the targets lose power together, and data that their disks had not synced may be lost; they
               restart after `seconds`; with an amount above 0.6, they are killed while they start
pause          the targets' processes are paused (SIGSTOP)
isolate        the targets can reach each other, but no other host
one_way        packets from the first target to the second are lost, but not in the other direction
partition      the targets and the other members cannot reach each other, but clients can reach all of them
slow_link      packets from the first target to the second take up to an election timeout longer
narrow_link    the first target proposes a large command, which takes one to five election timeouts to cross a
               link; with an amount above 0.7, the messages that overtake it are lost
lossy          all links lose and duplicate packets
slow_disk      the targets' disks take up to 1.4 election timeouts longer for each operation; with an amount
               above 0.7, no operation ends before the fault does
full_disk      the targets' disks fail writes with ENOSPC
sync_error     the next fsync on the targets' disks fails and drops the dirty data
small_disk     other programs fill the targets' disks, except for up to four segments of the log
rot            one bit on the first target's disk flips; with an amount up to 0.6, the member is killed, and
               detects the corruption when it restarts after `seconds`; with an amount below 0.2, the bit is
               in the last record that the killed member has written, if that is a durable batch
lose_data      the first target is killed, loses its data directory, and restarts after `seconds`
old_copy       after `seconds`, the first target is killed, and restarts with its stale data directory
drift          the targets' clocks run faster or slower, by at most a third
jump           the targets' clocks jump ahead by up to two election timeouts
transfer       the leader is asked to transfer its leadership to the first target
change         a member joins, leaves, or is replaced
add_self       one to three new members add themselves at once, through the first target; with an amount above
               0.5, the first of them is killed while it joins
leave          the first target leaves; with an amount above 0.5, it is then restarted with its old data
=============  ==================================================================================

A member whose data is lost, stale or corrupt rejoins with a new ID, and is unavailable until then. The faults
that damage data (`rot`, `lose_data` and `old_copy`) are therefore injected only if a majority of the voters
remains intact. So are `leave`, and the crash of a member without a disk.

`oarlock.sim.engine.orchestrator` has the further kinds of the workload `fleet`.
"""

from collections.abc import Callable, Iterable
from functools import partial
from typing import TYPE_CHECKING, Any

import msgspec

from oarlock.raft import Config
from oarlock.sim.engine.bit_rot import last_batch, sealed
from oarlock.sim.engine.event_log import NOBODY
from oarlock.sim.engine.loop import ProcessLoop
from oarlock.sim.engine.operator import NEW_MACHINES_MAX, Operator, can_lose
from oarlock.sim.engine.transport import OVERTAKING_PORT
from oarlock.sim.plan import LEADER, NEWCOMER, Fault

if TYPE_CHECKING:
    from oarlock.sim.engine.cluster import Cluster
    from oarlock.sim.engine.member import SimMember

DRIFT_MAX = 0.33
"""Maximum clock drift in runs without lease reads. Without leases, safety does not depend on clocks."""
LEASE_DRIFT_MAX = Config(id=1).clock_drift_bound / 2
"""Maximum clock drift in runs with lease reads.

The limit is half the drift that leases tolerate, because two clocks may drift in opposite directions.
"""
LARGE_BYTES = 32 << 10
"""The size of a large command. Only its ratio to the bandwidth matters, so it is kept cheap."""
_STARVED_ABOVE = 0.7
_SIGTERM_BELOW = 0.2
_CRASH_AT_START_ABOVE = 0.6
_STALL_ABOVE = 0.7
_NO_RESTART_ABOVE = 0.6
_LAST_RECORD_BELOW = 0.2
_SECOND_HALF = 0.5
_JOIN_SECONDS = 5.0
_FREE_SEGMENTS = 4
START_OPERATIONS = 45
"""Typical number of file operations during startup."""

_End = Callable[[], None] | None


class Faults:
    """Injects the faults of one simulation, such as crashes, partitions and full disks.

    Args:
        large_command: a command of `LARGE_BYTES` that has no effect; None if the workload has none.

    Attributes:
        over: whether the fault injection phase has ended.
    """

    def __init__(
        self, cluster: Cluster, faults: tuple[Fault, ...], large_command: bytes | None = None
    ) -> None:
        self.over = False
        self._large_command = large_command
        self._cluster = cluster
        self.operator = Operator(cluster)
        for fault in faults:
            cluster.world.at(fault.at, partial(self._begin, fault))

    def _begin(self, fault: Fault) -> None:
        if not self.over:
            self.inject(fault, self._targets(fault))

    def inject(self, fault: Fault, members: list[SimMember]) -> None:
        """Begin a fault of these members now, and schedule its end."""
        # A fault that targets the leader hits no member while there is none.
        names = " ".join(member.name for member in members) or ("nobody" if fault.targets else "all links")
        self._cluster.world.note(
            NOBODY, "fault", f"{fault.kind} {names} for {fault.seconds:.3f} s, {fault.amount:.3f}"
        )
        if fault.kind == "transfer":
            return self.operator.transfer(fault, members)
        if fault.kind == "change":
            return self.operator.change(fault)
        methods = {
            "rot": self._rot,
            "lose_data": self._lose_data,
            "old_copy": self._old_copy,
            "narrow_link": self._narrow_link,
            "kill": self._crash,
            "power": self._crash,
            "add_self": self._add_self,
            "leave": self._leave,
        }
        begin = methods.get(fault.kind) or _BEGIN[fault.kind]
        end = begin(self._cluster, fault, members)
        if end is not None:
            self._cluster.world.after(fault.seconds, lambda: self._end(fault, names, end))

    def _end(self, fault: Fault, names: str, end: Callable[[], None]) -> None:
        if not self.over:
            self._cluster.world.note(NOBODY, "fault", f"{fault.kind} {names} has ended")
            end()

    def _targets(self, fault: Fault) -> list[SimMember]:
        cluster = self._cluster
        there = [member for member in cluster.members.values() if member.starts and not member.removed]
        if len(fault.targets) >= cluster.parameters.members:
            return there  # all members, including new ones
        found: list[SimMember] = []
        for target in fault.targets:
            member = cluster.leader() if target == LEADER else cluster.members.get(target)
            if target == NEWCOMER and (newcomers := [each for each in there if each.seed is not None]):
                member = cluster.world.stream(f"newcomer/{fault.at}").choice(newcomers)
            if member is not None and member.removed and there:
                # Plans name only initial members, so substitute another member for a removed one.
                member = there[member.id % len(there)]
            if member is not None and member not in found:
                found.append(member)
        return found

    def _crash(self, cluster: Cluster, fault: Fault, members: list[SimMember]) -> _End:
        crashed = []
        for member in members:
            if not member.has_disk:
                if not can_lose(cluster, self.operator.shrinking, member):
                    continue
                member.lost = True
            crashed.append(member)
            if fault.kind == "kill" and fault.amount < _SIGTERM_BELOW:
                member.stop()
            else:
                member.kill(power=fault.kind == "power")
        excess = (fault.amount - _CRASH_AT_START_ABOVE) / (1 - _CRASH_AT_START_ABOVE)
        fuse = int(excess * START_OPERATIONS) if excess > 0 else None
        return _later(lambda member: member.start(fuse=fuse), crashed)

    def _add_self(self, cluster: Cluster, fault: Fault, members: list[SimMember]) -> _End:
        rng = cluster.world.stream(f"add_self/{fault.amount}")
        count = min(rng.randint(1, 3), cluster.parameters.members + NEW_MACHINES_MAX - len(cluster.members))
        newcomers = [cluster.add_newcomer(seed) for seed in members[:1] * count]
        for member in newcomers:
            is_hit = member is newcomers[0] and fault.amount > _SECOND_HALF
            member.start(fuse=rng.randrange(START_OPERATIONS) if is_hit else None)
            cluster.world.after(_JOIN_SECONDS, _give_all_addresses, member)
        return None

    def _leave(self, cluster: Cluster, fault: Fault, members: list[SimMember]) -> _End:
        if members and self._can_lose(members[0]):
            self.operator.leave(members[0], restarts=fault.amount > _SECOND_HALF)
        return None

    def _rot(self, cluster: Cluster, fault: Fault, members: list[SimMember]) -> _End:
        member = members[0] if members else None
        if member is None or not self._can_lose(member):
            return None
        parts = sealed(member.disk.files)
        if not parts:
            return None
        if fault.amount < _LAST_RECORD_BELOW:
            member.kill()  # first, because the write in flight may add a record
            parts = last_batch(member.disk.files) or sealed(member.disk.files)
        rng = cluster.world.stream(f"rot/{fault.at}/{fault.amount}")
        path = rng.choice(sorted({part.path for part in parts}))
        part = rng.choice([part for part in parts if part.path == path])
        flip = member.disk.flip(part.path, rng.randrange(part.begin, part.end))
        member.log("disk", f"{flip.path.name} rots at offset {flip.position}")
        if fault.amount > _NO_RESTART_ABOVE:
            return None
        member.kill()
        return member.start

    def _lose_data(self, cluster: Cluster, fault: Fault, members: list[SimMember]) -> _End:
        member = members[0] if members else None
        if member is None or not self._can_lose(member):
            return None
        member.kill()
        member.log("disk", "loses everything")
        member.lose_data()
        return member.start

    def _old_copy(self, cluster: Cluster, fault: Fault, members: list[SimMember]) -> _End:
        if not members or members[0].damaged or not members[0].has_disk:
            return None
        member = members[0]
        node_id, copy = member.id, member.disk.files.copy()

        def end() -> None:
            if member.id == node_id and self._can_lose(member):
                member.kill()
                member.log("disk", f"is rolled back to its contents at {fault.at:.3f} s")
                member.return_to(copy)
                member.start()

        return end

    def _narrow_link(self, cluster: Cluster, fault: Fault, members: list[SimMember]) -> _End:
        seconds = (1 + 4 * fault.amount) * cluster.parameters.election_timeout
        cluster.network.narrow(
            LARGE_BYTES / seconds, [OVERTAKING_PORT] if fault.amount > _STARVED_ABOVE else []
        )
        if members and self._large_command is not None:
            propose_on(members[0], self._large_command, lambda error: None)
        return lambda: cluster.network.narrow(0.0)

    def _can_lose(self, member: SimMember) -> bool:
        """Whether this member's data is intact, and the cluster can survive the loss of that data."""
        return not member.damaged and can_lose(self._cluster, self.operator.shrinking, member)


def propose_on(
    member: SimMember,
    command: bytes,
    on_done: Callable[[BaseException | None], None],
    timeout: float | None = None,
) -> None:
    """Propose a command in a member's process, if the member is running."""

    def propose() -> None:
        if member.runtime is not None:
            member.runtime.propose(command, lambda _, error: on_done(error), timeout=timeout)

    if member.host.process is not None:
        member.host.process.enter(propose)


def _later(act: Callable[..., object], things: Iterable[Any]) -> Callable[[], None]:
    """Return a callback that ends a fault by calling `act` on each affected object."""

    def end() -> None:
        for thing in things:
            act(thing)

    return end


def _give_all_addresses(member: SimMember) -> None:
    """Restart a new member that still has no ID, because the only member that it knows may have left."""
    if member.starts == 1 and member.alive and member.id == member.number:
        member.kill()
        member.start()


def _pause(cluster: Cluster, fault: Fault, members: list[SimMember]) -> _End:
    processes = [member.host.process for member in members if member.host.process is not None]
    for process in processes:
        process.pause()
    return _later(ProcessLoop.resume, processes)


def _cut(cluster: Cluster, fault: Fault, members: list[SimMember]) -> _End:
    names = [member.host.name for member in members]
    if fault.kind == "one_way":
        if len(names) < 2:
            return None
        links = [(names[0], names[1])]
    else:
        others = cluster.network.hosts if fault.kind == "isolate" else cluster.members
        links = [(name, other) for name in names for other in others if other not in names]
        links += [(target, source) for source, target in links]
    for link in links:
        cluster.network.cut(*link)
    return _later(lambda link: cluster.network.repair(*link), links)


def _slow_link(cluster: Cluster, fault: Fault, members: list[SimMember]) -> _End:
    if len(members) < 2:
        return None
    link = members[0].host.name, members[1].host.name
    cluster.network.slow(*link, fault.amount * cluster.parameters.election_timeout)
    return lambda: cluster.network.slow(*link, 0.0)


def _lossy(cluster: Cluster, fault: Fault, members: list[SimMember]) -> _End:
    network, usual = cluster.network, cluster.parameters.link
    worse = msgspec.structs.replace(usual, loss=0.5 * fault.amount, duplication=0.3 * fault.amount)
    network.quality = worse

    def end() -> None:
        # If another `lossy` fault has started since, its end restores the links.
        if network.quality is worse:
            network.quality = usual

    return end


def _slow_disk(cluster: Cluster, fault: Fault, members: list[SimMember]) -> _End:
    for disk in (member.disk for member in members):
        if fault.amount > _STALL_ABOVE:
            disk.stalled_until = max(disk.stalled_until, cluster.world.now + fault.seconds)
        else:
            disk.slow_by = 2 * fault.amount * cluster.parameters.election_timeout
    return _later(lambda member: setattr(member.disk, "slow_by", 0.0), members)


def _full_disk(cluster: Cluster, fault: Fault, members: list[SimMember]) -> _End:
    for member in members:
        member.disk.full = True
    return _later(lambda member: setattr(member.disk, "full", False), members)


def _small_disk(cluster: Cluster, fault: Fault, members: list[SimMember]) -> _End:
    room = int(fault.amount * _FREE_SEGMENTS * cluster.parameters.segment_bytes)
    for member in members:
        member.disk.leave_room(room)
    return _later(lambda member: member.disk.leave_room(None), members)


def _sync_error(cluster: Cluster, fault: Fault, members: list[SimMember]) -> _End:
    for member in members:
        member.disk.failing = True
    return None


def _drift(cluster: Cluster, fault: Fault, members: list[SimMember]) -> _End:
    share = LEASE_DRIFT_MAX if cluster.parameters.lease_reads else DRIFT_MAX
    for member in members:
        member.set_clock(1 + share * (2 * fault.amount - 1))
    return _later(lambda member: member.set_clock(1.0), members)


def _jump(cluster: Cluster, fault: Fault, members: list[SimMember]) -> _End:
    for member in members:
        member.set_clock(1.0, 2 * fault.amount * cluster.parameters.election_timeout)
    return None


_BEGIN: dict[str, Callable[[Cluster, Fault, list[SimMember]], _End]] = {
    "pause": _pause,
    "isolate": _cut,
    "one_way": _cut,
    "partition": _cut,
    "slow_link": _slow_link,
    "lossy": _lossy,
    "slow_disk": _slow_disk,
    "full_disk": _full_disk,
    "small_disk": _small_disk,
    "sync_error": _sync_error,
    "drift": _drift,
    "jump": _jump,
}
