"""What the life cycle promises, in terms of the ghost state."""

from collections.abc import Callable, Iterable, Iterator
from functools import cache
from itertools import combinations, permutations

from oarlock.node.rules import LossCause, State
from oarlock.raft import Role
from oarlock.wire.handshake import Origin
from tests.model.members import has_data, is_alone, is_readable
from tests.model.world import Config, Damage, Disk, Entry, Flag, Log, Member, World, member_at

SEPARATE = "(1) members of different histories exchange no entries or votes"
ONE_LOG = "(1) a history has one leader in a term, and one committed entry at an index"
ONE_DIRECTORY = "(1) in a history, no ID votes or acknowledges with a second directory"
NO_SPLICE = "(1) a follower acknowledges only entries that it has"
ONE_CLUSTER = "(1) once all members reach each other, no accidental second cluster serves"
STAYS_OUT = "(1) a directory whose ID or accidental cluster was replaced never participates again"
KEPT = "(2) no automatic step removes the last copy of a committed entry"
KEPT_IF_KNOWN = "(2) no automatic step removes the last copy of an entry that its holder has applied"
STATE_KEPT = "(2) no automatic step deletes a state that may differ from the majority's"
FILES_KEPT = "(2) no automatic step deletes an operator's file, and no restore changes a member's data"
SERVES = "(3) a cluster serves again once a majority's data is intact and reachable"
STAYS = "(3) a member with data leaves its history only for an operator, or if it was always alone in it"
UNDISTURBED = "(3) an intact member that follows a leader with a quorum stays in service"
SEATS = "(3) no replacement reduces the number of voters"
DOUBTED = "a process never serves a state again that it has found wrong"
EXITS = "a waiting member exits if, and only if, it knows no peer, or is new and no cluster expects it"
TRUSTED = "intact data is never found stale or damaged"
NOT_LOST = "before the first commit, a machine's first directory is never taken for a lost one"
HEALS = "a cluster that serves gets each member back, unless that has data of another history or a fork"
WAITS = "no member is replaced without room, or without an order if that is off or its volumes are mixed"
CAUGHT_UP = "only a member that has caught up with a leader deletes a quarantine"
ADDRESSED = "a member records a move only to an address at which it runs"
SETTLES = "without accidents, the members come to rest"
KEEPS_SERVING = (
    "(4) a majority keeps serving beside copies and other histories, through elections and restarts"
)
CONNECTED = "(4) no stranger cuts the connection of a member"
KEEPS_ID = "(4) no stranger makes a new member give up its ID"
CONFINED = "(4) a clone dials only the addresses that it was given"
FORCED = "(4) only `--force` recovers a member beside a peer that runs"
PASSES = "(5) a majority serves without a hand once all strangers are gone"
YIELDS = "(6) a member that bootstrapped alone stops once an older, working cluster claims its address"
EVENTUAL = (KEEPS_SERVING, PASSES, YIELDS, ONE_CLUSTER, SERVES, HEALS, SETTLES)
ALL = (
    *(SEPARATE, ONE_LOG, ONE_DIRECTORY, NO_SPLICE, STAYS_OUT, KEPT, KEPT_IF_KNOWN, STATE_KEPT),
    *(CONFINED, CONNECTED, KEEPS_ID, STAYS, UNDISTURBED, TRUSTED, NOT_LOST, ADDRESSED, WAITS, CAUGHT_UP),
    *(FILES_KEPT, SEATS, DOUBTED, EXITS, FORCED),
    *EVENTUAL,
)


@cache
def _entries(disk: Disk | None, applied_only: bool = False) -> frozenset[Entry]:
    """Return the entries in a directory, including its quarantines."""
    if disk is None:
        return frozenset()
    quarantined = (_entries(old, applied_only) for _, old in disk.quarantines)
    return frozenset(disk.applied).union(() if applied_only else disk.log, *quarantined)


