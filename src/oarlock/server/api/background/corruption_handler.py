"""Takes a member out of service when its store is corrupt. `oarlock.node.rules.remedy` chooses the repair.

1. The first repair attempt assumes that the Raft log and the snapshot are intact. The member stops serving,
   rebuilds its store from the snapshot and the log, and resumes serving.
2. If the rebuilt store still differs from the stores of a majority of the voters, the log or the snapshot is
   corrupt. In that case the member is replaced: it moves its data to a quarantine directory, and receives a
   fresh copy from its peers.

Once the whole rebuilt store has been verified, the member disarms the CORRUPT alarm. The CORRUPT alarm may be
active because an earlier check found a mismatch, but no majority with the same hash.
"""

import logging
from collections.abc import Callable

from oarlock.errors import RequestError, StorageError
from oarlock.rpc.etcd_pb import rpc_pb2
from oarlock.server.api.ports import ReplicaInterface
from oarlock.server.kv import Store
from oarlock.server.kv.commands import alarm_command
from oarlock.server.kv.errors import StoreDamaged

_log = logging.getLogger("oarlock.etcd")

NOBODY = 0
"""The member ID in a CORRUPT alarm when the corrupt member cannot be identified, as in etcd."""
DIFFERS = "this member's data differs from the majority's"


class CorruptionHandler:
    """Takes one member out of service when its store is corrupt.

    Args:
        leave: called with a `StoreDamaged` error to take the member out of service.
        after: the error that caused the previous restart, if any.
        timeout: the request timeout in seconds.
    """

    def __init__(
        self,
        store: Store,
        replica: ReplicaInterface,
        leave: Callable[[StorageError], None],
        *,
        after: StorageError | None,
        timeout: float,
    ) -> None:
        self.after = after
        self.timeout = timeout
        self._store = store
        self._replica = replica
        self._leave = leave
        self.on_leave: list[Callable[[], None]] = []
        """Callbacks to run before the member goes out of service."""
        self._left = False

    def differs(self, where: str) -> None:
        """Handle a mismatch between this member's data and the majority's."""
        self._go(StoreDamaged(f"{DIFFERS} {where}"))

    def damaged(self, error: Exception) -> bool:
        """Handle an error that indicates corruption. Return whether this member goes out of service."""
        if isinstance(self.after, StoreDamaged):
            _log.error("the store is damaged, although it was just rebuilt: %s", error)
            return False
        self._go(StoreDamaged(f"the store is damaged: {error}"))
        return True

    def _go(self, error: StorageError) -> None:
        if not self._left:
            self._left = True
            for listener in self.on_leave:
                listener()
            self._leave(error)

    async def succeeded(self) -> None:
        """Called when a consistency check has found that the whole store matches the majority's data."""
        if self.after is None:
            return
        self.after = None
        _log.warning("this member has recovered: its data agrees with the majority's")
        for member in (NOBODY, self._replica.node_id):
            if (rpc_pb2.CORRUPT, member) in self._store.alarms:
                await set_alarm(self._replica, member, False, self.timeout)


async def set_alarm(replica: ReplicaInterface, member: int, active: bool, timeout: float) -> None:
    """Raise or disarm the CORRUPT alarm for a member."""
    try:
        await replica.submit(alarm_command(rpc_pb2.CORRUPT, member, active=active), timeout=timeout)
    except RequestError as error:
        _log.warning("could not %s the CORRUPT alarm: %s", "raise" if active else "disarm", error)
