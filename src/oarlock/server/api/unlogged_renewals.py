"""Renews leases in the leader's memory, without the log (`--unlogged-renewals`).

The leader handles a renewal like a linearizable read: after the renewal arrives, the leader confirms its
leadership with a quorum. The Raft log therefore contains only the deadline from a lease's last *logged*
renewal. Later deadlines exist only in the leader's memory. These rules keep a lease from expiring early:

- **Full TTL.** A leader starts its term by appending a timestamp to the log. Earlier leaders cannot have
  renewed a lease after the new leader's first timestamp. The new leader therefore gives every lease its full
  TTL, counted from that timestamp.
- **One term.** A lease only expires through a command in the Raft log. The leader may append an expiry
  command only in the same term in which it detected the expiry.
- **No overtaking.** While an expiry command is in flight, renewals of the affected leases go through the log,
  which orders them after the expiry.
- **Log time.** The leader compares lease deadlines with the timestamp of a log entry. Its own clock is
  unsuitable, because that clock may have kept running while the cluster had no leader.
- **All members agree.** Any member may become the next leader. The leader therefore renews leases in memory
  only while all members are connected and have `--unlogged-renewals` enabled. When this condition stops
  holding, the leader writes all in-memory deadlines to the Raft log, and replicates all further renewals.

`docs/internals/leases.md` explains why these rules are sufficient.
"""

import asyncio
import logging
from collections.abc import Callable, Sequence
from functools import partial
from heapq import heappop, heappush

import msgspec

from oarlock.errors import RequestError
from oarlock.server.api.ports import ReplicaInterface
from oarlock.server.kv import LEASE_EXPIRE, LEASE_KEEP_ALIVE, Expire, KeepAlive, LeaseResult, Store
from oarlock.server.kv.lease_table import BEGINNING, Lease

_log = logging.getLogger("oarlock.etcd")

POLL_SECONDS = 0.25
"""Poll interval for expired leases, which bounds how long a lease outlives its TTL."""
EXPIRE_MAX = 200
"""Maximum number of expired leases in one command: about 5 ms of work for each member."""
BATCH_MAX = 10_000
"""Number of leases that are renewed or scanned per batch: about 10 ms of work."""
TIMESTAMP_SECONDS = 10.0
"""While leases exist, the leader appends a timestamp to the Raft log at least this often.

After a restart of all members, the cluster clock resumes from the last timestamp in the log, so each lease is
extended by up to this interval.
"""
NO_LEASE = 0
"""A dummy lease ID. Renewing this lease only returns the cluster time."""
_FOREVER = (1 << 64) - 1

OnRenewed = Callable[[Sequence[int | None], BaseException | None], None]
"""A callback that receives each lease's TTL in seconds, or an error.

A TTL of 0 means that the lease does not exist. None means that the renewal has to go through the Raft log.
"""


