"""`Repair`: replaces a diverged replica's state with the majority's, and quarantines the diverged state.

Only the state is wrong, not the log, so the member keeps its identity and continues to vote and to store
entries. The member stops applying entries until a snapshot from another member has replaced its state. The
fetched snapshot is newer than the member's applied index, so the command that caused the divergence does not
run again.
"""

import asyncio
import logging
from collections.abc import Callable, Sequence
from contextlib import suppress
from itertools import count
from pathlib import Path
from typing import NamedTuple

import msgspec

from oarlock.errors import OarlockError
from oarlock.library.backup_file import back_up
from oarlock.library.consistency.checked_machine import CheckedMachine
from oarlock.library.consistency.deployment_watch import DeploymentWatch
from oarlock.library.large_captures import LargeCaptures
from oarlock.machine.built_in.sessions import encode_close
from oarlock.raft import NodeId
from oarlock.raft.types import StoredSnapshot
from oarlock.runtime.leader_changes import member_name
from oarlock.runtime.peer_messages import send, subscribe
from oarlock.runtime.runtime import Runtime

_log = logging.getLogger("oarlock.library")

DIRECTORY = "contradicted"
KEPT_MAX = 10
"""Limit on automatic repairs, apart from those that end a deployment.

A member that diverges this often has a persistent fault, or an edit that the majority lacks.
"""
_RETRY_SECONDS = 2.0
_ADOPTION_SECONDS, _ADOPTION_SECONDS_MAX = 6.0, 300.0
"""How long `adopt_state_of` waits for a member to offer a snapshot: at first, and after a slow trial."""
_POLL_SECONDS = 0.05


class SnapshotRequest(msgspec.Struct, frozen=True, tag="wanted"):
    """An out-of-band request for a snapshot with an index above `after`."""

    after: int


class SnapshotOffer(msgspec.Struct, frozen=True, tag="offered"):
    """The response to a `SnapshotRequest`."""

    stored: StoredSnapshot


class _Trial(NamedTuple):
    """A request for a snapshot that will not be installed."""

    source: NodeId
    after: int
    began: float


class Repair:
    """Repairs this member's diverged state, and provides snapshots to other members that have diverged.

    Args:
        data_dir: The directory in which diverged states are quarantined. None: diverged states are discarded.
    """

    def __init__(
        self, runtime: Runtime, machine: CheckedMachine, data_dir: Path | None, deployment: DeploymentWatch
    ) -> None:
        self._deployment = deployment
        self._runtime = runtime
        self._machine, self._snapshots = machine.adapter, machine.snapshots
        self._directory = None if data_dir is None else data_dir / DIRECTORY
        self._wanted: dict[NodeId, int] = {}
        self._requested = asyncio.Event()
        self._offers: dict[NodeId, StoredSnapshot] = {}
        self._trial: _Trial | None = None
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
                await self.quarantine_within_limit()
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

    async def adopt_state_of(self, source: NodeId) -> bool:
        """Adopt the state of a member that has run the new code longer. Return whether that has succeeded."""
        runtime, clock = self._runtime, asyncio.get_running_loop().time
        name, loaded_at = member_name(runtime.raft, source), self._machine.replaced_at
        trial_seconds = 0.0 if self._trial is None else clock() - self._trial.began
        self._trial, saved, problem = None, None, "it has offered no snapshot in time"
        runtime.halt(why := OarlockError(f"fetching the state of {name}, which has run the new code longer"))
        self._offers.clear()
        try:
            saved = await self._quarantine()
            deadline = clock() + min(_ADOPTION_SECONDS + 2 * trial_seconds, _ADOPTION_SECONDS_MAX)
            while runtime.halted is why and clock() < deadline:
                await self.fetch_from(source, runtime.applied_index)
        except (OarlockError, OSError) as error:
            problem = f"quarantine failed: {error}"
        while runtime.halted is why:
            runtime.resume()
            await asyncio.sleep(_POLL_SECONDS)
        if self._machine.replaced_at != loaded_at:
            return True
        _log.error("this member's state still differs from that of %s, because %s", name, problem)
        if saved is not None and runtime.halted is None:
            with suppress(OSError):  # The member has kept this state, and the next attempt saves it again.
                await asyncio.to_thread(saved.unlink)
        return False

    def can_provide(self, source: NodeId) -> bool:
        """Return whether a member has offered a snapshot on trial, and ask for one if it has not.

        This member goes on serving meanwhile, and learns how long `adopt_state_of` will have to wait.
        """
        if self._trial is None or self._trial.source != source:
            self._trial = _Trial(source, self._runtime.applied_index, asyncio.get_running_loop().time())
        if source in self._offers and self._offers[source].snapshot.index > self._trial.after:
            return True
        send(self._runtime, SnapshotRequest(self._trial.after), [source])
        return False

    async def quarantine_within_limit(self) -> None:
        """Save the state before it is replaced. Raises `OarlockError` or `OSError`."""
        is_full = self._directory is not None and len(await asyncio.to_thread(self.quarantined)) >= KEPT_MAX
        if is_full and not self._deployment.allows_extra_repair:
            raise OarlockError(
                f"{self._directory} already holds {KEPT_MAX} quarantined states. Complete the deployment or "
                "roll it back; if there is none, correct the code, and remove those files"
            )
        await self._quarantine()
        self._deployment.extra_repairs += is_full

    async def _quarantine(self) -> Path | None:
        """Save the state, and return its file."""
        if self._directory is None:
            return None
        await asyncio.to_thread(self._directory.mkdir, exist_ok=True)
        path = self._directory / f"{self._runtime.applied_index}.backup"
        # No child is needed, because a halted member has no commands that would wait.
        large = LargeCaptures(self._runtime, self._machine)
        await back_up(self._runtime, self._machine, self._snapshots, path, large)
        _log.warning("quarantined this member's state in %s", path)
        return path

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
                    if runtime.applied_index <= after:  # A member that waits may not take further entries.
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
