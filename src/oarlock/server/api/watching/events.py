"""Watch events, encoded only once for all watchers."""

from bisect import bisect_left
from operator import attrgetter

from oarlock.server.kv.protobuf import field

_DELETE = b"\x08\x01"
_KV, _PREV_KV = b"\x12", b"\x1a"
_EVENTS = b"\x5a"
"""The protobuf tag of `events`, the last field of a `WatchResponse`."""


class Change:
    """A change to one key, with methods that encode the change as a watch event."""

    __slots__ = ("_event", "deleted", "key", "record", "revision")

    def __init__(self, revision: int, key: bytes, deleted: bool, record: bytes) -> None:
        self.revision = revision
        self.key = key
        self.deleted = deleted
        self.record = record
        """The encoded `KeyValue`; for a deletion only key and mod_revision are set."""
        self._event = b""

    def event(self) -> bytes:
        """The change as an `events` field of a `WatchResponse`."""
        if not self._event:
            self._event = self.event_with(None)
        return self._event

    def event_with(self, previous: bytes | None) -> bytes:
        """Return the change as an `events` field, with the encoded previous `KeyValue` if there is one."""
        event = field(_KV, self.record)
        if self.deleted:
            event = _DELETE + event
        if previous is not None:
            event += field(_PREV_KV, previous)
        return field(_EVENTS, event)


_revision = attrgetter("revision")


class Batch:
    """The changes that a group of watchers receives at the same time, from one or more revisions.

    Attributes:
        revision: the last revision that the batch covers, even if that revision changed only other keys.
        changes: one or more changes, in the order in which they were made.
    """

    __slots__ = ("_encoded", "_events", "_parts", "changes", "revision")

    def __init__(self, revision: int, changes: list[Change], encoded: list[bytes] | None = None) -> None:
        self.revision = revision
        self.changes = changes
        self._encoded = encoded
        self._events = b""
        self._parts: dict[int, Batch] = {}

    def events(self) -> bytes:
        """All changes as the `events` of a `WatchResponse`."""
        if not self._events:
            self._events = b"".join(self.each_event())
        return self._events

    def each_event(self) -> list[bytes]:
        """One `events` field for each change."""
        if self._encoded is None:
            self._encoded = [change.event() for change in self.changes]
        return self._encoded

    def since(self, revision: int) -> Batch | None:
        """Return a batch of the changes at `revision` or later, or None if there are none.

        The result is cached, so that it is encoded only once for all watchers.
        """
        start = bisect_left(self.changes, revision, key=_revision)
        if start == len(self.changes):
            return None
        if start not in self._parts:
            encoded = None if self._encoded is None else self._encoded[start:]
            self._parts[start] = Batch(self.revision, self.changes[start:], encoded)
        return self._parts[start]
