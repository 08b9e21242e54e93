"""Checks the etcd workload: replays the log on a reference model, and compares every response."""

from collections import deque
from itertools import chain

from oarlock.server.kv.history import parse, revision_of
from oarlock.sim.checks.history import LoggedOperation, Recorder, find_reversed
from oarlock.sim.engine.cluster import Cluster
from oarlock.sim.engine.member import SimMember
from oarlock.sim.workloads.etcd.model import EtcdModel
from oarlock.sim.workloads.etcd.operators import STRANGERS
from oarlock.sim.workloads.etcd.renewals import LeaseLifetimes, Renewal
from oarlock.sim.workloads.etcd.requests import (
    Alarm,
    Change,
    ExpireDueLeases,
    Grant,
    Read,
    Response,
    Revoke,
    Txn,
    WatchAll,
    response_of,
)
from oarlock.sim.workloads.etcd.service import ServedRead, ServiceRecord, store_of

Logged = dict[Change, list[tuple[int, Response]]]
"""For each write request, the log indexes at which it appears, with the result at each index."""


def problem_of(evidence: ServiceRecord, recorder: Recorder, cluster: Cluster) -> str | None:
    """Describe the first failed check in one line, or return None if all checks pass."""
    logged: Logged = {}
    return _replay(evidence, cluster, logged) or _compare_answers(recorder, logged)


def _replay(evidence: ServiceRecord, cluster: Cluster, logged: Logged) -> str | None:
    """Compare all results and reads with the model, and record each write's log indexes in `logged`."""
    model, index, lives = EtcdModel(), 0, LeaseLifetimes()
    reads = deque(sorted(evidence.reads, key=lambda served: served.index))
    for command, result in cluster.observer.applied_commands():
        while reads and reads[0].index < command.index:
            if problem := _wrong(reads.popleft(), model):
                return problem
        index = command.index
        change, who = evidence.change(command.data)
        if change is None:
            continue
        if isinstance(change, Alarm) and change.kind == "CORRUPT" and change.member not in STRANGERS:
            return f"member {change.member:x} found at {index} that its data differs from the leader's"
        given, expected = response_of(result), model.change(change, command.time, who)
        if given != expected:
            asked = f"{change} of {who.user or 'nobody'}"
            return f"{asked} at {index} returned {given} instead of {expected}"
        logged.setdefault(change, []).append((index, given))
        if evidence.renewals:
            lives.note(index, command.time, model.leases, revoked=isinstance(change, Revoke))
    problems = chain(
        (_wrong(served, model) for served in reads),
        map(lives.wrong, evidence.renewals),
        (watch.wrong(model) for watch in evidence.watches),
        (_not_removed(member, model, index) for member in cluster.participants()),
    )
    return next(filter(None, problems), None)


def _compare_answers(recorder: Recorder, logged: Logged) -> str | None:
    """Check that the clients' responses match the log, and that log order is consistent with real time."""
    placed: list[LoggedOperation] = []
    for call in recorder.calls:
        (request,) = call.arguments
        what = f"{request}"
        if isinstance(request, ExpireDueLeases | WatchAll):
            continue
        if isinstance(request, Read):
            if call.returned is not None and request.linearizable:
                placed.append(LoggedOperation(call.called, call.returned, call.result.index, False, what))
            continue
        if isinstance(call.result, Renewal) and call.returned is not None:
            placed.append(LoggedOperation(call.called, call.returned, call.result.index, False, what))
            continue
        places = logged.get(request, [])
        if call.returned is not None and call.result not in [given for _, given in places]:
            return f"a client received {call.result} for {what}; the log has {places}"
        if isinstance(request, Txn | Grant):  # each of them is requested only once
            if len(places) > 1:
                return f"{what} was executed more than once: {places}"
            if places and call.failed:
                return f"{what} was executed, but its client was told that it was not: {places}"
            placed += [LoggedOperation(call.called, call.returned, index, True, what) for index, _ in places]
    if (found := find_reversed(placed)) is None:
        return None
    later, earlier = found
    return (
        f"{later.what} took effect at index {later.index}, but it was called when {earlier.what}, at index "
        f"{earlier.index}, had already completed"
    )


def _wrong(served: ServedRead, model: EtcdModel) -> str | None:
    """Describe how a read differs from the model's state at the same log index, or return None."""
    expected = model.read(served.read, served.user)
    if served.response != expected:
        return (
            f"{served.member} answered {served.read} of {served.user} at index {served.index} "
            f"with {served.response} instead of {expected}"
        )
    leases = sorted(model.leases.values(), key=lambda lease: (lease.deadline, lease.id))
    if list(served.leases) != leases:
        return f"{served.member} has the leases {served.leases} at index {served.index} instead of {leases}"
    if set(served.alarms) != model.alarms:
        return (
            f"{served.member} has the alarms {served.alarms} at index {served.index} "
            f"instead of {sorted(model.alarms)}"
        )
    return None


def _not_removed(member: SimMember, model: EtcdModel, index: int) -> str | None:
    """Describe revisions that a member wrongly kept or removed in a compaction, or return None.

    Args:
        index: the last log index that the model applied.
    """
    store = store_of(member)
    if store.applied_index < index:
        return None  # the member has just joined
    for _ in range(model.revision):
        if not store.remove_compacted():
            break
    else:
        return None  # nothing is removed while a snapshot is being copied
    news, _ = store.history(1, store.revision, count=1 << 30, size=1 << 30)
    there = {(revision_of(revision)[0], parse(record)[0].decode()) for revision, record in news}
    if wrong := there ^ model.kept():
        return (
            f"{member.name}, compacted up to {model.compacted}, has extra or missing changes: {sorted(wrong)}"
        )
    return None
