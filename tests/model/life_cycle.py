"""The life-cycle model: what the members do by themselves, and what operators and accidents do to them."""

from collections.abc import Callable, Collection, Iterable, Iterator, Mapping
from dataclasses import dataclass, field
from itertools import combinations, permutations, product

from msgspec.structs import replace

from oarlock.errors import UsageError
from oarlock.node.instance import MemberIds
from oarlock.node.rules import LossCause, State
from oarlock.raft import Configuration, Role
from oarlock.raft.messages import AppendEntriesReply
from oarlock.raft.types import Change
from oarlock.transport.joining import RetryLater
from oarlock.wire.handshake import HelloRejected, History, Join, JoinResponse
from tests.model import directory, properties
from tests.model.directory import Wait
from tests.model.handshake import Context, place_at, urls_at
from tests.model.members import Members, changed, has_data, is_alone, is_mixed, write
from tests.model.world import (
    NAMES,
    PLACES,
    Config,
    Damage,
    Disk,
    Entry,
    Flag,
    Lost,
    Machine,
    Member,
    Wal,
    World,
    cluster_id_of,
    config_index,
    member_at,
    place_of,
)

Steps = Iterator[tuple[str, World]]

Starting = tuple[int, bool] | None
"""During a start: the place, and whether its member has just bootstrapped."""
RESTORED = 2000
"""The cluster ID that follows from the flags and the backup."""
SETTLE = "settle"
"""In a prelude: the members run without accidents until they come to rest."""
REPLICATE = "replicate"
"""In a prelude: each leader brings its connected followers up to date."""
_SETTLING_STEPS_MAX = 200


@dataclass(frozen=True)
class Scenario:
    """A beginning, and bounds on what may follow. Every order of the possible steps is explored."""

    bounds: Mapping[str, int]
    """How often there may be an `election`, a `write`, an `interrupted replacement`, and each of
    `LifeCycle.accidents`."""
    victims: Mapping[str, str] = field(default_factory=dict)
    """Whom an accident may hit: "a bc" is a alone, or b and c at once. By default any one machine."""
    prelude: tuple[str, ...] = (SETTLE,)
    """The steps from three empty machines to the first state."""
    founders: str = "abc"
    """The initial members. The other machines have `--join`."""
    partitions: bool = False
    """Whether a member that starts may fail to reach some of those that run."""
    lagging: bool = False
    """Whether a leader replicates to one follower in a step. Otherwise, each of its steps ends when all
    connected followers have its log and its commit index."""
    lone_terms: bool = False
    """Whether a member may learn a term without a vote or an entry."""
    slow_elections: bool = False
    """Whether other steps may come between a candidacy and a vote."""
    joiners_dial: bool = False
    """Whether a member with a new ID dials the others before it has a log. Otherwise, it waits for a call."""
    keeps_ids: bool = False
    """Whether a learner without data may be new, and get the ID under which it was added. Otherwise, it is
    known to have run before, and is replaced."""
    replicas: bool = False
    """Whether a member that has applied an entry exits when it must not use its data, as a `Replica` does."""
    killed: bool = False
    """Whether a serving member is killed as soon as its data becomes suspect."""
    needs_addresses: bool = False
    """Whether a suspect member only reaches the addresses in its flags and files. Otherwise, it knows all."""
    auto_replace: bool = True
    compacts: bool = False
    spares: int = 0
    """How many of the machines d, e and f exist. They are off until an accident uses them."""
    timed: bool = False
    """Whether histories have different ages. Otherwise, all begin in the same second."""
    waived: Collection[str] = ()
    """Properties that do not hold here. The documentation states each exception."""
    reaches: tuple[str, ...] = ()
    """Parts of the descriptions of steps that the bounds have to allow."""


