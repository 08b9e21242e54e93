"""Writes a bbolt file from sorted keys, page by page."""

from collections.abc import Callable, Iterable, Iterator
from typing import BinaryIO

from oarlock.errors import invariant
from oarlock.server.kv.bbolt import layout

_FREELIST_PAGE = 2
_FIRST_PAGE = 3
_Child = tuple[bytes, int]
"""The first key of a page, and the page's number."""


def write_database(file: BinaryIO, buckets: Iterable[tuple[bytes, Iterable[tuple[bytes, bytes]]]]) -> None:
    """Write a complete bbolt file.

    Args:
        file: empty, and open for reading and writing.
        buckets: the name of each bucket, and its keys and values. Bucket names and keys must be sorted, and
            must not be empty.
    """
    writer = _Writer(file)
    roots = [(name, layout.bucket_header.pack(writer.tree(items, 0), 0)) for name, items in buckets]
    root = writer.tree(roots, layout.BUCKET)
    writer.finish(root)


def _sorted(items: Iterable[tuple[bytes, bytes]]) -> Iterator[tuple[bytes, bytes]]:
    last = b""
    for item in items:
        invariant(item[0] > last, "the keys of a bucket are sorted, and not empty")
        last = item[0]
        yield item


def _batches[Item](
    items: Iterable[Item], size_of: Callable[[Item], int], at_least: int
) -> Iterator[list[Item]]:
    """Group items into pages.

    Each page gets at least `at_least` items, even if it then needs overflow pages.
    """
    batch: list[Item] = []
    size = layout.page_header.size
    for item in items:
        more = size_of(item)
        if len(batch) >= at_least and size + more > layout.PAGE_BYTES:
            yield batch
            batch, size = [], layout.page_header.size
        batch.append(item)
        size += more
    yield batch


class _Writer:
    """Appends pages to a file and numbers them."""

    def __init__(self, file: BinaryIO) -> None:
        self._file = file
        self._next = _FIRST_PAGE
        file.seek(_FIRST_PAGE * layout.PAGE_BYTES)

    def tree(self, items: Iterable[tuple[bytes, bytes]], flags: int) -> int:
        """Write the pages of a bucket. Return the number of its root page."""
        leaves = _batches(_sorted(items), lambda pair: layout.leaf_element.size + sum(map(len, pair)), 1)
        children = [self._leaf(batch, flags) for batch in leaves]
        while len(children) > 1:
            # A branch has at least two children: otherwise, huge keys could make the tree infinitely high.
            branches = _batches(children, lambda child: layout.branch_element.size + len(child[0]), 2)
            children = [self._branch(batch) for batch in branches]
        return children[0][1]

    def _leaf(self, batch: list[tuple[bytes, bytes]], flags: int) -> _Child:
        offset = len(batch) * layout.leaf_element.size
        elements = []
        for key, value in batch:
            elements.append(layout.leaf_element.pack(flags, offset, len(key), len(value)))
            offset += len(key) + len(value) - layout.leaf_element.size
        content = b"".join((*elements, *(part for pair in batch for part in pair)))
        return (batch[0][0] if batch else b""), self._page(layout.LEAF, len(batch), content)

    def _branch(self, batch: list[_Child]) -> _Child:
        offset = len(batch) * layout.branch_element.size
        elements = []
        for key, number in batch:
            elements.append(layout.branch_element.pack(offset, len(key), number))
            offset += len(key) - layout.branch_element.size
        content = b"".join((*elements, *(key for key, _ in batch)))
        return batch[0][0], self._page(layout.BRANCH, len(batch), content)

    def _page(self, kind: int, count: int, content: bytes) -> int:
        """Append a page, with as many overflow pages as it needs, and return its number."""
        number = self._next
        size = layout.page_header.size + len(content)
        pages = -(-size // layout.PAGE_BYTES)
        self._file.write(layout.page_header.pack(number, kind, count, pages - 1))
        self._file.write(content)
        self._file.write(bytes(pages * layout.PAGE_BYTES - size))
        self._next += pages
        return number

    def finish(self, root: int) -> None:
        """Write the meta pages, which point to the root bucket, and an empty freelist."""
        self._file.seek(0)
        for transaction in (0, 1):
            fields = layout.meta.pack(
                *(
                    layout.MAGIC,
                    layout.VERSION,
                    layout.PAGE_BYTES,
                    0,
                    root,
                    0,
                    _FREELIST_PAGE,
                    self._next,
                    transaction,
                )
            )
            page = (
                layout.page_header.pack(transaction, layout.META, 0, 0)
                + fields
                + layout.checksum.pack(layout.fnv1a(fields))
            )
            self._file.write(page.ljust(layout.PAGE_BYTES, b"\0"))
        self._file.write(
            layout.page_header.pack(_FREELIST_PAGE, layout.FREELIST, 0, 0).ljust(layout.PAGE_BYTES, b"\0")
        )
        self._file.seek(0, 2)
