"""A simulation plan (a seed, parameters and faults) fully determines a run, and can be saved and replayed.

Each seed has its own random parameters, and enables only some kinds of faults ("swarm testing"). A run with
only a few kinds of faults tests each kind more deeply. A failing run is minimized by shrinking its parameters
and fault schedule (`oarlock.sim.campaigns.shrink`).
"""

import random
from collections.abc import Iterator
from typing import Annotated, Any, Literal, get_args

import msgspec
from msgspec import Meta

from oarlock.node.rules import CLAIM_SECONDS

FORMAT = 1
"""Version of the file format in which a `Plan` is saved."""

# Stored plans are untrusted input, so numbers have generous but safe bounds.
Seconds = Annotated[float, Meta(ge=0.0, le=100_000.0)]
Interval = Annotated[float, Meta(ge=1e-6, le=100_000.0)]
Count = Annotated[int, Meta(ge=1, le=1_000)]
Amount = Annotated[float, Meta(ge=0.0, le=1e9)]

FaultKind = Literal[
    "kill",
    "power",
    "pause",
    "isolate",
    "one_way",
    "partition",
    "slow_link",
    "lossy",
    "slow_disk",
    "full_disk",
    "sync_error",
    "rot",
    "lose_data",
    "old_copy",
    "small_disk",
    "drift",
    "jump",
    "transfer",
    "change",
    "narrow_link",
    "add_self",
    "leave",
]
_COMING_AND_GOING: tuple[FaultKind, ...] = ("add_self", "leave")
KINDS: tuple[FaultKind, ...] = tuple(kind for kind in get_args(FaultKind) if kind not in _COMING_AND_GOING)
"""The kinds that any seed can draw. Only every fourth seed draws the others: see `_with_newcomers`."""

FLEET = "fleet"
"""The workload whose members have `bootstrap_expect`. Every eighth seed draws it."""
Operation = Literal[
    "bad_release",
    "crash_founding",
    "move",
    "blue_green",
    "scale",
    "full_stop",
    "lose_two",
    "replace",
    "wipe",
    "former_volume",
    "retire",
]
"""The further kinds of faults of that workload: see `oarlock.sim.engine.orchestrator`."""
BOOTSTRAP_FAULTS: tuple[Operation, ...] = ("bad_release", "crash_founding")
_IN_ANY_FLEET: tuple[FaultKind | Operation, ...] = (
    *("blue_green", "blue_green", "scale", "lose_two", "replace", "wipe", "retire"),
    *("pause", "isolate", "one_way", "lossy", "transfer"),
)
_IN_FLEET_WITH_DISKS: tuple[FaultKind | Operation, ...] = (
    *("move", "move", "move", "full_stop", "former_volume"),
    *("kill", "power", "slow_disk", "full_disk", "sync_error"),
)

Accident = Literal["late_volumes", "rewind", "restore", "force_flag", "poison", "store_damage"]
ACCIDENTS: tuple[Accident, ...] = get_args(Accident)
"""See `oarlock.sim.accidents`."""
_ACCIDENT_WEIGHTS = {"kv": (5, 3, 3, 3, 4, 4), "etcd": (2, 3, 3, 3, 6, 6), "sessions": (2, 1, 1, 1, 0, 0)}
"""For each workload, the relative probabilities of the correlated failures in `ACCIDENTS`.

The failures `poison` and `store_damage` require a workload with a key-value store.
"""

Procedure = Literal["rolling_stop", "rolling_kill", "restore_all", "force_new_cluster"]
PROCEDURES: tuple[Procedure, ...] = get_args(Procedure)
"""See `oarlock.sim.workloads.recipes.procedures`."""
_RECIPES = {6: "recipes", 14: "named"}
"""The workloads with remote clients, by seed modulo 16. A fixed rule leaves the other seeds' plans alone."""
_WITHOUT_RECIPES = ("kv", "etcd", "sessions")
DRAWN_WORKLOADS = (*_WITHOUT_RECIPES, *_RECIPES.values(), FLEET, "builds", "edits", "statements")
"""The workloads that some seeds select."""

