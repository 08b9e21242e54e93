"""The calls of channels, written once for clients with and without asyncio."""

from oarlock.library.named.client.handles import Either, Handle
from oarlock.library.named.state.structures import Structures


class ChannelCalls[V](Handle):
    """A name to which consumers subscribe. A structure may have the same one."""

    _kind = "channel"

    @Either
    async def broadcast(self, message: V) -> int:
        """Send a message to all current subscribers, and return their number."""
        encoded = self._encode(message)
        return await self._requests.submit(Structures.channel_broadcast, self.name, encoded)

    def _item(self, stored: bytes) -> V:
        message: V = self._values.decode(stored, self.name, self._retired)
        return message


class NamedChannel[V](ChannelCalls[V]):
    """A channel for broadcasts, returned by `Cluster.channel`."""
