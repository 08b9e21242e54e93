"""`ConsumerLease`: a client's side of one lease of a consumer, with its subscriptions."""

from collections.abc import Callable
from typing import Any

from oarlock.host.clock import suspended
from oarlock.library.named.state.structures import Structures
from oarlock.library.recipes.lease import RENEW_AFTER, trusted_seconds
from oarlock.library.requests import Requests


class ConsumerLease:
    """One lease. If it is lost, its consumer opens another one.

    Attributes:
        cursors: The number of the next message of each channel to which it has subscribed.
        serial: The number of the latest take.
        abandoned: The number of a take whose response will never be used.
    """

    def __init__(self, requests: Requests[Any], ttl: float, clock: Callable[[], float]) -> None:
        self._requests, self._ttl, self._clock = requests, ttl, clock
        self.id = self.serial = self.abandoned = self._undone = 0
        self.cursors: dict[str, int] = {}
        self.has_ended = False
        self._renewed_at, self._suspended = 0.0, suspended()

    def _now(self) -> float:
        return self._clock() + (suspended() - self._suspended)

    async def open(self, requests: Requests[Any], worker: str) -> None:
        self._renewed_at = self._now()
        self.id = await requests.submit(Structures.consumer_open, worker, self._ttl)

    @property
    def is_lost(self) -> bool:
        """Whether the cluster is known to have ended the lease, or it was never opened."""
        return self.has_ended or not self.id or self._requests.epoch > self.id

    def why_lost(self) -> str:
        """Return why the lease has ended or may have, or ""."""
        if self._requests.epoch > self.id:
            return "the cluster was restored or recovered"
        if self.has_ended:
            return "its consumer's lease has ended"
        is_late = self._now() >= self._renewed_at + trusted_seconds(self._ttl)
        return "its consumer's lease could not be renewed in time" if is_late else ""

    @property
    def renew_in(self) -> float:
        return self._renewed_at + RENEW_AFTER * self._ttl - self._now()

    async def renew(self) -> None:
        sent_at = self._now()
        if await self._requests.submit(Structures.consumer_renew, self.id):
            self._renewed_at = sent_at
        else:
            self.has_ended = True

    async def subscribe(self, requests: Requests[Any], name: str) -> None:
        if (cursor := await requests.submit(Structures.consumer_subscribe, self.id, name)) is None:
            self.has_ended = True
        else:
            self.cursors[name] = cursor

    async def unsubscribe(self, requests: Requests[Any], name: str) -> None:
        await requests.submit(Structures.consumer_unsubscribe, self.id, name)
        self.cursors.pop(name, None)

    @property
    def needs_undo(self) -> bool:
        return self.abandoned > self._undone

    async def undo(self, requests: Requests[Any]) -> None:
        """Return the jobs of an abandoned take. This has to succeed before the next take."""
        if (serial := self.abandoned) > self._undone:
            await requests.submit(Structures.consumer_undo, self.id, serial)
            self._undone = max(self._undone, serial)
