"""Compares this member's store with those of the others while they serve clients.

The store is divided into small slices (`oarlock.server.kv.slices`), which are compared one after the other:
see `oarlock.runtime.consistency_checks`. Each member begins with its whole store soon after its start,
because its file may have been damaged meanwhile. After that, only the leader continues, so that all stores
are compared again and again.

A difference counts if a second comparison confirms it. A member that a majority contradicts then goes out of
service (`oarlock.server.api.background.corruption_handler`). If no majority agrees, the alarm CORRUPT is
raised, and all members continue. The cluster then accepts no changes, as in etcd.

Until the first comparison is complete, a member that started with data provides no snapshots for the others,
so that damage does not spread.
"""

from __future__ import annotations

import asyncio
import logging
from collections.abc import Mapping

import msgspec
from msgspec.structs import replace

from oarlock.errors import DECODE_ERRORS, RequestError
from oarlock.runtime.consistency_checks import ConsistencyChecks, Member
from oarlock.runtime.hash_vote import Verdict, judge
from oarlock.server.api.background.corruption_handler import NOBODY, CorruptionHandler, set_alarm
from oarlock.server.api.ports import ReplicaPort
from oarlock.server.kv import Store
from oarlock.server.kv.corruption import DAMAGE
from oarlock.server.kv.slices import Slice

_log = logging.getLogger("oarlock.etcd")

SHARE = 500
"""Comparing takes at most 1/SHARE of a member's time."""
FIRST_SHARE = 25
"""For the first comparison after a start, the member takes a larger share."""
PAUSE_SECONDS = 0.1
"""Minimum time between two slices."""
LONGEST_PAUSE_SECONDS = 10.0
"""Maximum time between them: hashing may have had to wait for a long read."""
ROUND_SECONDS = 60.0
"""Minimum time between the beginnings of two rounds through the store."""
RETRY_SECONDS = 1.0
ATTEMPTS_MAX = 10
"""Comparisons of a slice without a majority before the alarm is raised, if voters are missing: they may be
about to start."""


_BEGINNING = Slice()
_DAMAGED = b""
"""Stands for the hash of a slice that cannot be read."""


class HashRequest(msgspec.Struct, frozen=True, array_like=True):
    """A slice that one member wants to compare."""

    part: Slice
    asker: int
    time: int
    """Microseconds on the asker's clock. An unchanged slice is compared again and again."""
    attempt: int


_encode = msgspec.msgpack.Encoder().encode
_decode = msgspec.msgpack.Decoder(HashRequest).decode


