"""Finds the watchers of a changed key, and delivers the change to them.

Watchers with the same interest (keys, kinds of changes, with or without etcd's `prev_kv`) form a group. Each
response is built only once for all watchers of a group.

**Finding the watchers of a key.** Each watched range is stored under its *stem*, the common prefix of its
start and end. Every key in the range begins with the stem. So the prefixes of a changed key are looked up,
and the ranges found are compared with the key one by one.
"""

from __future__ import annotations

from collections.abc import Iterator
from typing import NamedTuple, Protocol

from oarlock.server.api.watching.events import Batch, Change
from oarlock.server.kv import Store
from oarlock.server.kv.history import News, parse, revision_of

NO_END = b"\0"
"""As `range_end`: all keys from `key` on."""

BATCH_BYTES = 1 << 20
"""Size of the events with previous pairs in one response: many clients accept 4 MiB at most."""


class WatchFilter(NamedTuple):
    """The keys that a watcher wants to follow, and the kinds of changes: puts, deletions or both."""

    key: bytes
    range_end: bytes = b""
    """Empty: only `key`; `NO_END`: all keys from `key` on."""
    previous: bool = False
    """Whether events include the previous pair."""
    puts: bool = True
    deletes: bool = True


class WatchSink(Protocol):
    """The receiver of watchers' events: a client's stream, or a service in this process."""

    @property
    def writable(self) -> bool:
        """Whether it accepts more now."""

    async def drain(self) -> None:
        """Wait until it accepts more. Raises `RpcError` if it never will."""

    def caught_up(self) -> None:
        """The last of its watchers that were behind has caught up."""

    def broken(self, error: Exception) -> None:
        """The history could not be read: watchers that are behind get no more events."""


class Watcher:
    """Receives every change of some keys, in order. Subclasses pass the changes on, to a client for example.

    Attributes:
        next_revision: the revision at which the watcher starts, or continues after it has fallen behind.
    """

    __slots__ = ("interest", "next_revision", "outlet")

    def __init__(self, interest: WatchFilter, next_revision: int, outlet: WatchSink) -> None:
        self.interest = interest
        self.next_revision = next_revision
        self.outlet = outlet

    def tell(self, batch: Batch) -> None:
        """Deliver changes. Each change comes once, in order."""
        raise NotImplementedError

    def compacted(self, revision: int) -> None:
        """The next changes were compacted: history begins at `revision`. The watcher gets no more events."""
        raise NotImplementedError


class _Group:
    """All watchers that want the same changes, so that these are encoded only once."""

    __slots__ = ("interest", "watchers")

    def __init__(self, interest: WatchFilter) -> None:
        self.interest = interest
        self.watchers: dict[Watcher, None] = {}


class WatcherGroup:
    """A set of watchers. It delivers each change to those that want it."""

    def __init__(self, store: Store) -> None:
        self._store = store
        self._groups: dict[WatchFilter, _Group] = {}
        self._keys: dict[bytes, list[_Group]] = {}
        self._stems: dict[bytes, list[_Group]] = {}
        self._lengths: dict[int, int] = {}
        """Length → number of stems with that length."""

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
            group = self._groups[interest] = _Group(interest)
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

    def _groups_for(self, key: bytes) -> list[_Group]:
        """The groups whose range contains `key`."""
        groups = list(self._keys.get(key, ()))
        for length in self._lengths:
            if length <= len(key):
                for group in self._stems.get(key[:length], ()):
                    start, end, *_ = group.interest
                    if key >= start and (key < end or end == NO_END):
                        groups.append(group)
        return groups

    def tell(self, news: News, start: int = 0) -> list[Watcher]:
        """Tell the watchers that `news` concerns, except those before revision `start`: they would miss some.

        Returns the watchers whose client accepts no more for now. Their `next_revision` says where they
        stopped.
        """
        if not news:
            return []
        heard: dict[_Group, list[Change]] = {}
        for revision, record in news:
            key, deleted = parse(record)
            if groups := self._groups_for(key):
                change = Change(revision_of(revision)[0], key, deleted, record)
                for group in groups:
                    if group.interest.deletes if deleted else group.interest.puts:
                        heard.setdefault(group, []).append(change)
        late: dict[Watcher, None] = {}
        for group, changes in heard.items():
            for batch in self._batches(group, changes, revision_of(news[-1][0])[0]):
                for watcher in tuple(group.watchers):
                    stands = watcher.next_revision
                    if stands < start or watcher in late:
                        continue
                    own = batch if stands <= batch.changes[0].revision else batch.since(stands)
                    if own is None:
                        continue
                    if watcher.outlet.writable:
                        watcher.tell(own)
                    else:
                        watcher.next_revision = own.changes[0].revision
                        late[watcher] = None
                if late.keys() >= group.watchers.keys():
                    break  # no watcher of the group accepts more
        return list(late)

    def _batches(self, group: _Group, changes: list[Change], revision: int) -> Iterator[Batch]:
        """The batches for a group: several if the previous pairs make the response too large for one."""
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
    length = 0
    for ours, theirs in zip(interest.key, interest.range_end, strict=False):
        if ours != theirs:
            break
        length += 1
    return interest.key[:length]
