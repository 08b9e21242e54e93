"""`Ready`: the core's output, and the order in which the driver must process it.

For each `Ready`, the driver does the following, in this order:

1. Send `messages` immediately. A leader replicates in parallel with its own disk write (dissertation 10.2.1).
2. Store `hard_state` and `entries` together. Each Ready is stored atomically, in the order of `number`.
   `entries` replace the stored entries from their first index on. If `install` has a snapshot, `entries`
   replace the whole log, which then starts after the snapshot. The snapshot is already durable.
3. When this Ready and all previous ones are durable, send `messages_after_stored`. These messages are votes
   and acknowledgements, and peers assume that the state they report is durable. Then call
   `Raft.stored(number)`.
4. If `install` has a snapshot, restore the state machine from it, and call `Raft.applied` with its index.
   Then apply `committed` in order, and call `Raft.applied` with the last index. The entries in `committed`
   are already durable on this member, so a state machine is never ahead of its own log.
5. Serve each of `reads` once its index is applied. `rejected_reads` were not confirmed, because the leader
   changed or a message was lost: retry them, or report the failure.
6. Handle the replies to forwarded requests: `rejected_batches` were definitely not appended, and `changes`
   has the results of membership changes.
7. If `fetch` contains an InstallSnapshot request, download the snapshot from the member `fetch.holder`,
   verify it and make it durable. Then call `Raft.snapshots.fetched` or `Raft.snapshots.fetch_failed`. A new
   InstallSnapshot request supersedes the previous one.
8. If `take_snapshot` is set, write a snapshot of the applied state, then call `Raft.snapshots.taken`.

Steps 4 to 8 need not wait for the disk write, and the driver may process several Readys concurrently. After a
restart, replies to earlier requests may still arrive. The driver must therefore not reuse the number of an
earlier read, batch or change.
"""

import msgspec

from oarlock.raft.messages import ChangeMembershipReply, InstallSnapshot, Message, ProposeReply
from oarlock.raft.types import Entry, HardState, ReadState, Snapshot


class Ready(msgspec.Struct, frozen=True, gc=False):
    """A batch of work for the driver: state to store, messages to send, entries to apply, reads to serve.

    `oarlock.raft.ready` describes the fields, in the order in which the driver has to handle them.
    """

    number: int
    """Counts up from 1."""
    hard_state: HardState | None
    """The hard state to store, or None if this Ready has nothing to store."""
    entries: tuple[Entry, ...]
    messages: tuple[Message, ...]
    messages_after_stored: tuple[Message, ...]
    committed: tuple[Entry, ...]
    reads: tuple[ReadState, ...]
    rejected_reads: tuple[int, ...]
    """The reads that could not be confirmed, each given as the `context` that was passed to `Raft.read`."""
    rejected_batches: tuple[ProposeReply, ...]

    changes: tuple[ChangeMembershipReply, ...] = ()
    install: Snapshot | None = None
    fetch: InstallSnapshot | None = None
    take_snapshot: bool = False
    committed_bytes: int = 0
    """Size of the data in `committed`."""

    @property
    def must_store(self) -> bool:
        """Whether this Ready has anything to write to disk."""
        return self.hard_state is not None or bool(self.entries) or self.install is not None
