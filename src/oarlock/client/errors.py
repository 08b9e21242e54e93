"""Errors of watches and leases, in addition to those that every call may raise."""

from __future__ import annotations

from oarlock.errors import OarlockError


class Compacted(OarlockError):
    """A watch cannot begin or continue, because the revisions that it needs have been compacted.

    To recover, call `Client.get` again, and begin a new watch at the result's `header.revision + 1`.

    Attributes:
        revision: The oldest revision with which a watch can still begin.
    """

    def __init__(self, revision: int) -> None:
        self.revision = revision
        super().__init__(f"the history before revision {revision} is compacted: read the keys again")


class ClusterRestored(Compacted):
    """A watch cannot continue, because the cluster no longer has the history that the watch has followed.

    The cluster was restored from a backup, or replaced by another one. Recover as from `Compacted`, and
    discard what was read before: keys may have older values again.

    Attributes:
        revision: The next revision of the cluster as it is now.
    """

    def __init__(self, revision: int, why: str) -> None:
        super().__init__(revision)
        self.args = (f"the cluster was restored or replaced ({why}): read the keys again",)


class LeaseLost(OarlockError):
    """A lease has expired or was revoked, or the client could not renew it in time.

    When a lease ends, the server deletes the keys attached to it. A lock or leadership that depends on the
    lease is lost, too. It is also lost if a client deletes its key.

    If no server answers a renewal, the client cannot know whether the lease has ended. It has to assume so,
    because another client might already hold the lock.
    """
