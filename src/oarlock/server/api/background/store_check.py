"""The online consistency check: continuously compares this member's store with its peers'.

The store is divided into small parts called slices (`oarlock.server.kv.slices`), which the members compare
one at a time: see `oarlock.runtime.consistency_checks`. Each member checks its whole store soon after
startup, because the store's file may have been corrupted while the member was down. After this first pass,
the leader initiates further passes over the store continuously, on behalf of all members.

A mismatch must be confirmed by a second check. After a confirmed mismatch, a member whose data differs from
the majority's goes out of service (`oarlock.server.api.background.corruption_handler`). If no majority of the
voters has the same hash, the CORRUPT alarm is raised. All members then keep running, but the cluster rejects
writes, as in etcd.

A member that started with existing data sends no snapshots until it has checked its whole store once, so that
corruption does not spread.
"""

import asyncio
import logging
from collections.abc import Mapping

import msgspec
from msgspec.structs import replace

from oarlock.errors import DECODE_ERRORS, RequestError
from oarlock.runtime.consistency_checks import CheckParticipant, ConsistencyChecks
from oarlock.runtime.divergence import Verdict, judge
from oarlock.server.api.background.corruption_handler import NOBODY, CorruptionHandler, set_alarm
from oarlock.server.api.ports import ReplicaInterface
from oarlock.server.kv import Store
from oarlock.server.kv.corruption import DAMAGE
from oarlock.server.kv.slices import Slice

_log = logging.getLogger("oarlock.etcd")

SHARE = 500
"""The consistency check takes at most 1/SHARE of a member's time."""
FIRST_SHARE = 25
"""The first pass after startup takes at most 1/FIRST_SHARE of a member's time."""
PAUSE_SECONDS = 0.1
"""Minimum delay between slices."""
LONGEST_PAUSE_SECONDS = 10.0
"""Maximum pause before the next part of the store is checked.

The pause is proportional to the time that hashing took. The limit applies when a long-running read has
delayed hashing.
"""
ROUND_SECONDS = 60.0
"""Minimum interval between the starts of two passes over the store."""
RETRY_SECONDS = 1.0
ATTEMPTS_MAX = 10
"""How many times a disputed part of the store is checked before the CORRUPT alarm is raised.

A check is only retried while some voters are not responding, since those voters may be about to start.
"""


_BEGINNING = Slice()
_DAMAGED = b""
"""The hash that a member reports for an unreadable part of its store."""


class HashRequest(msgspec.Struct, frozen=True, array_like=True):
    """A request to all members to hash the same slice (a small part) of their stores."""

    part: Slice
    asker: int
    time: int
    """Microseconds on the requester's clock.

    The timestamp distinguishes repeated requests to hash the same part of an unchanged store.
    """
    attempt: int


_encode = msgspec.msgpack.Encoder().encode
_decode = msgspec.msgpack.Decoder(HashRequest).decode


