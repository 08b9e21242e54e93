"""`Reporter`: assembles a member's `Status` from its parts, and from the layers above the runtime."""

import asyncio
from collections.abc import Callable

from msgspec.structs import replace

from oarlock.errors import OarlockError
from oarlock.runtime.owner import Owner
from oarlock.runtime.ports import Transport
from oarlock.runtime.ready_loop import ReadyLoop
from oarlock.runtime.startup import Startup
from oarlock.runtime.status import Difference, Status, ended, hexadecimal, member_status


class Reporter:
    """Describes one member.

    Args:
        failed, removed: see `Runtime`.
    """

    def __init__(
        self,
        transport: Transport,
        clock: Callable[[], float],
        startup: Startup,
        owner: Owner,
        failed: asyncio.Future[BaseException],
        removed: asyncio.Future[str],
    ) -> None:
        self._transport, self._clock, self._startup = transport, clock, startup
        self._failed, self._removed = failed, removed
        self._owner = owner

    def status(
        self,
        ready_loop: ReadyLoop,
        difference: Difference | None,
        *,
        paused: str,
        is_closed: bool,
    ) -> Status:
        """Return how the member sees itself and the others. `paused` is why it refuses requests, or ""."""
        status = member_status(
            ready_loop,
            now=self._clock(),
            connections=self._transport.peer_status(),
            removed=self._removed.done(),
            cluster_id=hexadecimal(self._owner.cluster_id),
            difference=difference,
            starting=self._startup.unfinished(),
            machine=self._owner.services.machine_status(),
        )
        status = self._owner.describe(replace(status, unready=self._startup.health_problem()))
        if paused:
            status = replace(status, waiting=paused)
        failure = "it was closed" if is_closed else self._failure()
        return ended(status, failure) if failure else status

    def _failure(self) -> str:
        """Return why the member has failed, or ""."""
        if not self._failed.done() or self._failed.cancelled():
            return ""
        error = self._failed.result()
        return str(error) if isinstance(error, OarlockError) else f"{type(error).__name__}, see its log"
