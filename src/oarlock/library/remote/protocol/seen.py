"""`Seen`: what a client remembers of its cluster. Its drivers share it, and a forked child inherits it."""

from bisect import insort

from oarlock.library.remote.failures import Failure
from oarlock.library.remote.protocol.read_cache import ReadCache
from oarlock.library.remote.schema_guard import SchemaGuard


class View:
    """What a client has seen in one epoch. Any thread may update it.

    Attributes:
        reads: The results of stale reads.
        rollback: The response that has shown that the cluster lacks entries which this client has seen. It
            answers all further requests, because the cluster's index will soon pass the client's again.
    """

    def __init__(self) -> None:
        self.reads = ReadCache()
        self.rollback: Failure | None = None
        self._indexes = [0]

    @property
    def index(self) -> int:
        """The highest log index that a member has reported."""
        return self._indexes[-1]

    def note(self, index: int) -> None:
        """Raise `index`, if it is lower."""
        # Both steps are atomic and keep the maximum last. A signal handler could deadlock on a lock.
        insort(self._indexes, index)
        del self._indexes[:-1]


class Seen:
    """A client's cluster, and its view of it. Only the `Link` moves it to another epoch.

    Attributes:
        cluster_id, history_id, origin: As in `Heartbeat`; 0 before the first connection.
        epoch: The cluster's epoch; None before the first connection.
        restores: How often the epoch has changed.
        guard: Knows the fields that the client's class has had to drop.
    """

    def __init__(self, guard: SchemaGuard) -> None:
        self.cluster_id = self.history_id = self.origin = self.restores = 0
        self.epoch: int | None = None
        self.view = View()
        self.guard = guard

    @property
    def index(self) -> int:
        return self.view.index

    def enter(self, epoch: int) -> bool:
        """Continue in the epoch that a member reports, and return whether that follows a restore."""
        if is_restore := self.epoch is not None and epoch > self.epoch:
            self.view, self.restores = View(), self.restores + 1
        self.epoch = max(epoch, self.epoch or 0)
        return is_restore
