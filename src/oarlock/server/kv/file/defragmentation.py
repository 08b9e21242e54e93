"""Defragments the store's file in place, by repacking records into fewer pages.

LMDB merges neighbouring pages only if one of them is less than a quarter full. After a compaction, the
remaining records may take several times the space that they need. Defragmentation deletes a few records at a
time and reinserts them in order, which fills the pages. The content of the store stays the same.
"""

import lmdb
import msgspec

from oarlock.server.kv.records import Tables

VALUE_MAX = 1900
"""Values above this size are stored on overflow pages, so defragmenting them frees no space."""
HISTORY_MAX = 64
"""A key with more than this many versions has its own subtree, so defragmenting the key frees no space."""


class ResumePoint(msgspec.Struct, frozen=True):
    """The key at which defragmentation resumes."""

    in_index: bool = False
    """Whether defragmentation has finished the `revisions` table and moved on to `index`."""
    key: bytes = b""


def defragment(
    txn: lmdb.Transaction[memoryview], tables: Tables, place: ResumePoint, at_most: int
) -> ResumePoint | None:
    """Delete and reinsert the records of the next `at_most` keys.

    Returns the resume point, or None when done.
    """
    table = tables.index if place.in_index else tables.revisions
    found: dict[bytes, list[bytes]] = {}
    following: ResumePoint | None = None if place.in_index else ResumePoint(in_index=True)
    with txn.cursor(table) as cursor:
        there = cursor.set_range(place.key)
        while there:
            key = bytes(cursor.key())
            if at_most == 0:
                following = ResumePoint(place.in_index, key)
                break
            at_most -= 1
            if not place.in_index:
                if len(cursor.value()) <= VALUE_MAX:
                    found[key] = [bytes(cursor.value())]
            elif cursor.count() <= HISTORY_MAX:
                found[key] = [bytes(entry) for entry in cursor.iternext_dup()]
            there = cursor.next_nodup()
    for key in found:
        txn.delete(key, db=table)
    for key, values in found.items():
        for value in values:
            txn.put(key, value, db=table)
    return following
