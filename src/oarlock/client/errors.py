"""Exceptions specific to watches and leases."""

from oarlock.errors import Lost, OarlockError


class Compacted(OarlockError):
    """A watch cannot start or resume because the revisions it needs have been compacted.

    To recover, call `Client.get` again, and start a new watch at the result's `header.revision + 1`.

    Attributes:
        revision: The oldest revision at which a watch can still start.
    """

    _code = "compacted"

    def __init__(self, revision: int) -> None:
        self.revision = revision
        super().__init__(f"the history before revision {revision} is compacted: read the keys again")


class ClusterRestored(Compacted):
    """A watch cannot resume because the cluster no longer has the history that the watch was following.

    The cluster was restored from a backup, or replaced by a different cluster. To recover, read the keys
    again and start a new watch, as after `Compacted`. Also discard any cached state, because keys may have
    reverted to older values.

    Attributes:
        revision: The next revision of the restored cluster.
    """

    _code = "cluster_restored"

    def __init__(self, revision: int, why: str) -> None:
        super().__init__(revision)
        self.args = (f"the cluster was restored or replaced ({why}): read the keys again",)


class LeaseLost(Lost):
    """A lease has expired or was revoked, or the client could not renew it in time.

    When a lease ends, the server deletes the keys attached to it. A lock or leadership that depends on the
    lease is lost, too. This exception is also raised if the key of a lock or of an election leader is
    deleted.

    If no server responds to a renewal, the client must assume that the lease has expired, because another
    client might already hold the lock.
    """

    _code = "lease_lost"
