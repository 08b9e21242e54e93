"""etcd's optional corruption check: members exchange hashes of their key history via the Raft log.

A separate check, `oarlock.server.api.background.store_check`, is always enabled and compares the members'
stores a small part at a time.

The leader periodically hashes its history up to its current revision (`oarlock.server.kv.hashing`), and
writes the hash into the log. Every member compares the leader's hash with the hash of its own history up to
the same revision. If any member's hash differs from the leader's, all members write their hashes to the log.
There are two cases:

- A majority of the voters has the same hash. A member whose hash differs from the majority's is corrupt: it
  stops serving keys, and rebuilds its store (`oarlock.server.api.background.corruption_handler`).
- No hash is shared by a majority, as can happen in a cluster of two members. The CORRUPT alarm is raised with
  member ID 0, because the corrupt member cannot be identified.

While the CORRUPT alarm is active, the cluster rejects writes, but healthy members still serve reads.

Data can only diverge through a bug, or a bit flip on disk or in memory."""

import asyncio
import logging
from collections.abc import Callable
from contextlib import suppress

import msgspec

from oarlock.errors import RequestError
from oarlock.rpc.etcd_pb import rpc_pb2
from oarlock.runtime.divergence import agreed_value
from oarlock.server.api.background.corruption_handler import DIFFERS, NOBODY, set_alarm
from oarlock.server.api.ports import ReplicaInterface
from oarlock.server.kv import FutureRevision, KvError, Store
from oarlock.server.kv.commands import COMPARE
from oarlock.server.kv.errors import StoreDamaged
from oarlock.server.kv.results import HashReport, HistoryHash

_log = logging.getLogger("oarlock.etcd")

ROUNDS_MAX = 8
"""Number of recent checks to keep. Checks are minutes apart."""
FIRST_TRIES = 3
"""Maximum attempts at the startup corruption check.

An attempt fails while peers are still starting, or if a compaction runs during the attempt.
"""
LACKS_REVISIONS = -1
"""The placeholder hash that a member reports if its store lacks the revision that is being checked."""


class _CheckRound(msgspec.Struct):
    """One round of the corruption check: the members' hashes, all computed up to the same revision."""

    revision: int
    compact_revision: int
    hashes: dict[int, int] = {}
    """Member → its hash."""
    asked: bool = False
    """Whether any member has requested the hashes of all members."""
    reported: bool = False
    """Whether this member has reported its hash."""
    queued: bool = False
    awaits_reports: bool = False
    """Whether this member is waiting for the other members' hashes."""
    waited: bool = False
    """Whether the wait for the other members' hashes has timed out."""


