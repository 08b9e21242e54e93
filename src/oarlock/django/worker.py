"""`Worker`: takes jobs under one lease, lets other processes run them, and stores their results.

The main thread waits for jobs. Each keeper has a thread, which sees one job through at a time. No task runs
in this process, so none can keep it from renewing the lease.
"""

import logging
import os
import signal
import socket
import threading
import time
from collections.abc import Sequence
from contextlib import ExitStack, suppress
from queue import SimpleQueue

from django.core.cache import close_caches
from django.db import connections
from msgspec.structs import replace

import oarlock
from oarlock.django.backend import TaskBackend, store_of
from oarlock.django.keeper import STOP_SIGNALS, Keeper
from oarlock.django.messages import Announce, Crashed, Finished, Run, TimedOut, Unknown
from oarlock.django.records import Call, Failure, Record
from oarlock.django.runner import Runner
from oarlock.django.store import result_id
from oarlock.errors import (
    Busy,
    CommandFailed,
    ConditionFailed,
    LockLost,
    OutcomeUnknown,
    OutOfSpace,
    RequestTimeout,
    SessionExpired,
)
from oarlock.sync import Consumer

_log = logging.getLogger("oarlock.django")

_OUTAGE = (RequestTimeout, OutcomeUnknown, Busy, SessionExpired)
"""A consumer keeps trying to settle a job after these errors. A transaction has to be repeated."""
_PAUSE_SECONDS = 0.5
"""The delay before a request is repeated, and before a task whose process has died runs again."""
_UNKNOWN_SECONDS_MIN, _UNKNOWN_SECONDS_MAX = 1.0, 300.0
"""The bounds of the delay after which an unknown task is offered again."""