DivergenceKind = Literal["extra_lock", "lost_locks", "extra_key", "wrong_count"]
DIVERGENCE_KINDS: tuple[DivergenceKind, ...] = get_args(DivergenceKind)
"""See `oarlock.sim.workloads.recipes.diverging_member`."""
DIVERGENCES_OF: dict[str, tuple[DivergenceKind, ...]] = {
    "recipes": DIVERGENCE_KINDS,
    "named": ("extra_lock", "lost_locks"),
}
"""The divergences that each workload can have."""

_DATA: tuple[FaultKind, ...] = ("lose_data", "old_copy", "small_disk")
BANDWIDTH_KINDS: tuple[FaultKind, ...] = ("narrow_link",)
"""Fault kinds that are drawn from separate random streams."""
SAFETY_SECONDS = (4.0, 8.0, 15.0)
LEADER = "leader"
"""A placeholder target of a fault: the member that is the leader when the fault starts."""
NEWCOMER = "newcomer"
"""A placeholder target of a fault: one of the members that add themselves."""
_AGAINST_NEWCOMERS: tuple[FaultKind, ...] = (
    "kill",
    "power",
    "isolate",
    "pause",
    "lose_data",
    "old_copy",
    "leave",
)
_TOLERATED_TIMEOUTS = 12
"""The ratio of the library's pause tolerance to its election timeout."""
_SHOWN_MAX = 40
"""Maximum number of faults listed in a description."""


class Fault(msgspec.Struct, frozen=True, omit_defaults=True):
    """A fault in a simulation: what happens, when, to which hosts, and for how long."""

    at: Seconds
    """Seconds from the start of the run."""
    kind: FaultKind | Operation
    targets: tuple[str, ...] = ()
    """Hosts, `LEADER` or `NEWCOMER`."""
    seconds: Seconds = 0.0
    """Duration of the fault."""
    amount: Amount = 0.0
    """Severity of the fault, from 0 to 1.

    `oarlock.sim.engine.faults` explains what the severity means for each kind of fault.
    """


class Divergence(msgspec.Struct, frozen=True):
    """Damage to one member's state, which the consistency check has to find and repair."""

    at: Seconds
    """The earliest time, in seconds from the start. A divergence waits until the previous one is repaired."""
    kind: DivergenceKind
    on_leader: bool


class LinkQuality(msgspec.Struct, frozen=True):
    """The properties of every link of a simulated network, unless a fault changes them."""

    latency: Amount = 0.0005
    """Minimum packet latency, in seconds."""
    jitter: Amount = 0.0005
    """Mean of the additional, exponentially distributed latency."""
    loss: Amount = 0.0
    """Fraction of packets that are lost."""
    duplication: Amount = 0.0
    """Fraction of packets that are duplicated, among those for which the sender allows duplication."""
    in_order: bool = True
    """Whether packets of one link arrive in order, as on a TCP connection."""
    bytes_per_second: Amount = 0.0
    """Bandwidth of each direction of a link; 0 means unlimited."""
    queue_bytes: int = 1 << 20
    """Size of the send and receive buffers in each direction of a link. Excess packets are dropped."""


class DiskQuality(msgspec.Struct, frozen=True):
    """How fast a simulated disk is."""

    seconds: Amount = 0.0005
    """Mean duration of an operation, exponentially distributed."""
    slow_share: Amount = 0.0
    """Fraction of operations that take `slow_seconds` longer."""
    slow_seconds: Amount = 0.0


class ArchiveBudget(msgspec.Struct, frozen=True):
    """How much each member keeps in its archive: see `SnapshotPolicy`."""

    seconds: Seconds
    bytes: Annotated[int, Meta(ge=0)]


