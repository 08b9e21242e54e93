"""`Store`: the queues and the results of one backend.

A task is one job until it has finished, and that job also tells its state. So enqueueing writes no result,
and a full budget for results cannot stop it. One transaction then replaces the job with its result, or
with a short record in the overflow.
"""

import hashlib
import re
import time
from collections.abc import Collection
from functools import cache

import msgspec

import oarlock
from oarlock.django.options import Options
from oarlock.django.records import Call, Failure, Record, without_result
from oarlock.sync import Cluster, NamedQueue, Transaction, connect
from oarlock.sync.budgets import RECORD_BYTES_MAX, Overflow

_ID = re.compile(r"[0-9a-f]{24}-(?P<queue>[0-9a-f]{12})-(?P<job>[0-9a-f]{1,16})")
"""The ID of a result: the call's nonce, and where its job is. Django allows 64 characters."""


@cache
def _client(cluster: str | tuple[str, ...] | None, timeout: float) -> Cluster:
    """Return the process's client. Django creates a backend for each thread, and they share this one."""
    return connect(cluster, request_timeout=timeout)


def result_id(call: Call, job: int) -> str:
    return f"{call.nonce}-{_digest(call.queue)}-{job:x}"


def _digest(queue: str) -> str:
    return hashlib.sha256(queue.encode()).hexdigest()[:12]


class Store:
    """The structures of one backend. Creating this object sends no request."""

    def __init__(self, options: Options, queues: Collection[str]) -> None:
        self.cluster = _client(options.cluster, options.timeout)
        self.results = self.cluster.dict(f"{options.prefix}/results", Record)
        records = self.cluster.dict(f"{options.prefix}/overflow", Record)
        self._overflow = Overflow(self.cluster, records, options.timeout)
        self._options, self._queues = options, queues
        self._queue_prefix = f"{options.prefix}/queue/"

    def queue(self, name: str) -> NamedQueue[Call]:
        return self.cluster.queue(self._queue_prefix + name, Call)

    def put(self, call: Call) -> Record:
        """Add a task's job."""
        delay = 0.0 if call.run_after is None else max(call.run_after - time.time(), 0.0)
        # Django runs the highest priority first, and a queue the lowest. With a key, a cluster whose jobs
        # have no IDs yet refuses the call, instead of accepting a task that no worker can take.
        job = self.queue(call.queue).put(call, delay=delay, priority=-call.priority, key=call.nonce)
        return Record(id=result_id(call, job), call=call)

    def get(self, id: str) -> Record | None:
        """Return the state of a task, or None if it is unknown or its result has expired."""
        if not (parts := _ID.fullmatch(id)):
            return None
        # The job comes first: in the other order, a task that finishes between the reads would be missed.
        queue = self._queue_with(parts["queue"])
        job = None if queue is None else self.queue(queue).job(int(parts["job"], 16))
        if job is not None and result_id(job.item, job.id) == id:
            return _describe(id, job)
        return self.results.get(id) or self._overflow.records.get(id)

    def has_finished(self, record: Record) -> bool:
        """Return whether a record is stored, perhaps without its result."""
        return self.results.get(record.id) == record or self._overflow.records.get(record.id) == _short(
            record
        )

    def limit_results(self) -> None:
        self.results.budget(self._options.result_budget)

    def finish(self, delivery: oarlock.Delivery[Call], record: Record) -> None:
        """Replace a job with its result. Raises `ConditionFailed` if the job is no longer held."""
        with self.cluster.transaction() as tx:
            tx.acknowledge(delivery)
            tx.on(self.results).set(record.id, record, ttl=self._options.result_ttl)

    def finish_without_room(self, delivery: oarlock.Delivery[Call], record: Record) -> None:
        """Like `finish`, for a result that has no room. Only a short one is kept."""

        def write(tx: Transaction) -> None:
            tx.acknowledge(delivery)
            tx.on(self._overflow.records).set(record.id, _short(record), ttl=self._options.result_ttl)

        self._overflow.store(write)

    def _queue_with(self, digest: str) -> str | None:
        for name in self._queues:
            if _digest(name) == digest:
                return name
        # The settings allow any queue, or are older than the task.
        for each in self.cluster.structures():
            name = each.name.removeprefix(self._queue_prefix)
            if name != each.name and _digest(name) == digest:
                return name
        return None


def _short(record: Record) -> Record:
    return record if len(msgspec.msgpack.encode(record)) <= RECORD_BYTES_MAX else without_result(record)


def _describe(id: str, job: oarlock.JobInfo[Call]) -> Record:
    now, is_dead = time.time(), job.state == "dead"
    started_at = None if job.started_ago is None else now - job.started_ago
    failed_at = started_at if job.failed_ago is None else now - job.failed_ago
    return Record(
        id=id,
        call=job.item,
        status="FAILED" if is_dead else "RUNNING" if job.state == "running" else "READY",
        attempts=job.attempts,
        worker=job.worker or "",
        started_at=started_at,
        finished_at=failed_at if is_dead else None,
        failure=Failure("builtins.ChildProcessError", job.error or "") if is_dead else None,
    )
