"""Reads a bbolt file: its buckets, and the keys and values in them."""

from collections.abc import Iterator
from typing import NamedTuple

from oarlock.server.kv.bbolt import layout


class _Element(NamedTuple):
    flags: int
    key: bytes
    value: bytes


class Database:
    """The content of a bbolt file at its latest transaction.

    Args:
        data: the bytes of the file, usually a memory map of it.

    Raises:
        InvalidFile: the data is not a bbolt file, or is corrupt. Corruption in any page other than the meta
            pages is only detected when that page is read.
    """

    def __init__(self, data: bytes) -> None:
        self._data = data
        found = [state for number in (0, 1) if (state := self._meta(number)) is not None]
        if not found:
            raise layout.InvalidFile("not a bbolt file, or both of its meta pages are damaged")
        _, self._page_bytes, self._root, self._pages = max(found)

    @staticmethod
    def recognizes(start: bytes) -> bool:
        """Return whether `start` looks like the beginning of a bbolt file."""
        if len(start) < layout.page_header.size + layout.meta.size:
            return False
        return bool(layout.meta.unpack_from(start, layout.page_header.size)[0] == layout.MAGIC)

    def buckets(self) -> list[bytes]:
        """Return the names of all buckets."""
        return [element.key for element in self._elements(self._root) if element.flags & layout.BUCKET]

    def items(self, bucket: bytes) -> Iterator[tuple[bytes, bytes]]:
        """Yield the keys and values of a bucket, in key order. A missing bucket is empty."""
        found = (
            each for each in self._elements(self._root) if each.flags & layout.BUCKET and each.key == bucket
        )
        for value in (each.value for each in found):
            root, _ = layout.bucket_header.unpack_from(value)
            last = b""
            for each in (
                self._elements(root) if root else _in_leaf(value, layout.bucket_header.size, len(value))
            ):
                if each.key <= last:
                    raise layout.InvalidFile("the file is damaged: its keys are not in order")
                last = each.key
                if not each.flags & layout.BUCKET:
                    yield each.key, each.value

    def _meta(self, number: int) -> tuple[int, int, int, int] | None:
        """Parse a meta page into transaction ID, page size, root page and page count; None if invalid."""
        for page_bytes in layout.PAGE_SIZES:
            begin = number * page_bytes + layout.page_header.size
            fields = self._data[begin : begin + layout.meta.size]
            stored = self._data[begin + layout.meta.size : begin + layout.meta.size + layout.checksum.size]
            if len(stored) < layout.checksum.size:
                return None
            magic, version, size, _, root, _, _, pages, transaction = layout.meta.unpack(fields)
            if (magic, version, size) == (layout.MAGIC, layout.VERSION, page_bytes) or (
                number == 0 and magic == layout.MAGIC
            ):
                if version == layout.VERSION and layout.checksum.unpack(stored)[0] == layout.fnv1a(fields):
                    return transaction, size, root, pages
                return None
        return None

    def _elements(self, root: int) -> Iterator[_Element]:
        """Yield the elements of all leaves of a tree."""
        following, left = [root], self._pages
        while following:
            number = following.pop()
            begin = number * self._page_bytes
            if not 1 < number < self._pages or begin + self._page_bytes > len(self._data):
                raise layout.InvalidFile(f"the file is damaged or truncated: page {number} is missing")
            own, kind, count, overflow = layout.page_header.unpack_from(self._data, begin)
            end = begin + (1 + overflow) * self._page_bytes
            left -= 1 + overflow  # a corrupt tree may contain cycles
            if own != number or kind & layout.META or end > len(self._data) or left < 0:
                raise layout.InvalidFile(f"page {number} of the file is damaged")
            if kind & layout.LEAF:
                yield from _in_leaf(self._data, begin, end)
            elif kind & layout.BRANCH:
                begin += layout.page_header.size
                children = self._data[begin : min(begin + count * layout.branch_element.size, end)]
                following += reversed([child for _, _, child in layout.branch_element.iter_unpack(children)])
            else:
                raise layout.InvalidFile(f"page {number} of the file is damaged: it has kind {kind}")


def _in_leaf(data: bytes, begin: int, end: int) -> Iterator[_Element]:
    """Yield the elements of the leaf page at data[begin:end]."""
    _, _, count, _ = layout.page_header.unpack_from(data, begin)
    begin += layout.page_header.size
    used = begin + count * layout.leaf_element.size
    if used > end:
        raise layout.InvalidFile("a page of the file is damaged: it has too many elements")
    for at in range(begin, used, layout.leaf_element.size):
        flags, offset, key_bytes, value_bytes = layout.leaf_element.unpack_from(data, at)
        key_at = at + offset
        value_at = key_at + key_bytes
        if key_at < used or value_at + value_bytes > end:
            raise layout.InvalidFile(
                "a page of the file is damaged: a value exceeds it, or overlaps another one"
            )
        used = value_at + value_bytes
        yield _Element(flags, data[key_at:value_at], data[value_at:used])
