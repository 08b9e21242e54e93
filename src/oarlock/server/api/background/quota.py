"""Enforces the quota, monitors disk space, and raises the cluster-wide NOSPACE alarm.

- **The quota** limits the size of the store. A member whose store has reached the quota rejects requests that
  add data, and raises NOSPACE. While NOSPACE is raised, all members reject requests that add data.
- **A full disk** affects only the member that uses the disk, as long as a majority of the voters has free
  disk space. The member reports the full disk to its peers, and transfers leadership if it is the leader. The
  member keeps running on the disk space that it has preallocated (`oarlock.storage.space`). Once the
  preallocated space is used up, the member pauses until disk space is freed.
- **Full disks on half or more of the voters** affect the whole cluster: the members whose disks are full
  raise NOSPACE. The alarm is raised before the preallocated disk space is used up, because deletions and
  compactions also need space.

A member clears its alarm once space is freed, for example by a compaction.
"""

import asyncio
import logging
import math
from collections.abc import Sequence
from contextlib import suppress

from oarlock.errors import RequestError
from oarlock.rpc.etcd_pb import rpc_pb2
from oarlock.server.api.ports import Disk, ReplicaInterface
from oarlock.server.kv import Store
from oarlock.server.kv.alarm_table import DISK_FULL
from oarlock.server.kv.commands import alarm_command

_log = logging.getLogger("oarlock.etcd")

POLL_SECONDS = 1.0
"""Poll interval for disk and store usage, which determines how soon the NOSPACE alarm is cleared."""
CLEAR_FRACTION = 0.98
"""The NOSPACE alarm is cleared once the store's size falls below this fraction of the quota.

A write that would exceed the quota is always rejected, but raises no alarm while the store's size is below
this fraction.
"""
PUT_BYTES = 256
"""Overhead in bytes that each put counts against the quota, as in etcd.

When the store is near its quota, a put's size counts twice, since database pages may be only half full.
"""
REPORT_SECONDS = 10.0
"""Interval between disk-full reports, and between attempts to transfer leadership."""
REPORT_TTL_SECONDS = 2.5 * REPORT_SECONDS
"""How long a disk-full report stays valid unless it is repeated."""
PAUSE_SECONDS = 0.05
"""Minimum interval between quota checks, however many puts are rejected."""