class LifeCycle:
    """A scenario as a model for the explorer.

    Args:
        checks: the properties to check; by default all that the scenario does not waive.
    """

    def __init__(self, scenario: Scenario, checks: Collection[str] | None = None) -> None:
        self._scenario = scenario
        self._members = Members(
            scenario.compacts, scenario.replicas, scenario.killed, scenario.needs_addresses
        )
        self._checks = set(properties.ALL) - set(scenario.waived) if checks is None else set(checks)
        self._founders = frozenset(NAMES.index(name) + 1 for name in scenario.founders)
        self._rest: dict[tuple[World, tuple[int, ...]], World | None] = {}
        self.accidents: dict[str, Callable[[World, int], World | None]] = {
            "crash": _stop,
            "wipe": self._wipe,
            "unmount": self._unmount,
            "unmount log": self._unmount_log,
            "wipe log": lambda world, place: _for_good(self._unmount_log(world, place), place),
            "copy": self._copy,
            "roll back": self._roll_back,
            "roll back log": lambda world, place: _for_good(self._mount_copy_of_log(world, place), place),
            "mount copy of log": self._mount_copy_of_log,
            "damage store": lambda world, place: self._damage(world, place, Damage.STORE),
            "damage snapshot": lambda world, place: self._damage(world, place, Damage.SNAPSHOT),
            "damage file": lambda world, place: self._damage(world, place, Damage.FILE),
            "hide damage": lambda world, place: self._damage(world, place, Damage.HIDDEN),
            "falsify store": lambda world, place: self._damage(world, place, Damage.WRONG),
            "leave file in wal": _leave_file_in_wal,
            "leave file in quarantine": _leave_file_in_quarantine,
            "damage LOST": lambda world, place: _rewrite_lost(world, place, b"{"),
            "LOST of 0.1": lambda world, place: _rewrite_lost(world, place, b'{"reason": "an old copy"}'),
            "fill disk": lambda world, place: world.equip(place, full=True),
            "interrupt first start": self._interrupt_first_start,
            "interrupt recovery": lambda world, place: self._recover(world, place, mishap="killed"),
            "repeat recovery": lambda world, place: self._recover(world, place, mishap="repeated"),
            "cancel replacement": lambda world, place: self._order_replacement(world, place, cancel=True),
            "skip check": lambda world, place: _stop(world, place).equip(place, skips_check=True),
            "run 0.1": lambda world, place: _stop(world, place).equip(place, release="0.1"),
            "install bug": lambda world, place: _stop(world, place).but(buggy=True),
            "restore": self._restore,
            "restore alone": lambda world, place: self._restore(world, place, (place,)),
            "interrupt restore": lambda world, place: world.equip(place, staged=True),
            "restore in place": self._restore_in_place,
            "recover": self._recover,
            "recover without force": lambda world, place: self._recover(world, place, force=False),
            "give force flag": lambda world, place: _stop(world, place).equip(place, flag=Flag.MEANT),
            "order replacement": self._order_replacement,
            "add": self._add,
            "upgrade": self._upgrade,
            "destroy": lambda world, place: world.put(Member(place)).equip(place, off=True),
            "restore with a new token": lambda world, place: self._restore(world, place, token=900),
            "list itself": lambda world, place: world.equip(place, founders=frozenset({place + 1})),
            "list all": lambda world, place: world.equip(place, founders=frozenset({1, 2, 3})),
            "update address": self._update_address,
            "forget removals": self._forget_removals,
            "clone": self._clone,
            "move": self._move,
            "give first addresses": lambda world, place: _give(world, place, (0, 1, 2)),
            "forget settings": _forget_settings,
            "remove from copy": self._remove_from_copy,
            "give new addresses": lambda world, place: _give(world, place, (3, 4, 5)),
            "give two new addresses": lambda world, place: _give(world, place, (3, 4)),
            "give new address of a": lambda world, place: _give(world, place, (3, 1, 2)),
            "recover at its address": lambda world, place: self._recover(world, place, moves=True),
            "add to copy": lambda world, place: self._add(world, place, to_copy=True),
        }
        bounded = {"election", "write", "interrupted replacement", *self.accidents}
        assert {*scenario.victims} <= {*scenario.bounds} <= bounded
        self._places = tuple(range(len(PLACES) + scenario.spares))
        world = World(
            tuple(map(Member, self._places)), tuple(Machine(off=each not in PLACES) for each in self._places)
        )
        self._interruptions = 1  # a prelude has no bounds
        for step in scenario.prelude:
            world = self._play(world, step)
        self._interruptions = scenario.bounds.get("interrupted replacement", 0)
        self.initial = world.but(spent=())

    def _play(self, world: World, step: str) -> World:
        kind, _, names = step.partition(": ")
        if step == SETTLE:
            after = self._settled(world, self._places)
        elif step == REPLICATE:
            after = self._replicated(world)
        elif kind in self.accidents:
            after = self._hit(world, kind, names)
        else:
            steps = (*self._automatic(world, NAMES, True), *self._repairs(world))
            after = next((each for name, each in steps if name.partition(";")[0] == step), None)
        assert after is not None, f"the prelude cannot continue with {step!r}"
        return after

    # ── for the explorer ───────────────────────────────────────────────────────────────────────────

    def steps(self, world: World) -> Steps:
        scenario, spent = self._scenario, world.spent
        left = [kind for kind, times in scenario.bounds.items() if spent.count(kind) < times]
        candidates = scenario.victims.get("election", NAMES) if "election" in left else ""
        for step, after in self._automatic(world, candidates, "write" in left):
            if after != world:
                for violated in properties.of_step(world, after):
                    after = self._violate(after, violated)
                yield step, after
        yield from self._repairs(world)
        for kind in left:
            if kind in self.accidents:
                for names in scenario.victims.get(kind, "a b c").split():
                    if after := self._hit(world, kind, names):
                        yield f"{kind}: {names}", _spend(after, kind)

    def violation(self, world: World) -> str:
        if world.violated:
            return world.violated
        return next((each for each in self._violations(world) if each in self._checks), "")

    def _violations(self, world: World) -> Iterator[str]:
        terms = [
            (each.disk.lineage, each.disk.wal.term) for each in world.members if each.role is Role.LEADER
        ]
        if properties.has_two_logs(world.committed) or len(set(terms)) < len(terms):
            yield properties.ONE_LOG
        if any(map(properties.is_wronged, world.members)):
            yield properties.TRUSTED
        if world.buggy or self._checks.isdisjoint(properties.EVENTUAL):
            return
        rest = self._settled(world, self._places)
        if rest is None:
            yield properties.SETTLES
            return
        yield from properties.at_rest(rest, self._members.is_advised)
        for lineage, places in properties.intact_majorities(world):
            # The other machines may run or stay down. They must neither be needed nor do harm.
            outcomes = {properties.PASSES: self._settled(world, places)}
            if not properties.may_yield(world, world.members[places[0]]):
                outcomes[properties.KEEPS_SERVING] = rest
            for violated, outcome in outcomes.items():
                if outcome is None or not properties.serves(outcome, lineage):
                    if outcome is None or lineage not in outcome.ended:
                        yield properties.SERVES
                    if not (properties.is_given_up(world, places) or properties.is_divided(outcome, places)):
                        yield violated

    def _violate(self, world: World, violated: str) -> World:
        return world.but(violated=violated) if violated in self._checks and not world.violated else world

    # ── one fair schedule, for the properties that hold eventually ─────────────────────────────────

    def _settled(self, world: World, places: tuple[int, ...]) -> World | None:
        """Return the state in which the members at these places come to rest; None if they never do."""
        for place in self._places:
            if place not in places and world.members[place].state is not State.STARTING:
                world = _stop(world, place)
        world = world.put(*(each.but(paused=False) for each in world.members if each.paused))
        world, path, rest = world.but(spent=()), {}, None
        while (world, places) not in self._rest and world not in path and len(path) < _SETTLING_STEPS_MAX:
            path[world] = None
            after = next((each for _, each in self._fair(world, places) if each != world), None)
            if after is None:
                rest = after = world
                for member in world.members:
                    if self._examines_again(member):
                        after = self._start(after, member.place, places)
            world = after
        rest = self._rest.get((world, places), rest if world in path else None)
        for each in path:
            self._rest[each, places] = rest
        return rest

    def _fair(self, world: World, places: tuple[int, ...]) -> Steps:
        for place in places:
            if world.members[place].state is State.STARTING:
                yield "", self._start(world, place, places)
        yield from self._handshakes(world)
        leaders = world.leaders()
        for member in world.members:
            if member.role is not Role.FOLLOWER and member not in leaders:
                yield "", world.put(member.but(role=Role.FOLLOWER))
        yield "", self._replicated(world)
        for leader in leaders:
            yield from self._lead(world, leader)
        led = world.led()
        for member in world.members:
            if member.place not in led:
                yield from self._elections(world, member, led)
        yield from self._timeouts(world)
        yield from self._joins(world)
        for member in world.members:
            if member.fork_ends_with and not _runs(world, member.fork_ends_with):
                yield "", world.put(self._members.miss(member, member.fork_ends_with))
        # Last, an operator does for a suspect member what only an operator may do.
        for member in world.members if leaders else ():
            if member.state is State.SUSPECT:
                yield "", world.equip(member.place, full=False)
                if member.disk and self._needs_order(member.disk):
                    yield "", self._order_replacement(world, member.place)
                elif self._needs_order(member.disk):
                    yield from self._add_again(world, leaders[0], member.place)

    def _add_again(self, world: World, leader: Member, place: int) -> Steps:
        """Run `oarlock member remove` and `oarlock member add` for this address."""
        config = leader.disk.config
        if (old := member_at(config, place)) in config.voters:
            for _, after in self._change(world, leader.place, changed(config, Change(remove=(old,)))):
                yield "", self._add(after, place) or world

    def _needs_order(self, disk: Disk | None) -> bool:
        return (is_mixed(disk) or not self._scenario.auto_replace) and not (disk and disk.given_up)

    # ── what members do by themselves ──────────────────────────────────────────────────────────────

    def _automatic(self, world: World, candidates: str, may_write: bool) -> Steps:
        for step, after in self._single_steps(world, candidates, may_write):
            yield step, after if self._scenario.lagging else self._replicated(after)

    def _replicated(self, world: World) -> World:
        for place in self._places * 3:
            leader = world.members[place]
            if leader.role is Role.LEADER:
                for follower in _followers(world, leader):
                    world = self._send(world, place, follower.place)
        return world

    def _single_steps(self, world: World, candidates: str, may_write: bool) -> Steps:
        scenario = self._scenario
        yield from self._handshakes(world)
        yield from self._timeouts(world)
        yield from self._joins(world)
        for member in world.members:
            name = NAMES[member.place]
            if member.fork_ends_with:  # a leader that runs may be unreachable, too
                yield (
                    f"{name} misses its leader",
                    world.put(self._members.miss(member, member.fork_ends_with)),
                )
            if member.state is State.STARTING or self._examines_again(member):
                yield from self._starts(world, member.place)
            elif member.role is Role.LEADER:
                yield from self._lead(world, member)
                if may_write:
                    used = world.put(member.but(unused=False))
                    yield f"{name} appends a write", _spend(self._append(used, member.place), "write")
            elif name not in candidates:
                pass
            elif scenario.slow_elections and _may_stand(member):
                yield f"{name} stands for election", _spend(world.put(_stand(member)), "election")
            else:
                yield from ((step, _spend(each, "election")) for step, each in self._elections(world, member))
            if member.state is State.SERVING:
                yield from self._single_messages(world, member)
                yield from self._sweep(world, member)

    def _timeouts(self, world: World) -> Steps:
        """Let members stop waiting for their confirmations or for a recovered member, or find damage."""
        for member in world.members:
            if member.held_by is not None:
                yield f"{NAMES[member.place]} ends its start", self._hold(world, member.place, member.held_by)
            elif member.state is State.BOOTSTRAPPING and any(
                each.role is Role.LEADER for each in world.peers(member)
            ):
                yield f"{NAMES[member.place]} stops waiting", world.put(self._members.outwait(member))
            elif member.listens and member.disk.damage is Damage.HIDDEN:
                after = world.put(self._members.suspect(member, LossCause.UNREADABLE))
                yield f"{NAMES[member.place]} finds damage{_news(world, after)}", after
            elif member.listens and member.disk.damage is Damage.WRONG and member.place in world.led():
                after = world.put(self._members.suspect(member, LossCause.DIVERGED))
                yield f"{NAMES[member.place]} fails a check{_news(world, after)}", after

    def _examines_again(self, member: Member) -> bool:
        if member.state is not State.SUSPECT:
            return False
        stored = bool(member.disk and member.disk.lost)
        return self._members.wait(member.cause, stored, True, ConnectionError) is not Wait.LASTS

    def _starts(self, world: World, place: int) -> Steps:
        running = [each.place for each in world.members if each.listens]
        sizes = range(len(running) + 1) if self._scenario.partitions else (len(running),)
        for size in reversed(sizes):
            for reached in combinations(running, size):
                after = self._start(world, place, reached)
                step = f"{NAMES[place]} starts"
                if missed := [NAMES[each] for each in running if each not in reached]:
                    step += f" without reaching {' or '.join(missed)}"
                yield step + _news(world, after), after

    def _start(self, world: World, place: int, reached: Iterable[int]) -> World:
        world = self._open(world, place, reached)
        member = world.members[place]
        if self._scenario.needs_addresses and member.state is State.SUSPECT:
            return self._wait_or_exit(world, member)
        if self._scenario.joiners_dial and member.listens and not member.disk.log:
            return self._find_others(world, member)
        return world

    def _wait_or_exit(self, world: World, member: Member) -> World:
        disk, addresses = member.disk, self._addresses(world, member)
        asked = [each.disk for each in world.members if each.listens and self._reaches(world, member, each)]
        reply = UsageError if asked else ConnectionError
        if any(member_at(each.config, member.place) for each in asked):
            reply = RetryLater
        wait = self._members.wait(disk and member.cause, bool(disk and disk.lost), bool(addresses), reply)
        if (wait is Wait.EXITS) != (not addresses or (disk is None and reply is not RetryLater)):
            world = self._violate(world, properties.EXITS)
        return world.put(member.but(state=State.STARTING)) if wait is Wait.EXITS else world

    def _find_others(self, world: World, member: Member) -> World:
        """Let a member that has an ID but no log look up its peers."""
        place, own = member.place, member.disk.member
        founders = world.machines[place].founders or self._founders
        lookup = self._members.find_others(founders, place, own, None)
        for leader in world.leaders() if lookup.proposed else ():
            known, join = leader.disk.committed_config, Join(1, 1, urls_at(place), "", lookup.proposed)
            answer = self._members.answer_join(join, leader.disk.history, known, known, frozenset(), True)
            if isinstance(answer, JoinResponse):
                lookup = self._members.find_others(founders, place, own, known)
            elif isinstance(answer, Change) and known.has(own):
                world = self._violate(world, properties.KEEPS_ID)
        if not lookup.ends:
            world = self._violate(world, properties.HEALS)
        return world.put(member.but(invited=Config(frozenset(each.id for each in lookup.dialed))))

    def _open(self, world: World, place: int, reached: Iterable[int]) -> World:
        if world.machines[place].off:
            return world
        others = [each for each in reached if each != place and world.members[each].listens]
        member, flag = world.members[place], world.machines[place].flag
        if flag is not Flag.NONE and member.state is State.STARTING:
            world = self._force_by_flag(world, place, others).equip(place, flag=Flag.FORGOTTEN)
        disk = (
            self._members.give_up_round(member)
            if member.state is State.SUSPECT
            else world.members[place].disk
        )
        founders = world.machines[place].founders or self._founders
        if disk is not None:
            disk, cause = self._members.examine(disk)
            if cause:
                return world.put(Member(place, disk, State.SUSPECT, cause))
        stored = MemberIds(disk.history.cluster_id, disk.member) if disk and disk.member else None
        ids = self._members.identify(stored, founders, place)
        if ids is None:
            return world.put(Member(place, disk, State.SUSPECT, LossCause.EMPTY))  # it asks to join
        if stored not in (None, ids):
            return world.put(Member(place, disk, State.HALTED))  # `DataDir` refuses to open
        if stored is None:
            quarantines = () if disk is None else disk.quarantines
            world, disk = self._first_files(world, place, founders)
            disk = disk.but(quarantines=quarantines)
        starting = place, False
        if disk.wal and not disk.log and not disk.applied:
            history = disk.history
            if initial := self._members.initial_configuration(
                founders, place, history.cluster_id, disk.member, history
            ):
                log = (Entry(1, 1, 1, _config_of(initial)),)
                disk, starting = disk.but(wal=Wal(1, 0, log, disk.member), applied=log), (place, True)
        forced = self._members.remember_flag(disk.forced, flag is not Flag.NONE)
        opened = self._members.open(place, disk.but(forced=forced), world.buggy)
        if opened is None:
            return self._violate(world.put(Member(place, disk, State.HALTED)), properties.SETTLES)
        world = self._settle(world.put(opened.but(unused=starting[1] and is_alone(disk))), place)
        if not self._members.awaits_replies(world.machines[place].skips_check):
            return world
        for other in others:
            world = self._connect(world, place, other, starting)
        for other in () if self._scenario.partitions else others:
            world = self._connect(world, other, place, starting)
        for other in others:  # only now does it know whether it is isolated
            if world.members[other].disk.history.parent[0] == disk.history.cluster_id:
                world = self._connect(world, place, other)
                if world.members[place].state is State.SERVING:
                    world = self._hold(world, place, other)
        if starting[1] and not self._scenario.partitions and properties.ignores_predecessor(world, place):
            return self._violate(world, properties.YIELDS)
        return world

    def _hold(self, world: World, place: int, other: int) -> World:
        """Let a member's start wait, or end, depending on what a recovered member answers."""
        member, peer = world.members[place], world.members[other]
        to = peer.listens and self._routes(world, place).get(other)
        if to and self._members.is_held(member, peer, to, world.reached(place)):
            return world.put(member.but(state=State.BOOTSTRAPPING, held_by=other))
        return world.put(member.but(state=State.SERVING, held_by=None))

    def _settle(self, world: World, place: int) -> World:
        """Update the file PEERS of a member that runs: see `MemberInstance._store_peers`."""
        member = world.members[place]
        disk, given = member.disk, world.machines[place].given
        if self._scenario.needs_addresses and member.listens:
            disk = disk.but(peer_urls=self._members.store_peers(disk.config, disk.member, disk.peer_urls))
            world = world.put(member := member.but(disk=disk))
        if (not given and disk.settled == ()) or not member.listens:
            return world
        settled = self._members.settle(given, disk.settled, disk.committed_config)
        return world.put(member.but(disk=disk.but(settled=settled)))

    def _first_files(self, world: World, place: int, founders: frozenset[int]) -> tuple[World, Disk]:
        """Return the directory of an initial member before it writes its log."""
        world, incarnation = world.draw(place)
        member = place + 1
        bound = tuple((each, None) for each in sorted(founders - {member}))
        history = directory.new_history(cluster_id_of(founders), member, None, incarnation, world.now)
        disk = Disk(member, history, Wal(owner=member), bound=bound, born=incarnation)
        return world, disk.but(unconfirmed=incarnation if bound else 0, settled=None)

    def _handshakes(self, world: World) -> Steps:
        for one, other in permutations([each.place for each in world.members if each.listens], 2):
            # Connected members have nothing to tell each other until one of them is confirmed.
            if (one, other) not in world.links or self._has_news(world, one, other):
                after = self._connect(world, one, other)
                if after != world:
                    yield f"{NAMES[one]} dials {NAMES[other]}{_news(world, after)}", after

    def _has_news(self, world: World, one: int, other: int) -> bool:
        disk, theirs = world.members[one].disk, world.members[other].disk
        return (
            bool(disk.unconfirmed) or disk.history != theirs.history or disk.member in theirs.config.removed
        )

    def _routes(self, world: World, place: int) -> dict[int, int]:
        member, given = world.members[place], world.machines[place].given
        disk = member.disk
        config = disk.config if disk.log else member.invited
        return self._members.routes(config, disk.member, given, disk.settled, self._has_moved(world, place))

    def _has_moved(self, world: World, place: int, log_of: Disk | None = None) -> bool:
        """Return whether a member has a new address, according to its own log or to that of `log_of`."""
        if not (given := world.machines[place].given):
            return False
        disk = world.members[place].disk
        log = log_of or disk
        return self._members.has_moved(log.config, log.committed_config, disk.member, given, disk.settled)

    def _connect(self, world: World, one: int, other: int, starting: Starting = None) -> World:
        """Let a member dial an address that it knows. If it is welcome, the listener dials back."""
        caller, listener = world.members[one], world.members[other]
        if not (caller.listens and listener.listens and (to := self._routes(world, one).get(other))):
            return world
        if caller.disk.is_copy and other not in (world.machines[one].given or self._places):
            world = self._violate(world, properties.CONFINED)
        world, welcome = self._dial(world, one, other, to, starting)
        if not welcome:  # a connection with another ID that is there stays
            return world if to != listener.disk.member else world.link(one, other, False)
        own, config = caller.disk.member, caller.disk.config
        if config.address(own) != one and self._routes(world, other).get(one) != own:
            # The listener dials the address in the caller's log, unless the caller knows that it has moved.
            announces = not self._has_moved(world, one)
            third = world.members[config.address(own)]
            if announces and third.place != other and third.listens:
                world, welcome = self._dial(world, other, third.place, own, starting)
                if welcome and listener.disk.lineage != third.disk.lineage:
                    return self._violate(world, properties.SEPARATE)
            return world
        if 0 != caller.disk.lineage != listener.disk.lineage != 0:
            world = self._violate(world, properties.SEPARATE)  # the caller may send whatever it likes
        world, welcome = self._dial(world, other, one, own, starting, back=True)
        return world.link(one, other, welcome)

    def _dial(
        self, world: World, one: int, other: int, to: int, starting: Starting, back: bool = False
    ) -> tuple[World, bool]:
        caller, listener = world.members[one], world.members[other]
        ours, theirs = caller.disk, listener.disk
        here, there = world.machines[one], world.machines[other]
        calling, listening = (
            Context(moved=self._has_moved(world, one), release=here.release, skips_check=here.skips_check),
            Context(has_dialed=back * ours.member, release=there.release, skips_check=there.skips_check),
        )
        if ours.history.cluster_id != theirs.history.cluster_id or is_alone(theirs) or not has_data(theirs):
            led = world.led()  # otherwise, no rule asks for this
            calling = calling._replace(led=one in led, reached=None if starting else world.reached(one))
            listening = listening._replace(led=other in led, young=starting == (other, True))
        twin = any(each.disk.member == ours.member and each.place != one for each in world.peers(listener))
        caller, listener, welcome, extends_log = self._members.dial(
            caller, listener, to, calling, listening._replace(twin=twin)
        )
        if twin and welcome:
            world = self._violate(world, properties.CONNECTED)
        world = world.put(caller, listener)
        if theirs.history.parent[0] == ours.history.cluster_id and caller in world.leaders():
            told = () if self._scenario.lagging else (caller, *_followers(world, caller))
            world = world.but(aware=world.aware | {(theirs.lineage, each.place) for each in told})
        if extends_log and caller in world.leaders():
            world = self._append(world, one)
        return world, welcome

    def _exchange(self, world: World, one: Member, other: Member) -> World:
        """Return the world after a message between two members, which are given as they are after it."""
        ours, theirs = one.disk.lineage, other.disk.lineage
        if ours and theirs and ours != theirs:
            world = self._violate(world, properties.SEPARATE)
        elif ours != theirs:
            one, other = (each.but(disk=each.disk.but(lineage=ours or theirs)) for each in (one, other))
        return self._seat(self._seat(world.put(one, other), one.disk), other.disk)

    def _seat(self, world: World, disk: Disk) -> World:
        if disk.lineage and disk.wal.owner != disk.member:
            world = world.but(misled=world.misled | {disk.lineage})
        seat = disk.lineage, disk.member, disk.born
        if not disk.lineage or seat in world.seats:
            return world
        if any(each[:2] == seat[:2] for each in world.seats):
            world = self._violate(world, properties.ONE_DIRECTORY)
        return world.but(seats=world.seats | {seat})

    def _elections(self, world: World, member: Member, refusing: Collection[int] = ()) -> Steps:
        """Yield the elections that a member wins at once."""
        if not _may_stand(member):
            return
        disk, name = member.disk, NAMES[member.place]
        if disk.config.is_quorum({disk.member}):
            yield f"{name} elects itself", self._win(world.put(_stand(member)), member.place)
            return
        for voter in world.peers(member):
            if voter.disk.member in disk.config.voters and voter.place not in refusing:
                candidate, voter, granted = self._members.vote(_stand(member, voter.disk.wal.term), voter)
                if granted:
                    after = self._win(self._exchange(world, candidate, voter), member.place, voter.place)
                    yield f"{NAMES[voter.place]} elects {name} in term {candidate.disk.wal.term}", after

    def _single_messages(self, world: World, member: Member) -> Steps:
        if member.role is not Role.CANDIDATE and not self._scenario.lone_terms:
            return
        disk, name = member.disk, NAMES[member.place]
        for peer in world.peers(member):
            other = NAMES[peer.place]
            if self._scenario.lone_terms and peer.disk.wal.term < disk.wal.term:
                refusal = AppendEntriesReply(disk.wal.term, disk.member, peer.disk.member, False, 0)
                after = self._exchange(world, member, self._members.hear(peer, refusal))
                yield f"{other} learns term {disk.wal.term} from {name}", after
            if member.role is Role.CANDIDATE and peer.disk.member in disk.config.voters:
                candidate, voter, granted = self._members.vote(member, peer)
                after = self._exchange(world, candidate, voter)
                if granted:
                    yield (
                        f"{other} elects {name} in term {disk.wal.term}",
                        self._win(after, member.place, peer.place),
                    )
                else:
                    yield f"{other} refuses {name} its vote", after

    def _win(self, world: World, place: int, *voters: int) -> World:
        if not world.members[place].disk.lineage:
            world = world.but(drawn=world.drawn + 1)
            for each in (world.members[at] for at in (place, *voters)):
                disk = each.disk.but(lineage=world.drawn)
                world = self._seat(world.put(each.but(disk=disk)), disk)
        return self._append(world.put(world.members[place].but(role=Role.LEADER)), place)

    def _append(self, world: World, place: int, config: Config | None = None) -> World:
        leader = world.members[place]
        disk = leader.disk
        content = 1000 * disk.lineage + 10 * world.machines[place].drawn + place + 1
        entry = Entry(len(disk.log) + 1, disk.wal.term, content, config or disk.config)
        world = world.put(write(leader, log=(*disk.log, entry)))
        alone = config is None and disk.config.is_quorum({disk.member})
        return self._commit(world, place) if alone else world

    def _apply(self, world: World, place: int, index: int) -> World:
        member, forks = self._members.commit(world.members[place], index)
        world = self._settle(world.put(member), place)
        for other in forks:
            world = world.link(place, other, False)
        return world

    def _commit(self, world: World, place: int) -> World:
        disk = world.members[place].disk
        if disk.applied == disk.log:
            return world
        committed = world.committed | {(disk.lineage, entry) for entry in disk.log}
        return self._apply(world.but(committed=committed), place, len(disk.log))

    def _replicate(self, world: World, place: int, to: int) -> tuple[World, bool]:
        """Send a follower the log and the commit index. Also return whether it has acknowledged them."""
        if self._scenario.compacts:
            # Only a follower that was disconnected can miss the entries before a snapshot.
            world = self._connect(world, place, to)
            if (place, to) not in world.links:
                return world, False
        leader, follower, acknowledged = self._members.follow(world.members[place], world.members[to])
        world = self._exchange(world, leader, follower)
        if acknowledged:
            if follower.disk.log[: len(leader.disk.log)] != leader.disk.log:
                world = self._violate(world, properties.NO_SPLICE)
            world = self._apply(world, to, len(leader.disk.applied))
        return world, acknowledged

    def _send(self, world: World, place: int, to: int) -> World:
        """Replicate what a follower lacks, if anything, and commit it if the two are a quorum."""
        leader = world.members[place]
        disk, theirs = leader.disk, world.members[to].disk
        if leader.role is not Role.LEADER or (place, to) not in world.links:
            return world
        if disk.log == disk.applied == theirs.applied and disk.wal.term == theirs.wal.term:
            return world
        world, acknowledged = self._replicate(world, place, to)
        commits = acknowledged and disk.config.is_quorum({disk.member, theirs.member})
        return self._commit(world, place) if commits else world

    def _lead(self, world: World, leader: Member) -> Steps:
        place, disk, name = leader.place, leader.disk, NAMES[leader.place]
        config = disk.config
        followers = _followers(world, leader)
        for each in followers:
            if (after := self._send(world, place, each.place)) is not world:
                yield f"{name} replicates to {NAMES[each.place]}{_news(world, after)}", after
        if disk.applied != disk.log:
            return
        if not config.history:
            drawn, peers = world.drawn + 1, _connected(world, leader)
            if named := self._members.choose_history_id(disk.history, config, disk.member, peers, drawn):
                for via, after in self._change(world.but(drawn=drawn), place, config.but(history=named)):
                    yield f"{name} names the history{via}", after
        for each in (leader, *followers):
            given = world.machines[each.place].given
            if (
                given
                and self._has_moved(world, each.place, disk)
                and (moved := self._members.move(config, each.disk.member, given, _connected(world, each)))
            ):
                for via, after in self._change(world, place, moved):
                    if moved.address(each.disk.member) != each.place:
                        after = self._violate(after, properties.ADDRESSED)
                    yield f"{name} records the move of {NAMES[each.place]}{via}", after
        for each in (leader, *followers) if config.learners else ():
            # The learner takes the seat, or the voter that has its data again takes the seat back.
            if each.disk.log == disk.log and (
                seated := self._members.seat(config, each.disk.member, each.place)
            ):
                for via, after in self._change(world, place, seated):
                    yield f"{name} gives {NAMES[each.place]} its seat{via}", after
        for each in world.members:
            if each.state is State.SUSPECT:
                yield from self._replace(world, leader, each)

    def _change(self, world: World, place: int, new: Config) -> Steps:
        """Yield the ways to commit a configuration at once, with least quorums of the old and new voters."""
        leader = world.members[place]
        old, peers = leader.disk.config, world.peers(leader)
        for size in range(len(peers) + 1):
            found = False
            for group in combinations(peers, size):
                members = {each.disk.member for each in (leader, *group)}
                if not (old.is_quorum(members) and new.is_quorum(members)):
                    continue
                after, acknowledged = self._append(world, place, new), True
                for each in group:
                    if acknowledged:
                        after, acknowledged = self._replicate(after, place, each.place)
                if acknowledged:
                    found = True
                    yield "".join(f", with {NAMES[each.place]}" for each in group), self._commit(after, place)
            if found:
                return

    def _ask(
        self,
        world: World,
        suspect: Member,
        member: Member,
        successor: int,
        known: Config,
        latest: Config | None,
        index: int = 0,
    ) -> JoinResponse | HelloRejected | Change | None:
        """Send a member the join request of a suspect one, unless that waits: see `answer_join`."""
        disk, full = suspect.disk, world.machines[suspect.place].full
        request = self._members.ask_in_vain(disk and suspect.cause, self._scenario.auto_replace, full)
        if not request.asks or (self._scenario.needs_addresses and not self._reaches(world, suspect, member)):
            return None
        history = disk.history if request.names_history else None
        urls = urls_at(_claimed(world, suspect))
        join = Join(1, 1, urls, "", successor * request.proposes_id, request.says_lost, history)
        connected, has_started = _connected(world, member), not self._scenario.keeps_ids
        return self._members.answer_join(
            join, member.disk.history, known, latest, connected, has_started, index
        )

    def _reaches(self, world: World, suspect: Member, member: Member) -> bool:
        """Return whether a suspect member knows the address of this member, or of one of its peers."""
        places = set(map(place_at, self._addresses(world, suspect)))
        return any(each.place in places for each in (member, *world.peers(member)))

    def _addresses(self, world: World, suspect: Member) -> tuple[str, ...]:
        disk, founders = suspect.disk, world.machines[suspect.place].founders or self._founders
        stored, told = disk.peer_urls if disk else (), disk.lost.peer_urls if disk and disk.lost else ()
        return self._members.addresses_to_ask(founders, suspect.place, stored, told)

    def _joins(self, world: World) -> Steps:
        """Yield the steps in which any member answers a join request, from what it knows to be committed."""
        for suspect, member in permutations(world.members, 2) if self._scenario.keeps_ids else ():
            if suspect.state is State.SUSPECT and member.state is State.SERVING:
                leaders = [each for each in world.leaders() if member in (each, *world.peers(each))]
                leader = next((each for each in leaders if each.disk.applied == each.disk.log), None)
                known, latest = member.disk.committed_config, leader and leader.disk.config
                index = config_index(member.disk.applied) if member.disk.applied else 0
                drawn, number = world.draw(suspect.place)
                answer = self._ask(world, suspect, member, number, known, latest, index)
                if isinstance(answer, JoinResponse):
                    after = self._admit(drawn, suspect, member.disk, answer, born=number)
                    yield f"{NAMES[member.place]} admits {NAMES[suspect.place]}", after
                elif (
                    isinstance(answer, Change)
                    and latest not in (None, known)  # otherwise, the leader would propose the same
                    and self._members.accepts(answer, latest, config_index(leader.disk.log))
                ):
                    for via, after in self._change(drawn, leader.place, changed(latest, answer)):
                        yield f"{NAMES[member.place]} has {NAMES[suspect.place]} replaced{via}", after

    def _replace(self, world: World, leader: Member, suspect: Member) -> Steps:
        config, step = leader.disk.config, f"{NAMES[leader.place]} replaces {NAMES[suspect.place]}"
        world, successor = world.draw(suspect.place)
        change = self._ask(world, suspect, leader, successor, config, config)
        if not isinstance(change, Change):
            return
        if (claimed := _claimed(world, suspect)) != suspect.place:
            # The original would lose its address. If it is down, it takes that back when it returns.
            if (leader.place, claimed) in world.links and properties.CONNECTED in self._checks:
                yield step, self._violate(world, properties.CONNECTED)
            return
        new = changed(config, change)
        answer = self._ask(world, suspect, leader, successor, new, new)
        assert isinstance(answer, JoinResponse), answer
        for via, after in self._change(world, leader.place, new):
            if self._needs_order(suspect.disk) or world.machines[suspect.place].full:
                after = self._violate(after, properties.WAITS)
            yield step + via, self._admit(after, suspect, after.members[leader.place].disk, answer)
            kind = "interrupted replacement"
            if suspect.disk and world.spent.count(kind) < self._interruptions:
                moving = suspect.disk.but(lost=Lost(suspect.cause), moving=True)
                for when, disk in (("during", moving), ("after", self._members.emptied(suspect))):
                    killed = _spend(after.put(Member(suspect.place, disk)), kind)
                    yield f"{step}{via}, killed {when} its move", killed

    def _admit(self, world: World, suspect: Member, host: Disk, answer: JoinResponse, born: int = 0) -> World:
        """Let a member move its data into quarantine, and start with the ID in this answer of `host`."""
        place, member = suspect.place, answer.member_id
        if not properties.may_leave(world, suspect.disk, host.lineage):
            world = self._violate(world, properties.STAYS)
        disk = Disk(
            member,
            directory.new_history(answer.cluster_id, member, answer),
            Wal(owner=member),
            settled=None,
            peer_urls=suspect.disk.peer_urls if suspect.disk else (),
            forced=world.machines[place].flag is not Flag.NONE,
            quarantines=self._members.move_to_quarantine(suspect),
            lineage=host.lineage,
            born=born,
            is_copy=host.is_copy,
        )
        successor = Member(place, disk, State.SERVING)
        if self._scenario.joiners_dial:
            successor = successor.but(invited=host.committed_config)
        world = self._settle(world.put(successor), place)
        for other in () if self._scenario.partitions else self._places:
            world = world if other == place else self._connect(world, other, place)
        return world

    def _sweep(self, world: World, member: Member) -> Steps:
        disk = member.disk
        if not (disk.quarantines and disk.applied):
            return
        # With `lagging`, a learner waits for its seat, which saves many states.
        if not self._scenario.lagging or disk.member in disk.committed_config.voters:
            # Whoever leads now, the member may still know of a leader or not, and may lag in applying.
            for each, (leader, backlog) in product(disk.quarantines, ((1, 0), (0, 0), (1, 1))):
                if self._members.sweeps(*each, disk.history, disk.applied, leader, backlog):
                    kept = tuple(other for other in disk.quarantines if other != each)
                    after = world.put(member.but(disk=disk.but(quarantines=kept)))
                    if backlog or not leader:
                        after = self._violate(after, properties.CAUGHT_UP)
                    yield f"{NAMES[member.place]} deletes a quarantine", after

    # ── accidents and operators ────────────────────────────────────────────────────────────────────

    def _hit(self, world: World, kind: str, names: str) -> World | None:
        world = world.but(now=world.now + self._scenario.timed)
        for name in names:
            world = world and self.accidents[kind](world, NAMES.index(name))
        return world

    def _repairs(self, world: World) -> Steps:
        """Yield the steps that undo an accident. A volume hides what was written to its mount point."""
        for place, machine in enumerate(world.machines):
            disk = world.members[place].disk
            if back := machine.unmounted:
                after = world.put(Member(place, back)).equip(place, unmounted=None)
                if world.members[place].listens and not self._members.stops_for_mount():
                    after = self._violate(after, properties.SEPARATE)  # it writes to another's directory
                yield f"mount: {NAMES[place]}", after
            elif disk and machine.unmounted_wal:
                back = _with_log(disk, _returning(machine.unmounted_wal, disk.wal, machine))
                after = world.put(Member(place, back)).equip(place, unmounted_wal=None)
                yield f"mount log: {NAMES[place]}", after
            if machine.full:
                yield f"enlarge disk: {NAMES[place]}", world.equip(place, full=False)
        if world.buggy:
            halted = [Member(each.place, each.disk) for each in world.members if not each.listens]
            yield "fix bug", world.put(*halted).but(buggy=False)

    def _wipe(self, world: World, place: int) -> World | None:
        return world.members[place].disk and world.put(Member(place))

    def _unmount(self, world: World, place: int) -> World | None:
        disk, machine = world.members[place].disk, world.machines[place]
        if disk is None or machine.unmounted or machine.unmounted_wal:
            return None
        return world.put(Member(place)).equip(place, unmounted=disk)

    def _unmount_log(self, world: World, place: int) -> World | None:
        disk, machine = world.members[place].disk, world.machines[place]
        if disk is None or machine.unmounted or machine.unmounted_wal:
            return None
        return world.put(Member(place, disk.but(wal=None))).equip(place, unmounted_wal=_log_of(disk))

    def _copy(self, world: World, place: int) -> World | None:
        disk = world.members[place].disk
        if disk is None or disk.wal is None or world.machines[place].copy:
            return None
        return world.equip(place, copy=disk.but(wal=disk.wal.but(owner=0)))

    def _roll_back(self, world: World, place: int) -> World | None:
        copy = world.machines[place].copy
        return copy and world.put(Member(place, copy)).draw(place)[0]

    def _mount_copy_of_log(self, world: World, place: int) -> World | None:
        copy, after = world.machines[place].copy, self._unmount_log(world, place)
        return (
            copy and after and after.put(Member(place, _with_log(after.members[place].disk, _log_of(copy))))
        )

    def _interrupt_first_start(self, world: World, place: int) -> World | None:
        """Kill an initial member before it has written its log."""
        if world.members[place].disk:
            return None
        world, disk = self._first_files(world, place, world.machines[place].founders or self._founders)
        return world.put(Member(place, disk))

    def _damage(self, world: World, place: int, damage: Damage) -> World | None:
        disk = world.members[place].disk
        return disk and world.put(Member(place, disk.but(damage=damage)))

    def _order_replacement(self, world: World, place: int, cancel: bool = False) -> World | None:
        disk = world.members[place].disk
        if disk is None or (cancel and not disk.given_up):
            return None
        lost = self._members.order(disk.lost, cancel)
        return world.put(Member(place, disk.but(given_up=not cancel, lost=lost)))

    def _restore(self, world: World, place: int, places: Iterable[int] = PLACES, token: int = 0) -> World:
        """Replace a directory by one that is restored from the one backup."""
        world, incarnation = world.draw(place)
        member, config = token + place + 1, Config(frozenset(token + each + 1 for each in places))
        log = (Entry(1, 1, 2, config), Entry(2, 1, 2, config))
        cluster_id = RESTORED + token + len(config.voters)
        history, forced = self._members.restore(cluster_id, member, incarnation, world.now)
        disk = Disk(member, history, Wal(1, 0, log, member), log, forced=forced)
        return world.put(Member(place, disk.but(born=incarnation, settled=None)))

    def _restore_in_place(self, world: World, place: int) -> World:
        """Restore a sole member, without moving its data away first."""
        disk, staged = world.members[place].disk, world.machines[place].staged
        contents = frozenset(("wal/half",) * staged)  # the killed restore may have moved that already
        if disk:
            contents = frozenset(("IDENTITY", "kv/old", *("wal/old",) * bool(disk.wal)))
        restored, kept = self._members.restore_into(contents, staged)
        world = _stop(world, place).equip(place, staged=False)
        if disk and not kept:
            world = self._violate(world, properties.FILES_KEPT)
        return self._restore(world, place, (place,)) if restored else world

    def _recover(
        self,
        world: World,
        place: int,
        meant: bool = True,
        moves: bool = False,
        mishap: str = "",
        force: bool = True,
    ) -> World | None:
        """Run `oarlock member recover`: see `force_new_cluster.begin_new_cluster`."""
        disk = world.members[place].disk
        if disk is None or not disk.log:
            return None
        running = frozenset(each for each in _others(disk) if world.members[each].listens)
        if not self._members.begins_recovery(disk.member, disk.config, force, running):
            return None
        if running and not force:
            world = self._violate(world, properties.FORCED)
        world = world.but(drawn=world.drawn + 1, ended=world.ended | ({disk.lineage} if meant else set()))
        new, member, urls = world.drawn, disk.member, urls_at(place) if moves else ()
        old = self._members.history(disk.history, disk.applied)
        old = replace(old, landmarks=old.landmarks[:1])  # it only matters whether there are any
        history, alone = self._members.recover(old, member, disk.config, urls, new, world.now, mishap)
        config = _config_of(alone)
        log = (*disk.log, Entry(len(disk.log) + 1, disk.wal.term + 1, 1000 * new, config))
        wal = Wal(disk.wal.term + 1, member, log, member)
        disk = disk.but(history=history, wal=wal, lost=None, settled=None, lineage=new)
        world = world.put(Member(place, disk))
        return self._commit(world, place)

    def _force_by_flag(self, world: World, place: int, running: list[int]) -> World:
        disk = world.members[place].disk
        answer = disk is not None and any(each in running for each in _others(disk))
        if disk is None or not disk.log:
            return world
        if not self._members.obeys_force_flag(
            disk.member, disk.config, disk.forced, disk.lost, frozenset(running)
        ):
            return world
        return self._recover(world, place, world.machines[place].flag is Flag.MEANT and not answer) or world

    def _add(self, world: World, place: int, to_copy: bool = False) -> World | None:
        """Run `oarlock member add` for this address."""
        for leader in world.leaders():
            disk = leader.disk
            if disk.is_copy == to_copy and disk.applied == disk.log and not member_at(disk.config, place):
                drawn, member = world.equip(place, off=False).draw(place)
                for _, after in self._change(
                    drawn, leader.place, disk.config.but(learners=disk.config.learners | {member})
                ):
                    return after
        return None

    def _update_address(self, world: World, place: int) -> World | None:
        """Run `oarlock member update` for a lost machine, and switch its spare on."""
        spare = place + len(PLACES)
        for leader in world.leaders():
            config = leader.disk.config
            for _, after in self._change(
                world, leader.place, config.with_address(member_at(config, place), spare)
            ):
                return after.equip(spare, off=False)
        return None

    def _remove_from_copy(self, world: World, place: int) -> World | None:
        """Remove the member with this address from a clone."""
        for leader in world.leaders():
            disk = leader.disk
            if disk.is_copy and disk.applied == disk.log:
                new = changed(disk.config, Change(remove=(member_at(disk.config, place),)))
                return next((after for _, after in self._change(world, leader.place, new)), None)
        return None

    def _forget_removals(self, world: World, place: int) -> World | None:
        """Add and remove so many members that the configuration lists none of the earlier removed IDs."""
        config = world.members[place].disk.config.but(removed=frozenset())
        return next((after for _, after in self._change(world, place, config)), None)

    def _clone(self, world: World, place: int) -> World | None:
        """Copy a directory to the spare machine. What the copies commit is a lineage of its own."""
        disk, spare = world.members[place].disk, place + len(PLACES)
        copy = disk and disk.but(lineage=disk.lineage + 50, is_copy=True, wal=disk.wal.but(owner=0))
        return copy and world.put(Member(spare, copy)).equip(spare, off=False)

    def _move(self, world: World, place: int) -> World:
        spare = place + len(PLACES)
        world = world.put(Member(spare, world.members[place].disk), Member(place))
        return world.equip(place, off=True).equip(spare, off=False)

    def _upgrade(self, world: World, place: int) -> World:
        """Make a directory one that an older release has written: without a history, and without FOUNDING."""
        disk = world.members[place].disk
        assert not disk.config.history
        return world.put(Member(place, disk.but(history=History(disk.history.cluster_id), bound=())))


