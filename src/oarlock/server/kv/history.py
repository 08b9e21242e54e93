"""The key changes that watchers receive, as records of the `revisions` table.

`ChangeRecords` is a list of such records in revision order. Synced watchers receive changes as they are
applied; unsynced watchers read them from the table.
"""

import struct
from typing import Protocol

from oarlock.server.kv.records import DELETION_TAG, key_span

ChangeRecords = list[tuple[bytes, bytes]]
"""A list of key changes.

Each is a pair of its key in the `revisions` table and its encoded `KeyValue`. The changes of one revision are
never split across lists, except by `changes_in`.
"""

revision_of = struct.Struct(">Q").unpack_from
"""Unpacks the main revision from a record's key, as a 1-tuple."""


class Observer(Protocol):
    """Receives a store's changes as they are applied.

    The methods are called on the event loop's thread.
    """

    def changed(self, changes: ChangeRecords) -> None:
        """Called after a batch is applied, with its changes."""

    def replaced(self) -> None:
        """Called when the store jumps to another revision without reporting the changes in between."""


def parse(record: bytes) -> tuple[bytes, bool]:
    """The key of an encoded `KeyValue`, and whether it is a tombstone."""
    start, end = key_span(record)
    return record[start:end], record[end] == DELETION_TAG