class Parameters(msgspec.Struct, frozen=True, kw_only=True):
    """The parameters of a simulation: of its cluster, its environment and its clients."""

    members: Count = 3
    """Number of initial members: n1, n2, …"""
    workload: str = "kv"
    """Name of the workload in `oarlock.sim.simulation.WORKLOADS`."""
    clients: Annotated[int, Meta(ge=0, le=1_000)] = 3
    keys: Count = 3
    think_seconds: Interval = 0.05
    """Mean pause of a client between two requests."""
    request_timeout: Interval = 2.0
    safety_seconds: Seconds = 10.0
    """Duration of the phase with faults."""
    election_timeout: Interval = 0.5
    heartbeat_interval: Interval = 0.05
    lease_reads: bool = False
    pause_tolerance: Seconds = 0.0
    """See `Config.pause_tolerance`."""
    link: LinkQuality = LinkQuality()
    disk: DiskQuality = DiskQuality()
    segment_bytes: Annotated[int, Meta(ge=4096, le=1 << 30)] = 64 * 1024
    snapshot_entries: int = 100_000
    """Number of entries after which a member writes a snapshot."""
    trailing_entries: int = 10
    priorities: tuple[int, ...] = ()
    """Leader priorities of the initial members, in order. Members that are not listed have priority 0."""
    unlogged_renewals: bool = False
    """Whether the leader renews leases without writing Raft log entries, in the `etcd` workload."""
    large_command_timeouts: Annotated[float, Meta(ge=0.0, le=100.0)] = 0.0
    """Election timeouts that the large command of the liveness phase takes to cross a link; 0 for none."""
    max_voters: Annotated[int, Meta(ge=0, le=1_000)] = 5
    """The number of voters at which members that add themselves stay learners."""
    without_disk: tuple[int, ...] = ()
    """The numbers of the machines whose members have no disk, unless the operator adds them. Workloads with
    a key-value store ignore it. In a fleet, any number means all machines."""
    all_add_self: bool = False
    """Whether the initial members have `add_self`, too."""
    archive: ArchiveBudget | None = None
    """None if the members keep no archive, like the server."""
    bootstrap_expect: Annotated[int, Meta(ge=3, le=7)] = 3
    """How many members bootstrap the cluster, in a fleet."""
    dns_lag: Seconds = 0.0
    """The greatest age of an answer from DNS, in a fleet."""


class Plan(msgspec.Struct, frozen=True, kw_only=True):
    """Everything that determines a simulation: its seed, parameters and faults."""

    seed: int
    """Seeds all random numbers of the run."""
    parameters: Parameters = Parameters()
    faults: Annotated[tuple[Fault, ...], Meta(max_length=10_000)] = ()
    """Ordered by time."""
    accident: Accident | None = None
    """The correlated failure that is injected after the linearizability check."""
    procedures: Annotated[tuple[Procedure, ...], Meta(max_length=100)] = ()
    """What an operator does at the end of `recipes` and `named`, which have no accident."""
    divergences: Annotated[tuple[Divergence, ...], Meta(max_length=100)] = ()
    """Ordered by time. Only `recipes` and `named` can have any."""
    format: int = FORMAT


def draw(seed: int, *, workload: str | None = None) -> Plan:
    """Generate the random parameters and fault schedule for a seed."""
    if workload == FLEET or (workload is None and seed % 8 == 2):
        return _draw_fleet(seed)
    if workload == "builds" or (workload is None and seed % 16 == 5):
        return _draw_builds(seed, "builds", (3, 3, 5))
    if workload == "edits" or (workload is None and seed % 32 == 13):
        return _draw_builds(seed, "edits", (3, 3, 4, 5))
    if workload == "statements" or (workload is None and seed % 32 == 28):
        return _draw_statements(seed)
    plan = _draw_plan(seed, workload or _RECIPES.get(seed % 16))
    if workload is None and plan.parameters.workload not in ("kv", "etcd"):
        plan = _with_archive(plan, random.Random(f"{seed}/plan/archive"))
    if workload is None and seed % 5 == 4:
        plan = _with_pauses(plan, random.Random(f"{seed}/plan/pauses"))
    if workload is None and seed % 4 == 3:  # a fixed rule leaves the other seeds' plans alone
        return _with_newcomers(plan, random.Random(f"{seed}/plan/fleet"))
    return plan


