"""Finds the watchers of a changed key, and delivers the change to them.

Watchers with the same filter (keys, event types and `prev_kv`) form a group, for which each response is built
only once.

**Finding the watchers of a key.** Each watched range is stored under its *stem*, the common prefix of its
start and end. Every key in a range begins with that common prefix. To find the watchers of a changed key,
each prefix of the key is looked up in the index of ranges. Each range found is then checked for whether it
contains the key.
"""

from collections.abc import Iterator
from itertools import takewhile
from typing import NamedTuple, Protocol

from oarlock.server.api.watching.events import Batch, Change
from oarlock.server.kv import Store
from oarlock.server.kv.history import ChangeRecords, parse, revision_of
from oarlock.server.kv.scan import NO_END

BATCH_BYTES = 1 << 20
"""Size limit for a response whose events include `prev_kv`: many clients accept at most 4 MiB."""


class WatchFilter(NamedTuple):
    """The keys and event types that a watcher subscribes to."""

    key: bytes
    range_end: bytes = b""
    """The end of the range. Empty means only `key`, and `NO_END` means all keys from `key` on."""
    previous: bool = False
    """Whether events include the previous key-value pair."""
    puts: bool = True
    deletes: bool = True


class WatchSink(Protocol):
    """The receiver of watchers' events: a client's stream, or a service in this process."""

    @property
    def writable(self) -> bool:
        """Whether the sink accepts more events."""

    async def drain(self) -> None:
        """Wait until the sink is writable. Raises `RpcError` if it is closed."""

    def caught_up(self) -> None:
        """Called when all watchers that deliver to this receiver have caught up."""

    def broken(self, error: Exception) -> None:
        """Called when history could not be read.

        After this call, this receiver's unsynced watchers get no more events.
        """


class Watcher:
    """Receives every change to some keys, in order. Subclasses forward the changes, for example to a client.

    Attributes:
        next_revision: the revision at which the watcher starts, or resumes after falling behind.
    """

    __slots__ = ("interest", "next_revision", "sink")

    def __init__(self, interest: WatchFilter, next_revision: int, sink: WatchSink) -> None:
        self.interest = interest
        self.next_revision = next_revision
        self.sink = sink

    def notify(self, batch: Batch) -> None:
        """Deliver changes. Each change is delivered exactly once, in order."""
        raise NotImplementedError

    def compacted(self, revision: int) -> None:
        """Called if the watcher's next changes were compacted.

        The remaining history starts at `revision`. No more events follow.
        """
        raise NotImplementedError


class _FilterGroup:
    """All watchers with the same filter, which share the encoding of their events."""

    __slots__ = ("interest", "watchers")

    def __init__(self, interest: WatchFilter) -> None:
        self.interest = interest
        self.watchers: dict[Watcher, None] = {}


class WatcherGroup:
    """A set of watchers, indexed by key for delivering changes."""

    def __init__(self, store: Store) -> None:
        self._store = store
        self._groups: dict[WatchFilter, _FilterGroup] = {}
        self._keys: dict[bytes, list[_FilterGroup]] = {}
        self._stems: dict[bytes, list[_FilterGroup]] = {}
        self._lengths: dict[int, int] = {}
        """The number of stems (common prefixes of watched ranges) of each length."""

    def __bool__(self) -> bool:
        return bool(self._groups)

    def __len__(self) -> int:
        return sum([len(group.watchers) for group in self._groups.values()])

    def __iter__(self) -> Iterator[Watcher]:
        for group in self._groups.values():
            yield from group.watchers

    def __contains__(self, watcher: Watcher) -> bool:
        group = self._groups.get(watcher.interest)
        return group is not None and watcher in group.watchers

    def add(self, watcher: Watcher) -> None:
        interest = watcher.interest
        group = self._groups.get(interest)
        if group is None:
            group = self._groups[interest] = _FilterGroup(interest)
            if not interest.range_end:
                self._keys.setdefault(interest.key, []).append(group)
            else:
                stem = _stem(interest)
                if stem not in self._stems:
                    self._stems[stem] = []
                    self._lengths[len(stem)] = self._lengths.get(len(stem), 0) + 1
                self._stems[stem].append(group)
        group.watchers[watcher] = None

    def remove(self, watcher: Watcher) -> None:
        interest = watcher.interest
        group = self._groups[interest]
        del group.watchers[watcher]
        if group.watchers:
            return
        del self._groups[interest]
        places, place = (self._stems, _stem(interest)) if interest.range_end else (self._keys, interest.key)
        places[place].remove(group)
        if not places[place]:
            del places[place]
            if interest.range_end:
                self._lengths[len(place)] -= 1
                if not self._lengths[len(place)]:
                    del self._lengths[len(place)]

    def _groups_for(self, key: bytes) -> list[_FilterGroup]:
        """Return the groups of watchers whose key range contains `key`."""
        groups = list(self._keys.get(key, ()))
        for length in self._lengths:
            if length <= len(key):
                for group in self._stems.get(key[:length], ()):
                    start, end, *_ = group.interest
                    if key >= start and (key < end or end == NO_END):
                        groups.append(group)
        return groups

    def match(self, records: ChangeRecords) -> dict[_FilterGroup, list[Change]]:
        """Return the changes that each group of watchers subscribes to."""
        matched: dict[_FilterGroup, list[Change]] = {}
        for revision, record in records:
            key, deleted = parse(record)
            if groups := self._groups_for(key):
                change = Change(revision_of(revision)[0], key, deleted, record)
                for group in groups:
                    if group.interest.deletes if deleted else group.interest.puts:
                        matched.setdefault(group, []).append(change)
        return matched

    def notify(self, records: ChangeRecords, start: int = 0) -> list[Watcher]:
        """Deliver `records` to the matching watchers, except those that have not reached revision `start`.

        Returns the watchers that are blocked by backpressure. Each blocked watcher resumes at its
        `next_revision`.
        """
        if not records:
            return []
        blocked: dict[Watcher, None] = {}
        for group, changes in self.match(records).items():
            for batch in self._batches(group, changes, revision_of(records[-1][0])[0]):
                for watcher in tuple(group.watchers):
                    position = watcher.next_revision
                    if position < start or watcher in blocked:
                        continue
                    own = batch if position <= batch.changes[0].revision else batch.since(position)
                    if own is None:
                        continue
                    if watcher.sink.writable:
                        watcher.notify(own)
                    else:
                        watcher.next_revision = own.changes[0].revision
                        blocked[watcher] = None
                if blocked.keys() >= group.watchers.keys():
                    break  # every watcher in the group is blocked
        return list(blocked)

    def _batches(self, group: _FilterGroup, changes: list[Change], revision: int) -> Iterator[Batch]:
        """Yield the event batches for a group of watchers.

        There are several batches if `prev_kv` makes the events too large for one response.
        """
        if not group.interest.previous:
            yield Batch(revision, changes)
            return
        start, size = 0, 0
        encoded: list[bytes] = []
        for at, change in enumerate(changes):
            if size >= BATCH_BYTES and change.revision > changes[at - 1].revision:
                yield Batch(changes[at - 1].revision, changes[start:at], encoded)
                start, size, encoded = at, 0, []
            encoded.append(change.event_with(self._store.before(change.key, change.revision)))
            size += len(encoded[-1])
        yield Batch(revision, changes[start:], encoded)


def _stem(interest: WatchFilter) -> bytes:
    """The common prefix of all keys in the range."""
    if interest.range_end == NO_END:
        return b""
    same = takewhile(lambda pair: pair[0] == pair[1], zip(interest.key, interest.range_end, strict=False))
    return bytes(byte for byte, _ in same)
