"""The calls of channels, written once for clients with and without asyncio."""

from __future__ import annotations

from collections.abc import Collection
from typing import Any, Generic, TypeVar

from oarlock.library.named.handles import Either
from oarlock.library.named.job_level import require_jobs
from oarlock.library.named.registry import check_name
from oarlock.library.named.structures import Structures
from oarlock.library.named.values import values_of
from oarlock.library.requests import Requests

V = TypeVar("V")


class ChannelCalls(Generic[V]):
    """A name to which consumers subscribe. Creating this object sends no request.

    Attributes:
        name: The name of the channel. A structure may have the same one.
    """

    def __init__(self, requests: Requests[Any], name: str, type_: Any, retired: Collection[str]) -> None:
        """Called by `Cluster`."""
        check_name(name)
        self.name = name
        self._requests = requests
        self._values = values_of(type_)
        self._retired = [retired] if isinstance(retired, str) else retired

    def __repr__(self) -> str:
        return f"<channel {self.name!r}>"

    @Either
    async def broadcast(self, message: V) -> int:
        """Send a message to all current subscribers, and return their number."""
        encoded = self._encode(message)
        await require_jobs(self._requests, "a broadcast")
        return await self._requests.submit(Structures.channel_broadcast, self.name, encoded)

    def _encode(self, message: V) -> bytes:
        return self._values.write(message, self.name, self._retired)

    def _item(self, stored: bytes) -> V:
        message: V = self._values.decode(stored, self.name, self._retired)
        return message


class NamedChannel(ChannelCalls[V]):
    """A channel for broadcasts, returned by `Cluster.channel`."""
