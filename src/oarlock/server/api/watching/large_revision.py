"""Prepares the events of one very large revision in steps, such as the deletion of a million keys.

A watcher has to receive a revision as a whole. Finding and encoding all its events at once would block the
event loop for longer than the election timeout.
"""

from collections.abc import Iterable

from oarlock.server.api.watching.events import Batch, Change
from oarlock.server.api.watching.watcher_group import Watcher, WatcherGroup, WatchFilter
from oarlock.server.kv import Store
from oarlock.server.kv.history import ChangeRecords

LARGE_COUNT = 20_000
"""More changes than this are delivered in several iterations of the event loop: about 50 ms of work."""


class LargeRevision:
    """The events of one revision, for the filters of the given watchers."""

    def __init__(self, store: Store, revision: int, watchers: Iterable[Watcher]) -> None:
        self._store, self._revision = store, revision
        self._group = WatcherGroup(store)
        self._events: dict[WatchFilter, tuple[list[Change], list[bytes]]] = {}
        self._batches: dict[WatchFilter, Batch] = {}
        for watcher in watchers:
            self._group.add(watcher)
            self._events[watcher.interest] = [], []

    def add(self, records: ChangeRecords) -> None:
        """Match and encode the next few records of the revision."""
        for group, changes in self._group.match(records).items():
            matched, encoded = self._events[group.interest]
            matched += changes
            if group.interest.previous:
                encoded += (each.event_with(self._store.before(each.key, each.revision)) for each in changes)
            else:
                encoded += map(Change.event, changes)

    def deliver(self, watcher: Watcher) -> bool:
        """Send a watcher its events. Return False if it is blocked, or has a filter that was not given."""
        if (events := self._events.get(watcher.interest)) is None:
            return False
        if not events[0]:
            return True
        if not watcher.sink.writable:
            return False
        watcher.notify(self._batches.setdefault(watcher.interest, Batch(self._revision, *events)))
        return True