class UnloggedRenewals:
    """Renews leases in memory, and revokes expired ones, while this member is the leader.

    Args:
        timeout: seconds until a command times out.
    """

    def __init__(self, store: Store, replica: ReplicaInterface, timeout: float) -> None:
        self._store = store
        self._replica = replica
        self._timeout = timeout
        self._term = 0
        """The latest term in which this member, as the leader, appended a timestamp to the Raft log."""
        self._since = 0
        """The first timestamp that this member appended to the Raft log in `_term`, in ms of cluster time."""
        self._renewed: dict[int, int] = {}
        """Maps each lease to the time of its last in-memory renewal."""
        self._ending: frozenset[int] = frozenset()
        """Leases that may be revoked by an `Expire` command that is still in flight."""
        self._all_logged = False
        """Whether the current deadline of every lease is recorded in the Raft log."""
        self._expiry_heap: list[tuple[int, int]] = []
        """A heap of (earliest possible expiry, lease ID).

        A lease only has to be in the heap once its deadline in the store's `due` table has passed.
        """
        self._filed = BEGINNING
        """The last entry that was copied from the store's `due` table of lease deadlines to the heap."""
        self._logged_at = 0
        """When this member last appended a timestamp to the Raft log, in ms."""

    # ---- Renewing

    def renew(self, lease_ids: Sequence[int], on_done: OnRenewed, timeout: float) -> None:
        """Renew leases in memory, except for those whose renewal has to go through the Raft log.

        `on_done` is called exactly once.
        """
        term = self._term_here()
        if term:
            self._replica.read_barrier(partial(self._confirmed, term, lease_ids, on_done), timeout)
        else:
            on_done([None] * len(lease_ids), None)

    @property
    def _leads(self) -> bool:
        """Whether this member is the leader, and has appended a timestamp to the Raft log in this term."""
        return self._replica.leader_id == self._replica.node_id and self._replica.term == self._term

    def _term_here(self) -> int:
        """Return the current term if this member may renew leases in memory, and otherwise 0."""
        return self._term if self._leads and self._replica.all_peers_support("unlogged_renewals") else 0

    def _confirmed(
        self, term: int, lease_ids: Sequence[int], on_done: OnRenewed, error: BaseException | None
    ) -> None:
        """Renew the leases once a quorum has confirmed that this member is still the leader in `term`."""
        if error is not None:
            on_done((), error)
        elif self._term_here() != term:
            on_done([None] * len(lease_ids), None)
        else:
            self._all_logged = False
            on_done(self._renew(lease_ids), None)

    def _renew(self, lease_ids: Sequence[int]) -> list[int | None]:
        leases, renewed, now = self._store.leases, self._renewed, self._replica.cluster_time
        ttls: list[int | None] = [*leases.ttls(lease_ids)]
        for position, lease_id in enumerate(lease_ids):
            if lease_id in self._ending:
                ttls[position] = None
            elif ttls[position]:
                if lease_id not in renewed and (lease := leases.get(lease_id)) is not None:
                    heappush(self._expiry_heap, (lease.deadline, lease_id))
                renewed[lease_id] = now
        return ttls

    def deadline(self, lease: Lease) -> int:
        """A lease's deadline as known to this member. Only the leader knows the latest renewals."""
        return self._deadline(lease) if self._leads else lease.deadline

    # ---- Expiry

    async def run(self) -> None:
        """Revoke expired leases while this member is the leader. Runs until cancelled."""
        while True:
            await asyncio.sleep(POLL_SECONDS)
            try:
                if self._replica.leader_id == self._replica.node_id:
                    await self._poll(self._replica.term)
            except RequestError as error:
                _log.debug("could not revoke the expired leases yet: %s", error)

    async def _poll(self, term: int) -> None:
        if term != self._term:
            self._begin(term, await self._now(term))
        if not self._all_logged and not self._replica.all_peers_support("unlogged_renewals"):
            await self._log_deadlines(term)
        while await self._may_have_expired(self._replica.cluster_time):
            now = await self._now(term)
            # This member's earlier commands have been applied by now, so no other `Expire` is in flight.
            expired = self._expired(now, EXPIRE_MAX)
            self._ending = frozenset(expired)
            if not expired:
                break
            await self._log(LEASE_EXPIRE, Expire(tuple(expired)), term)
        old = self._replica.cluster_time - self._logged_at >= 1000 * TIMESTAMP_SECONDS
        if old and self._store.leases.any():
            await self._now(term)

    def _begin(self, term: int, now: int) -> None:
        """Reset the state for a new term.

        `now` is the first timestamp that this leader appended to the log.
        """
        self._term, self._since = term, now
        self._renewed, self._ending, self._all_logged = {}, frozenset(), False
        self._expiry_heap, self._filed = [], BEGINNING

    def _deadline(self, lease: Lease) -> int:
        """A lease's deadline on the leader, including renewals in memory."""
        return max(lease.deadline, self._renewed.get(lease.id, self._since) + 1000 * lease.ttl)

    async def _may_have_expired(self, time: int) -> bool:
        """Whether any lease may have expired by `time`. An approximate time is sufficient."""
        while self._expiry_heap and self._expiry_heap[0][0] <= time:
            if self._expired(time, 1):
                return True
            await asyncio.sleep(0)
        return bool(self._store.leases.filed(self._filed, time, 1))

    def _expired(self, time: int, at_most: int) -> list[int]:
        """Return the leases that have expired at `time`, leaving them in the heap until they are revoked.

        At most `BATCH_MAX` leases are looked at, so the result may be incomplete.
        """
        leases, timetable = self._store.leases, self._expiry_heap
        expired: list[int] = []
        for _ in range(BATCH_MAX):
            if not timetable or timetable[0][0] > time or len(expired) == at_most:
                break
            _, lease_id = heappop(timetable)
            lease = leases.get(lease_id)
            if lease is None:
                self._renewed.pop(lease_id, None)
            elif (deadline := self._deadline(lease)) > time:
                heappush(timetable, (deadline, lease_id))
            else:
                expired.append(lease_id)
        for lease_id in expired:
            heappush(timetable, (time, lease_id))
        return expired

    # ---- Logging

    async def _now(self, term: int) -> int:
        """Append a timestamp to the Raft log, and return that timestamp."""
        result = await self._log(LEASE_KEEP_ALIVE, KeepAlive((NO_LEASE,)), term)
        self._logged_at = result.time
        for place in self._store.leases.filed(self._filed, result.time, BATCH_MAX):
            heappush(self._expiry_heap, place)
            self._filed = place
        return result.time

    async def _log_deadlines(self, term: int) -> None:
        """Replicate a renewal for every lease whose in-memory deadline is later than its logged deadline."""
        self._all_logged = True
        place = BEGINNING
        while some := self._store.leases.filed(place, _FOREVER, BATCH_MAX):
            place = some[-1]
            leases, now = self._store.leases, self._replica.cluster_time
            found = [lease for _, lease_id in some if (lease := leases.get(lease_id)) is not None]
            late = tuple([lease.id for lease in found if lease.deadline < self._deadline(lease) > now])
            try:
                if late:
                    await self._log(LEASE_KEEP_ALIVE, KeepAlive(late), term)
            except RequestError:
                self._all_logged = False
                raise
            await asyncio.sleep(0)

    async def _log(self, kind: bytes, request: KeepAlive | Expire, term: int) -> LeaseResult:
        command = kind + msgspec.msgpack.encode(request)
        result: LeaseResult = await self._replica.submit(command, request, self._timeout, term)
        return result
