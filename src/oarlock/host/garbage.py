"""Runs the garbage collector in proportion to the bytes that a process handles.

Python starts a collection after a number of objects, whatever their size. Oarlock's own requests form no
reference cycles, but an application's commands and queries may, and a cycle of ten objects can hold a large
request. Only the young generations are collected, so the pause does not grow with the stored data.
"""

from __future__ import annotations

import gc

COLLECT_BYTES = 32 << 20
"""How many bytes of requests and results are handled between two collections."""

_processed = 0


def note_processed(size: int) -> None:
    """Count the bytes of a request or a result, and collect the young generations when that is due."""
    global _processed
    _processed += size
    if _processed >= COLLECT_BYTES:
        _processed = 0
        if gc.isenabled():  # The program may have its reasons for disabling the collector.
            gc.collect(1)
