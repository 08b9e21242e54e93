"""The base class of the replicated collections, which enforces their capacity."""

from abc import abstractmethod
from collections.abc import Callable
from typing import Any, Generic, TypeVar

import msgspec

from oarlock.errors import OarlockError
from oarlock.machine import StateMachine, command, query
from oarlock.machine.clock import running_extensions
from oarlock.machine.encoding.atoms import ATOMS
from oarlock.machine.encoding.copying import deep_copy
from oarlock.machine.levels import Since
from oarlock.machine.loans import Holder, current_loans
from oarlock.machine.values.calls import spec_of
from oarlock.machine.values.generics import GenericMachine
from oarlock.machine.values.items import items_of

T = TypeVar("T")

MAXSIZE = 100_000
"""The default capacity. The state is kept in memory."""
_COPY_HOOKS = frozenset(
    {"__slots__", "__new__", "__deepcopy__", "__reduce__", "__reduce_ex__", "__getstate__", "__setstate__"}
)


class Full(OarlockError):
    """A replicated collection has reached its limit. Nothing was changed."""

    _code = "full"


class Stored(msgspec.Struct, Generic[T], array_like=True, frozen=True):
    """The contents of a replicated collection, as a snapshot stores them.

    A field that is added later needs a default, because older snapshots do not contain it.
    """

    maxsize: int
    items: list[T]


class Battery(GenericMachine, StateMachine):
    """The base class of the replicated collections, queues and locks.

    The command `limit` sets the capacity. The capacity is part of the replicated state, so every member
    rejects the same commands.
    """

    def __init__(self) -> None:
        self._maxsize = MAXSIZE

    @abstractmethod
    def __len__(self) -> int: ...

    @query
    def size(self) -> int:
        """Return the number of items."""
        return len(self)

    @query
    def maxsize(self) -> int:
        """Return the capacity."""
        return self._maxsize

    @command
    def limit(self, maxsize: int) -> None:
        """Set the capacity, initially 100,000 items. Existing items are kept."""
        if maxsize < 0:
            raise ValueError(f"maxsize must not be negative: {maxsize}")
        self._maxsize = maxsize

    def _need_room(self, more: int = 1) -> None:
        """Raise `Full` unless there is capacity for `more` items."""
        if len(self) + more > self._maxsize:
            extensions = running_extensions()
            # compat-data: 0.3, in which a battery beyond its limit refuses an update that adds nothing
            if more or (extensions is not None and extensions.level < Since.REFUSES_ONLY_GROWTH):
                raise self._full()

    def _full(self) -> Full:
        name = type(self).__name__
        return Full(
            f"{name} has {len(self):,} items, and its limit is {self._maxsize:,}: remove some, or raise "
            f"the limit with {name}.limit"
        )

    def _exact(self, method: Callable[..., Any], *values: Any) -> list[Any]:
        """Return copies of a method's arguments, as they would be decoded from the log or a snapshot.

        A command of the enclosing state machine can pass any object to this collection.

        Raises:
            UsageError: A value does not match its type, or would be altered by serialization.
        """
        if (loans := current_loans.get()) is not None and loans.direct and loans.enabled():
            return list(values)
        extensions = running_extensions()
        items = items_of(spec_of(method, self))
        if extensions is not None and extensions.level < Since.ITEM_GATE:  # compat-data: 0.3
            return items.copies_of_0_3(values)
        return items.copies(values)


def lend(battery: Holder, place: Any, item: T, copy: T) -> T:
    """Return the object to store, given an item and its copy from `_exact`: see `Loans`."""
    if item is copy or type(copy) in ATOMS or not isinstance(item, type(copy)):
        return copy
    loans = current_loans.get()
    return copy if loans is None or loans.direct else loans.lend(battery, place, item, copy)


def unshared(item: T) -> T:
    """Return a deep copy of an item that a snapshot is reading. A flat dataclass takes a quicker way."""
    kind = type(item)
    is_plain = kind.__base__ is object and "__dataclass_fields__" in vars(kind)
    if is_plain and _COPY_HOOKS.isdisjoint(vars(kind)) and ATOMS.issuperset(map(type, vars(item).values())):
        twin = object.__new__(kind)
        vars(twin).update(vars(item))
        return twin
    return deep_copy(item)


def note_read(battery: Holder, place: Any, item: object) -> None:
    """Remember where an item came from, in case the command stores it in a second place."""
    if (loans := current_loans.get()) is not None:
        loans.read = battery, place, item