class CorruptionCheck:
    """Runs the corruption check on one member: compares its hash with those of its peers.

    Args:
        interval: seconds between checks.
        timeout: seconds that a check waits for the other members.
        repair: called with the reason when `corrupt` becomes true. With None, the CORRUPT alarm is raised
            instead.

    Attributes:
        corrupt: whether this member's data differs from the majority's.
        on_corrupt: callbacks for when `corrupt` becomes true.
    """

    def __init__(
        self,
        store: Store,
        replica: ReplicaInterface,
        interval: float,
        timeout: float,
        repair: Callable[[str], None] | None = None,
    ) -> None:
        self.corrupt = False
        self.on_corrupt: list[Callable[[], None]] = []
        self._repair = repair
        self._store = store
        self._replica = replica
        self._interval = interval
        self._timeout = timeout
        self._rounds: dict[tuple[int, int], _CheckRound] = {}
        self._waiting: asyncio.Queue[_CheckRound] = asyncio.Queue()
        self._report_arrived = asyncio.Event()
        self._serves = True
        store.on_compare.append(self._report_applied)

    def _report_applied(self, report: HashReport, time: int) -> None:
        """Handle a committed hash report.

        `time` is the timestamp of the report's log entry, in ms of cluster time.
        """
        if self._replica.cluster_time - time > 1000 * self._timeout:
            return  # this member is catching up: the data may have changed a lot since
        held = report.held or HistoryHash(report.hash, report.revision, report.compact_revision)
        found = self._round(held)
        if report.held is None:  # a new round, possibly for a revision that was checked before
            found.hashes.clear()
            found.reported = found.waited = False
        member = report.member or self._replica.leader_id  # compat-data: 0.1, whose reports name nobody
        if member != self._replica.node_id:  # recompute the local hash: the report may predate a restart
            found.hashes[member] = held.hash
            found.asked |= report.asks
        self._report_arrived.set()
        self._enqueue(found)

    def _round(self, held: HistoryHash) -> _CheckRound:
        key = held.revision, held.compact_revision
        if key not in self._rounds:
            self._rounds[key] = _CheckRound(*key)
            if len(self._rounds) > ROUNDS_MAX:
                del self._rounds[next(iter(self._rounds))]
        return self._rounds[key]

    def _enqueue(self, found: _CheckRound) -> None:
        if not found.queued:
            found.queued = True
            self._waiting.put_nowait(found)

    async def report_periodically(self) -> None:
        """Periodically report this member's hash while it is the leader. Runs until cancelled."""
        while True:
            await asyncio.sleep(self._interval)
            if self._replica.leader_id == self._replica.node_id and not self.corrupt:
                own = await asyncio.to_thread(self._store.hash_history)
                await self._report(HashReport.of_leader(own, self._replica.node_id))

    async def run(self) -> None:
        """Compare the hashes that peers report with this member's hash. Runs until cancelled."""
        while True:
            found = await self._waiting.get()
            found.queued = False
            own = self._replica.node_id
            if own not in found.hashes:
                held = await self._own_hash(found)
                if held is None:
                    continue
                found.hashes[own] = held
            differ = len(set(found.hashes.values())) > 1
            if found.asked or (differ and not found.reported):
                found.reported, found.asked = True, False
                held_here = HistoryHash(found.hashes[own], found.revision, found.compact_revision)
                await self._report(HashReport.of_member(held_here, own))
            if differ and self._serves and not self.corrupt:
                await self._find_corrupt_member(found)

    async def _own_hash(self, found: _CheckRound) -> int | None:
        """Compute this member's hash for one round of the corruption check.

        Return None if the history to be hashed has been compacted.
        """
        try:
            own = await asyncio.to_thread(self._store.hash_history, found.revision)
        except FutureRevision:
            return LACKS_REVISIONS
        except KvError:
            return None
        return own.hash if own.compact_revision == found.compact_revision else None

    async def _find_corrupt_member(self, found: _CheckRound) -> None:
        """Identify the corrupt member after a hash mismatch."""
        own = self._replica.node_id
        right = agreed_value(self._replica.configuration, found.hashes)
        if own not in found.hashes or right == found.hashes[own]:
            return  # the round was restarted, or the corrupt peers will detect it themselves
        if right is not None:
            self.corrupt = True
            where = f"up to revision {found.revision}: hash {found.hashes[own]}, not {right}"
            _log.error("%s %s. This member has stopped serving key-value requests", DIFFERS, where)
            for listener in self.on_corrupt:
                listener()
            if self._repair is None:
                await self._raise_alarm(own)
            else:
                self._repair(where)
        elif found.waited or all(voter in found.hashes for voter in self._replica.configuration.voters):
            held = ", ".join(f"{member:x}: {each}" for member, each in sorted(found.hashes.items()))
            _log.error(
                "up to revision %d the members' data differs, and no majority agrees (hashes: %s)",
                *(found.revision, held),
            )
            await self._raise_alarm(NOBODY)
        elif not found.awaits_reports:
            found.awaits_reports = True
            asyncio.get_running_loop().call_later(self._timeout, self._time_out, found)

    def _time_out(self, found: _CheckRound) -> None:
        found.awaits_reports, found.waited = False, True
        self._enqueue(found)

    async def check_initially(self) -> None:
        """Run the initial check, before this member starts serving. `run` must be running.

        Raises:
            StoreDamaged: this member's data differs from the data on a majority of the voters.
        """
        self._serves = False  # no alarm for a member that will not serve anyway
        for _ in range(FIRST_TRIES):
            with suppress(RequestError, TimeoutError):
                async with asyncio.timeout(self._timeout):
                    if not await self._agrees():
                        raise StoreDamaged(f"{DIFFERS}, so it does not serve yet")
                    _log.info("this member's data matches the majority's")
                    break
        else:
            _log.warning("skipping the initial corruption check: no majority of the members responded")
        self._serves = True

    async def _agrees(self) -> bool:
        """Request all members' hashes, and wait for a majority to agree. Raises `RequestError`."""
        await self._replica.barrier(self._timeout)
        own = await asyncio.to_thread(self._store.hash_history)
        found = self._round(own)
        found.hashes[self._replica.node_id] = own.hash
        request = HashReport.of_member(own, self._replica.node_id, asks=True)
        await self._replica.submit(COMPARE + msgspec.msgpack.encode(request), timeout=self._timeout)
        while (right := agreed_value(self._replica.configuration, found.hashes)) is None:
            self._report_arrived.clear()
            await self._report_arrived.wait()
        return right == own.hash

    async def _raise_alarm(self, member: int) -> None:
        if (rpc_pb2.CORRUPT, member) in self._store.alarms:
            return
        _log.error("the cluster rejects writes until the CORRUPT alarm is disarmed")
        await set_alarm(self._replica, member, True, self._timeout)

    async def _report(self, report: HashReport) -> None:
        command = COMPARE + msgspec.msgpack.encode(report)
        try:
            await self._replica.submit(command, timeout=self._timeout)
        except RequestError as error:
            _log.warning("could not report this member's hash for the corruption check: %s", error)
