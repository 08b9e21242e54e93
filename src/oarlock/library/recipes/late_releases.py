"""Keeps releasing the locks whose holders could not wait for the end of an outage.

A lease only runs out while the cluster has a leader, so the next caller would otherwise wait for most of the
TTL afterwards. A release names its owner, and no two holds have the same one, so it cannot end a later hold.
"""

import asyncio
from collections.abc import Awaitable, Callable
from contextlib import suppress
from contextvars import Context
from itertools import islice

from oarlock.errors import OarlockError
from oarlock.host.concurrency.relay import relay
from oarlock.library.access import Access
from oarlock.library.recipes.watch import OUTAGE, pause_after

PENDING_MAX = 10_000
"""Each caller that times out during an outage adds a release. The locks of further ones expire."""
_CONCURRENT_MAX = 64
"""How many releases are in flight, so that they leave room for the program's own requests."""
_REQUEST_SECONDS = 5.0

Release = Callable[[float], Awaitable[object]]
"""Sends an idempotent request, with a timeout in seconds."""


class _LateReleases:
    """The pending releases of one client or replica, and the task that ends with the last of them."""

    def __init__(self, access: Access) -> None:
        self._loop = asyncio.get_running_loop()
        self.deadlines: dict[Release, float] = {}
        self._key = access, self._loop
        self.task = self._loop.create_task(self._run(), context=Context())
        self.task.add_done_callback(self._retire)
        _running[self._key] = self

    async def _run(self) -> None:
        while self.deadlines:
            async with asyncio.TaskGroup() as attempts:
                for release in islice(self.deadlines, _CONCURRENT_MAX):
                    attempts.create_task(self._attempt(release))
        self._retire()  # The callback comes an iteration later, and a release could be added in between.

    async def _attempt(self, release: Release) -> None:
        deadline = self.deadlines[release]
        with suppress(OarlockError):  # The lease then expires.
            try:
                if (left := deadline - self._loop.time()) > 0:
                    await release(min(left, _REQUEST_SECONDS))
            except OUTAGE as error:
                self.deadlines[release] = self.deadlines.pop(release)  # The others get their turn first.
                return await pause_after(error)
        del self.deadlines[release]

    def _retire(self, *_: object) -> None:
        if _running.get(self._key) is self:
            del _running[self._key]

    async def stop(self) -> None:
        self.task.cancel()
        await asyncio.wait([self.task])


_running: dict[tuple[Access, asyncio.AbstractEventLoop], _LateReleases] = {}
"""A forked child has another background loop, and so leaves its parent's releases alone."""


async def release_later(
    access: Access, loop: asyncio.AbstractEventLoop, release: Release, seconds: float
) -> None:
    """Have a release repeated in the background for some seconds, or until `stop_releasing`.

    Args:
        loop: The holder's. It is only used if the access has none that outlasts it.
    """

    async def add() -> None:
        here = asyncio.get_running_loop()
        deadlines = (_running.get((access, here)) or _LateReleases(access)).deadlines
        if len(deadlines) < PENDING_MAX:
            deadlines[release] = here.time() + seconds

    await relay(access.loop() or loop, add)


async def stop_releasing(access: Access) -> None:
    """Give up the pending releases of an access that refuses requests, and wait for the end of their task."""
    if any(each is access for each, _ in _running.copy()):
        loop = access.loop() or asyncio.get_running_loop()
        if (found := _running.get((access, loop))) is not None:
            await relay(loop, found.stop)
