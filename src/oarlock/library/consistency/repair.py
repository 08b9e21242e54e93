"""`Repair`: replaces a diverged replica's state with the majority's, and quarantines the diverged state.

Only the state is wrong, not the log, so the member keeps its identity and continues to vote and to store
entries. The member stops applying entries until a snapshot from another member has replaced its state. The
fetched snapshot is newer than the member's applied index, so the command that caused the divergence does not
run again.
"""

from __future__ import annotations

import asyncio
import logging
from collections.abc import Callable, Sequence
from contextlib import suppress
from itertools import count
from pathlib import Path

import msgspec

from oarlock.errors import OarlockError
from oarlock.library.backups import back_up
from oarlock.library.consistency.deployment_watch import DeploymentWatch
from oarlock.library.consistency.replica_rules import least_distinct
from oarlock.library.large_captures import LargeCaptures
from oarlock.library.peer_messages import send, subscribe
from oarlock.machine import MachineAdapter, encode_close
from oarlock.raft import NodeId
from oarlock.raft.types import StoredSnapshot
from oarlock.runtime.leader_changes import member_name
from oarlock.runtime.runtime import Runtime

_log = logging.getLogger("oarlock.library")

DIRECTORY = "contradicted"
KEPT_MAX = 10
"""Limit on the quarantined states, and on the repairs while no member's code changes.

A member that diverges this often has a persistent fault, or an edit that the majority lacks.
"""
_RETRY_SECONDS = 2.0
_FOLLOW_SECONDS = 6.0
"""How long `follow` waits for a member to offer a snapshot, at the first attempt."""
_POLL_SECONDS = 0.05


class SnapshotRequest(msgspec.Struct, frozen=True, tag="wanted"):
    """An out-of-band request for a snapshot with an index above `after`."""

    after: int


class SnapshotOffer(msgspec.Struct, frozen=True, tag="offered"):
    """The response to a `SnapshotRequest`."""

    stored: StoredSnapshot


