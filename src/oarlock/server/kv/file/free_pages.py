"""Finds the free pages of a store by parsing its file, because LMDB has no API for listing them.

LMDB lists its free pages in a separate tree. Each key in LMDB's free-page tree is a transaction ID. The value
is the number of pages that the transaction freed, followed by their page numbers. This module reads the tree
from the file.

The layout is that of LMDB 0.9: native byte order, page headers of 16 bytes, nodes with 8 bytes before the
key. The tree has only a few pages, whatever the size of the file.
"""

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
"""The relevant fields of a meta page: magic, version, root of the free list, and transaction ID.

Of LMDB's two meta pages, the newer one is used.
"""
_flags_and_end = struct.Struct("=10x HH").unpack_from
"""Fields of a page header: the page's flags, and the end of its array of node offsets."""
_node = struct.Struct("=HHHH").unpack_from
"""Fields of a node.

A leaf node's header contains the value size (low and high half), the flags and the key size. In a branch
node, the first three fields hold the child's page number.
"""
_number = struct.Struct("=Q").unpack_from
_NO_PAGE = (1 << 64) - 1
_BRANCH = 0x01
_BIG_DATA = 0x01
"""Node flag: the value is on overflow pages, and the node holds the first page number."""

Read = Callable[[int, int], bytes]
"""A function that reads the file, given a size and an offset as in `os.pread`."""


def count(file: Path, page_size: int) -> int:
    """The number of free pages.

    Call this function between transactions, on the writing thread. Raises `OSError`.
    """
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
    """Return the numbers of the pages that are free according to the meta pages in `head`.

    With `after`, return only the pages freed after that transaction.

    This function is safe in any thread, as long as an open read transaction keeps the state of `head` from
    being overwritten. If `after` is given, the caller must also hold a read transaction with that ID, so that
    LMDB cannot reuse the pages. Raises `OSError`.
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
    """Yield the transaction ID and file offset of each free-page list below this page, newest first."""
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