def of_step(before: World, after: World) -> Iterator[str]:
    """Yield the properties that an automatic step has violated."""
    yield from _removals(before, after)
    for old, new in zip(before.members, after.members, strict=True):
        if new.cause is LossCause.EMPTY and not old.cause and new.disk and _knows_nobody(after, new):
            yield PASSES
        if old is new or old.disk is None:
            continue
        if len(_doubtful(new.disk)) < len(_doubtful(old.disk)):
            yield STATE_KEPT
        if _foreign_files(new.disk) < _foreign_files(old.disk):
            yield FILES_KEPT
        if old.state is State.SUSPECT and new.listens and new.disk.damage is Damage.WRONG:
            yield DOUBTED
        if new.role is Role.LEADER and len(new.disk.config.voters) < len(old.disk.config.voters):
            yield SEATS
        if (
            old.cause in (LossCause.REPLACED, LossCause.SPLIT)
            and new.listens
            and new.disk.member == old.disk.member
        ):
            yield STAYS_OUT
        if old.listens and not new.listens:
            if not old.disk.log and new.cause is not LossCause.REPLACED:
                yield KEEPS_ID
            if (
                new.cause is LossCause.SPLIT
                and _is_intact(old.disk)
                and not _is_claimed(before, old, before.led() | after.led())
            ):
                yield KEEPS_SERVING
            if new.cause is LossCause.SPLIT and not (old.unused or _shares_cluster_id(before, old)):
                yield PASSES
            if _is_intact(old.disk) and not is_lone_bootstrap(old.disk) and old.place in before.led():
                yield UNDISTURBED
            if (
                new.cause is LossCause.EMPTY
                and not before.committed
                and before.machines[old.place].drawn == 1
            ):
                yield NOT_LOST


def _doubtful(disk: Disk) -> list[Disk]:
    """Return the directory and those of its quarantines whose state is damaged or distrusted."""
    disks = (disk, *(old for _, old in disk.quarantines))
    wrong = Damage.SNAPSHOT, Damage.WRONG
    return [each for each in disks if each.applied and (each.given_up or each.damage in wrong)]


def _foreign_files(disk: Disk) -> int:
    return bool(disk.foreign) + sum(bool(old.foreign) for _, old in disk.quarantines)


def _removals(before: World, after: World) -> Iterator[str]:
    """Yield the properties that an automatic step has violated by removing entries."""
    for old, new in zip(before.members, after.members, strict=True):
        if old.disk is new.disk or not (gone := _entries(old.disk) - _entries(new.disk)):
            continue
        # The operator's copies do not count, because the members cannot know of them.
        for member, machine in zip(after.members, after.machines, strict=True):
            gone -= _entries(member.disk) | _entries(machine.unmounted)
            gone -= frozenset(machine.unmounted_wal.log if machine.unmounted_wal else ())
        # An entry of term 1 comes from the flags or from a backup.
        if gone := {entry for _, entry in after.committed if entry in gone and entry.term > 1}:
            yield KEPT
            if gone & _entries(old.disk, applied_only=True):
                yield KEPT_IF_KNOWN


@cache
def has_two_logs(committed: frozenset[tuple[int, Entry]]) -> bool:
    return len({(lineage, entry.index) for lineage, entry in committed}) < len(committed)


@cache
def _configs(committed: frozenset[tuple[int, Entry]]) -> dict[int, Config]:
    """Return the last committed configuration of each lineage."""
    ordered = sorted(committed, key=lambda each: (each[1].term, each[1].index, each[1].content))
    return {lineage: entry.config for lineage, entry in ordered}


def _is_intact(disk: Disk | None) -> bool:
    if disk is None or not is_readable(disk):
        return False
    return disk.wal.owner == disk.member and disk.damage in (Damage.NONE, Damage.STORE) and not disk.given_up