class Quota:
    """Checks writes against one member's quota and free disk space, and manages its NOSPACE alarm.

    Args:
        quota_bytes: size that the store may reach.
        timeout: seconds allowed for an alarm change or a leadership transfer.
        log: the storage of the replica's log. Free space is monitored on the disks of both the log and the
            store.
    """

    def __init__(
        self, store: Store, replica: ReplicaInterface, quota_bytes: int, timeout: float, log: Disk
    ) -> None:
        self._store = store
        self._replica = replica
        self._quota_bytes = quota_bytes
        self._timeout = timeout
        self._log = log
        self._quota: float = quota_bytes
        self._left = 0.0
        """Bytes that may still be written before the free pages are counted again."""
        self._refused = False
        """Whether a request has been rejected for exceeding the quota since the last check."""
        self._check_now = asyncio.Event()
        self._disk_is_full = False
        self._full_disks: dict[int, float] = {}
        """Maps each member that has reported a full disk to the time at which its report expires."""
        self._notified_at = self._transferred_at = -math.inf
        store.on_disk.append(self._disk_report_applied)

    def admits_write(self, size: int) -> bool:
        """Whether there is space for a request that adds data. Called before every put.

        Args:
            size: the request's size in bytes.
        """
        store = self._store
        more = size + PUT_BYTES
        if store.size + more < self._quota and not (store.alarms or store.full or self._log.full):
            return True
        if any(kind == rpc_pb2.NOSPACE for kind, _ in store.alarms):
            return False
        if store.full or self._log.full:
            self._check_now.set()
            if not self._majority_has_space(False):
                return False
            if store.size + more < self._quota:
                return True
        # Counting the free pages takes longer than a put, so it is not done for each put.
        if self._left <= more:
            self._left = self._quota - store.in_use
            if self._left <= more:
                self._refused = True
                self._check_now.set()
                return False
        self._left -= size + more
        return True

    def admits_delete(self) -> bool:
        """Whether a delete may be proposed.

        Deletes are rejected only while the Raft log is waiting for a snapshot to free disk space.
        """
        return not self._log.awaits_snapshot

    @property
    def over_quota(self) -> bool:
        """Whether the data in the store has reached the quota."""
        if self._store.size < self._quota:
            self._left = 0.0
            return False
        self._left = self._quota - self._store.in_use
        return self._left <= PUT_BYTES

    def _out_of_disk_space(self) -> bool:
        for disk in {id(disk): disk for disk in (self._store, self._log) if disk.full}.values():
            disk.try_to_grow()
        return self._store.full or self._log.full or self._log.lacks(self._store.copy_bytes)

    def _disk_report_applied(self, member: int, full: bool) -> None:
        """Handle a committed log entry in which a member reports whether its disk is full."""
        if full:
            self._full_disks[member] = asyncio.get_running_loop().time() + REPORT_TTL_SECONDS
        else:
            self._full_disks.pop(member, None)

    def _has_space(self, member: int) -> bool:
        return self._full_disks.get(member, -math.inf) < asyncio.get_running_loop().time()

    def _majority_has_space(self, own: bool) -> bool:
        """Whether a majority of the voters has free disk space.

        `own` says whether this member's disk has free space.
        """
        voters = self._replica.configuration.voters
        node_id = self._replica.node_id
        able = [voter for voter in voters if (own if voter == node_id else self._has_space(voter))]
        return 2 * len(able) > len(voters)

    async def _check_disk(self) -> None:
        """Report this member's disk state to its peers, and transfer leadership if the disk is full."""
        full = self._out_of_disk_space()
        if full != self._disk_is_full:
            self._disk_is_full, self._notified_at = full, -math.inf
            if full:
                _log.warning("this member's disk is nearly full: free some space, or enlarge the disk")
            else:
                _log.info("this member's disk has space again")
        replica, now = self._replica, asyncio.get_running_loop().time()
        voters = replica.configuration.voters
        if len(voters) < 2:
            return
        due = REPORT_SECONDS if full else math.inf
        changed = self._notified_at == -math.inf and full == self._has_space(replica.node_id)
        if (changed or now - self._notified_at >= due) and await self._change(
            DISK_FULL, replica.node_id, active=full
        ):
            self._notified_at = now
        if full and replica.leader_id == replica.node_id and now - self._transferred_at >= REPORT_SECONDS:
            able = [voter for voter in voters if voter != replica.node_id and self._has_space(voter)]
            if able and self._majority_has_space(False):
                self._transferred_at = now
                await self._transfer_leadership(able)

    async def _transfer_leadership(self, able: Sequence[int]) -> None:
        for voter in able:
            try:
                leader = await self._replica.transfer_leadership(voter, self._timeout)
                _log.warning("this member's disk is full: transferred leadership to %x", leader)
                return
            except RequestError as error:
                _log.info("leadership transfer to %x failed: %s", voter, error)

    async def watch(self) -> None:
        """Raise and clear the NOSPACE alarm as needed. Runs until cancelled."""
        while True:
            self._check_now.clear()
            await self._check_disk()
            own = (rpc_pb2.NOSPACE, self._replica.node_id)
            raised = own in self._store.alarms
            # A lower threshold for clearing keeps the alarm from flapping over a single page.
            self._quota = self._quota_bytes * (CLEAR_FRACTION if raised else 1)
            refused, self._refused = self._refused, False
            nearly = refused and self._store.in_use >= self._quota_bytes * CLEAR_FRACTION
            short = self.over_quota or nearly or (self._disk_is_full and not self._majority_has_space(False))
            if short != raised and not (short and self._store.removal_due):  # removal will free space soon
                await self._set_alarm(*own, active=short)
            elif self._replica.leader_id == self._replica.node_id:
                await self._clear_alarms_of_removed_members()
            await asyncio.sleep(PAUSE_SECONDS)
            with suppress(TimeoutError):
                async with asyncio.timeout(POLL_SECONDS):
                    await self._check_now.wait()

    async def _clear_alarms_of_removed_members(self) -> None:
        """Clear the NOSPACE alarms that were raised by members that have since been removed."""
        members = {member.id for member in self._replica.configuration.members}
        for kind, member in self._store.alarms:
            if kind == rpc_pb2.NOSPACE and member not in members:
                await self._set_alarm(kind, member, active=False)

    async def _set_alarm(self, kind: int, member: int, *, active: bool) -> None:
        if not await self._change(kind, member, active=active):
            return
        if active:
            _log.warning("out of space: raised NOSPACE; the cluster rejects puts until space is freed")
        else:
            _log.info("space is available again: cleared NOSPACE of %x", member)

    async def _change(self, kind: int, member: int, *, active: bool) -> bool:
        """Raise or clear an alarm. Returns whether the cluster has recorded the change."""
        try:
            await self._replica.submit(alarm_command(kind, member, active=active), timeout=self._timeout)
        except RequestError as error:
            _log.debug("could not change the NOSPACE alarm of member %x yet: %s", member, error)
            return False
        return True