def _stop(world: World, place: int) -> World:
    return world.put(Member(place, world.members[place].disk))


def _give(world: World, place: int, given: tuple[int, ...]) -> World:
    return _stop(world, place).equip(place, given=given, founders=frozenset(each + 1 for each in given))


def _rewrite_lost(world: World, place: int, content: bytes) -> World | None:
    disk = world.members[place].disk
    lost = disk and disk.lost and disk.lost._replace(content=content)
    return lost and world.put(Member(place, disk.but(lost=lost)))


def _leave_file_in_wal(world: World, place: int) -> World | None:
    member = world.members[place]
    return member.disk and world.put(member.but(disk=member.disk.but(foreign="wal/backup.db")))


def _leave_file_in_quarantine(world: World, place: int) -> World | None:
    member = world.members[place]
    if not (member.disk and member.disk.quarantines):
        return None
    quarantines = tuple((cause, old.but(foreign="backup.db")) for cause, old in member.disk.quarantines)
    return world.put(member.but(disk=member.disk.but(quarantines=quarantines)))


def _forget_settings(world: World, place: int) -> World:
    """Make a directory one of release 0.2, which did not store its settings."""
    return world.put(Member(place, world.members[place].disk.but(settled=None)))


def _runs(world: World, member: int) -> bool:
    return any(each.listens and each.disk.member == member for each in world.members)


