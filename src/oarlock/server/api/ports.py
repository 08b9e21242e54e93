"""The interface that the etcd services need from a member's replica.

`oarlock.runtime.runtime.Runtime` implements it.
"""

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
        """Whether delete requests have to wait until a pending snapshot has freed disk space."""

    def try_to_grow(self) -> bool:
        """Retry allocating space, and return whether there is enough.

        Space that has just become available may go unreported until the next call.
        """

    def lacks(self, size: int) -> bool:
        """Whether the disk lacks space for a snapshot of `size` bytes, which log compaction requires."""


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

        If replication fails, `on_done(None, error)` is called with an `oarlock.errors.RequestError`.
        `on_done` is called exactly once, on the event loop's thread, possibly before `propose` returns.
        `request` is the decoded form of `data`. `timeout` is in seconds. A non-zero `only_in` is a Raft term:
        the command is appended only if this member is the leader in that term.
        """

    async def submit(
        self, data: bytes, request: Any = None, timeout: float | None = None, only_in: int = 0
    ) -> Any:
        """Like `propose`, but awaitable. Errors are raised, including those that the store returns."""

    def read_barrier(
        self, on_ready: Callable[[BaseException | None], None], timeout: float | None = None
    ) -> None:
        """Call `on_ready(None)` once the local state holds everything acknowledged before this call.

        If the read barrier fails, `on_ready(error)` is called. `on_ready` is called exactly once, possibly
        before this method returns.
        """

    async def barrier(self, timeout: float | None = None) -> None:
        """`read_barrier` as an awaitable."""

    def set_unverified(self, in_doubt: bool) -> None:
        """Record whether this member's store has yet to pass a consistency check against its peers.

        A member avoids sending snapshots until its store has passed the consistency check.
        """

    async def change_membership(self, change: Change, timeout: float | None = None) -> Configuration:
        """Request a membership change, and wait until it is committed and any joint consensus has ended.

        Raises:
            ChangeRefused: the change is impossible; nothing was done.
            RequestError: the request failed for another reason, as for `propose`.
        """

    async def transfer_leadership(self, target: int, timeout: float | None = None) -> int:
        """Transfer leadership to `target` (0: the best-suited member), and return the new leader's ID.

        Raises:
            NotLeader: this member is not the leader.
            ChangeRefused: the target cannot become leader, or the transfer timed out; this member remains
                leader.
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
        """The current cluster time in milliseconds: roughly the timestamp of the next log entry."""

    def all_peers_support(self, capability: str) -> bool:
        """Whether every other member is connected, and has announced the given capability."""

    @property
    def configuration(self) -> Configuration:
        """The latest configuration in the log, committed or not."""

    @property
    def committed_configuration(self) -> Configuration: ...

    @property
    def configuration_index(self) -> int:
        """The log index of `configuration`."""