def _with_archive(plan: Plan, rng: random.Random) -> Plan:
    """Give the members an archive as the library's have, with a budget that a short run can reach."""
    segments = rng.choice((2, 8, 1000))
    budget = ArchiveBudget(rng.choice((1.0, 5.0, 1000.0)), segments * plan.parameters.segment_bytes)
    return msgspec.structs.replace(plan, parameters=msgspec.structs.replace(plan.parameters, archive=budget))


def _with_pauses(plan: Plan, rng: random.Random) -> Plan:
    """Let the members tolerate pauses as the library's do, and add pauses on both sides of that limit."""
    tolerance = _TOLERATED_TIMEOUTS * plan.parameters.election_timeout
    parameters = msgspec.structs.replace(plan.parameters, pause_tolerance=tolerance)
    more = []
    for _ in range(rng.randint(1, 4)):
        fault = _draw_fault("pause", rng.uniform(0.0, parameters.safety_seconds), parameters, rng)
        more.append(msgspec.structs.replace(fault, seconds=rng.uniform(0.0, 1.3 * tolerance)))
    faults = tuple(sorted((*plan.faults, *more), key=lambda fault: fault.at))
    return msgspec.structs.replace(plan, parameters=parameters, faults=faults)


def _with_newcomers(plan: Plan, rng: random.Random) -> Plan:
    """Add members that add themselves, that leave, and that have no disk."""
    parameters, seconds = plan.parameters, plan.parameters.safety_seconds
    parameters = msgspec.structs.replace(parameters, max_voters=parameters.members + rng.choice((0, 1, 1, 2)))
    first = rng.uniform(0.0, seconds / 2)
    more = [_draw_fault("add_self", first, parameters, rng)]
    for kind in _COMING_AND_GOING:
        times = [rng.uniform(0.0, seconds) for _ in range(rng.randint(0, 2))]
        more += [_draw_fault(kind, time, parameters, rng) for time in times]
    for _ in range(rng.randint(0, 4)):
        fault = _draw_fault(rng.choice(_AGAINST_NEWCOMERS), rng.uniform(first, seconds), parameters, rng)
        more.append(msgspec.structs.replace(fault, targets=(NEWCOMER,)))
    if parameters.workload == "sessions" and plan.seed % 16 != 3:  # the others keep their disks and accidents
        share = rng.choice((0.4, 1.0))
        numbers = tuple(number for number in range(1, parameters.members + 9) if rng.random() < share)
        parameters = msgspec.structs.replace(parameters, without_disk=numbers)
        more += [_draw_fault("kill", rng.uniform(0.0, seconds), parameters, rng) for _ in range(4)]
    faults = tuple(sorted((*plan.faults, *more), key=lambda fault: fault.at))
    accident = None if parameters.without_disk else plan.accident  # all accidents are about disks
    if accident is None and rng.random() < 0.5:
        # The initial members then wait for a claim, so the faults begin that much later.
        parameters = msgspec.structs.replace(
            parameters, all_add_self=True, safety_seconds=seconds + CLAIM_SECONDS
        )
        faults = tuple(msgspec.structs.replace(fault, at=fault.at + CLAIM_SECONDS) for fault in faults)
    return msgspec.structs.replace(plan, parameters=parameters, faults=faults, accident=accident)


def _draw_statements(seed: int) -> Plan:
    """Draw a small and short run, in which leaders still run commands after they have been deposed."""
    plan, rng = _draw_plan(seed, "statements"), random.Random(f"{seed}/plan/statements")
    seconds, timeout = 3.0, rng.choice((0.2, 0.4))
    parameters = msgspec.structs.replace(
        plan.parameters,
        members=min(plan.parameters.members, 5 if rng.random() < 0.1 else 3),
        clients=3,
        think_seconds=0.1,
        request_timeout=rng.choice((0.3, 1.0)),
        safety_seconds=seconds,
        election_timeout=timeout,
        heartbeat_interval=timeout / 4,
    )
    faults = [fault for fault in plan.faults if fault.at < seconds]
    for _ in range(rng.randint(1, 2)):
        kind: FaultKind = "partition" if rng.random() < 0.7 else "pause"
        faults.append(Fault(rng.uniform(0.2, 0.9) * seconds, kind, (LEADER,), 3 * timeout, 0.0))
    faults.sort(key=lambda fault: fault.at)
    return msgspec.structs.replace(plan, parameters=parameters, faults=tuple(faults))


