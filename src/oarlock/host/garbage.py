"""Runs the garbage collector in proportion to the bytes that a process handles, and frees large states.

Python starts a collection after a number of objects, whatever their size. Oarlock's own requests form no
reference cycles, but an application's commands and queries may, and a cycle of ten objects can hold a large
request. Only the young generations are collected, so the pause does not grow with the stored data. The
exception is free-threaded Python, whose collector has no generations.
"""

import gc
import sys
from collections import Counter, OrderedDict, defaultdict, deque
from typing import Any

COLLECT_BYTES = 32 << 20
"""How many bytes of requests and results are handled between two collections."""
_STEP_VALUES = 2000
"""How many values `free_some` visits, which takes about a millisecond."""
_SCALARS = frozenset({str, bytes, int, float, bool, type(None)})
_MAPS, _COLLECTIONS = (dict, defaultdict, OrderedDict, Counter), (list, set, deque)

_processed = 0


def note_processed(size: int) -> None:
    """Count the bytes of a request or a result, and collect the young generations when that is due."""
    global _processed
    _processed += size
    if _processed >= COLLECT_BYTES:
        _processed = 0
        if gc.isenabled():  # The program may have its reasons for disabling the collector.
            gc.collect(1)


def free_some(garbage: list[Any]) -> None:
    """Free a part of some objects, and leave the rest in the list. Freeing millions at once takes seconds.

    An object is only taken apart if nothing but the list refers to it, so no other code can tell.
    """
    left = _STEP_VALUES
    while garbage and left > 0:
        left -= 1
        if sys.getrefcount(garbage[-1]) > 2:  # One reference is the argument.
            garbage.pop()
            continue
        inside = _take_apart(garbage)
        left -= len(inside)
        garbage += [each for each in inside if type(each) not in _SCALARS]
        del inside


def _take_apart(garbage: list[Any]) -> list[Any]:
    """Remove some items from the last object if it has many, or else the object. Return what that held."""
    last = garbage[-1]
    if type(last) in _MAPS and len(last) > _STEP_VALUES:
        return [each for _ in range(_STEP_VALUES // 2) for each in last.popitem()]
    if type(last) in _COLLECTIONS and len(last) > _STEP_VALUES:
        return [last.pop() for _ in range(_STEP_VALUES)]
    return gc.get_referents(garbage.pop())
