"""CRC-32C, the checksum of all our files and frames, from the fastest implementation that is installed.

`google-crc32c` is the first choice. Where it has no wheel, as on Alpine Linux and free-threaded Python, pip
installs it without its C extension, and it is thousands of times slower. `fastcrc` has wheels there. It is
imported only when it is needed, because it does not load everywhere, for example under Wine 8.
"""

from __future__ import annotations

import warnings
from collections.abc import Callable
from importlib.machinery import PathFinder
from importlib.util import find_spec
from typing import NamedTuple, TypeAlias

_Data: TypeAlias = bytes | bytearray | memoryview

_PIECE_BYTES = 15 * 1024
"""From 16 KiB on, `fastcrc` releases the GIL. Beside a busy thread, getting it back takes milliseconds."""


class _Implementation(NamedTuple):
    name: str
    value: Callable[[_Data], int]
    extend: Callable[[int, _Data], int]


def _google_has_extension() -> bool:
    """Look for the C extension without importing its package, which warns if the extension is missing."""
    package = find_spec("google_crc32c")
    if package is None:
        return False
    return PathFinder.find_spec("_crc32c", list(package.submodule_search_locations or ())) is not None


def _load_google() -> _Implementation:
    import google_crc32c

    return _Implementation(google_crc32c.implementation, google_crc32c.value, google_crc32c.extend)


def _load_fastcrc() -> _Implementation:
    from fastcrc.crc32 import iscsi

    def extend(checksum: int, data: _Data) -> int:
        if len(data) <= _PIECE_BYTES:
            return iscsi(data, checksum)
        with memoryview(data) as view:
            for start in range(0, len(view), _PIECE_BYTES):
                checksum = iscsi(view[start : start + _PIECE_BYTES], checksum)
        return checksum

    def value(data: _Data) -> int:
        return extend(0, data)

    return _Implementation("fastcrc", value, extend)


def _choose() -> _Implementation:
    if _google_has_extension() and (google := _load_google()).name == "c":
        return google
    try:
        return _load_fastcrc()
    except ImportError as error:
        reason = str(error)
    # The search for the extension can miss it in a bundled application, so only the package knows for sure.
    google = _load_google()
    if google.name != "c":
        warnings.warn(
            "checksums are computed in Python, which slows down writes and snapshots: google-crc32c lacks "
            f"its C extension, and fastcrc cannot be imported ({reason}). Run `pip install fastcrc`",
            RuntimeWarning,
            stacklevel=1,
        )
    return google


_chosen = _choose()

IMPLEMENTATION = _chosen.name
"""Which implementation is in use: Google's "c" or "python", or "fastcrc"."""

value = _chosen.value
"""Return the checksum of some data."""

extend = _chosen.extend
"""Given the checksum of earlier data, return that of the earlier and the new data together."""
