"""Takes a member out of service when its store is wrong. `oarlock.node.rules.remedy` decides what follows.

1. At first, the log and the snapshot are assumed to be right. The member goes out of service, rebuilds its
   store from them, and serves again.
2. If a majority still contradicts the rebuilt store, the log or the snapshot is wrong. Then the member is
   replaced: it keeps its data in quarantine, and gets that of the others.

As soon as the whole rebuilt store has turned out to be right, the alarm CORRUPT is ended, in case it was
raised before a majority could tell which member was wrong.
"""

from __future__ import annotations

import logging
from collections.abc import Callable

from oarlock.errors import RequestError, StorageError
from oarlock.rpc.etcd_pb import rpc_pb2
from oarlock.server.api.ports import ReplicaPort
from oarlock.server.kv import ALARM, Store
from oarlock.server.kv.errors import StoreDamaged

_log = logging.getLogger("oarlock.etcd")

NOBODY = 0
"""The member for which the alarm is raised if no majority shows which one is wrong: as in etcd."""
DIFFERS = "this member's data differs from the majority's"


class CorruptionHandler:
    """Takes one member out of service when its store is wrong.

    Args:
        leave: takes the member out of service. Its argument is a `StoreDamaged`.
        after: the error for which the member went out of service before this start, if it did.
        timeout: seconds that a request may take.
    """

    def __init__(
        self,
        store: Store,
        replica: ReplicaPort,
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
        """Functions to call before that."""
        self._left = False

    def differs(self, where: str) -> None:
        """Handle the news that a majority has different data."""
        self._go(StoreDamaged(f"{DIFFERS} {where}"))

    def damaged(self, error: Exception) -> bool:
        """Handle an error that only damage in the store can cause. Return whether this member leaves."""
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
        """Handle the news that the whole store agrees with the majority's."""
        if self.after is None:
            return
        self.after = None
        _log.warning("this member has recovered: its data agrees with the majority's")
        for member in (NOBODY, self._replica.node_id):
            if (rpc_pb2.CORRUPT, member) in self._store.alarms:
                await set_alarm(self._replica, member, False, self.timeout)


async def set_alarm(replica: ReplicaPort, member: int, active: bool, timeout: float) -> None:
    """Raise or end the alarm CORRUPT for a member."""
    action = rpc_pb2.AlarmRequest.ACTIVATE if active else rpc_pb2.AlarmRequest.DEACTIVATE
    alarm = rpc_pb2.AlarmRequest(action=action, memberID=member, alarm=rpc_pb2.CORRUPT)
    try:
        await replica.submit(ALARM + alarm.SerializeToString(), timeout=timeout)
    except RequestError as error:
        _log.warning("could not %s the alarm CORRUPT: %s", "raise" if active else "end", error)
