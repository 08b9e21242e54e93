"""Reports every change to keys, once and in order, to programs without an event loop.

::

    for event in client.watch("config/", prefix=True):
        print(event.type, event.kv.key, event.kv.value)
"""

import asyncio
import sys
from collections.abc import Iterator
from contextlib import nullcontext

from oarlock.client import Batch, Event
from oarlock.client import Watch as AsyncWatch
from oarlock.host.concurrency.background import post
from oarlock.sync.background import wait
from oarlock.sync.items import Items
from oarlock.sync.lease import INSTEAD


class Watch:
    """A watch, returned by `Client.watch`. Threads can share a watch: each event goes to one of them.

    A plain `for` loop starts the watch, and cancels it when the loop ends. In a `with` block, the watch runs
    as long as the block, and each loop continues where the previous one stopped.
    """

    def __init__(self, watch: AsyncWatch) -> None:
        self._watch = watch
        self._turns = asyncio.Lock()
        self._events = Items(watch, self._turns, INSTEAD)
        self._timeout = watch._calls._timeout
        self._open = False

    @property
    def next_revision(self) -> int:
        """The revision from which the watch would resume: all earlier ones have been received."""
        return self._watch.next_revision

    def __enter__(self) -> Watch:
        """Start the watch. The watch reports every change made after this method returns.

        Raises:
            RequestTimeout: No endpoint responded within the client's timeout.
        """
        wait(self._watch.__aenter__, INSTEAD, self._timeout)
        self._open = True
        return self

    def __exit__(self, *_: object) -> None:
        self._open = False
        if not sys.is_finalizing():
            # Do not wait: this may run in any thread, when an abandoned generator is collected.
            post(self._watch.__aexit__)

    def __iter__(self) -> Iterator[Event]:
        """Yield events. Raises as `oarlock.client.Watch` does."""
        with nullcontext() if self._open else self:
            while True:
                yield next(self)

    def __next__(self) -> Event:
        """Wait for the next event."""
        return self._events.next()

    def poll(self, timeout: float) -> Event | None:
        """Wait up to `timeout` seconds for the next event. Return None if there is none."""
        return self._events.poll(timeout)

    def batches(self) -> Iterator[Batch]:
        """Yield progress notifications and batches of events. A batch never splits a revision."""
        batches = Items(self._watch.batches(), self._turns, INSTEAD)
        while True:
            yield batches.next()

    def request_progress(self) -> None:
        """Request a progress notification: a batch without events. A disconnect may drop the request."""
        wait(self._watch.request_progress, INSTEAD, self._timeout)