def is_wronged(member: Member) -> bool:
    return (
        member.cause in (LossCause.STALE, LossCause.DIVERGED)
        and _is_intact(member.disk)
        and has_data(member.disk)
    )


def is_lone_bootstrap(disk: Disk) -> bool:
    """Return whether this may be a sole founder that has only started without its data."""
    return disk.history.origin == Origin.BOOTSTRAP and is_alone(disk)


def _has_yielded(disk: Disk) -> bool:
    return is_lone_bootstrap(disk) and disk.lost is not None and disk.lost.cause is LossCause.SPLIT


def _is_claimed(world: World, member: Member, places: Iterable[int]) -> bool:
    """Return whether an older cluster with a member at one of these places has this member's address."""
    disks = [world.members[place].disk for place in places if place != member.place]
    began = member.disk.history.began
    return any(
        disk and not disk.is_copy and disk.history.began <= began and member_at(disk.config, member.place)
        for disk in disks
    )


def _shares_cluster_id(world: World, member: Member) -> bool:
    others = [each.disk for each in world.members if each.disk and each.place != member.place]
    return any(disk.history.cluster_id == member.disk.history.cluster_id for disk in others)


def _knows_nobody(world: World, member: Member) -> bool:
    """Whether neither the cluster ID of a member nor a listed address leads to another member."""
    if _shares_cluster_id(world, member):
        return False
    listed = {*map(member.disk.config.address, member.disk.config.voters)} - {member.place}
    return bool(listed) and not any(each.disk for each in world.members if each.place in listed)


def may_yield(world: World, member: Member) -> bool:
    return is_lone_bootstrap(member.disk) and _is_claimed(world, member, range(len(world.members)))


def ignores_predecessor(world: World, place: int) -> bool:
    """Return whether a new sole member serves, although a cluster that grew from its flags dials it."""
    new = world.members[place]
    return (
        new.listens
        and is_alone(new.disk)
        and any(
            each.place != place
            and each.listens
            and each.disk.member in each.disk.config.voters
            and each.disk.history.cluster_id == new.disk.history.cluster_id
            and member_at(each.disk.config, place)
            for each in world.members
        )
    )


def is_given_up(world: World, places: tuple[int, ...]) -> bool:
    """Return whether an operator has taken a member of this majority for a recovered cluster.

    That is the member to recover, or one that was added while the majority was apart, loses no entry, and
    has followed no leader that has met the recovered member.
    """
    if any(world.machines[place].flag is Flag.MEANT for place in places):
        return True
    disks = [each.disk for each in world.members if each.disk and not each.disk.is_copy]
    return places not in world.links and any(
        disk.history.parent[0] == old.disk.history.cluster_id
        and member_at(disk.config, old.place)
        and _includes(disk, old.disk)
        and (disk.lineage, old.place) not in world.aware
        for disk in disks
        for old in (world.members[place] for place in places)
    )


def is_divided(world: World | None, places: tuple[int, ...]) -> bool:
    """Return whether a stale copy or a second restore has divided this majority, which must not serve."""
    members = [] if world is None else [world.members[place] for place in places]
    return any(
        (one.disk.lineage in world.misled and (one.met_rival or _contradicts(other.disk, one.disk)))
        or _met_different_restores(one.disk, other.disk)
        for one, other in permutations(members, 2)
    )


def _contradicts(later: Disk, disk: Disk) -> bool:
    """Return whether a later leader has put another entry where this directory has an applied one."""
    pairs = zip(disk.applied, later.log, strict=False)
    return later.lineage == disk.lineage and any(
        one != other and one.term <= other.term for one, other in pairs
    )


def _met_different_restores(disk: Disk, peer: Disk) -> bool:
    """Return whether these two know different directories of one member, which was thus restored twice.

    Neither can know what the other directory has promised.
    """
    theirs = dict(peer.history.incarnations)
    differ = any(theirs.get(member, met) != met for member, met in disk.history.incarnations)
    return differ and disk.history.origin == peer.history.origin == Origin.RESTORE