def _connected(world: World, member: Member) -> frozenset[int]:
    return frozenset(each.disk.member for each in world.peers(member))


def _claimed(world: World, member: Member) -> int:
    """Return the address in a member's settings. A copy has that of its original, unless it is given one."""
    disk = member.disk
    if disk and disk.is_copy and disk.log and not world.machines[member.place].given:
        return disk.config.address(disk.member)
    return member.place


def _config_of(configuration: Configuration) -> Config:
    ids = (configuration.voters, configuration.learners, configuration.removed)
    places = {each.id: place_at(*each.peer_urls) for each in configuration.members}
    moved = frozenset((member, place) for member, place in places.items() if place != place_of(member))
    return Config(*map(frozenset, ids), configuration.history, moved)


def _log_of(disk: Disk) -> Wal | None:
    """Return the volume `wal/` of a directory, as it is elsewhere."""
    return disk.wal and disk.wal.but(history=disk.wal.history or disk.history.id)


def _with_log(disk: Disk, wal: Wal) -> Disk:
    return disk.but(wal=wal.but(history=0) if wal.history == disk.history.id else wal)


def _for_good(world: World | None, place: int) -> World | None:
    return world and world.equip(place, unmounted_wal=None)


def _spend(world: World, kind: str) -> World:
    return world.but(spent=tuple(sorted((*world.spent, kind))))


