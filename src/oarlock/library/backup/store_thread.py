"""`StoreThread`: one connection to a store, with the only thread that uses it.

A driver may block for ever, and nothing can interrupt a thread. So the driver runs in a thread that holds no
lock of the member and writes none of its files, and the caller waits for it only so long.
"""

from collections.abc import Callable
from contextlib import suppress
from queue import Empty, SimpleQueue
from typing import Any, cast

from oarlock.host.clock import monotonic
from oarlock.host.concurrency.threads import start_thread, unpatched
from oarlock.library.backup.places import Place, StoreFailure, place_at, reporting, shown

THREADS_MAX = 8
"""Closing a connection usually ends its thread, but nothing ends one that hangs in a dead mount."""

_running: set[StoreThread] = set()
"""The threads that have not ended yet."""


class StoreThread:
    """Runs one step at a time. Once a step has stalled, the thread is closed, and takes no further one.

    Attributes:
        limit: The seconds for which a step may make no progress.
        longest: The longest time without progress so far.
        busy_since: When the running step has last made progress, by `monotonic`; None without a step.
        failed_at: When a step has first failed; None if none has.
    """

    def __init__(self, location: str, limit: float) -> None:
        self.limit = limit
        self.longest = 0.0
        self.busy_since: float | None = None
        self.failed_at: float | None = None
        self.has_stalled = False
        self._location = location
        self._place: Place | None = None
        self._closed_because = ""
        queue = unpatched("queue", "SimpleQueue")  # The threads are native ones, also under gevent.
        self._steps: SimpleQueue[tuple[str, Callable[[Place], object]] | None] = queue()
        self._outcomes: SimpleQueue[tuple[Any, BaseException | None]] = queue()

    @property
    def is_closed(self) -> bool:
        return bool(self._closed_because)

    def run[T](self, action: str, step: Callable[[Place], T], extra_seconds: float = 0.0) -> T:
        """Run a step in this thread, and wait for it. Raises `StoreFailure` or the step's own error."""
        self._check_open()
        if self not in _running:
            self._start_thread(action)
        self.busy_since = monotonic()
        try:
            self._steps.put((action, step))
            result, error = self._wait(action, self.limit + extra_seconds)
            self.note_progress()
        except BaseException:  # After Ctrl-C, too, the outcome must not be taken for that of the next step.
            self.close()
            raise
        finally:
            self.busy_since = None
        if error is None:
            return cast(T, result)
        if isinstance(error, StoreFailure) and self.failed_at is None:
            self.failed_at = monotonic()
        raise error

    def note_progress(self) -> None:
        """Give a long step its time limit anew. Raises `StoreFailure` if nobody waits for it any longer."""
        self._check_open()
        now, since = monotonic(), self.busy_since
        if since is not None:
            self.longest, self.busy_since = max(self.longest, now - since), now

    def close(self, reason: str = "the call was cancelled") -> None:
        """Disconnect, and make the running step and all later ones fail. Any thread may call this."""
        if self.is_closed:
            return
        self._closed_because = f"{shown(self._location)}: {reason}"
        self._outcomes.put((None, None))
        self._steps.put(None)
        self._disconnect()

    def _check_open(self) -> None:
        if self.is_closed:
            raise StoreFailure(self._closed_because)

    def _start_thread(self, action: str) -> None:
        abandoned = [each for each in _running.copy() if each.is_closed and each._location == self._location]
        if len(abandoned) >= THREADS_MAX:
            raise StoreFailure(
                f"{shown(self._location)}: cannot {action}: the store does not respond, and {THREADS_MAX} "
                "earlier calls still wait for it. If it works again, restart this member"
            )
        _running.add(self)
        try:
            start_thread(self._serve, "oarlock-store")
        except RuntimeError as error:
            _running.discard(self)
            raise StoreFailure(f"{shown(self._location)}: cannot {action}: {error}") from None

    def _wait(self, action: str, limit: float) -> tuple[Any, BaseException | None]:
        while True:
            left = cast(float, self.busy_since) + limit - monotonic()
            with suppress(Empty):
                return self._outcomes.get(timeout=max(left, 0.0))
            if left <= 0:
                self.has_stalled = True
                self.close(f"cannot {action}: the store does not respond within {limit:.0f} s")

    def _serve(self) -> None:
        try:
            while (each := self._steps.get()) is not None:
                self._outcomes.put(self._outcome_of(*each))
                del each  # It may refer to the store, which closes this thread when it is dropped.
        finally:
            self._disconnect()  # The connection may have been made after `close`.
            _running.discard(self)

    def _outcome_of(self, action: str, step: Callable[[Place], object]) -> tuple[Any, BaseException | None]:
        try:
            if self._place is None:
                with reporting(self._location, "connect"):
                    self._place = place_at(self._location)
            self._check_open()
            with reporting(self._location, action):
                return step(self._place), None
        except Exception as error:
            return None, error

    def _disconnect(self) -> None:
        if self._place is not None:
            with suppress(Exception):  # A driver that cannot even disconnect is dropped all the same.
                self._place.close()
