"""Writes a bbolt file from sorted keys, page by page."""

from __future__ import annotations

from collections.abc import Iterable
from typing import BinaryIO

from oarlock.errors import invariant
from oarlock.server.kv.bbolt.layout import (
    BRANCH,
    BUCKET,
    FREELIST,
    LEAF,
    MAGIC,
    META,
    PAGE_BYTES,
    VERSION,
    branch_element,
    bucket_header,
    checksum,
    fnv1a,
    leaf_element,
    meta,
    page_header,
)

_FREELIST_PAGE = 2
_FIRST_PAGE = 3
_Child = tuple[bytes, int]
"""The first key of a page, and its number."""


def write_database(file: BinaryIO, buckets: Iterable[tuple[bytes, Iterable[tuple[bytes, bytes]]]]) -> None:
    """Write a complete bbolt file.

    Args:
        file: empty, and open for reading and writing.
        buckets: the name of each bucket, and its keys and values. Names and keys are sorted, and not empty.
    """
    writer = _Writer(file)
    roots = [(name, bucket_header.pack(writer.tree(items, 0), 0)) for name, items in buckets]
    root = writer.tree(roots, BUCKET)
    writer.finish(root)


class _Writer:
    """Appends pages to a file and numbers them."""

    def __init__(self, file: BinaryIO) -> None:
        self._file = file
        self._next = _FIRST_PAGE
        file.seek(_FIRST_PAGE * PAGE_BYTES)

    def tree(self, items: Iterable[tuple[bytes, bytes]], flags: int) -> int:
        """Write the pages of a bucket. Return the number of its root page."""
        children = self._leaves(items, flags)
        while len(children) > 1:
            children = self._branches(children)
        return children[0][1]

    def _leaves(self, items: Iterable[tuple[bytes, bytes]], flags: int) -> list[_Child]:
        pages: list[_Child] = []
        batch: list[tuple[bytes, bytes]] = []
        size = page_header.size
        last = b""
        for key, value in items:
            invariant(key > last, "the keys of a bucket are sorted, and not empty")
            last = key
            more = leaf_element.size + len(key) + len(value)
            if batch and size + more > PAGE_BYTES:
                pages.append(self._leaf(batch, flags))
                batch, size = [], page_header.size
            batch.append((key, value))
            size += more
        if batch or not pages:
            pages.append(self._leaf(batch, flags))
        return pages

    def _leaf(self, batch: list[tuple[bytes, bytes]], flags: int) -> _Child:
        offset = len(batch) * leaf_element.size
        elements = []
        for key, value in batch:
            elements.append(leaf_element.pack(flags, offset, len(key), len(value)))
            offset += len(key) + len(value) - leaf_element.size
        content = b"".join((*elements, *(part for pair in batch for part in pair)))
        return (batch[0][0] if batch else b""), self._page(LEAF, len(batch), content)

    def _branches(self, children: list[_Child]) -> list[_Child]:
        pages: list[_Child] = []
        batch: list[_Child] = []
        size = page_header.size
        for child in children:
            more = branch_element.size + len(child[0])
            # A branch has at least two children: otherwise, huge keys could make the tree infinitely high.
            if len(batch) > 1 and size + more > PAGE_BYTES:
                pages.append(self._branch(batch))
                batch, size = [], page_header.size
            batch.append(child)
            size += more
        pages.append(self._branch(batch))
        return pages

    def _branch(self, batch: list[_Child]) -> _Child:
        offset = len(batch) * branch_element.size
        elements = []
        for key, number in batch:
            elements.append(branch_element.pack(offset, len(key), number))
            offset += len(key) - branch_element.size
        content = b"".join((*elements, *(key for key, _ in batch)))
        return batch[0][0], self._page(BRANCH, len(batch), content)

    def _page(self, kind: int, count: int, content: bytes) -> int:
        """Append a page, with as many overflow pages as it needs, and return its number."""
        number = self._next
        size = page_header.size + len(content)
        pages = -(-size // PAGE_BYTES)
        self._file.write(page_header.pack(number, kind, count, pages - 1))
        self._file.write(content)
        self._file.write(bytes(pages * PAGE_BYTES - size))
        self._next += pages
        return number

    def finish(self, root: int) -> None:
        """Write the meta pages, which point to the root bucket, and an empty freelist."""
        self._file.seek(0)
        for transaction in (0, 1):
            fields = meta.pack(
                *(MAGIC, VERSION, PAGE_BYTES, 0, root, 0, _FREELIST_PAGE, self._next, transaction)
            )
            page = page_header.pack(transaction, META, 0, 0) + fields + checksum.pack(fnv1a(fields))
            self._file.write(page.ljust(PAGE_BYTES, b"\0"))
        self._file.write(page_header.pack(_FREELIST_PAGE, FREELIST, 0, 0).ljust(PAGE_BYTES, b"\0"))
        self._file.seek(0, 2)
