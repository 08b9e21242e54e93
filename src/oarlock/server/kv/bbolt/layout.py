"""The layout of a bbolt file: pages of equal size, which form a B+ tree for each bucket.

A page's header contains the page number, the type, the element count, and the number of *overflow* pages.
Overflow pages follow the page if an element is larger than one page. All integers are little-endian.

======== ============================================================================================
meta     pages 0 and 1: the root bucket, a transaction ID and a checksum; the newer valid page wins
freelist the free pages
branch   the first key and the page number of each child
leaf     keys and values; the value of a bucket points to its own tree
======== ============================================================================================

A small bucket is stored inline: the bucket's value contains a leaf page with all of its keys.
"""

import struct

from oarlock.errors import StorageError

BRANCH, LEAF, META, FREELIST = 0x01, 0x02, 0x04, 0x10
BUCKET = 0x01
"""The flag for a leaf element whose value is a bucket."""

MAGIC = 0xED0CDAED
VERSION = 2
PAGE_BYTES = 4096
"""Size of the pages in new files."""
PAGE_SIZES = tuple(1 << shift for shift in range(9, 17))
"""Valid page sizes: bbolt uses the page size of the OS."""

page_header = struct.Struct("<QHHI")
"""A page header: page number, type, element count and overflow page count."""
leaf_element = struct.Struct("<IIII")
"""A leaf element: flags, key offset relative to the element, key size and value size."""
branch_element = struct.Struct("<IIQ")
"""A branch element: key offset relative to the element, key size, and child page number."""
bucket_header = struct.Struct("<QQ")
"""A bucket header: root page number (0 for an inline bucket), and a sequence number that etcd does not
use."""
meta = struct.Struct("<IIIIQQQQQ")
"""A meta page: magic, version, page size, flags, root page, sequence, freelist, number of pages, transaction.
A checksum of these fields follows."""
checksum = struct.Struct("<Q")


class InvalidFile(StorageError):
    """A file is not a valid bbolt file."""


def fnv1a(data: bytes) -> int:
    """Return the 64-bit FNV-1a hash, with which bbolt protects its meta pages."""
    value = 0xCBF29CE484222325
    for byte in data:
        value = (value ^ byte) * 0x100000001B3 & 0xFFFFFFFFFFFFFFFF
    return value
