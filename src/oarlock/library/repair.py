"""`Repair`: gives a replica that the majority contradicts the majority's state, and keeps its own.

Only the state is wrong, not the log. So the member keeps its identity, and continues to vote and to store
entries. It applies nothing and answers nothing, until a snapshot of another member has replaced its state.
That snapshot is newer than all that the member has applied, so it does not run the guilty command again.
"""

from __future__ import annotations

import asyncio
import logging
from collections.abc import Sequence
from contextlib import suppress
from itertools import cycle
from pathlib import Path

import msgspec

from oarlock.errors import DECODE_ERRORS, OarlockError
from oarlock.library.backups import back_up
from oarlock.machine import MachineAdapter, encode_close
from oarlock.raft import NodeId
from oarlock.raft.types import StoredSnapshot
from oarlock.runtime import Runtime
from oarlock.runtime.elections import member_name

_log = logging.getLogger("oarlock.library")

DIRECTORY = "contradicted"
KEPT_MAX = 10
"""Number of states in quarantine at which a member no longer repairs itself: the cause is still there."""
_ASK_SECONDS = 2.0
_POLL_SECONDS = 0.05


class SnapshotRequest(msgspec.Struct, frozen=True, tag="wanted"):
    """A note that asks for a snapshot of a later index."""

    after: int


class SnapshotOffer(msgspec.Struct, frozen=True, tag="offered"):
    """The answer to the note `SnapshotRequest`."""

    stored: StoredSnapshot


_decode = msgspec.msgpack.Decoder(SnapshotRequest | SnapshotOffer).decode


class Repair:
    """Repairs one member's state, and writes snapshots for other members that repair theirs.

    Args:
        data_dir: Has the quarantine. None: the member keeps nothing.
    """

    def __init__(self, runtime: Runtime, machine: MachineAdapter, data_dir: Path | None) -> None:
        self._runtime = runtime
        self._machine = machine
        self._directory = None if data_dir is None else data_dir / DIRECTORY
        self._wanted: dict[NodeId, int] = {}
        self._asked = asyncio.Event()
        self._offers: dict[NodeId, StoredSnapshot] = {}
        runtime.notes.listeners.append(self._hear)

    def quarantined(self) -> tuple[str, ...]:
        """Return the files with states that were replaced. Blocks."""
        if self._directory is None:
            return ()
        return tuple(sorted(map(str, self._directory.glob("*.backup"))))

    async def replace_state(self, why: str, sources: Sequence[NodeId]) -> None:
        """Stop applying, and return when the state was replaced by that of one of these members."""
        runtime = self._runtime
        why = f"this member's state differs from the majority's: {why}"
        if not self._machine.can_snapshot:
            advice = "Without `snapshot` and `restore`, it cannot get theirs: correct the code on all members"
            runtime.halt(OarlockError(f"{why}. {advice}"))
            return
        runtime.halt(OarlockError(f"{why}. It fetches theirs"))
        runtime.raft.snapshots.in_doubt = True
        self._offers.clear()
        while runtime.halted is not None:
            try:
                await self._keep_state()
                break
            except (OarlockError, OSError) as error:
                runtime.halt(OarlockError(f"{why}. It cannot keep its own state, so it waits: {error}"))
                await asyncio.sleep(_ASK_SECONDS)
        for source in cycle(sources):
            if runtime.halted is None:
                break
            await self._fetch_from(source)
        runtime.raft.snapshots.in_doubt = False

    async def _keep_state(self) -> None:
        if self._directory is None:
            return
        if len(await asyncio.to_thread(self.quarantined)) >= KEPT_MAX:
            raise OarlockError(f"{self._directory} has {KEPT_MAX} states: correct the code, and remove them")
        await asyncio.to_thread(self._directory.mkdir, exist_ok=True)
        path = self._directory / f"{self._runtime.applied_index}.backup"
        await back_up(self._runtime, self._machine, path)
        _log.warning("this member's own state is kept in %s", path)

    async def _fetch_from(self, source: NodeId) -> None:
        """Ask a member for a snapshot, and install whichever is offered in time."""
        runtime, clock = self._runtime, asyncio.get_running_loop().time
        runtime.notes.send(msgspec.msgpack.encode(SnapshotRequest(runtime.applied_index)), [source])
        deadline = clock() + _ASK_SECONDS
        while runtime.halted is not None and (clock() < deadline or runtime.fetching):
            for sender, stored in self._offers.items():
                if runtime.replace_state(sender, stored):
                    _log.warning("this member fetches the state of %s", member_name(runtime.raft, sender))
                    self._offers.clear()
                    break
            await asyncio.sleep(_POLL_SECONDS)

    async def serve(self) -> None:
        """Write the snapshots that other members ask for. Runs until cancelled."""
        runtime = self._runtime
        while True:
            await self._asked.wait()
            self._asked.clear()
            wanted, self._wanted = self._wanted, {}
            if not wanted or runtime.raft.snapshots.in_doubt:
                continue
            after, stored = max(wanted.values()), runtime.raft.snapshots.intact
            with suppress(OarlockError):  # the member asks again
                if stored is None or stored.snapshot.index <= after:
                    await runtime.submit(encode_close(0))  # changes nothing but the index
                    stored = await runtime.write_snapshot()
                runtime.notes.send(msgspec.msgpack.encode(SnapshotOffer(stored)), wanted)

    def _hear(self, sender: NodeId, note: bytes) -> None:
        try:
            said = _decode(note)
        except DECODE_ERRORS:
            return  # another kind of note
        if sender not in self._runtime.configuration.ids:
            return
        if isinstance(said, SnapshotOffer):
            self._offers[sender] = said.stored
        else:
            self._wanted[sender] = said.after
            self._asked.set()
