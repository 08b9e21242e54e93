"""Admission control: limits how many expensive writes may be proposed but not yet applied.

Every member applies every write, and cannot serve clients in the meantime. An expensive write
(`oarlock.server.kv.apply.write_cost`) is therefore held in a queue until enough earlier writes have been
applied. Waiting clients are served round-robin. Small writes bypass the queue.

Estimating the cost of a large write can take nearly as long as applying the write, so estimates run in a
dedicated thread.
"""

import asyncio
from collections.abc import Callable
from concurrent.futures import ThreadPoolExecutor
from functools import partial
from typing import Any

import msgspec

from oarlock.errors import Busy
from oarlock.rpc.etcd_pb import rpc_pb2
from oarlock.rpc.grpc import Call
from oarlock.server.api.errors import REQUEST_TOO_LARGE, TIMED_OUT, status_of
from oarlock.server.api.ports import ReplicaInterface
from oarlock.server.api.scheduling.fair_queue import FairQueue
from oarlock.server.kv import Store, TooManyKeys
from oarlock.server.kv.apply.write_cost import Write, is_trivial
from oarlock.server.kv.commands import decode

IN_FLIGHT_MAX = 0.25
"""Limit on the total estimated cost of the writes in flight. At the limit, the next expensive write waits.
The cost of a single write is at most 1, so the total cost of the writes that a member applies in one batch
never exceeds 1.25."""
SMALL = 1 / 4096
"""Writes below this cost (under 60 keys or 32 KiB) are not counted.

Receiving a small write takes longer than applying it.
"""
ON_LOOP = 1 / 256
"""The highest write cost that is estimated on the event loop, which takes at most about 2 ms."""
WAITING_BYTES_MAX = 64 << 20
"""Limit on the bytes of queued commands: half the limit on pending proposals."""
WAITING_BYTES_MIN = 8 << 10
"""Each queued command counts as at least this many bytes, which limits the queue to 8,192 commands."""

OnDone = Callable[[Any, BaseException | None], None]


class _QueuedWrite(msgspec.Struct):
    call: Call
    command: bytes
    on_done: OnDone
    decoded: Write | None
    """The decoded command, for `ReplicaInterface.propose`. Queued writes are kept in encoded form, since
    decoding may make them twenty times as large."""
    work: float | None
    """The estimated cost; None until it has been estimated."""
    always: bool
    """Whether the write is accepted regardless of its cost."""
    until: float
    """When the write times out, in `loop.time()`."""


class AdmissionControl:
    """Delays a member's expensive writes while too many are in flight.

    Args:
        timeout: seconds that a write may wait in the queue. The timeout restarts once the write is proposed.
    """

    def __init__(self, store: Store, replica: ReplicaInterface, timeout: float) -> None:
        self._store = store
        self._replica = replica
        self._timeout = timeout
        # All expensive writes wait for this thread, so it must not be busy with large reads.
        self._thread = ThreadPoolExecutor(1, "oarlock-admission")
        self._waiting = FairQueue[_QueuedWrite](WAITING_BYTES_MAX)
        self._estimating = False
        """Whether the worker thread is estimating the cost of a write."""
        self._work_in_log = 0.0

    def propose(
        self, call: Call, write: Write, command: bytes, on_done: OnDone, decoded: Write | None
    ) -> None:
        """Replicate `command` (the encoded form of `write`), possibly after a wait in the queue.

        `call` fails if the write is too expensive. `call` also fails if the queue is full and this client's
        writes take up the largest share of it.
        """
        if is_trivial(write) or self._work_up_to(SMALL, write) is not None:
            # The replica limits the number of pending proposals.
            return self._replica.propose(command, on_done, decoded, self._timeout)
        work = None
        if self._waiting:
            decoded = None  # estimated when dequeued: thousands may be queued
        else:
            work = self._work_up_to(ON_LOOP, write)
        # A client must be able to delete whatever is stored.
        always = isinstance(write, rpc_pb2.DeleteRangeRequest) and not write.prev_kv
        until = asyncio.get_running_loop().time() + self._timeout
        waiting = _QueuedWrite(call, command, on_done, decoded, work, always, until)
        for refused in self._waiting.add(call.peer, waiting, max(len(command), WAITING_BYTES_MIN)):
            refused.call.fail(*status_of(Busy("too many expensive writes are queued: retry later")))
        self._next()

    def _work_up_to(self, at_most: float, write: Write) -> float | None:
        """The cost of `write`, or None if it exceeds `at_most`."""
        try:
            return self._store.work_of(write, at_most)
        except TooManyKeys:
            return None

    def _next(self) -> None:
        while not self._estimating and self._work_in_log < IN_FLIGHT_MAX:
            waiting = self._waiting.take()
            if waiting is None:
                return
            if waiting.call.cancelled:
                continue
            if waiting.until < asyncio.get_running_loop().time():
                # Without a quorum, each write in flight takes its whole timeout, so queued ones must expire
                # too.
                waiting.call.fail(*TIMED_OUT)
            elif waiting.work is not None:
                self._begin(waiting, waiting.work)
            else:
                self._estimating = True
                work = asyncio.get_running_loop().run_in_executor(self._thread, self._estimate, waiting)
                work.add_done_callback(partial(self._estimated, waiting))

    def _estimate(self, waiting: _QueuedWrite) -> float | None:
        """Estimate the cost in the worker thread. None if the write is too expensive."""
        try:
            write = decode(waiting.command) if waiting.decoded is None else waiting.decoded
            return self._store.work_in_thread(write)
        except TooManyKeys:
            return 1.0 if waiting.always else None

    def _estimated(self, waiting: _QueuedWrite, work: asyncio.Future[float | None]) -> None:
        if work.cancelled():
            return  # the event loop is shutting down
        self._estimating = False
        error = work.exception()
        if error is not None:
            waiting.call.fail(*status_of(error))
        elif (found := work.result()) is None:
            waiting.call.fail(*REQUEST_TOO_LARGE)
        elif not waiting.call.cancelled:
            self._begin(waiting, found)
        self._next()

    def _begin(self, waiting: _QueuedWrite, work: float) -> None:
        self._work_in_log += work
        on_done = partial(self._done, waiting.on_done, work)
        self._replica.propose(waiting.command, on_done, waiting.decoded, self._timeout)

    def _done(self, on_done: OnDone, work: float, result: Any, error: BaseException | None) -> None:
        self._work_in_log -= work
        if self._waiting:
            asyncio.get_running_loop().call_soon(self._next)
        on_done(result, error)
