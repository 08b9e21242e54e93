"""Finds the free pages of a store's file, for which LMDB has no API.

LMDB lists its free pages in a separate tree. Each key is a transaction's ID. The value says how many pages
that transaction freed, followed by their page numbers. This module reads the tree from the file.

The layout is that of LMDB 0.9: native byte order, page headers of 16 bytes, nodes with 8 bytes before the
key. The tree has only a few pages, whatever the size of the file.
"""

from __future__ import annotations

import os
import struct
from array import array
from collections.abc import Callable, Iterator
from functools import partial
from pathlib import Path

from oarlock.errors import invariant

# Summing LMDB's per-table statistics would overcount the pages in use: LMDB fails to subtract some when a key
# with a long history is removed.

_HEADER = 16
_MAGIC = 0xBEEFC0DE, 1
_meta = struct.Struct(f"={_HEADER}x II 56x Q 56x Q")
"""The relevant fields of a meta page: magic, version, root of the free list, and transaction ID. The newer
meta page wins."""
_flags_and_end = struct.Struct("=10x HH").unpack_from
"""Fields of a page header: the page's flags, and where the offsets of its nodes end."""
_node = struct.Struct("=HHHH").unpack_from
"""Fields of a node. A leaf node has the value size (low and high half), flags and key size. In a branch node,
the first three fields hold the child's page number."""
_number = struct.Struct("=Q").unpack_from
_NO_PAGE = (1 << 64) - 1
_BRANCH = 0x01
_BIG_DATA = 0x01
"""Node flag: the value is on overflow pages, and the node holds the first page number."""

Read = Callable[[int, int], bytes]
"""Reads the file, with the size and the offset as in `os.pread`."""


def count(file: Path, page_size: int) -> int:
    """The number of free pages. Call it between two transactions, on the writing thread. Raises `OSError`."""
    fd = os.open(file, os.O_RDONLY | os.O_CLOEXEC)
    read = partial(os.pread, fd)
    try:
        root = _root(read(2 * page_size, 0), page_size)
        return (
            0 if root == _NO_PAGE else sum(_value(read, at, 1)[0] for _, at in _places(read, page_size, root))
        )
    finally:
        os.close(fd)


def freed(read: Read, head: bytes, page_size: int, after: int = -1) -> array[int]:
    """The numbers of the pages that are free as of `head`, optionally only those freed after a transaction.

    Safe in any thread while a read transaction pins that state. With `after`, the state of that transaction
    must be pinned too, or some pages may have been reused. Raises `OSError`.
    """
    root = _root(head, page_size)
    numbers = array("Q")
    if root != _NO_PAGE:
        for transaction, at in _places(read, page_size, root):
            if transaction <= after:
                break
            numbers.extend(_value(read, at, _value(read, at, 1)[0] + 1)[1:])
    return numbers


def _root(head: bytes, page_size: int) -> int:
    metas = [_meta.unpack_from(head, page * page_size) for page in (0, 1)]
    *kind, root, _ = max(metas, key=lambda meta: meta[3])
    invariant(tuple(kind) == _MAGIC, "unsupported LMDB file layout")
    return int(root)


def _value(read: Read, offset: int, count: int) -> array[int]:
    """Read `count` numbers from the file at `offset`."""
    return array("Q", read(8 * count, offset))


def _places(read: Read, page_size: int, number: int) -> Iterator[tuple[int, int]]:
    """Yield the transaction and the file offset of each value below this page, newest first."""
    page = read(page_size, number * page_size)
    flags, end = _flags_and_end(page)
    for offset in reversed(array("H", page[_HEADER:end])):
        low, high, top, key_size = _node(page, offset)
        if flags & _BRANCH:
            yield from _places(read, page_size, low | high << 16 | top << 32)
            continue
        (transaction,) = _number(page, offset + 8)
        if top & _BIG_DATA:
            (value,) = _number(page, offset + 8 + key_size)
            yield transaction, value * page_size + _HEADER
        else:
            yield transaction, number * page_size + offset + 8 + key_size
