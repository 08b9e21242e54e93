"""Remembers which values have lost fields when this process read them, because its classes are older.

Such a value is *partial*. Writing it unchanged stores the original again. Writing it in any other form would
lose the fields, so `oarlock.library.named.client.values` refuses that.
"""

import logging
import sys
import weakref
from collections.abc import Collection, Iterator
from functools import lru_cache
from typing import Any

import msgspec

from oarlock.host.clock import monotonic
from oarlock.machine.encoding.graph import LEAF, layout, reachable

_log = logging.getLogger("oarlock.library")

_SWEEP_MIN = 64
"""How many objects are remembered before the unused ones are first looked for."""
_WARNING_SECONDS = 60
"""A warning is repeated at most once in each period of this length."""


class Loss(msgspec.Struct, frozen=True):
    """What one read has lost."""

    fields: frozenset[str]
    classes: frozenset[type]
    """The reader's classes that lack the fields."""
    type_: Any
    """The reader's type for the whole value."""
    retired: Collection[str]
    """The fields that the reader has given up on purpose."""
    encoded: bytes
    """The whole value as it was stored."""


class PartialValues:
    """The partial values that the program still has, by identity.

    None is forgotten while it could still be written, and the memory stays in proportion to what the program
    itself holds. Structs, tuples and dictionaries allow no weak references, so those are held until a sweep
    finds that nothing else refers to them.

    Any thread may call the methods. They need no lock, which a fork or a signal handler could find held.

    Attributes:
        classes: The classes that have ever lacked a field. Other values need no checks.
    """

    def __init__(self) -> None:
        self.classes: set[type] = set()
        self._losses: dict[int, tuple[object, Loss]] = {}
        """For the ID of each object: the object or a weak reference to it, and its loss."""
        self._sweep_at = _SWEEP_MIN

    def add(self, value: object, loss: Loss) -> None:
        """Remember a value that was read, and the objects in it whose classes lack fields."""
        self.classes |= loss.classes
        # The instances of a `TypedDict` are plain dictionaries.
        kinds = tuple(dict if issubclass(each, dict) else each for each in loss.classes)
        for each in _objects_in(value):
            if each is value or isinstance(each, kinds):
                self._losses[id(each)] = self._reference_to(each), loss
        if len(self._losses) >= self._sweep_at:
            self._sweep()

    def _reference_to(self, value: object) -> object:
        key = id(value)
        try:
            return weakref.ref(value, lambda _: self._losses.pop(key, None))
        except TypeError:
            return value

    def loss_of(self, value: object) -> Loss | None:
        found = self._losses.get(id(value))
        return None if found is None else found[1]

    def losses_in(self, value: object) -> list[Loss]:
        """Return the losses of a value and of all objects in it."""
        return list(filter(None, map(self.loss_of, _objects_in(value))))

    def clear(self) -> None:
        self.classes.clear()
        self._losses.clear()

    def _sweep(self) -> None:
        unused, held = _references((object(), None)), object()
        # If an interpreter's counts do not show one more reference, no value may be forgotten.
        is_telling = _references((held, None)) > unused
        # A value comes before the objects in it, and so releases them.
        for key in list(self._losses) if is_telling else ():
            entry = self._losses.get(key)
            if entry is not None and type(entry[0]) is not weakref.ref and _references(entry) <= unused:
                self._losses.pop(key, None)
        self._sweep_at = max(2 * len(self._losses), _SWEEP_MIN)


partial_values = PartialValues()


def _references(entry: tuple[object, object]) -> int:
    return sys.getrefcount(entry[0])


def _objects_in(value: Any) -> Iterator[Any]:
    """Yield a value and the containers and records in it, each once, and each before its contents."""
    return (each for each in reachable([value]) if layout(type(each)).kind is not LEAF)


def warn_of(loss: Loss, name: str) -> None:
    """Log that a value of a structure was read without some of its fields."""
    labels = " and ".join(sorted(each.__name__ for each in loss.classes))
    _warn(name, labels, loss.fields, int(monotonic() // _WARNING_SECONDS))


@lru_cache(maxsize=1024)
def _warn(name: str, labels: str, fields: Collection[str], period: int) -> None:
    _log.warning(
        "%r has a value with fields that this process ignores, because its %s lacks them: run the newer "
        "code, or pass retired=%.500s if they are obsolete",
        name,
        labels,
        sorted(fields),
    )
