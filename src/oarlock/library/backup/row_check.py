"""`RowCheck`: compares the rows of a member's database with another member's, before they enter a backup.

SQLite does not notice a flipped bit in a row. The regular consistency check does, but only some time after
the next command, because it keeps the checksums of an unchanged state. So this member reads its rows again,
and asks its peers with the request of that check, which all releases answer.
"""

import asyncio
import logging
from collections import deque
from contextlib import ExitStack, closing, suppress

from oarlock.errors import StorageError
from oarlock.host.timeouts import wait_for
from oarlock.library.consistency.checked_machine import CheckedMachine
from oarlock.library.consistency.checksum_messages import ChecksumRequest, StateChecksums
from oarlock.library.in_thread import in_thread
from oarlock.machine import CaptureFailed
from oarlock.machine.snapshots.state_sums import Checkable, StateSums
from oarlock.raft import NodeId
from oarlock.runtime.leader_changes import member_name
from oarlock.runtime.peer_messages import send, subscribe
from oarlock.runtime.runtime import Runtime

_log = logging.getLogger("oarlock.library")

ANSWER_SECONDS = 2.0
"""How long a peer may take, beyond twice the time of this member's own checksums."""
_ATTEMPTS = 3
"""A peer ignores a request while it computes other checksums, or if it has passed the index."""
_POLL_SECONDS = 0.05


class RowCheck:
    """Compares one member's rows with those of its peers, on demand."""

    def __init__(self, runtime: Runtime, machine: CheckedMachine) -> None:
        self._runtime = runtime
        self._machine = machine
        self._turn = asyncio.Lock()
        self._index = 0
        self._answers: dict[NodeId, StateSums] = {}
        if machine.adapter.backend.has_transactions:
            subscribe(runtime, StateChecksums, self._receive)

    def _receive(self, sender: NodeId, state: StateChecksums) -> None:
        if state.index == self._index:
            self._answers[sender] = state.sums

    def _peers(self) -> list[NodeId]:
        return [each for each in self._runtime.others if self._runtime.is_connected(each)]

    async def run(self, timeout: float) -> None:
        """Raise `StorageError` if the peers contradict this member. Their silence is no objection."""
        if not (self._machine.adapter.backend.has_transactions and self._peers()):
            return
        with suppress(TimeoutError):
            async with asyncio.timeout(timeout), self._turn:
                for _ in range(_ATTEMPTS):
                    with suppress(CaptureFailed, TimeoutError):
                        if await self._compare():
                            return
        _log.warning("no other member has confirmed this member's rows, which are saved as they are")

    async def _compare(self) -> bool:
        """Return whether a peer has the same rows."""
        runtime, clock = self._runtime, asyncio.get_running_loop().time
        before = runtime.raft.log.last_index
        await asyncio.sleep(_POLL_SECONDS)
        # Under load, the index has to be so far ahead that the request arrives first.
        self._index, self._answers = 2 * runtime.raft.log.last_index - before, {}
        send(runtime, ChecksumRequest(self._index), runtime.others)
        began = clock()
        own = await self._sums_at(self._index)
        deadline = clock() + ANSWER_SECONDS + 2 * (clock() - began)
        while True:
            theirs = [{key: sums.get(key) for key in own} for sums in self._answers.values()]
            if own in theirs:
                return True
            if clock() > deadline or self._answers.keys() >= set(self._peers()):
                break
            await asyncio.sleep(_POLL_SECONDS)
        # Members that are known to differ without a majority would all refuse, and leave no backup at all.
        is_disputed = len(theirs) == 1 and runtime.difference is not None and not runtime.difference.settled
        if not theirs or is_disputed or any(each != theirs[0] for each in theirs):
            return False
        tables = ", ".join(key[1:] for key in own if own[key] != theirs[0][key])
        names = " and ".join(sorted(member_name(runtime.raft, each) for each in self._answers))
        if self._machine.adapter.backend.keeper is not None:
            self._machine.adapter.backend.keeper.doubt()
        raise StorageError(
            f"this member's rows in {tables} differ from those on {names}, so its disk may be damaged: take "
            "the backup on another member, and restart this one, which repairs it"
        )

    async def _sums_at(self, index: int) -> StateSums:
        """Read the rows at an index that is not in the past. Raises `CaptureFailed` or `TimeoutError`."""
        captured: asyncio.Future[Checkable] = asyncio.get_running_loop().create_future()
        sums: StateSums = {}

        def capture() -> None:
            with suppress(CaptureFailed):
                if not captured.done() and (state := self._machine.adapter.capture_state()) is not None:
                    captured.set_result(held.enter_context(closing(state)))

        with ExitStack() as held:
            held.callback(captured.cancel)
            if index > self._machine.applied_index:
                self._machine.at(index, capture)
            elif index >= self._machine.adapter.changed_at:
                capture()
            steps = (await wait_for(captured, ANSWER_SECONDS)).add_checksums(sums)
            await in_thread(lambda: deque(steps, maxlen=0))
        return sums