class StoreCheck:
    """One member's part in the comparison of all stores.

    Args:
        member: the member's `Runtime`, which exchanges notes with the others.
    """

    def __init__(
        self, store: Store, replica: ReplicaPort, member: Member, healing: CorruptionHandler
    ) -> None:
        self._store = store
        self._replica = replica
        self.healing = healing
        self._timeout = healing.timeout
        self._checks = ConsistencyChecks(member, self._read, self._found)
        self._chores: asyncio.TaskGroup
        self._place: Slice | None = _BEGINNING
        """Where the leader's comparison continues."""
        self._undecided = self._unconfirmed = 0
        """This member's questions without a result, and those for which no majority has agreed with it."""
        self._decided = asyncio.Event()
        self._alarmed = False
        """Whether this member has raised the alarm. It does that only once, so that operators can end it."""

    async def run(self) -> None:
        """Compare slices, and answer the other members' questions. Runs until cancelled."""
        async with asyncio.TaskGroup() as self._chores:
            self._chores.create_task(self._checks.run())
            self._chores.create_task(self._ask())

    async def _ask(self) -> None:
        while True:
            if await self._is_confirmed():
                await self.healing.succeeded()
            if self.healing.after is None:
                break
            await asyncio.sleep(ROUND_SECONDS)
        self._replica.doubt_state(False)
        clock = asyncio.get_running_loop().time
        while True:
            again_at = clock() + ROUND_SECONDS
            while self._place is not None and self._leads:
                self._place = await self._ask_about(self._place, SHARE)
            if self._leads:
                await asyncio.sleep(again_at - clock())
                self._place = _BEGINNING
            else:
                await asyncio.sleep(RETRY_SECONDS)

    @property
    def _leads(self) -> bool:
        return self._replica.leader_id == self._replica.node_id

    async def _is_confirmed(self) -> bool:
        """Compare the whole store. Return whether a majority agrees with all of it."""
        while True:
            try:
                await self._replica.barrier(self._timeout)
                break
            except RequestError:
                await asyncio.sleep(RETRY_SECONDS)
        self._unconfirmed = 0
        place: Slice | None = _BEGINNING
        while place is not None:
            place = await self._ask_about(place, FIRST_SHARE)
        await self._decided.wait()
        return not self._unconfirmed

    async def _ask_about(self, place: Slice, share: int, attempt: int = 1) -> Slice | None:
        """Compare the slice that begins at `place`. Return the next one, or None at the end of the store."""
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
        question = HashRequest(part, self._replica.node_id, int(1e6 * began), attempt)
        if not self._checks.ask(_encode(question), value):
            self._decide(confirmed=False)
        pause = share * (clock() - began)
        await asyncio.sleep(min(max(pause, PAUSE_SECONDS), LONGEST_PAUSE_SECONDS))
        return following

    async def _hash(self, part: Slice) -> tuple[Slice, bytes, Slice | None] | None:
        """Return what `Store.hash_slice` does. In a rebuilt store, a slice may be `_DAMAGED`."""
        try:
            return await asyncio.to_thread(self._store.hash_slice, part)
        except (*DAMAGE, IndexError) as error:
            if self.healing.damaged(error):
                return None  # there is nothing to find out: this member knows that it is the wrong one
            return part if part.applied else self._now(part), _DAMAGED, part.following(b"")

    def _now(self, part: Slice) -> Slice:
        store = self._store
        return replace(
            part, applied=store.applied_index, revision=store.revision, compacted=store.compact_revision
        )

    async def _read(self, encoded: bytes) -> bytes | None:
        """Return this member's hash for another member's question."""
        try:
            question = _decode(encoded)
        except DECODE_ERRORS:
            return None  # a question of a later version
        hashed = await self._hash(question.part)
        if hashed is None:
            return None
        if question.asker == self._replica.leader_id:
            self._place = hashed[2]  # the next leader continues there
        return hashed[1]

    def _found(self, encoded: bytes, values: Mapping[int, bytes]) -> None:
        """Judge this member by the hashes of all members that have answered."""
        question, own = _decode(encoded), self._replica.node_id
        asked = question.asker == own
        verdict = judge(self._replica.configuration, own, values)
        differ = len(set(values.values())) > 1
        if differ and question.attempt == 1:
            if asked:
                self._chores.create_task(self._ask_about(question.part.now, 0, 2))
        elif verdict is Verdict.WRONG:
            self.healing.differs(f"({question.part})")
        elif asked and verdict is Verdict.DISPUTED:
            self._chores.create_task(self._settle(question, values))
        else:
            if differ and verdict is Verdict.RIGHT:
                wrong = ", ".join(f"{member:x}" for member in values if values[member] != values[own])
                _log.warning("the data of %s differs from the majority's (%s)", wrong, question.part)
            if asked:
                # A table without history cannot be compared while there are many writes.
                agreed = verdict is Verdict.RIGHT or not question.part.table.has_history
                self._decide(confirmed=agreed and values[own] != _DAMAGED)

    def _decide(self, *, confirmed: bool) -> None:
        """Count the result of one of this member's questions."""
        self._undecided -= 1
        self._unconfirmed += not confirmed
        if not self._undecided:
            self._decided.set()

    async def _settle(self, question: HashRequest, values: Mapping[int, bytes]) -> None:
        """Ask again if voters are missing, who may be about to start. Otherwise, raise the alarm."""
        configuration = self._replica.configuration
        if question.attempt < ATTEMPTS_MAX and not values.keys() >= {*configuration.voters}:
            await asyncio.sleep(RETRY_SECONDS)
            await self._ask_about(question.part.now, 0, question.attempt + 1)
            return
        self._decide(confirmed=False)
        if not self._alarmed:
            self._alarmed = True
            hashes = ", ".join(f"{member:x}: {value.hex()}" for member, value in sorted(values.items()))
            _log.error(
                "the members' data differs (%s), and no majority agrees (hashes: %s). The cluster accepts no "
                "changes until the alarm CORRUPT has been ended. Remove the member whose data is wrong, and "
                "add it again",
                *(question.part, hashes),
            )
            await set_alarm(self._replica, NOBODY, True, self._timeout)
