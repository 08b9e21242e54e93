"""`Channels`: the messages that have been broadcast, until all their subscribers have read them.

A channel stores each message once, and numbers it. A subscription is only a *cursor*: the number of the first
message whose receipt the subscriber has not confirmed. If the channel has dropped that message to stay within
its limits, the subscriber sees a gap in the numbers.
"""

from collections import Counter, deque
from collections.abc import Iterator
from itertools import islice

from oarlock.library.named.state.kinds import ITEM_BYTES

MESSAGES_MAX, CHANNEL_BYTES_MAX = 10_000, 16 << 20
"""Limits on the unread messages of one channel, beyond which it drops the oldest."""
TOTAL_BYTES_MAX = 128 << 20
"""Limit on all channels together, beyond which the largest one drops its oldest messages."""


class Channel:
    """The unread messages of one name.

    Attributes:
        first: The number of the first message.
        cursors: How many subscribers are at each number. Those that have missed messages count as at `first`.
    """

    def __init__(self, first: int) -> None:
        self.first = first
        self.messages: deque[bytes] = deque()
        self.cursors: Counter[int] = Counter()
        self.subscribers = self.bytes = 0

    @property
    def end(self) -> int:
        """The number of the next message."""
        return self.first + len(self.messages)

    def starting_at(self, number: int) -> Iterator[bytes]:
        return islice(self.messages, number - self.first, None)


class Channels:
    """The channels that have subscribers, by name. Their size counts against no budget.

    Attributes:
        start: The number at which a new channel begins. It is above all numbers of the deleted channels,
            because a client that still has one of those would skip messages without seeing a gap.
    """

    def __init__(self) -> None:
        self.start = 0
        self.by_name: dict[str, Channel] = {}
        self.subscriptions = self._bytes = 0

    def subscribe(self, name: str, cursor: int | None = None) -> int:
        """Add a subscriber, by default after the last message, and return its cursor."""
        channel = self.by_name.setdefault(name, Channel(self.start))
        cursor = channel.end if cursor is None else cursor
        channel.cursors[max(cursor, channel.first)] += 1
        channel.subscribers += 1
        self.subscriptions += 1
        return cursor

    def unsubscribe(self, name: str, cursor: int) -> None:
        channel = self.by_name[name]
        channel.cursors[place := max(cursor, channel.first)] -= 1
        if not channel.cursors[place]:
            del channel.cursors[place]
        channel.subscribers -= 1
        self.subscriptions -= 1
        while channel.messages and channel.first not in channel.cursors:
            self._drop_first(channel)
        if not channel.subscribers:
            del self.by_name[name]
            self.start = max(self.start, channel.end)

    def advance(self, name: str, cursor: int, to: int) -> None:
        self.subscribe(name, to)
        self.unsubscribe(name, cursor)

    def broadcast(self, name: str, message: bytes) -> int:
        """Add a message for the current subscribers, and return their number."""
        if (channel := self.by_name.get(name)) is None:
            return 0
        self.append(channel, message)
        while len(channel.messages) > MESSAGES_MAX or channel.bytes > CHANNEL_BYTES_MAX:
            self._drop_first(channel)
        if self._bytes > TOTAL_BYTES_MAX:
            self._make_room()
        return channel.subscribers

    def append(self, channel: Channel, message: bytes) -> None:
        channel.messages.append(message)
        channel.bytes += ITEM_BYTES + len(message)
        self._bytes += ITEM_BYTES + len(message)

    def _make_room(self) -> None:
        for _, name in sorted(((each.bytes, name) for name, each in self.by_name.items()), reverse=True):
            channel = self.by_name[name]
            # Some spare room keeps the next broadcast from sorting the channels again.
            while channel.messages and self._bytes > TOTAL_BYTES_MAX * 0.99:
                self._drop_first(channel)

    def _drop_first(self, channel: Channel) -> None:
        size = ITEM_BYTES + len(channel.messages.popleft())
        channel.bytes -= size
        self._bytes -= size
        if behind := channel.cursors.pop(channel.first, 0):
            channel.cursors[channel.first + 1] += behind
        channel.first += 1
