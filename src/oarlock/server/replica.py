"""`MemberReplica`: adapts `Runtime`, which runs one member, to the interface that the etcd services need."""

from __future__ import annotations

import asyncio
import logging
from collections.abc import Callable, Coroutine
from typing import Any

from oarlock.errors import NoRoom, OarlockError, RequestError, UsageError
from oarlock.raft.types import Term
from oarlock.runtime import Runtime
from oarlock.runtime.proposals import ANY

_log = logging.getLogger("oarlock.server")

OnDone = Callable[[Any, BaseException | None], None]


class MemberReplica(Runtime):
    """A running member, as the etcd services use it.

    It differs from `Runtime` in one way: if it refuses a request, it passes the error to the request's
    callback instead of raising it.
    """

    _leaving: asyncio.Task[None] | None = None

    @property
    def configuration_index(self) -> int:
        return self.raft.configuration_index

    def propose(
        self,
        data: bytes,
        on_done: OnDone,
        request: Any = None,
        timeout: float | None = None,
        only_in: Term = ANY,
    ) -> None:
        if self._storage.blocked:
            return on_done(None, NoRoom("the disk of this member is full"))
        try:
            Runtime.propose(self, data, on_done, request, timeout, only_in)
        except (RequestError, UsageError) as error:
            on_done(None, error)

    def read_barrier(
        self,
        on_ready: Callable[[BaseException | None], None],
        timeout: float | None = None,
        max_staleness: float = 0.0,
    ) -> None:
        try:
            Runtime.read_barrier(self, on_ready, timeout, max_staleness)
        except RequestError as error:
            on_ready(error)

    def doubt_state(self, in_doubt: bool) -> None:
        """Say whether this member's state may be wrong. Then others get no snapshot of it, if possible."""
        self.raft.snapshots.in_doubt = in_doubt

    def leave(self, error: OarlockError) -> None:
        """Stop this member because of an error, after another one has taken over its leadership."""

        async def leave() -> None:
            try:
                await self.hand_over()
            finally:
                self._fail(error)

        self._leaving = self._leaving or asyncio.get_running_loop().create_task(leave())

    def run_beside(self, chores: Coroutine[Any, Any, None]) -> asyncio.Task[None]:
        """Run the background work of the services. If it fails, the member stops."""

        def ended(task: asyncio.Task[None]) -> None:
            if not task.cancelled() and (error := task.exception()) is not None:
                _log.error("this member stops: its background work failed", exc_info=error)
                self._on_failure(error)

        task = asyncio.get_running_loop().create_task(chores)
        task.add_done_callback(ended)
        return task