def _includes(disk: Disk, other: Disk) -> bool:
    return disk.log[: len(other.log)] == other.log


def may_leave(world: World, disk: Disk | None, lineage: int) -> bool:
    """Return whether this directory may be set aside for a member of this lineage."""
    if disk is None or disk.lineage in (0, lineage, *world.ended):
        return True
    return disk.given_up or is_lone_bootstrap(disk)


def intact_majorities(world: World) -> Iterator[tuple[int, tuple[int, ...]]]:
    """Yield each lineage that has to serve, with each least majority of places that has intact data."""
    for lineage, config in _configs(world.committed).items():
        intact = {
            each.disk.member: each.place
            for each in world.members
            if _is_intact(each.disk) and each.disk.lineage == lineage and each.disk.member in config.voters
        }
        yielded = any(_has_yielded(world.members[place].disk) for place in intact.values())
        if not yielded:
            for majority in combinations(intact.values(), len(config.voters) // 2 + 1):
                yield lineage, majority


def serves(world: World, lineage: int) -> bool:
    return any(
        each.disk.lineage == lineage and each.disk.applied == each.disk.log and not each.paused
        for each in world.leaders()
    )


def at_rest(world: World, is_advised: Callable[[Disk, Disk], bool]) -> Iterator[str]:
    """Yield the properties that are violated although all members run, and have nothing left to do."""
    leaders = [each for each in world.leaders() if not each.paused]
    for one, other in permutations(leaders, 2):
        if is_lone_bootstrap(one.disk) and _is_claimed(world, one, [other.place]):
            yield YIELDS
        if (
            one.disk.history.cluster_id == other.disk.history.cluster_id
            and one.disk.is_copy == other.disk.is_copy
        ):
            yield ONE_CLUSTER
    if len(leaders) == 1:
        disk = leaders[0].disk
        expected = [
            each
            for each in world.members
            if not world.machines[each.place].off
            and (member_at(disk.config, each.place) or _is_listed(world, each, leaders[0]))
        ]
        for each in expected:
            advised = _is_forgotten(each, disk.config) and is_advised(each.disk, disk)
            if not (_is_back(each, disk) or _needs_operator(world, each, disk) or advised):
                yield HEALS


def _is_forgotten(member: Member, config: Config) -> bool:
    return member.listens and not config.has(member.disk.member) and member.disk.member not in config.removed


def _is_listed(world: World, member: Member, leader: Member) -> bool:
    return member.place in world.machines[leader.place].given


def _is_back(member: Member, leader: Disk) -> bool:
    disk, config = member.disk, leader.config
    if member.state is not State.SERVING or disk.member not in config.voters:
        return False
    return disk.log == leader.log and member_at(config, config.address(disk.member)) == disk.member


def _needs_operator(world: World, member: Member, leader: Disk) -> bool:
    disk = member.disk
    if member.paused:
        return not member.unused
    if member.state is State.BOOTSTRAPPING and _knows_nobody(world, member):
        return True  # it cannot tell its cluster from a clone that lists its address
    if member.listens and not disk.log:
        return disk.member in leader.config.removed and not member.invited.voters  # no peer can tell it so
    if member.cause is LossCause.UNREADABLE and not disk.lineage:
        return True  # it cannot tell that its directory is empty
    if disk is None or not has_data(disk) or disk.given_up or member.cause is LossCause.SUPERSEDED:
        return False
    if disk.lineage in world.ended and leader.history.parent[0] == disk.history.cluster_id:
        return bool(world.peers(member)) or not _includes(leader, disk)
    if _met_different_restores(disk, leader):
        return True  # it may have committed entries with the other directory
    return disk.lineage != leader.lineage or _differ(disk.applied, leader.applied)


def _differ(one: Log, other: Log) -> bool:
    return one[: len(other)] != other[: len(one)]