def _others(disk: Disk) -> list[int]:
    return [disk.config.address(each) for each in (disk.config.voters | disk.config.learners) - {disk.member}]


def _followers(world: World, leader: Member) -> list[Member]:
    return [each for each in world.peers(leader) if leader.disk.config.has(each.disk.member)]


def _may_stand(member: Member) -> bool:
    return (
        member.state is State.SERVING
        and not member.forked
        and member.disk.member in member.disk.config.voters
    )


def _stand(member: Member, heard: int = 0) -> Member:
    term = max(member.disk.wal.term, heard) + 1
    return write(member, term=term, vote=member.disk.member).but(role=Role.CANDIDATE)


def _returning(wal: Wal, mounted: Wal | None, machine: Machine) -> Wal:
    """Return a log that is mounted again. It is stale if its member has used a copy meanwhile."""
    used_copy = machine.copy and mounted and not mounted.owner and mounted != machine.copy.wal
    return wal.but(owner=0) if used_copy else wal


def _news(before: World, after: World) -> str:
    """Describe how a step has changed the members' states."""
    news = ""
    for old, new in zip(before.members, after.members, strict=True):
        if new.held_by is not None and old.held_by is None:
            news += f"; {NAMES[new.place]} waits to be added"
        elif new.state is not old.state and (new.state is not State.SERVING or old.listens):
            news += f"; {NAMES[new.place]} is {new.state}" + (f" ({new.cause})" if new.cause else "")
        elif new.state is State.STARTING and new.cause and not old.cause:
            news += f"; {NAMES[new.place]} exits ({new.cause})"
        elif new.paused and not old.paused:
            news += f"; {NAMES[new.place]} pauses"
        elif new.forked and not old.forked:
            news += f"; {NAMES[new.place]} notices a fork"
    return news