class StoreCheck:
    """Runs the online consistency check on one member.

    Args:
        member: the member's `Runtime`, which exchanges hashes with the peers outside the Raft log.
    """

    def __init__(
        self, store: Store, replica: ReplicaInterface, member: CheckParticipant, handler: CorruptionHandler
    ) -> None:
        self._store = store
        self._replica = replica
        self.handler = handler
        self._timeout = handler.timeout
        self._checks = ConsistencyChecks(member, self._read, self._found)
        self._tasks: asyncio.TaskGroup
        self._responding: asyncio.Task[None]
        self._place: Slice | None = _BEGINNING
        """The position in the store at which the leader's continuous check resumes."""
        self._undecided = self._unconfirmed = 0
        """How many of this member's hash requests are pending, and how many ended without a confirmation."""
        self._decided = asyncio.Event()
        self._alarmed = False
        """Whether this member has raised the CORRUPT alarm.

        A member raises the alarm only once, so that the alarm stays off after an operator has disarmed it.
        """

    async def run(self) -> None:
        """Check the store a small part at a time, and respond to the peers' hash requests.

        Runs until cancelled.
        """
        async with asyncio.TaskGroup() as self._tasks:
            self._responding = self._tasks.create_task(self._checks.run())
            self._tasks.create_task(self._ask())

    async def _ask(self) -> None:
        while True:
            if await self._is_confirmed():
                await self.handler.succeeded()
            if self.handler.after is None:
                break
            await asyncio.sleep(ROUND_SECONDS)
        self._replica.set_unverified(False)
        clock = asyncio.get_running_loop().time
        while True:
            again_at = clock() + ROUND_SECONDS
            while self._place is not None and self._leads:
                self._place = await self._check_slice(self._place, SHARE)
            if self._leads:
                await asyncio.sleep(again_at - clock())
                self._place = _BEGINNING
            else:
                await asyncio.sleep(RETRY_SECONDS)

    @property
    def _leads(self) -> bool:
        return self._replica.leader_id == self._replica.node_id

    async def _is_confirmed(self) -> bool:
        """Check the whole store. Return whether all of it matches the majority's data."""
        while True:
            try:
                await self._replica.barrier(self._timeout)
                break
            except RequestError:
                await asyncio.sleep(RETRY_SECONDS)
        self._unconfirmed = 0
        place: Slice | None = _BEGINNING
        while place is not None:
            place = await self._check_slice(place, FIRST_SHARE)
        await self._decided.wait()
        return not self._unconfirmed

    async def _check_slice(self, place: Slice, share: int, attempt: int = 1) -> Slice | None:
        """Compare the part of the store that starts at `place` with the peers' copies.

        Return the position at which the next part starts, or None at the end of the store.
        """
        clock = asyncio.get_running_loop().time
        while True:
            began = clock()
            if (hashed := await self._hash(place)) is not None:
                break
            await asyncio.sleep(RETRY_SECONDS)  # compacted history is being removed
        part, value, following = hashed
        if attempt == 1:
            self._undecided += 1
            self._decided.clear()
        request = HashRequest(part, self._replica.node_id, int(1e6 * began), attempt)
        if not self._checks.ask(_encode(request), value):
            self._decide(confirmed=False)
        pause = share * (clock() - began)
        await asyncio.sleep(min(max(pause, PAUSE_SECONDS), LONGEST_PAUSE_SECONDS))
        return following

    async def _hash(self, part: Slice) -> tuple[Slice, bytes, Slice | None] | None:
        """Hash one part of the store in a worker thread.

        If the data is unreadable even though the store was just rebuilt, the placeholder `_DAMAGED` is
        returned as its hash.
        """
        try:
            return await asyncio.to_thread(self._store.hash_slice, part)
        except (*DAMAGE, IndexError) as error:
            if self.handler.damaged(error):
                return None  # this member is already going out of service
            return part if part.applied else self._now(part), _DAMAGED, part.following(b"")

    def _now(self, part: Slice) -> Slice:
        store = self._store
        return replace(
            part, applied=store.applied_index, revision=store.revision, compacted=store.compact_revision
        )

    async def _read(self, encoded: bytes) -> bytes | None:
        """Hash the part of this member's store that a peer has requested."""
        try:
            request = _decode(encoded)
        except DECODE_ERRORS:
            return None  # a request from a newer version
        hashed = await self._hash(request.part)
        if hashed is None:
            return None
        if request.asker == self._replica.leader_id:
            self._place = hashed[2]  # resume there if this member becomes leader
        return hashed[1]

    def _found(self, encoded: bytes, values: Mapping[int, bytes]) -> None:
        """Compare this member's hash with those of all members that responded."""
        if self._responding.cancelling():
            return  # The task group is shutting down, and accepts no further task.
        request, own = _decode(encoded), self._replica.node_id
        asked = request.asker == own
        verdict = judge(self._replica.configuration, own, values)
        differ = len(set(values.values())) > 1
        if differ and request.attempt == 1:
            if asked:
                self._tasks.create_task(self._check_slice(request.part.now, 0, 2))
        elif verdict is Verdict.WRONG:
            self.handler.differs(f"({request.part})")
        elif asked and verdict is Verdict.DISPUTED:
            self._tasks.create_task(self._settle(request, values))
        else:
            if differ and verdict is Verdict.RIGHT:
                wrong = ", ".join(f"{member:x}" for member in values if values[member] != values[own])
                _log.warning("the data of %s differs from the majority's (%s)", wrong, request.part)
            if asked:
                # A table without history cannot be compared under heavy write load.
                agreed = verdict is Verdict.RIGHT or not request.part.table.has_history
                self._decide(confirmed=agreed and values[own] != _DAMAGED)

    def _decide(self, *, confirmed: bool) -> None:
        """Record the outcome of a hash request: whether a majority confirmed this member's hash."""
        self._undecided -= 1
        self._unconfirmed += not confirmed
        if not self._undecided:
            self._decided.set()

    async def _settle(self, request: HashRequest, values: Mapping[int, bytes]) -> None:
        """Handle a consistency check in which no majority of the voters had the same hash.

        If some voters did not respond, retry the check, since they may be about to start. If all voters
        responded, or after `ATTEMPTS_MAX` attempts, raise the CORRUPT alarm.
        """
        configuration = self._replica.configuration
        if request.attempt < ATTEMPTS_MAX and not values.keys() >= {*configuration.voters}:
            await asyncio.sleep(RETRY_SECONDS)
            await self._check_slice(request.part.now, 0, request.attempt + 1)
            return
        self._decide(confirmed=False)
        if not self._alarmed:
            self._alarmed = True
            hashes = ", ".join(f"{member:x}: {value.hex()}" for member, value in sorted(values.items()))
            _log.error(
                "the members' data differs (%s), and no majority agrees (hashes: %s). The cluster "
                "rejects writes until the CORRUPT alarm is disarmed. Remove the member whose data is "
                "corrupt, and add it again, which loses whatever only it has",
                *(request.part, hashes),
            )
            await set_alarm(self._replica, NOBODY, True, self._timeout)
