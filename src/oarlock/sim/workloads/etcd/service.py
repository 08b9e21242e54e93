"""Serves simulated etcd clients at one member, using production code.

These classes from `oarlock.server.api` do most of the work:

- `WatchHub` notifies the watchers.
- `Quota` raises NOSPACE when the store has reached its quota, and clears the alarm when there is space again.
- `CorruptionCheck` compares the members' data, and must never find a difference.
- `UnloggedRenewals` renews and expires leases in half of the runs. In runs without `UnloggedRenewals`,
  clients trigger lease expiry.

Like the real gRPC services, this module attaches the user's name to each command, checks permissions on
reads, and removes compacted data.
"""

import asyncio
from collections.abc import Callable, Sequence
from functools import partial
from typing import Any

import msgspec

from oarlock.rpc.etcd_pb import rpc_pb2
from oarlock.runtime.runtime import Runtime
from oarlock.server.api.background.corruption_check import CorruptionCheck
from oarlock.server.api.background.quota import Quota
from oarlock.server.api.unlogged_renewals import UnloggedRenewals
from oarlock.server.api.watching.hub import WatchHub
from oarlock.server.kv import Expire, KeepAlive, KvError, Store
from oarlock.server.kv.alarm_table import DISK_FULL
from oarlock.server.kv.auth.permissions import Caller
from oarlock.server.kv.commands import decode, sign
from oarlock.server.kv.file.defragmentation import ResumePoint
from oarlock.sim.engine.member import SimMember
from oarlock.sim.workloads.etcd.model import Lease
from oarlock.sim.workloads.etcd.renewals import Renewal
from oarlock.sim.workloads.etcd.requests import (
    Alarm,
    Change,
    ExpireDueLeases,
    ExpireLeases,
    Grant,
    Read,
    Renew,
    RenewAll,
    Response,
    Txn,
    WatchAll,
    command_of,
    response_of,
)
from oarlock.sim.workloads.etcd.users import NOBODY, AuthInfo
from oarlock.sim.workloads.etcd.watches import Watch
from oarlock.sim.workloads.workload import MemberResponse, failed, read

STEP, STEP_SECONDS = 3, 0.2
"""Number of records that a member examines in each step of a compaction, and the seconds between steps."""
QUOTA_BYTES = 140 << 10
"""The storage quota, which is enough for about 40 large values. A compacted store takes 20 to 60 KiB."""
COMPARE_SECONDS = TIMEOUT_SECONDS = 1.0

_KINDS: dict[int, str] = {number: kind for kind, number in rpc_pb2.AlarmType.items()}
Request = Change | ExpireDueLeases | WatchAll | Read


class UserRequest(msgspec.Struct, frozen=True):
    """A simulated client's request to a member, with the name of its user."""

    user: str
    """The user's name, which the member accepts without authentication."""
    request: Request


class ServedRead(msgspec.Struct, frozen=True):
    """A read that a simulated member has answered, to be compared with the reference model."""

    member: str
    index: int
    """Index that the member had applied."""
    user: str
    read: Read
    response: Response
    leases: tuple[Lease, ...]
    """All leases, ordered by expiry."""
    alarms: tuple[tuple[str, int], ...]
    """Kind and member of all active alarms."""


class ServiceRecord:
    """A record of the requests that simulated members served, which is checked at the end of the run.

    Attributes:
        asked: for each command that a member proposed for a client, the client's request and its user.
        reads: all reads that members have answered.
        watches: all watches that clients have opened.
        renewals: all lease renewals that leaders served without writing a log entry.
    """

    def __init__(self) -> None:
        self.asked: dict[bytes, tuple[Change, AuthInfo]] = {}
        self.reads: list[ServedRead] = []
        self.watches: list[Watch] = []
        self.renewals: list[Renewal] = []

    def change(self, command: bytes) -> tuple[Change | None, AuthInfo]:
        """Return the change that a logged command makes, or None if the model ignores the command."""
        if command in self.asked:
            return self.asked[command]
        request = decode(command)
        if isinstance(request, KeepAlive):
            return RenewAll(request.ids), NOBODY
        if isinstance(request, Expire):
            return ExpireLeases(request.ids), NOBODY
        if not isinstance(request, rpc_pb2.AlarmRequest) or request.alarm == DISK_FULL:
            return None, NOBODY
        active = request.action == rpc_pb2.AlarmRequest.ACTIVATE
        return Alarm(rpc_pb2.AlarmType.Name(request.alarm), request.memberID, active), NOBODY


