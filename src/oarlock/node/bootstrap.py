"""Decides when an initial member with an empty log may participate in its cluster.

All initial members start without data, so a first start looks just like a start after the loss of the data
directory. But a member that has lost data must not participate: Raft relies on it to keep its votes and
entries (dissertation 3.8).

To distinguish a first start from data loss, each initial member keeps a random number in its data directory,
its *incarnation*. The other initial members durably record the first incarnation (data directory ID) that a
member presents, and reject the member if it later presents a different ID. An initial member without data
participates once enough other initial members have recorded its data directory ID. If a member later loses
its directory, it restarts with a new data directory ID, which its peers reject.

**How many are enough?** Up to f = n - quorum of the n initial members may lose their directories, including
the data directory IDs that they have recorded for their peers. The member that asks for confirmation may
itself be one of the f members that lost their data. With m = n - 1 other initial members,
the required number of confirmations is::

    (m + f - 1) // 2 + 1

Any two confirmation quorums overlap in a member with intact data, so no member can be confirmed as new twice.
A new member needs two confirmations in a cluster of three, and three confirmations in a cluster of five."""

BOOTSTRAP_INDEX = 1
"""Index of the first entry of a new cluster's log: see `oarlock.raft.bootstrap`."""


def is_confirmed(initial_members: int, confirmations: int) -> bool:
    """Return whether enough of the other initial members have confirmed that an empty one is new."""
    others = initial_members - 1
    return confirmations >= (others + others // 2 - 1) // 2 + 1
