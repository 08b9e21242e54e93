"""A queue that serves clients round-robin, however many requests each of them has.

Scheduling is round-robin over client addresses, and then over the connections of each address, so a client
cannot increase its share by opening more connections. When the queue is full, the newest request of the
client that occupies the most space is evicted.
"""

from collections import Counter, deque
from collections.abc import Callable
from math import inf


class FairQueue[Item]:
    """The requests of all clients that wait for one resource, such as a worker thread.

    Args:
        size_max: limit on the total size of the queued requests. A request's default size is 1.

    Attributes:
        sizes: the total size of the queued requests of each address, and of each connection.
    """

    def __init__(self, size_max: float = inf) -> None:
        self._left = size_max
        self._waiting: dict[str, dict[str, deque[tuple[Item, int]]]] = {}
        """The queued requests by client address and connection, in round-robin order. No entry is empty."""
        self.sizes: Counter[str] = Counter()

    def __bool__(self) -> bool:
        return bool(self._waiting)

    def add(self, peer: str, item: Item, size: int = 1) -> list[Item]:
        """Add `item`, and return the evicted items: usually none, possibly `item` itself.

        Args:
            peer: the client's connection, as in `oarlock.rpc.grpc.Call.peer`.
        """
        address = peer.rpartition(":")[0]
        self._waiting.setdefault(address, {}).setdefault(peer, deque()).append((item, size))
        self._count(address, peer, size)
        refused = []
        while self._left < 0:
            # On a tie, evict from the most recent client.
            address = max(reversed(self._waiting), key=self.sizes.__getitem__)
            connections = self._waiting[address]
            peer = max(reversed(connections), key=self.sizes.__getitem__)
            item, size = connections[peer].pop()
            self._count(address, peer, -size)
            refused.append(item)
        return refused

    def take(self, is_ready: Callable[[Item], bool] = lambda item: True) -> Item | None:
        """Remove and return the next request; None if there is none.

        Args:
            is_ready: a function that says whether a request can be served now. A connection whose next
                request is not ready is skipped in this round.
        """
        for _ in range(len(self._waiting)):
            address, connections = next(iter(self._waiting.items()))
            self._waiting[address] = self._waiting.pop(address)  # rotate to the end
            for _ in range(len(connections)):
                peer, items = next(iter(connections.items()))
                connections[peer] = connections.pop(peer)
                if is_ready(items[0][0]):
                    item, size = items.popleft()
                    self._count(address, peer, -size)
                    return item
        return None

    def _count(self, address: str, peer: str, size: int) -> None:
        """Add `size`, which may be negative, to the totals.

        Remove the entries of addresses and connections that have no requests left.
        """
        self._left -= size
        for name, lines in ((peer, self._waiting[address]), (address, self._waiting)):
            self.sizes[name] += size
            if not self.sizes[name]:
                del self.sizes[name], lines[name]