def _draw_builds(seed: int, workload: str, sizes: tuple[int, ...]) -> Plan:
    """Draw the usual faults, for a small and short run. The workload adds the deployments."""
    plan = _draw_plan(seed, workload)
    # The members' reports to each other make a run with five of them cost twice as much.
    members = min(plan.parameters.members, random.Random(f"{seed}/plan/builds").choice(sizes))
    seconds = min(plan.parameters.safety_seconds, 8.0)
    parameters = msgspec.structs.replace(
        plan.parameters, members=members, safety_seconds=seconds, think_seconds=0.1
    )
    faults = tuple(fault for fault in plan.faults if fault.at < seconds)
    return msgspec.structs.replace(plan, parameters=parameters, faults=faults)


def _draw_fleet(seed: int) -> Plan:
    """Draw what an orchestrator does. That takes minutes, so the clients and the heartbeats are slow."""
    rng, usual = random.Random(f"{seed}/plan/orchestrator"), _draw_plan(seed, FLEET).parameters
    expected, has_disks = rng.choice((3, 3, 3, 3, 3, 5)), rng.random() < 0.85
    parameters = msgspec.structs.replace(
        usual,
        members=expected + rng.choice((0, 0, 1, 2)),
        bootstrap_expect=expected,
        max_voters=rng.choice((expected, expected, 5)),
        without_disk=() if has_disks else (1,),
        dns_lag=rng.choice((0.0, 1.0, 5.0)),
        clients=2,
        think_seconds=3.0,
        request_timeout=5.0,
        election_timeout=1.0,
        heartbeat_interval=0.2,
        pause_tolerance=rng.choice((0.0, 6.0, 6.0)),
        large_command_timeouts=0.0,
        link=LinkQuality(usual.link.latency, usual.link.jitter),
    )
    names = [f"n{number}" for number in range(1, parameters.members + 1)]

    def fault(time: float, kind: FaultKind | Operation) -> Fault:
        some = tuple(sorted(rng.sample(names, rng.choice((1, 2, 2, len(names))))))
        targets = (LEADER,) if rng.random() < 0.2 else some
        return Fault(time, kind, targets, rng.choice((0.2, 3.0, 8.0, 40.0)), rng.random())

    kinds = _IN_ANY_FLEET + (_IN_FLEET_WITH_DISKS if has_disks else ())
    seconds = parameters.safety_seconds
    times = sorted(rng.uniform(0.0, seconds) for _ in range(round(seconds / 2)))
    faults = [fault(time, rng.choice(kinds)) for time in times]
    if rng.random() < 0.8:
        faults.insert(0, fault(0.0, "bad_release" if has_disks and rng.random() < 0.25 else "crash_founding"))
    return Plan(seed=seed, parameters=parameters, faults=tuple(faults))


