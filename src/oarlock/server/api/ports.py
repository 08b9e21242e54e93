"""The interface that the etcd services need from a member's replica.

`oarlock.runtime.Runtime` implements it.
"""

from __future__ import annotations

from collections.abc import Callable
from typing import Any, Protocol

from oarlock.raft.types import Change, Configuration


class Disk(Protocol):
    """The disk space for a member's log or store."""

    @property
    def full(self) -> bool:
        """Whether the last attempt to allocate space found the disk full.

        While the disk is full, the remaining preallocated space is kept for requests in flight.
        """

    @property
    def awaits_snapshot(self) -> bool:
        """Whether deletions have to wait, because a snapshot is about to free space."""

    def try_to_grow(self) -> bool:
        """Retry allocating space, and return whether there is enough.

        Newly available space may only be reported by the next call.
        """

    def lacks(self, size: int) -> bool:
        """Whether a snapshot of `size` bytes would not fit, which would prevent log compaction."""


class ReplicaInterface(Protocol):
    """One member's replica, as the etcd services use it: to replicate commands and to read."""

    def propose(
        self,
        data: bytes,
        on_done: Callable[[Any, BaseException | None], None],
        request: Any = None,
        timeout: float | None = None,
        only_in: int = 0,
    ) -> None:
        """Replicate `data`, then call `on_done(result, None)` with what the store's `apply` returned.

        If that fails, `on_done(None, error)` is called with an `oarlock.errors.RequestError`. `on_done` is
        called exactly once, on the event loop's thread, possibly before `propose` returns. `request` is the
        decoded form of `data`. `timeout` is in seconds. If `only_in` is not 0, the command is only logged if
        this member is the leader in that term.
        """

    async def submit(
        self, data: bytes, request: Any = None, timeout: float | None = None, only_in: int = 0
    ) -> Any:
        """Like `propose`, but awaitable. Errors are raised, including those that the store returns."""

    def read_barrier(
        self, on_ready: Callable[[BaseException | None], None], timeout: float | None = None
    ) -> None:
        """Call `on_ready(None)` once the local state holds everything acknowledged before this call.

        If that fails, `on_ready(error)` is called. `on_ready` is called exactly once, possibly before this
        method returns.
        """

    async def barrier(self, timeout: float | None = None) -> None:
        """`read_barrier` as an awaitable."""

    def set_unverified(self, in_doubt: bool) -> None:
        """Mark this member's state as verified or unverified.

        An unverified member avoids sending snapshots.
        """

    async def change_membership(self, change: Change, timeout: float | None = None) -> Configuration:
        """Request a membership change. Returns once it is committed and the configuration is not joint.

        Raises:
            ChangeRefused: the change is impossible; nothing was done.
            RequestError: the request failed for another reason, as for `propose`.
        """

    async def transfer_leadership(self, target: int, timeout: float | None = None) -> int:
        """Transfer leadership to `target` (0: the best-suited member), and return the new leader's ID.

        Raises:
            NotLeader: this member is not the leader.
            ChangeRefused: the target cannot take over, or did not do so in time; this member remains leader.
        """

    @property
    def term(self) -> int: ...
    @property
    def leader_id(self) -> int:
        """The leader's ID; 0 if none is known."""

    @property
    def node_id(self) -> int: ...
    @property
    def cluster_id(self) -> int: ...
    @property
    def applied_index(self) -> int: ...
    @property
    def commit_index(self) -> int: ...
    @property
    def cluster_time(self) -> int:
        """The current cluster time in milliseconds: roughly the `Command.time` of the next command."""

    def all_peers_support(self, capability: str) -> bool:
        """Whether every other member is connected, and has announced a capability."""

    @property
    def configuration(self) -> Configuration:
        """The latest configuration in the log, committed or not."""

    @property
    def committed_configuration(self) -> Configuration: ...

    @property
    def configuration_index(self) -> int:
        """The log index of `configuration`."""
