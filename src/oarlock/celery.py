"""A scheduler for Celery beat that can run on several machines: ``--scheduler oarlock.celery:Scheduler``.

Celery decides what is due, and sends it. This module adds a lock, so that one scheduler is active, and keeps
the last runs in a cluster of ready members. Each run is claimed with a compare-and-swap before its task is
sent, so a scheduler that has not yet noticed the loss of the lock cannot repeat a run.
"""

from __future__ import annotations

import logging
import re
import signal
from collections.abc import Iterator
from contextlib import ExitStack, contextmanager, suppress
from datetime import datetime
from typing import Any
from zlib import crc32

import msgspec
from celery import beat  # type: ignore[import-untyped]
from msgspec.structs import replace

from oarlock.errors import LockHeld, LockLost, RequestError
from oarlock.sync import Cluster, ReplicaLock, connect

__all__ = ["Scheduler"]

_log = logging.getLogger(__name__)
_TTL_SECONDS = 10.0
_RETRY_SECONDS = 1.0
_ABSENCE_SECONDS = 86400.0
"""A task that is absent for longer was removed on purpose, not by a rollback, and starts afresh."""
_CREDENTIALS = re.compile(r"(?<=//)[^;/]*@|\?[^;]*")
"""The parts of a broker's URL that may differ between the schedulers of one app."""


class _Run(msgspec.Struct, frozen=True):
    """The last run of a periodic task."""

    at: str
    count: int
    owner: str
    """Lets a scheduler recognize its own claim after a lost response."""
    absent_since: float | None = None
    """When a scheduler without this task took over."""
    target: str = ""
    """The task and a checksum of its broker, by which a standby notices another app with the same name."""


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


class Scheduler(beat.Scheduler):  # type: ignore[misc]
    """Sends an app's periodic tasks while this process holds a lock, and otherwise stands by.

    It reads the app's settings `oarlock_cluster`, `oarlock_beat_name` and `oarlock_beat_ttl`.
    """

    def __init__(self, app: Any, *args: Any, **kwargs: Any) -> None:
        self._name = app.conf.get("oarlock_beat_name") or f"celery-beat/{app.main or '__main__'}"
        self._ttl = app.conf.get("oarlock_beat_ttl") or _TTL_SECONDS
        self._cluster: Cluster = connect(app.conf.get("oarlock_cluster"))  # connects on first use
        self._stored = self._cluster.dict(self._name, _Run)
        self._runs: dict[str, _Run] = {}
        self._holding = ExitStack()
        self._lock: ReplicaLock | None = None
        self._unsent: Any = None
        """The due entry, until the outcome of its claim is known."""
        self._state = ""
        self._missed: list[str] = []
        self._broker = crc32(_CREDENTIALS.sub("", str(app.conf.broker_write_url)).encode())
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

    def tick(self, *args: Any, **kwargs: Any) -> float:
        """Send a due task, or try to get the lock. Return the seconds until the next call."""
        try:
            self._ticking = True
            self._resume()
            (self._lock or self._take_over()).check()
            self._report(logging.INFO, "is active")
            return float(super().tick(*args, **kwargs) or 0)
        except LockHeld:
            with suppress(RequestError):
                self._stand_by()
            return _RETRY_SECONDS
        except (LockLost, RequestError) as error:
            self._report(logging.WARNING, f"sends no tasks for now: {error}")
            self._release()
            return _RETRY_SECONDS
        finally:
            self._ticking = False

    def apply_entry(self, entry: Any, producer: Any = None) -> None:
        """Claim a due run, and send its task."""
        name, run = entry.name, self._last_run(self.schedule[entry.name])
        producer = self.producer  # connecting may take long
        with _postponing_signals():
            self._unsent = entry
            claimed = self._stored.replace(name, self._runs.get(name), run)
            if not claimed and (found := self._stored.get(name)) and found.owner == run.owner:
                claimed = self._stored.replace(name, found, run)  # an earlier attempt was applied
            self._unsent = None
            if not claimed:
                raise LockLost(f"another scheduler has sent {name}")
            self._runs[name] = run
            super().apply_entry(entry, producer)

    def close(self) -> None:
        """Release the lock, so that another scheduler takes over immediately."""
        if self._ticking:
            return  # in Celery's signal handler, which ends the tick; Celery then calls this method again
        with suppress(LockLost, RequestError):
            self._resume()
        self._release()
        self._cluster.close()
        super().close()

    def _stand_by(self) -> None:
        """Warn if the active scheduler lacks tasks of this one: it may belong to another app."""
        sent = {name: run.target for name, run in self._stored.copy().items() if run.absent_since is None}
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
        runs = self._runs = self._stored.copy()
        now = self.app.now()
        for name, run in runs.items():
            if run.absent_since is None and name not in self.schedule:
                runs[name] = replace(run, absent_since=now.timestamp())
            elif run.absent_since is not None and name in self.schedule:
                afresh = now.timestamp() - run.absent_since > _ABSENCE_SECONDS
                runs[name] = replace(run, at=now.isoformat() if afresh else run.at, absent_since=None)
            if name in self.schedule:
                runs[name] = replace(runs[name], target=self._target(self.schedule[name]))
            if runs[name] != run and not self._stored.replace(name, run, runs[name]):
                raise LockLost(f"another scheduler has changed {name}")
        for name, entry in self.schedule.items():
            if name not in runs:
                runs[name] = self._stored.setdefault(name, self._last_run(entry))
            at = datetime.fromisoformat(runs[name].at)
            # Celery calculates in the zone of this time. A fixed offset is wrong after a clock change.
            entry.last_run_at = at.astimezone(entry.default_now().tzinfo) if at.tzinfo else at
            entry.total_run_count = runs[name].count
        self._heap = None
        return lock

    def _last_run(self, entry: Any) -> _Run:
        return _Run(
            entry.last_run_at.isoformat(), entry.total_run_count, self._owner, None, self._target(entry)
        )

    def _target(self, entry: Any) -> str:
        return f"{entry.task} at {self._broker}"

    def _resume(self) -> None:
        """Repeat a claim whose outcome is unknown."""
        if self._unsent is not None:
            self.reserve(self._unsent)  # with the old time, the task could be overdue again at once
            self.apply_entry(self._unsent)

    def _release(self) -> None:
        self._lock = None
        with suppress(LockLost, RequestError):
            self._holding.close()

    def _report(self, level: int, state: str) -> None:
        if state != self._state:
            self._state = state
            _log.log(level, "%s: this scheduler %s", self._name, state)