class Repair:
    """Repairs this member's diverged state, and provides snapshots to other members that have diverged.

    Args:
        data_dir: The directory in which diverged states are quarantined. None: diverged states are discarded.
    """

    def __init__(
        self, runtime: Runtime, machine: MachineAdapter, data_dir: Path | None, deployment: DeploymentWatch
    ) -> None:
        self._deployment = deployment
        self._runtime = runtime
        self._machine = machine
        self._directory = None if data_dir is None else data_dir / DIRECTORY
        self._wanted: dict[NodeId, int] = {}
        self._requested = asyncio.Event()
        self._offers: dict[NodeId, StoredSnapshot] = {}
        subscribe(runtime, SnapshotRequest | SnapshotOffer, self._receive)

    def quarantined(self) -> tuple[str, ...]:
        """Return the files of the quarantined states. Blocks."""
        if self._directory is None:
            return ()
        return tuple(sorted(map(str, self._directory.glob("*.backup"))))

    async def replace_state(self, why: str, sources: Callable[[], Sequence[NodeId]]) -> None:
        """Stop applying entries, and replace the state with a snapshot from one of the current `sources`."""
        runtime = self._runtime
        why = f"this member's state differs from the majority's: {why}"
        if not self._machine.snapshots_enabled:
            advice = "Without snapshots, it cannot be repaired: correct the code on all members"
            runtime.halt(OarlockError(f"{why}. {advice}"))
            return
        runtime.halt(fetching := OarlockError(f"{why}. Fetching the majority's state"))
        self._offers.clear()
        while runtime.halted is not None:
            try:
                await self._check_limit()
                await self._quarantine()
                self._deployment.repairs += 1
                break
            except (OarlockError, OSError) as error:
                runtime.halt(OarlockError(f"{why}. Waiting, because quarantine failed: {error}"))
                await asyncio.sleep(_RETRY_SECONDS)
        if runtime.halted is not None:
            runtime.halt(fetching)  # The status may still say that the quarantine has failed.
        for attempt in count():
            if runtime.halted is None:
                break
            if members := sources():
                await self.fetch_from(members[attempt % len(members)], runtime.applied_index)
            else:
                await asyncio.sleep(_POLL_SECONDS)

    async def follow(self, source: NodeId) -> bool:
        """Take the state of a member that has run the new code longer. Return False if the own one stays."""
        runtime, clock = self._runtime, asyncio.get_running_loop().time
        name, loaded_at = member_name(runtime.raft, source), self._machine.replaced_at
        # The source may have needed more time to write a large snapshot.
        patience = _FOLLOW_SECONDS * 2**self._deployment.attempts
        self._deployment.attempts += 1
        runtime.halt(why := OarlockError(f"fetching the state of {name}, which has run the new code longer"))
        self._offers.clear()
        with suppress(OarlockError, OSError):  # the difference is reported already
            await self._quarantine()
            deadline = clock() + patience
            while runtime.halted is why and clock() < deadline:
                await self.fetch_from(source, runtime.applied_index)
        while runtime.halted is why:
            runtime.resume()
            await asyncio.sleep(_POLL_SECONDS)
        return self._machine.replaced_at != loaded_at

    async def _check_limit(self) -> None:
        if self._directory is None or self._deployment.repairs < KEPT_MAX:
            return
        if len(await asyncio.to_thread(self.quarantined)) >= KEPT_MAX:
            raise OarlockError(
                f"{self._directory} already holds {KEPT_MAX} quarantined states. Complete the deployment, "
                "roll it back, or correct the code: this member resumes when any member's code changes"
            )

    async def _quarantine(self) -> None:
        if self._directory is None:
            return
        await asyncio.to_thread(self._directory.mkdir, exist_ok=True)
        path = self._directory / f"{self._runtime.applied_index}.backup"
        # No child is needed, because a halted member has no commands that would wait.
        await back_up(self._runtime, self._machine, path, LargeCaptures(self._runtime, self._machine))
        _log.warning("quarantined this member's state in %s", path)
        await asyncio.to_thread(self._delete_surplus, path)

    def _delete_surplus(self, newest: Path) -> None:
        """Keep `KEPT_MAX` states, besides those that an operator has renamed. Blocks."""
        paths = {int(each.stem): each for each in map(Path, self.quarantined()) if each.stem.isdecimal()}
        # A state with a higher index is from before a restore, and may be the only copy of its writes.
        paths = {index: each for index, each in paths.items() if index <= int(newest.stem)}
        while len(paths) > KEPT_MAX:
            path = paths.pop(least_distinct(paths))
            path.unlink(missing_ok=True)
            _log.warning("deleted %s, because only %d quarantined states are kept", path, KEPT_MAX)

    async def fetch_from(self, source: NodeId, after: int) -> None:
        """Request a snapshot above an index from a member, and install the first that is offered."""
        runtime, clock = self._runtime, asyncio.get_running_loop().time
        send(runtime, SnapshotRequest(after), [source])
        deadline = clock() + _RETRY_SECONDS
        while runtime.halted is not None and (clock() < deadline or runtime.fetching):
            for sender, stored in self._offers.items():
                if stored.snapshot.index > after and runtime.replace_state(sender, stored):
                    _log.warning("fetching the state of %s", member_name(runtime.raft, sender))
                    self._offers.clear()
                    break
            await asyncio.sleep(_POLL_SECONDS)

    async def serve(self) -> None:
        """Write the snapshots that other members request. Runs until cancelled."""
        runtime = self._runtime
        while True:
            await self._requested.wait()
            self._requested.clear()
            wanted, self._wanted = self._wanted, {}
            if not wanted or not self._may_provide():
                continue
            after, stored = max(wanted.values()), runtime.raft.snapshots.intact
            with suppress(OarlockError):  # the requester retries
                if stored is None or stored.snapshot.index <= after:
                    await runtime.submit(encode_close(0))  # changes nothing but the index
                    stored = await runtime.write_snapshot()
                if self._may_provide():  # A verdict may have come while the snapshot was written.
                    send(runtime, SnapshotOffer(stored), wanted)

    def _may_provide(self) -> bool:
        return self._runtime.halted is None and not self._runtime.raft.unverified

    def _receive(self, sender: NodeId, message: SnapshotRequest | SnapshotOffer) -> None:
        if isinstance(message, SnapshotOffer):
            self._offers[sender] = message.stored
        else:
            self._wanted[sender] = message.after
            self._requested.set()