class Service:
    """Serves etcd clients at one simulated member. Each start of the member creates a new instance."""

    def __init__(self, member: SimMember, runtime: Runtime, evidence: ServiceRecord) -> None:
        self.name = name_of(member)
        self._member = member
        self._runtime = runtime
        self._evidence = evidence
        self._store = store = store_of(member)
        self._hub = WatchHub(store)
        member.report_watchers(self._hub.has_synced)
        self._quota = Quota(store, runtime, QUOTA_BYTES, TIMEOUT_SECONDS, member.storage or store)
        comparison = CorruptionCheck(store, runtime, COMPARE_SECONDS, TIMEOUT_SECONDS)
        for task in (self._quota.watch(), self._sweep(), comparison.run(), comparison.report_periodically()):
            member.spawn(task)
        self._unlogged: UnloggedRenewals | None = None
        if member.parameters.unlogged_renewals:
            # A timeout long enough for a leader's commands to outlive its term.
            self._unlogged = UnloggedRenewals(store, runtime, 3 * TIMEOUT_SECONDS)
            member.spawn(self._unlogged.run())

    def serve(self, asked: UserRequest, answer: Callable[[MemberResponse], None]) -> None:
        request, store = asked.request, self._store
        if isinstance(request, Read):
            serve_read = partial(self._serve_read, asked.user, request)
            if request.linearizable:
                read(self._member, self._runtime, serve_read, answer)
            else:
                answer(MemberResponse(serve_read()))
            return
        if isinstance(request, WatchAll):
            answer(MemberResponse(self._listen(request)))
            return
        if self._unlogged is not None and isinstance(request, ExpireDueLeases):
            answer(MemberResponse(Response()))  # the leader expires leases by itself
            return
        if self._unlogged is not None and isinstance(request, Renew):
            self._renew(self._unlogged, asked.user, request, answer)
            return
        if isinstance(request, ExpireDueLeases):
            leases, now = store.leases, self._runtime.raft.clock.read(self._runtime.raft.now)
            due = [lease.id for lease in leases.all()] if request.early else leases.due(now, at_most=10)
            request = ExpireLeases(tuple(due))
        self._propose(asked.user, request, answer)

    def _propose(self, user: str, request: Change, answer: Callable[[MemberResponse], None]) -> None:
        store, data = self._store, command_of(request)
        if isinstance(request, Txn | Grant) and not self._quota.admits_write(len(data)):
            answer(MemberResponse(error="there is no space left", kind="NoSpace"))
            return
        who = NOBODY
        if store.auth is not None and not isinstance(request, ExpireLeases):
            who = AuthInfo(user, store.auth.revision)
            data = sign(who.user, who.revision) + data
        self._evidence.asked[data] = request, who
        self._runtime.propose(data, lambda result, error: answer(_answer(result, error)))

    def _renew(
        self, unlogged: UnloggedRenewals, user: str, request: Renew, answer: Callable[[MemberResponse], None]
    ) -> None:
        """Renew a lease without writing a log entry if possible, as `oarlock.server.api.lease` does."""
        store, began = self._store, self._store.applied_index

        def renewed(ttls: Sequence[int | None], error: BaseException | None) -> None:
            if error is not None:
                return answer(failed(error))
            if ttls[0] is not None:
                response = Response(store.revision, ttl=ttls[0])
                renewal = Renewal(request.lease, began, store.applied_index, response)
                self._evidence.renewals.append(renewal)
                return answer(MemberResponse(renewal))
            self._propose(user, request, answer)

        unlogged.renew((request.lease,), renewed, TIMEOUT_SECONDS)

    async def _sweep(self) -> None:
        """Remove compacted data, as `SpaceReclaimer` does. Removal speeds up when space is low."""
        place: ResumePoint | None = None
        while True:
            await asyncio.sleep(STEP_SECONDS)
            # Slow removal delays the consistency check, and thus snapshots, so it ends with the faults.
            healed = self._member.world.now > self._member.parameters.safety_seconds
            step = 100 * STEP if self._store.alarms or healed else STEP
            if not self._store.remove_compacted(step):
                place = self._store.defragment(place or ResumePoint(), step)

    def _serve_read(self, user: str, wanted: Read) -> ServedRead:
        store = self._store
        request = rpc_pb2.RangeRequest(
            key=wanted.key.encode(), range_end=wanted.end.encode(), revision=wanted.revision
        )
        try:
            if store.auth is not None:
                store.access(store.auth, Caller(user, store.auth.revision)).range(request)
            found = response_of(store.range(request))
        except KvError as error:
            found = response_of(error)
        leases = tuple(Lease(lease.id, lease.ttl, lease.deadline) for lease in store.leases.all())
        alarms = tuple((_KINDS[kind], member) for kind, member in store.alarms)
        served = ServedRead(self._member.name, store.applied_index, user, wanted, found, leases, alarms)
        self._evidence.reads.append(served)
        return served

    def _listen(self, request: WatchAll) -> Watch:
        self._evidence.watches.append(watch := Watch(self.name, request.revision, request.pause))
        self._hub.add(watch)
        self._member.at_close(partial(self._hub.remove, watch))  # a server ends its streams first, too
        return watch


def name_of(member: SimMember) -> str:
    """Return a name that identifies the member and how many times it has opened its data."""
    return f"opening {member.openings} of {member.name}"


def store_of(member: SimMember) -> Store:
    watched: Any = member.machine
    store: Store = watched.machine
    return store


def _answer(result: Any, error: BaseException | None) -> MemberResponse:
    """Convert a result or error to a `MemberResponse`. A store error counts as a valid response."""
    if error is None or isinstance(error, KvError):
        return MemberResponse(response_of(error or result))
    return failed(error)