def _draw_plan(seed: int, workload: str | None) -> Plan:
    rng, links = random.Random(f"{seed}/plan"), random.Random(f"{seed}/plan/links")
    election_timeout = rng.choice((0.15, 0.3, 0.5, 1.0))
    is_own = workload != "machine"  # the commands and snapshots of a user's class may need any bandwidth
    snapshots = rng.random() < 0.6
    parameters = Parameters(
        members=rng.choice((3, 3, 3, 4, 5, 5, 6, 7)),
        workload=workload or rng.choice(_WITHOUT_RECIPES),
        clients=rng.randint(2, 6),
        keys=rng.randint(1, 6),
        think_seconds=rng.choice((0.01, 0.03, 0.1)),
        request_timeout=rng.choice((0.5, 2.0, 5.0)),
        safety_seconds=rng.choice(SAFETY_SECONDS),
        election_timeout=election_timeout,
        heartbeat_interval=election_timeout / rng.choice((5, 10)),
        lease_reads=rng.random() < 0.25,
        link=LinkQuality(
            latency=rng.choice((0.0001, 0.001, 0.01)),
            jitter=rng.choice((0.0001, 0.001, 0.01)),
            loss=rng.choice((0.0, 0.0, 0.01, 0.05)),
            duplication=rng.choice((0.0, 0.0, 0.02)),
            in_order=rng.random() < 0.6,
            bytes_per_second=links.choice((0.0, 0.0, 1e6, 2e5)),
            queue_bytes=links.choice((16 * 1024, 1 << 20)),
        ),
        disk=DiskQuality(
            seconds=rng.choice((0.0001, 0.001, 0.005)),
            slow_share=rng.choice((0.0, 0.01)),
            slow_seconds=rng.choice((0.05, 0.3)),
        ),
        segment_bytes=rng.choice((8 * 1024, 64 * 1024)),
        snapshot_entries=rng.choice((10, 40, 150)) if snapshots else 1_000_000,
        trailing_entries=rng.choice((0, 5, 50)),
        unlogged_renewals=random.Random(f"{seed}/plan/leases").random() < 0.5,
        large_command_timeouts=links.choice((0.0, 2.5, 6.0)) if is_own else 0.0,
    )
    faults = _draw_faults(parameters, rng)
    faults += _draw_rare(_DATA, parameters, random.Random(f"{seed}/plan/data"))
    faults += _draw_rare(BANDWIDTH_KINDS if is_own else (), parameters, links)
    faults = tuple(sorted(faults, key=lambda fault: fault.at))
    if workload in _RECIPES.values():
        # Mutual exclusion depends on accurate clock rates.
        faults = tuple(fault for fault in faults if fault.kind not in ("drift", "jump"))
        procedures = random.Random(f"{seed}/plan/procedures").choices(PROCEDURES, (1, 1, 2, 1), k=3)
        divergences = _draw_divergences(parameters, random.Random(f"{seed}/plan/divergences"))
        return Plan(
            seed=seed,
            parameters=parameters,
            faults=faults,
            procedures=tuple(procedures),
            divergences=divergences,
        )
    weights = _ACCIDENT_WEIGHTS.get(parameters.workload)
    accident = random.Random(f"{seed}/plan/accident").choices(ACCIDENTS, weights)[0] if weights else None
    return Plan(seed=seed, parameters=parameters, faults=faults, accident=accident)


def _draw_faults(parameters: Parameters, rng: random.Random) -> tuple[Fault, ...]:
    """Pick a few kinds of faults at random, and generate the time and targets of each fault."""
    possible: list[FaultKind] = [kind for kind in KINDS if kind not in _DATA + BANDWIDTH_KINDS]
    if parameters.lease_reads:
        # A follower honors a leader's lease by its own clock. The lease tolerates bounded drift, and a pause
        # only extends it, but a forward clock jump breaks it.
        possible.remove("jump")
    kinds = [kind for kind in possible if rng.random() < 0.35]
    if not kinds:
        return ()
    rate = rng.choice((0.3, 1.0, 2.0))
    faults: list[Fault] = []
    time = rng.expovariate(rate)
    while time < parameters.safety_seconds:
        faults.append(_draw_fault(rng.choice(kinds), time, parameters, rng))
        time += rng.expovariate(rate)
    return tuple(faults)


def _draw_rare(
    possible: tuple[FaultKind, ...], parameters: Parameters, rng: random.Random
) -> tuple[Fault, ...]:
    """Draw faults that are rare, because recovery from them is slow."""
    kinds = [kind for kind in possible if rng.random() < 0.3]
    return tuple(
        _draw_fault(kind, rng.uniform(0.0, parameters.safety_seconds), parameters, rng)
        for kind in kinds
        for _ in range(rng.randint(1, 4))
    )


