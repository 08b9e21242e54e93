"""Compaction: discards old key history, on request and automatically.

A compaction is a command in the log. The command only sets the oldest revision that can still be read. Each
member then removes the older history in the background (`oarlock.server.api.background.reclaim`).
"""

import asyncio
import logging
from collections import deque

from google.protobuf.message import Message

from oarlock.errors import RequestError
from oarlock.rpc.etcd_pb import rpc_pb2
from oarlock.rpc.grpc import Call, Server
from oarlock.server.api.background.reclaim import SpaceReclaimer
from oarlock.server.api.handlers import awaited, parsed
from oarlock.server.api.service_base import Service, ServiceContext
from oarlock.server.kv import COMPACT

_log = logging.getLogger("oarlock.etcd")

SAMPLES = 10
"""Revision samples per period."""
LONGEST_PERIOD = 3600.0
"""Maximum interval between periodic compactions, however long the retention period is, as in etcd."""
REVISIONS_SECONDS = 300.0
"""Interval between compactions in revision mode; as in etcd."""


class CompactionService(Service):
    """Serves `KV/Compact` and `Maintenance/Defragment` for one member, and compacts automatically."""

    def __init__(self, parts: ServiceContext, reclaimer: SpaceReclaimer) -> None:
        super().__init__(parts)
        self._reclaimer = reclaimer

    def register(self, server: Server) -> None:
        server.add_unary("/etcdserverpb.KV/Compact", awaited(self.compact))
        server.add_unary("/etcdserverpb.Maintenance/Defragment", awaited(self.defragment))

    async def compact(self, call: Call, message: bytes) -> Message:
        request = parsed(rpc_pb2.CompactionRequest, message)
        await self._replica.submit(COMPACT + message, request, self._limits.timeout)
        if request.physical:
            await self._reclaimer.removed()
        return rpc_pb2.CompactionResponse(header=self._headers.message(self._store.revision))

    async def defragment(self, call: Call, message: bytes) -> Message:
        """Defragment the store, and reply only after its file has shrunk, as etcd does.

        Tools compare the file sizes before and after the call.
        """
        before = self._store.size
        await self._reclaimer.shrink(lambda: call.cancelled)
        _log.info("defragmented the store from %d to %d bytes", before, self._store.size)
        return rpc_pb2.DefragmentResponse()

    # ---- Automatic compaction

    async def keep_period(self) -> None:
        """Compact history older than `Limits.keep_seconds`. Runs until cancelled.

        The first compaction runs after one retention period. Later compactions run once per retention period,
        but at least once an hour. Followers also record the store's revision at regular intervals, so that a
        new leader can continue the compaction schedule.
        """
        kept = self._limits.keep_seconds
        period = min(kept, LONGEST_PERIOD)
        revisions: deque[int] = deque(maxlen=round(kept / period * SAMPLES) + 1)
        wait = revisions.maxlen or 0
        while True:
            revisions.append(self._store.revision)
            wait -= 1
            if wait <= 0 and await self._compact_to(revisions[0]):
                wait = SAMPLES
            await asyncio.sleep(period / SAMPLES)

    async def keep_revisions(self) -> None:
        """Every five minutes, compact all but the latest `Limits.keep_revisions` revisions."""
        while True:
            await asyncio.sleep(REVISIONS_SECONDS)
            await self._compact_to(self._store.revision - self._limits.keep_revisions)

    async def _compact_to(self, revision: int) -> bool:
        """Compact if this member is the leader. Return whether history now starts at `revision` or later."""
        if self._replica.leader_id != self._replica.node_id:
            return False
        if revision <= max(self._store.compact_revision, 0):
            return True
        request = rpc_pb2.CompactionRequest(revision=revision)
        try:
            await self._replica.submit(COMPACT + request.SerializeToString(), timeout=self._limits.timeout)
        except RequestError as error:
            _log.warning("could not compact up to revision %d: %s", revision, error)
            return False
        _log.info("compacted up to revision %d, as set by --auto-compaction-retention", revision)
        return True
