"""Simulated watches on all keys, served by production code.

Events reach the client without network delay. When the member's process dies, the client resumes with a new
watch at any member. Each watch must deliver all changes from its start revision, exactly once and in order.
"""

import asyncio
from itertools import pairwise

from oarlock.rpc.etcd_pb import kv_pb2
from oarlock.server.api.watching.events import Batch
from oarlock.server.api.watching.watcher_group import Watcher, WatchFilter
from oarlock.sim.workloads.etcd.model import EtcdModel

ALL_KEYS = WatchFilter(b"k", b"l")


class Watch(Watcher):
    """One watch of all keys in a simulation, together with its client.

    Args:
        process: name of the process that serves the watch.
        revision: first revision to watch.
        pause: seconds that the client needs for each batch of events, before it accepts the next one.

    Attributes:
        delivered: the revision that the client has reached.
        history_begins: the oldest remaining revision if a compaction deleted events that this watch still
            needed; otherwise None.
        writable: whether the client accepts more events now.
    """

    def __init__(self, process: str, revision: int, pause: float) -> None:
        super().__init__(ALL_KEYS, revision, self)
        self.process = process
        self.begins = revision
        self.delivered = revision - 1
        self.history_begins: int | None = None
        self._pause = pause
        self.writable = True
        self._received: list[tuple[int, str, str]] = []
        """The received events, as (revision, key, value). The value "" means a deletion."""
        self._problem: str | None = None

    # ---- The WatchHub's interface

    def notify(self, batch: Batch) -> None:
        if batch.changes[0].revision <= self.delivered:
            self._problem = f"receives revision {batch.changes[0].revision} after {self.delivered}"
        for change in batch.changes:
            value = kv_pb2.KeyValue.FromString(change.record).value.decode().rstrip()
            self._received.append((change.revision, change.key.decode(), value))
        self.delivered = batch.revision
        self.writable = not self._pause

    def compacted(self, revision: int) -> None:
        self.history_begins = revision

    async def drain(self) -> None:
        await asyncio.sleep(self._pause)
        self.writable = True

    def caught_up(self) -> None:
        pass

    def broken(self, error: Exception) -> None:
        self._problem = f"failed: {error!r}"

    # ---- Verdict

    def wrong(self, model: EtcdModel) -> str | None:
        """Describe any error in the received events. `model` must have executed the whole log."""
        problem, oldest = self._problem, self.history_begins
        if oldest is not None and not self.delivered + 1 < oldest <= model.compacted:
            problem = f"was told that history begins at {oldest}, but needs {self.delivered + 1}"
        if any(after[0] < before[0] for before, after in pairwise(self._received)):
            problem = "receives revisions out of order"
        expected = [
            (revision, key, value)
            for revision in range(self.begins, self.delivered + 1)
            for key, value in model.changes(revision)
        ]
        if problem is None and (lost := set(expected) ^ set(self._received)):
            problem = f"up to revision {self.delivered}, these events are missing or wrong: {sorted(lost)}"
        if problem is None and len(expected) != len(self._received):
            problem = "receives an event twice"
        return problem and f"a watch from revision {self.begins} on, at {self.process}, {problem}"