def _draw_divergences(parameters: Parameters, rng: random.Random) -> tuple[Divergence, ...]:
    """Draw up to three. A run without any shows that the consistency check raises no false alarm."""
    kinds = DIVERGENCES_OF[parameters.workload]
    times = sorted(rng.uniform(0.0, 0.75 * parameters.safety_seconds) for _ in range(rng.randint(0, 3)))
    return tuple(Divergence(time, rng.choice(kinds), on_leader=rng.random() < 0.5) for time in times)


def _draw_fault(kind: FaultKind, time: float, parameters: Parameters, rng: random.Random) -> Fault:
    names = [f"n{number}" for number in range(1, parameters.members + 1)]
    timeout = parameters.election_timeout
    one = (LEADER,) if rng.random() < 0.4 else (rng.choice(names),)
    some = tuple(name for name in names if rng.random() < 0.5) or one
    seconds = rng.choice((0.2, 1.0, 3.0, 6.0)) * timeout
    amount = rng.random()
    if kind == "partition" and amount < 0.5:
        # Put the leader in the minority, where clients still reach it: its responses would be stale, and its
        # new entries are lost.
        return Fault(time, kind, (LEADER,), seconds, amount)
    if kind in ("power", "partition"):
        # Sometimes all members lose power together, so everything acknowledged must be on disk.
        return Fault(time, kind, tuple(names) if kind == "power" and amount < 0.3 else some, seconds, amount)
    if kind in ("one_way", "slow_link"):
        return Fault(time, kind, tuple(rng.sample(names, 2)), seconds, amount)
    if kind == "old_copy":
        # Not the leader: it sends no acknowledgements, so its peers rarely know how long its log was.
        return Fault(time, kind, (rng.choice(names),), seconds, amount)
    if kind == "lossy":
        return Fault(time, kind, (), seconds, amount)
    return Fault(time, kind, one, seconds, amount)


# ---- Descriptions


def describe(plan: Plan) -> Iterator[str]:
    """Return lines that describe the parameters and faults of a run."""
    yield f"seed {plan.seed}"
    yield from _fields(plan.parameters, "  ")
    yield f"  {'faults':<20} {len(plan.faults)}"
    for fault in plan.faults[:_SHOWN_MAX]:
        yield f"    {_fault(fault)}"
    if len(plan.faults) > _SHOWN_MAX:
        yield f"    and {len(plan.faults) - _SHOWN_MAX} more"
    for each in plan.divergences:
        role = LEADER if each.on_leader else "follower"
        yield f"  {'divergence':<20} {each.kind} on the {role}, from {each.at:.3f} s"
    if plan.accident:
        yield f"  {'accident':<20} {plan.accident}"
    if plan.procedures:
        yield f"  {'procedures':<20} {' '.join(plan.procedures)}"


def in_short(plan: Plan) -> str:
    """Summarise the size of a simulation run in one line."""
    parameters = plan.parameters
    return (
        f"{len(plan.faults)} faults, {parameters.members} members, {parameters.clients} clients, "
        f"{parameters.keys} keys, {parameters.safety_seconds:g} s, seed {plan.seed}"
    )


def _fields(values: msgspec.Struct, indent: str, prefix: str = "") -> Iterator[str]:
    for name in values.__struct_fields__:
        value: Any = getattr(values, name)
        if isinstance(value, msgspec.Struct):
            yield from _fields(value, indent, f"{name}.")
        elif value not in ((), None):
            shown = f"{value:g}" if isinstance(value, float) else str(value)
            yield f"{indent}{prefix + name:<20} {shown}"


def _fault(fault: Fault) -> str:
    whom = " ".join(fault.targets) or "all"
    seconds = f" for {fault.seconds:g} s" if fault.seconds else ""
    return f"{fault.at:8.3f} s  {fault.kind:<10} {whom}{seconds}, {fault.amount:.2f}"
