"""A scheduler for Celery beat that can run on several machines: ``--scheduler oarlock.celery:Scheduler``.

Celery decides what is due, and sends it. This module adds a lock, so that one scheduler is active, and keeps
the last runs in a cluster of ready members. If that cluster is also the broker, one transaction records a run
and sends its task. Otherwise, a run is claimed with a compare-and-swap before its task is sent. Either way, a
scheduler that has not yet noticed the loss of the lock cannot repeat a run.
"""

import logging
import os
import re
import signal
import sys
import threading
import time
from collections.abc import Iterator
from contextlib import ExitStack, contextmanager, suppress
from datetime import datetime
from typing import Any
from zlib import crc32

from celery import beat
from kombu.exceptions import OperationalError
from msgspec.structs import replace

from oarlock.celery.clusters import SCHEME, cluster_in, file_in, is_full, prefix_in
from oarlock.celery.last_runs import Run, is_in_future, is_later, padded, time_of
from oarlock.celery.publishing import publishing_with
from oarlock.celery.settings import warn_once
from oarlock.errors import ConditionFailed, LockHeld, LockLost, RequestError
from oarlock.sync import Cluster, ReplicaLock, Transaction, connect

_log = logging.getLogger("oarlock.celery")
_TTL_SECONDS = 10.0
_RETRY_SECONDS = 1.0
_YIELD_SECONDS = 3 * _RETRY_SECONDS
"""How long a scheduler that cannot reach the broker leaves the lock to the others."""
_SEND_TTLS = 3
"""After this many TTLs, a send is taken to hang, and the lock is released."""
_ABSENCE_SECONDS = 86400.0
"""A task that is absent for longer was removed on purpose, not by a rollback, and starts afresh."""
_CREDENTIALS = re.compile(r"(?<=//)[^;/]*@|\?[^;]*")
"""The parts of a broker's URL that may differ between the schedulers of one app."""


class _BrokerUnreachable(Exception):
    """This scheduler cannot send, but another one may be able to."""


@contextmanager
def _postponing_signals() -> Iterator[None]:
    """Delay Celery's signal handlers, which raise `SystemExit`. A repeated signal is handled immediately."""

    def postpone(number: int, _: object) -> None:
        afterwards.callback(signal.raise_signal, number)
        handlers.close()

    with ExitStack() as afterwards, ExitStack() as handlers:
        with suppress(ValueError):  # only the main thread handles signals
            for number in (signal.SIGTERM, signal.SIGINT):
                handlers.callback(signal.signal, number, signal.signal(number, postpone))
        yield


def _causes_of(error: BaseException | None) -> Iterator[BaseException]:
    """Yield an exception and those that have led to it, which Celery and kombu wrap in their own."""
    while error is not None:
        yield error
        error = error.__cause__ or error.__context__


def _is_content(target: object) -> bool:
    """Whether a valid `oarlock_cluster` is the content of a client's file, as opposed to a path or URLs."""
    if not (target and isinstance(target, str)):
        return False
    return not (
        target.lstrip().startswith(("http://", "https://")) or os.path.exists(os.path.expanduser(target))
    )


