"""`Owner`: what a `Runtime` asks of whoever has built it.

In a running member, the owner is `oarlock.node.instance.MemberInstance`.
"""

from collections.abc import Collection
from typing import TYPE_CHECKING

from oarlock.raft import Index, NodeId, Term

if TYPE_CHECKING:
    from oarlock.runtime.status import Status


class Owner:
    """Knows what lies outside a member's log. This base class suits a member without a life cycle.

    Attributes:
        cluster_id: the ID of the cluster; 0 if it is not known.
        parent_history_id: the history ID of the cluster from which this one was recovered; otherwise 0.
        was_bootstrapped: whether the member knew at its start that its cluster exists, even without a log.
    """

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
