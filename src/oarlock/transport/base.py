"""The part of a transport that is independent of the network: Raft groups and their callbacks."""

import asyncio
from collections.abc import Callable, Iterable
from typing import NamedTuple

from oarlock.errors import SnapshotUnavailable, UsageError
from oarlock.raft.messages import Message
from oarlock.raft.types import NodeId
from oarlock.transport.snapshot_transfer import SnapshotReader

OpenSnapshot = Callable[[int], SnapshotReader | None]


class _Callbacks(NamedTuple):
    """What a group has registered.

    For a member's Raft group, `Runtime._register` passes these, and its messages go to `ReadyLoop.receive`.
    Until the member participates, they go to `Vetting.heard`. `OutOfBandChannel` has a group of its own.
    """

    on_messages: Callable[[list[Message]], None]
    on_lost: Callable[[NodeId], None] | None
    on_removed: Callable[[NodeId], None] | None


class BaseTransport[Place]:
    """Tracks the Raft groups that share a transport, and dispatches its events to them."""

    def __init__(self) -> None:
        self.connection_observers: list[Callable[[NodeId, bool, str], None]] = []
        """Called with the peer, whether it is connected, and the reason for a disconnect."""
        self.progress_observers: list[Callable[[NodeId], None]] = []
        """Called with a peer while a message from it is arriving slowly."""
        self._members: dict[int, dict[NodeId, tuple[Place, ...]]] = {}
        """The other members of each group, with whatever the transport needs to reach them."""
        self._callbacks: dict[int, _Callbacks] = {}
        self._removed: dict[int, frozenset[NodeId]] = {}
        self._snapshots: dict[int, OpenSnapshot] = {}
        """What opens each group's snapshots. A member passes `SnapshotWriter.open`."""

    def register(
        self,
        group: int,
        on_messages: Callable[[list[Message]], None],
        *,
        on_lost: Callable[[NodeId], None] | None = None,
        on_removed: Callable[[NodeId], None] | None = None,
    ) -> None:
        """Register a group.

        The group's callbacks run from the event loop, never from within a transport method.
        """
        self._callbacks[group] = _Callbacks(on_messages, on_lost, on_removed)

    def unregister(self, group: int) -> None:
        for table in (self._members, self._callbacks, self._removed, self._snapshots):
            table.pop(group, None)

    def set_removed(self, group: int, removed: Iterable[NodeId]) -> None:
        self._removed[group] = frozenset(removed)

    def serve_snapshots(self, group: int, open_snapshot: OpenSnapshot) -> None:
        self._snapshots[group] = open_snapshot

    def open_snapshot(self, group: int, index: int) -> SnapshotReader | None:
        open_snapshot = self._snapshots.get(group)
        return None if open_snapshot is None else open_snapshot(index)

    def open_transfer(self, group: int, index: int, offset: int) -> SnapshotReader:
        """Open a snapshot to send it from `offset` on. Raises `SnapshotUnavailable` or `StorageError`."""
        reader = self.open_snapshot(group, index)
        if reader is None:
            raise SnapshotUnavailable(f"this member has no snapshot {index}")
        if offset > reader.size:
            reader.close()
            raise SnapshotUnavailable(f"snapshot {index} has {reader.size} bytes, so none at offset {offset}")
        return reader

    def peer_stopped(self, peer: NodeId) -> None:
        """Notify a peer's Raft groups, in the next loop iteration, that the peer's process has exited."""
        for group in self._groups_of(peer):
            asyncio.get_running_loop().call_soon(self._deliver_lost, group, peer)

    def _report_progress(self, peer: NodeId) -> None:
        for observer in self.progress_observers:
            observer(peer)

    def was_removed(self, sender: NodeId) -> bool:
        """Return whether the sender was removed from a Raft group, and belongs to no other group."""
        return self._is_former(sender) and not self._groups_of(sender)

    def has_member_at(self, urls: tuple[str, ...]) -> bool:
        """Return whether a group has a member with one of these peer URLs, other than a removed one."""
        try:
            places = set(map(self._parse, urls))
        except UsageError:
            return False
        known = (each for members in self._members.values() for each in members.items())
        return any(not (places.isdisjoint(route) or self._is_former(peer)) for peer, route in known)

    def _parse(self, url: str) -> Place:
        """Return the place that a peer URL names. Raises `UsageError`."""
        raise NotImplementedError

    def _is_former(self, peer: NodeId) -> bool:
        """Return whether a peer was removed. It stays among the members for a while, to learn of that."""
        return any(peer in removed for removed in self._removed.values())

    def _removed_peers(self) -> list[NodeId]:
        return sorted({peer for peers in self._removed.values() for peer in peers if self.was_removed(peer)})

    def _rejected_as_removed(self, peer: NodeId) -> None:
        for group in self._groups_of(peer):
            self._notify_removed(group, peer)

    def _notify_removed(self, group: int, peer: NodeId) -> None:
        """Notify a Raft group, in the next loop iteration, that a peer reported this member's removal."""
        asyncio.get_running_loop().call_soon(self._deliver_removed, group, peer)

    def _deliver_lost(self, group: int, peer: NodeId) -> None:
        if (callbacks := self._callbacks.get(group)) and callbacks.on_lost:
            callbacks.on_lost(peer)

    def _deliver_removed(self, group: int, peer: NodeId) -> None:
        if (callbacks := self._callbacks.get(group)) and callbacks.on_removed:
            callbacks.on_removed(peer)

    def _dispatch(self, group: int, messages: list[Message]) -> None:
        if callbacks := self._callbacks.get(group):
            callbacks.on_messages(messages)

    def _groups_of(self, peer: NodeId) -> list[int]:
        return [group for group, members in self._members.items() if peer in members]

    def _has_removed(self, group: int, node_id: NodeId) -> bool:
        return node_id in self._removed.get(group, ())

    def _unregister_all(self) -> None:
        for table in (self._callbacks, self._removed, self._snapshots):
            table.clear()