class Scheduler(beat.Scheduler):  # type: ignore[misc]
    """Sends an app's periodic tasks while this process holds a lock, and otherwise stands by.

    It reads the app's settings `oarlock_cluster`, `oarlock_beat_name` and `oarlock_beat_ttl`.
    """

    def __init__(self, app: Any, *args: Any, **kwargs: Any) -> None:
        url, target = str(app.conf.broker_write_url), app.conf.get("oarlock_cluster")
        prefix = prefix_in(app.conf.broker_transport_options if url.startswith(SCHEME) else {})
        self._name = app.conf.get("oarlock_beat_name") or f"{prefix}-beat/{app.main or '__main__'}"
        self._ttl = float(app.conf.get("oarlock_beat_ttl") or _TTL_SECONDS)
        if _is_content(target):
            warn_once(
                "oarlock_cluster holds a token, which logs and error reports may show: set the "
                "environment variable OARLOCK_CLUSTER instead"
            )
        is_one_cluster = url.startswith(SCHEME) and ";" not in url
        self._is_broker = is_one_cluster and (not target or str(target) == file_in(url))
        """Whether the cluster is the broker, whose client this scheduler then shares."""
        self._cluster: Cluster = cluster_in(file_in(url)) if self._is_broker else connect(target)
        self._stored = self._cluster.dict(self._name, Run)
        self._runs: dict[str, Run] = {}
        """The stored records, as far as this scheduler knows."""
        self._seen: dict[str, tuple[int, Run]] = {}
        """The latest run that this process has seen of each task, and its epoch. A restore undoes neither."""
        self._holding = ExitStack()
        self._lock: ReplicaLock | None = None
        self._unsent: Any = None
        """The due entry, until the outcome of its claim is known."""
        self._postponed: dict[str, Any] = {}
        """The due entries that wait for room in the cluster, or for the others to be sent first."""
        self._failed: dict[str, None] = {}
        """The tasks whose latest send has failed, in that order. The fault may be their own."""
        self._yields_until = 0.0
        self._state = ""
        self._missed: list[str] = []
        # The path of a client's file may differ between the machines.
        self._broker = crc32((SCHEME + prefix if self._is_broker else _CREDENTIALS.sub("", url)).encode())
        self._ticking = False
        super().__init__(app, *args, **kwargs)

    @property
    def info(self) -> str:
        """The line in the banner of `celery beat`."""
        return f"    . oarlock -> {self._name} at {', '.join(self._cluster.endpoints)}"

    def setup_schedule(self) -> None:
        """Read the app's schedule as Celery's default scheduler does, including its cleanup task."""
        self.merge_inplace(self.app.conf.beat_schedule)
        self.install_default_entries(self.schedule)
        if "django_celery_beat" in sys.modules:
            _log.warning("%s: the periodic tasks in django-celery-beat's database are not sent", self._name)

    def tick(self, *args: Any, **kwargs: Any) -> float:
        """Send a due task, or try to get the lock. Return the seconds until the next call."""
        if time.monotonic() < self._yields_until:
            return _RETRY_SECONDS
        try:
            self._ticking = True
            return self._tick(*args, **kwargs)
        except LockHeld:
            with suppress(RequestError):
                self._stand_by()
            return _RETRY_SECONDS
        except (LockLost, RequestError, _BrokerUnreachable) as error:
            self._report(logging.WARNING, f"sends no tasks for now: {error}")
            self._release()
            if isinstance(error, _BrokerUnreachable):
                self._yields_until = time.monotonic() + _YIELD_SECONDS
            return _RETRY_SECONDS
        finally:
            self._ticking = False

    def _tick(self, *args: Any, **kwargs: Any) -> float:
        self._resume()
        if any(is_in_future(each.last_run_at, each.default_now()) for each in self.schedule.values()):
            self._release()  # This machine's clock was set back, and taking over corrects the runs.
        (self._lock or self._take_over()).check()
        self._report(logging.INFO, "is active")
        seconds = float(super().tick(*args, **kwargs) or 0)
        if seconds > 0:  # No other task is due, so those that have failed get their turn.
            for name in [each for each in self._failed if each in self._postponed]:
                self._apply(self._postponed[name])
        return min(seconds, _RETRY_SECONDS) if self._postponed else seconds

    def _ensure_connected(self) -> Any:
        """Connect with the first send, which gives up. Celery would keep trying, while it holds the lock."""
        return self.connection

    def apply_entry(self, entry: Any, producer: Any = None) -> None:
        """Record a due run, and send its task. One that has failed before waits until no other is due."""
        beat.info("Scheduler: Sending due task %s (%s)", entry.name, entry.task)
        if entry.name in self._failed:
            self._postponed[entry.name] = entry
        else:
            self._apply(entry)

    def _apply(self, entry: Any) -> None:
        name, run = entry.name, self._last_run(self.schedule[entry.name])
        try:
            with _postponing_signals():
                if self._is_broker:
                    self._send_with_record(entry, run)
                else:
                    self._claim_and_send(entry, run)
        except _BrokerUnreachable:
            self._failed.pop(name, None)
            self._failed[name] = None
            raise
        except RequestError as error:
            if not is_full(error):
                raise
            if name not in self._failed:
                _log.warning("%s: %s is sent once the cluster has room: %s", self._name, name, error)
            self._unsent, self._postponed[name], self._failed[name] = None, entry, None
        else:
            self._postponed.pop(name, None)
            self._failed.pop(name, None)
            self._runs[name], self._seen[name] = run, (self._cluster.epoch, run)

    def close(self) -> None:
        """Release the lock, so that another scheduler takes over immediately."""
        if self._ticking:
            return  # in Celery's signal handler, which ends the tick; Celery then calls this method again
        with suppress(LockLost, RequestError, _BrokerUnreachable):
            self._resume()
        self._release()
        if not self._is_broker:
            self._cluster.close()
        super().close()

    # ---- Sending

    def _send_with_record(self, entry: Any, run: Run) -> None:
        """Send a task in the transaction that records its run, so that the record tells the outcome."""
        name, lock, attempts = entry.name, self._lock, list[Transaction]()

        def add_steps(tx: Transaction) -> None:
            if lock is None:
                raise LockLost("the lock was released")
            tx.require(lock)
            tx.on(self._stored).set(name, run)
            attempts.append(tx)

        with publishing_with(self._cluster, add_steps):
            is_sent = self._send(entry)
        if not (is_sent and attempts):  # The task is faulty, or has not needed the broker.
            with suppress(ConditionFailed), self._cluster.transaction() as tx:
                add_steps(tx)

    def _claim_and_send(self, entry: Any, run: Run) -> None:
        name, before = entry.name, self._runs.get(entry.name)
        self._unsent = entry
        claimed = self._stored.replace(name, before, run)
        if not claimed and (found := self._stored.get(name)) and found.owner.strip() == run.owner.strip():
            claimed = self._stored.replace(name, found, run)  # an earlier attempt was applied
        self._unsent = None
        if not claimed:
            raise LockLost(f"another scheduler has sent {name}")
        try:
            with self._releasing_if_it_hangs():
                self._send(entry)
        except (_BrokerUnreachable, RequestError) as error:
            if not (isinstance(error, RequestError) and error.outcome_unknown):
                self._stored.replace(name, run, before)  # The run is due again, for whoever has the lock.
            raise

    def _send(self, entry: Any) -> bool:
        """Send a task. Return False if it has a fault that no scheduler could avoid, as in its arguments."""
        try:
            self.apply_async(entry, producer=self.producer, advance=False)
        except Exception as error:
            causes = list(_causes_of(error))
        else:
            return True
        for cause in causes:
            if self._is_broker and isinstance(cause, ConditionFailed | LockLost):
                raise LockLost("another scheduler has taken over")
            if isinstance(cause, RequestError):
                raise cause
        # Redis's result backend subscribes to the result before the task is sent.
        unreachable = OperationalError, *getattr(self.app.backend, "connection_errors", ())
        if any(isinstance(each, unreachable) for each in causes):
            raise _BrokerUnreachable(f"it cannot reach the broker: {causes[0]}")
        beat.error("Message Error: %s", causes[0], exc_info=causes[0])
        return False

    @contextmanager
    def _releasing_if_it_hangs(self) -> Iterator[None]:
        """Let a standby take over from a send without a timeout, because the lock is renewed meanwhile."""
        timer = threading.Timer(_SEND_TTLS * self._ttl, self._release)
        timer.daemon = True
        timer.start()
        try:
            yield
        finally:
            timer.cancel()
            timer.join()

    def _resume(self) -> None:
        """Repeat a claim whose outcome is unknown."""
        if self._unsent is not None:
            self.reserve(self._unsent)  # with the old time, the task could be overdue again at once
            self._apply(self._unsent)

    # ---- The lock and the records

    def _stand_by(self) -> None:
        """Warn if the active scheduler lacks tasks of this one: it may belong to another app."""
        runs = self._stored.copy()
        for name, run in runs.items():
            self._latest(name, run)
        sent = {name: run.target for name, run in runs.items() if run.absent_since is None}
        missed = sorted(
            name for name, entry in self.schedule.items() if sent.get(name) != self._target(entry)
        )
        if missed and missed == self._missed:  # at first, the other one may still be taking over
            self._report(
                logging.WARNING,
                f"stands by, but the active one does not send {', '.join(missed)} as this one would. Unless "
                "a deployment is under way, two apps have one name: give each its own oarlock_beat_name",
            )
        else:
            self._report(logging.INFO, "stands by, because another scheduler is active")
        self._missed = missed

    def _take_over(self) -> ReplicaLock:
        """Acquire the lock, and continue the stored schedule."""
        # A standby does not queue: if it were stopped, its place would delay the others for a whole TTL.
        lock = self._cluster.lock(self._name, ttl=self._ttl, timeout=0)
        self._lock = self._holding.enter_context(lock)
        self._owner = lock.owner
        self._runs, self._postponed = self._stored.copy(), {}
        for name, run in self._runs.copy().items():
            if name not in self.schedule and run.absent_since is None:
                self._store(name, replace(run, absent_since=self.app.now().timestamp()))
        for name, entry in self.schedule.items():
            run = self._continued(name, self._runs.get(name) or self._last_run(entry), entry.default_now())
            self._store(name, replace(run, absent_since=None, target=self._target(entry)))
            at = time_of(run)
            # Celery calculates in the zone of this time. A fixed offset is wrong after a clock change.
            entry.last_run_at = at.astimezone(entry.default_now().tzinfo) if at.tzinfo else at
            entry.total_run_count = run.count
        self._heap = None
        return lock

    def _continued(self, name: str, run: Run, now: datetime) -> Run:
        """Return the run from which a task's schedule continues, given the stored one."""
        if run.absent_since is not None and now.timestamp() - run.absent_since > _ABSENCE_SECONDS:
            return replace(run, at=now.isoformat())
        run = self._latest(name, run)
        if is_in_future(time_of(run), now):
            _log.warning(
                "%s: %s last ran at %s, but it is only %s, so its schedule continues from now: check the "
                "clocks of the schedulers' machines",
                *(self._name, name, run.at, now.isoformat()),
            )
            return replace(run, at=now.isoformat())
        return run

    def _latest(self, name: str, stored: Run) -> Run:
        """Remember a stored run and return it, unless this process has seen a later one before a restore."""
        epoch, seen = self._seen.get(name, (self._cluster.epoch, stored))
        if epoch != self._cluster.epoch and is_later(seen, stored):
            return seen
        self._seen[name] = self._cluster.epoch, stored
        return stored

    def _store(self, name: str, run: Run) -> None:
        """Correct a record while taking over. One that has no room must not stop the other tasks."""
        before, run = self._runs.get(name), padded(run)
        try:
            if run != before and not self._stored.replace(name, before, run):
                raise LockLost(f"another scheduler has changed {name}")
        except RequestError as error:
            if not is_full(error):
                raise
        else:
            self._runs[name], self._seen[name] = run, (self._cluster.epoch, run)

    def _last_run(self, entry: Any) -> Run:
        at = entry.last_run_at.isoformat()
        return padded(Run(at, entry.total_run_count, self._owner, None, self._target(entry)))

    def _target(self, entry: Any) -> str:
        return f"{entry.task} at {self._broker}"

    def _release(self) -> None:
        self._lock = None
        with suppress(LockLost, RequestError):
            self._holding.close()

    def _report(self, level: int, state: str) -> None:
        if state != self._state:
            self._state = state
            _log.log(level, "%s: this scheduler %s", self._name, state)