class Worker:
    """Runs the tasks of some queues. The arguments are those of `manage.py oarlock_worker`."""

    _consumer: Consumer[Call]

    def __init__(
        self,
        backend: TaskBackend,
        queues: Sequence[str],
        *,
        concurrency: int,
        time_limit: float | None,
        lease: float,
        attempts: int,
    ) -> None:
        self._backend, self._store, self._queues = backend, store_of(backend), queues
        self._concurrency, self._time_limit = concurrency, time_limit
        self._lease, self._attempts = lease, attempts
        self._id = f"{socket.gethostname()}/{os.getpid()}"
        self._keepers: list[Keeper] = []
        self._taken: SimpleQueue[oarlock.Delivery[Call] | None] = SimpleQueue()
        self._is_stopping = self._is_aborted = False
        self._error: BaseException | None = None

    def run(self) -> None:
        """Run tasks until SIGTERM or Ctrl-C. Raises the error after which the worker cannot continue."""
        with ExitStack() as stack:
            stack.callback(self._end_keepers)
            self._start_keepers()
            self._consumer = self._open_consumer()
            stack.callback(self._consumer.close)  # This returns the jobs that were aborted.
            for number in STOP_SIGNALS:
                stack.callback(signal.signal, number, signal.signal(number, self._on_signal))
            self._work()
        if self._error is not None:
            raise self._error
        _log.info("worker %s has stopped", self._id)

    def _start_keepers(self) -> None:
        # Processes must not share the connections that system checks or imports have opened.
        for connection in connections.all(initialized_only=True):
            connection.close()
            if connection.settings_dict["OPTIONS"].get("pool") and hasattr(connection, "close_pool"):
                connection.close_pool()
        close_caches()
        for _ in range(self._concurrency):
            self._keepers.append(Keeper(Runner(self._backend), self._time_limit, self._keepers))

    def _open_consumer(self) -> Consumer[Call]:
        """Wait for the cluster, which may be starting at the same time as this worker."""
        queues = list(map(self._store.queue, self._queues))
        while True:
            try:
                self._store.limit_results()
                return self._store.cluster.consumer(
                    *queues, prefetch=self._concurrency, ttl=self._lease, attempts=self._attempts
                )
            except _OUTAGE as error:
                _log.warning("worker %s waits for the cluster: %s", self._id, error)
                time.sleep(_PAUSE_SECONDS)

    def _end_keepers(self) -> None:
        for keeper in self._keepers:
            keeper.hang_up()
        for keeper in self._keepers:
            keeper.join()

    def _on_signal(self, *_: object) -> None:
        if self._is_stopping:
            self._is_aborted = True
            for keeper in self._keepers:
                keeper.hang_up()
        self._stop()

    def _stop(self) -> None:
        self._is_stopping = True
        self._consumer.wake()

    def _fail(self, error: BaseException) -> None:
        self._error = self._error or error
        self._stop()

    def _work(self) -> None:
        threads = [threading.Thread(target=self._serve, args=[each], daemon=True) for each in self._keepers]
        for thread in threads:
            thread.start()
        names = ", ".join(self._queues)
        _log.info("worker %s is ready: up to %d tasks at a time from %s", self._id, len(threads), names)
        try:
            while not self._is_stopping:
                for delivery in self._consumer.take():
                    self._taken.put(delivery)
        except Exception as error:
            self._fail(error)
        _log.info("stopping after the running tasks; another signal returns them to their queues")
        for _ in threads:
            self._taken.put(None)
        for thread in threads:
            thread.join()

    # ---- In the thread of a keeper

    def _serve(self, keeper: Keeper) -> None:
        try:
            while (delivery := self._taken.get()) is not None:
                self._handle(keeper, delivery)
        except BaseException as error:  # A worker that silently lacks a thread would hold jobs for ever.
            if not self._is_aborted:
                self._fail(error)

    def _handle(self, keeper: Keeper, delivery: oarlock.Delivery[Call]) -> None:
        if self._is_stopping or _is_lost(delivery):
            self._requeue(delivery)
            return
        record = Record(
            id=result_id(delivery.item, delivery.id),
            call=delivery.item,
            status="RUNNING",
            attempts=delivery.attempt,
            worker=self._id,
            started_at=time.time(),
        )
        match keeper.ask(Run(record)):
            case Finished(finished):
                self._finish(keeper, delivery, Announce(finished))
            case TimedOut() as ending:
                self._finish(keeper, delivery, _failed(record, ending))
            case Crashed(reason) as ending:
                _log.error(
                    "%s: attempt %d of %d: %s", _label(record), record.attempts, self._attempts, reason
                )
                if self._requeue(delivery, _PAUSE_SECONDS, reason) and record.attempts >= self._attempts:
                    self._announce(keeper, _failed(record, ending))
            case Unknown(reason):
                delay = _delay_of_unknown(record.call)
                _log.warning("%s is left to other workers, in %.0f s: %s", _label(record), delay, reason)
                self._requeue(delivery, delay)

    def _requeue(
        self, delivery: oarlock.Delivery[Call], delay: float | None = None, error: str | None = None
    ) -> bool:
        with suppress(*_OUTAGE):
            return self._consumer.requeue(delivery, delay=delay, error=error)
        return True

    def _finish(self, keeper: Keeper, delivery: oarlock.Delivery[Call], outcome: Announce) -> None:
        record = outcome.record
        seconds = (record.finished_at or 0.0) - (record.started_at or 0.0)
        if record.failure is None:
            _log.info("%s has succeeded in %.3f s", _label(record), seconds)
        else:
            _log.error(
                "%s has failed in %.3f s\n%s", _label(record), seconds, record.failure.traceback.rstrip()
            )
        if self._end_job(delivery, record):
            self._announce(keeper, outcome)
        else:
            _log.warning("%s may run again: this worker no longer holds its job", _label(record))

    def _end_job(self, delivery: oarlock.Delivery[Call], record: Record) -> bool:
        """Replace a job with its result, however long an outage lasts. Return False if the job was lost."""
        is_repeated = False
        while not self._is_aborted:
            try:
                try:
                    self._store_result(delivery, record)
                    return True
                except ConditionFailed:  # An earlier attempt may have been applied without a response.
                    return is_repeated and self._store.has_finished(record)
            except (CommandFailed, OutOfSpace) as error:
                # The task has had its effects, so it must neither run again nor hold up the others.
                _log.error("the result of %s is dropped: %s", _label(record), error)
                with suppress(*_OUTAGE):
                    return self._consumer.ack(delivery)
                return True
            except _OUTAGE as error:
                if not is_repeated:
                    _log.warning("the result of %s waits for the cluster: %s", _label(record), error)
                is_repeated = True
                time.sleep(_PAUSE_SECONDS)
        return False

    def _store_result(self, delivery: oarlock.Delivery[Call], record: Record) -> None:
        try:
            self._store.finish(delivery, record)
        except CommandFailed as error:
            advice = "raise RESULT_BUDGET, lower RESULT_TTL, or make room"
            _log.error("the result of %s has no room: %s: %s", _label(record), advice, error)
            self._store.finish_without_room(delivery, record)

    def _announce(self, keeper: Keeper, outcome: Announce) -> None:
        if isinstance(reply := keeper.ask(outcome), TimedOut | Crashed):
            _log.error("task_finished was cut short for %s: %s", _label(outcome.record), reply.reason)


def _is_lost(delivery: oarlock.Delivery[Call]) -> bool:
    try:
        delivery.check()
    except LockLost:
        return True
    return False


def _failed(record: Record, ending: TimedOut | Crashed) -> Announce:
    failure = Failure.of(ending.error())
    return Announce(replace(record, status="FAILED", failure=failure, finished_at=time.time()), ending)


def _delay_of_unknown(call: Call) -> float:
    """Return a delay that is short during a deployment, and long for a task that nobody knows any more."""
    waited = time.time() - max(call.enqueued_at, call.run_after or 0.0)
    return min(max(_UNKNOWN_SECONDS_MIN, waited / 10), _UNKNOWN_SECONDS_MAX)


def _label(record: Record) -> str:
    return f"task {record.call.path!r:.200} {record.id!r:.70}"
