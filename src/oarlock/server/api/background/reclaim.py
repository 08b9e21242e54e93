"""Reclaims the space of compacted history in a member's own store, in the background.

The work is done in small steps, and clients are served in between.
"""

import asyncio
import logging
from collections.abc import Callable
from contextlib import suppress
from functools import partial

from oarlock.errors import StorageError
from oarlock.server.api.background.quota import Quota
from oarlock.server.kv import Store
from oarlock.server.kv.file.defragmentation import ResumePoint

_log = logging.getLogger("oarlock.etcd")

SHARE = 4
"""Reclaiming takes at most 1/SHARE of the event loop's time, unless a Defragment call is waiting."""
PAUSE_SECONDS = 0.002
"""Minimum delay between steps."""
POLL_SECONDS = 1.0
"""Interval between checks of whether the store exceeds its quota."""


class SpaceReclaimer:
    """Removes compacted history from a store, and defragments the store if it is still over its quota."""

    def __init__(self, store: Store, quota: Quota) -> None:
        self._store = store
        self._quota = quota
        self._wanted = asyncio.Event()
        self._waiting: list[asyncio.Event] = []
        self._may_be_fragmented = True
        """Whether any history may have been removed since the last defragmentation."""
        self._shrinking = asyncio.Lock()
        store.on_compacted.append(self._wanted.set)

    async def removed(self) -> None:
        """Wait until all history compacted so far has been removed."""
        removed = asyncio.Event()
        self._waiting.append(removed)
        self._wanted.set()
        await removed.wait()

    async def shrink(self, cancelled: Callable[[], bool]) -> None:
        """Remove compacted history, and return free space to the file system. Raises `StorageError`."""
        async with self._shrinking:
            await self.removed()
            if not cancelled():  # otherwise a retrying client would queue up write stalls
                await self._store.rewrite()
                await asyncio.sleep(POLL_SECONDS / 10)  # let blocked writes run before the next rewrite

    async def run(self) -> None:
        """Remove compacted history and defragment in the background, whenever either is needed.

        Runs until cancelled.
        """
        while True:
            self._wanted.clear()
            try:
                await self._remove()
                if self._may_be_fragmented and self._quota.over_quota:
                    await self._defragment()
            except StorageError as error:
                _log.warning("cannot reclaim space yet: %s", error)
                await asyncio.sleep(POLL_SECONDS)
            with suppress(TimeoutError):
                async with asyncio.timeout(POLL_SECONDS):
                    await self._wanted.wait()

    async def _remove(self) -> None:
        while self._store.removal_due:
            self._may_be_fragmented = True
            await self._step(self._store.remove_compacted)
        waiting, self._waiting = self._waiting, []
        for removed in waiting:
            removed.set()

    async def _defragment(self) -> None:
        place: ResumePoint | None = ResumePoint()
        self._may_be_fragmented = False
        while place is not None:
            await self._remove()  # newly compacted history takes precedence
            place = await self._step(partial(self._store.defragment, place))

    async def _step[Result](self, work: Callable[[], Result]) -> Result:
        clock = asyncio.get_running_loop().time
        began = clock()
        result = work()
        share = 1 if self._shrinking.locked() else SHARE  # a client is waiting, with a default timeout of 5 s
        await asyncio.sleep(max((share - 1) * (clock() - began), PAUSE_SECONDS))
        return result
