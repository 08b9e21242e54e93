"""Runs expensive jobs in worker threads, so that they do not block the event loop.

Each kind of job has its own `Worker`, so a login does not wait for a large read or for a history hash, which
may take minutes. Clients are served round-robin (`fair_queue`), and each connection has at most one job
running. A job is skipped if its client has disconnected, and delayed while its client is slow to receive
earlier responses.
"""

import asyncio
from collections.abc import Callable
from concurrent.futures import ThreadPoolExecutor
from functools import partial
from typing import Any

from oarlock.errors import Busy
from oarlock.rpc.grpc import RpcError, ServerCall, StatusCode
from oarlock.server.api.scheduling.fair_queue import FairQueue
from oarlock.server.api.scheduling.read_scheduler import READER_SECONDS

WAITING_MAX = 256
"""Maximum number of queued jobs. A job may hold a request of the largest allowed size."""


_Job = tuple[ServerCall, Callable[[], Any], asyncio.Future[Any]]


class Worker:
    """Runs one kind of expensive job in worker threads, round-robin over clients."""

    def __init__(self, threads: int = 1) -> None:
        self._threads = threads
        self._pool = ThreadPoolExecutor(threads, "oarlock-worker")
        self._waiting = FairQueue[_Job](WAITING_MAX)
        self._running: set[str] = set()
        """Connections with a job in progress."""
        self._later: asyncio.TimerHandle | None = None

    @property
    def busy(self) -> bool:
        """Whether a job is in progress."""
        return bool(self._running)

    def run[Result](self, client: ServerCall, job: Callable[[], Result]) -> asyncio.Future[Result]:
        """Run `job` in a worker thread, and return a future for its result.

        The future fails with `Busy` if the job is evicted from a full queue, or with `RpcError` (CANCELLED)
        if the client has disconnected.
        """
        answer: asyncio.Future[Result] = asyncio.get_running_loop().create_future()
        for _, _, refused in self._waiting.add(client.peer, (client, job, answer)):
            _fail(refused, Busy("too many expensive requests are queued: retry later"))
        self._start_jobs()
        return answer

    def _start_jobs(self) -> None:
        loop = asyncio.get_running_loop()
        while len(self._running) < self._threads and (taken := self._waiting.take(self._is_ready)):
            client, job, answer = taken
            if client.cancelled:
                _fail(answer, RpcError(StatusCode.CANCELLED, "the client has disconnected"))
            elif not answer.done():
                self._running.add(client.peer)
                work = loop.run_in_executor(self._pool, job)
                work.add_done_callback(partial(self._finished, client.peer, answer))
        if self._later is None and self._waiting and len(self._running) < self._threads:
            self._later = loop.call_later(READER_SECONDS, self._retry)

    def _is_ready(self, job: _Job) -> bool:
        client = job[0]
        return client.cancelled or (client.writable and client.peer not in self._running)

    def _retry(self) -> None:
        """Retry the jobs that are blocked by slow clients."""
        self._later = None
        self._start_jobs()

    def _finished(self, peer: str, answer: asyncio.Future[Any], work: asyncio.Future[Any]) -> None:
        self._running.remove(peer)
        if work.cancelled():
            return  # the event loop is shutting down
        if (error := work.exception()) is not None:
            _fail(answer, error)
        elif not answer.done():
            answer.set_result(work.result())
        # Deferred, because the client's backpressure is only known once this response has been written.
        asyncio.get_running_loop().call_soon(self._start_jobs)


def _fail(answer: asyncio.Future[Any], error: BaseException) -> None:
    if not answer.done():
        answer.set_exception(error)
