"""The changes of keys that watchers receive, as records of the store's table `revisions`.

`News` is a list of such records in the order of their revisions. Most watchers get changes as soon as
they are applied. For watchers that are behind, the records are read from the table.
"""

from __future__ import annotations

import struct
from typing import Protocol

from oarlock.server.kv.records import DELETION_TAG, key_span

News = list[tuple[bytes, bytes]]
"""(Key in `revisions`, encoded `KeyValue`) of each change. It always contains whole revisions."""

revision_of = struct.Struct(">Q").unpack_from
"""The main revision, from the first bytes of a record's key; as a tuple of one."""


class Observer(Protocol):
    """An observer of a store, which gets the changes as soon as they are applied.

    Its methods are called on the event loop's thread.
    """

    def changed(self, news: News) -> None:
        """A batch was applied, with these changes."""

    def replaced(self) -> None:
        """The store jumped to another revision, without `changed` being called for what lies in between."""


def parse(record: bytes) -> tuple[bytes, bool]:
    """The key of an encoded `KeyValue`, and whether it is a deletion."""
    start, end = key_span(record)
    return record[start:end], record[end] == DELETION_TAG
