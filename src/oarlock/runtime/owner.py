"""`Owner`: what a `Runtime` asks of whoever has built it, and of the `Services` that run on top of it.

In a running member, the owner is `oarlock.node.instance.MemberInstance`, which gets the services from its
`Application`. Those of the library are `oarlock.library.member.components.Components`.
"""

from collections.abc import Collection
from typing import TYPE_CHECKING, Any

from oarlock.raft import Index, NodeId, Term

if TYPE_CHECKING:
    from oarlock.runtime.status import MachineStatus, Status


class Services:
    """Knows a member's clients, and what their commands mean. This base class suits plain proposals.

    The runtime may ask as soon as it has started, which is before the services begin to serve.
    """

    def is_watched(self) -> bool:
        """Return whether clients watch the state. If not, a follower may apply entries in larger batches."""
        return True

    def on_slice(self, lag_seconds: float) -> None:
        """Note that a slice was applied, and how long the other committed entries will take."""

    def on_overdue(self, request: Any, term: Term) -> None:
        """Note that a command has timed out after it was sent in a term. Its caller is told afterwards."""

    def is_left_to_caller(self, request: Any, losses: int) -> bool:
        """Return whether a command that was lost so often fails, for its session to repeat."""
        return False

    def explain_wait(self) -> str:
        """Return why commands wait, or ""."""
        return ""

    def unrepeatable_index(self) -> Index:
        """Return the last entry that an empty member must get in a snapshot instead of applying it, or 0."""
        return 0

    def machine_status(self) -> MachineStatus | None:
        """Describe a program's own state machine."""
        return None


class Owner:
    """Knows what lies outside a member's log. This base class suits a member without a life cycle.

    Attributes:
        services: whatever serves the member's clients.
        cluster_id: the ID of the cluster; 0 if it is not known.
        parent_history_id: the history ID of the cluster from which this one was recovered; otherwise 0.
        was_bootstrapped: whether the member knew at its start that its cluster exists, even without a log.
    """

    services = Services()
    cluster_id = 0
    parent_history_id = 0
    was_bootstrapped = False

    # ---- Asked by the runtime

    def claimed_urls(self) -> tuple[str, ...]:
        """Return this member's new peer URLs, once a survey has shown that it is no copy."""
        return ()

    def max_voters(self) -> int:
        """Return the number of voters below which this member promotes itself."""
        return 0

    def explain_timeout(self) -> str:
        """Return the reason why commands and membership changes time out, or ""."""
        return ""

    def describe(self, status: Status) -> Status:
        """Add to the member's status."""
        return status

    # ---- Asked by the services, through `Runtime.owner`

    def is_contested(self) -> bool:
        """Return whether another cluster is known at the address of a current or former member."""
        return False

    def landmarks(self) -> tuple[tuple[Index, Term, int], ...]:
        """Return the index, term and checksum of a few committed entries, which reveal a fork."""
        return ()

    def initial_incarnations(self) -> tuple[int, ...]:
        """Return the initial members' random IDs, which identify the history until it has an ID."""
        return ()

    def gone(self) -> Collection[NodeId]:
        """Return the peers that have been down for so long that a healing cluster does not wait for them."""
        return ()
