"""Counts the values of a state, and finds the objects that it holds twice, without one long step."""

from collections import defaultdict, deque
from collections.abc import Generator, Iterable, Iterator
from itertools import chain, islice
from typing import Any, NamedTuple, cast

from oarlock.machine.encoding.graph import LEAF, MAP, OBJECT, fields_by_name, layout, read_all
from oarlock.machine.encoding.incremental import CopyOnWriteMachine

type Stepwise[T] = Generator[None, None, T]
"""Work that yields between its steps. The state must not change until it returns."""

_BYTES_PER_VALUE = 512
"""Text of this length takes about as long to capture as one value."""
_DEPTH_MAX = 1000
_PAGE_BITS = 16


class Slicing(NamedTuple):
    """When a state is captured in slices, and how large those are. The unit is that of `weight`."""

    large: int = 50_000
    """A state with more values is large. One of this size takes up to a tenth of a second in one piece."""
    slice: int = 4_000


class Indivisible(Exception):
    """Slices cannot show that a state would be restored as it is, so it has to be captured in one piece."""


def finish[T](steps: Stepwise[T]) -> T:
    """Run all steps at once."""
    try:
        while True:
            next(steps)
    except StopIteration as done:
        return cast("T", done.value)


def weight(values: list[Any], limit: int) -> int:
    """Return how many values these are, with all inside them. The count stops once it is above the limit."""
    total, outer, columns = len(values), set[int](), deque([values])
    while columns and total <= limit:
        for cls, some in _by_class(columns.popleft()).items():
            if cls is str or cls is bytes:
                total += sum(map(len, some)) // _BYTES_PER_VALUE
            elif (kind := layout(cls).kind) is not LEAF:
                if not outer.isdisjoint(ids := list(map(id, some))):  # It may be a cycle.
                    some = [each for each in some if id(each) not in outer]
                if kind is not OBJECT and total + (items := sum(map(len, some))) > limit:
                    return total + items
                outer.update(ids)
                inner = _columns_inside(cls, some, max(limit - total, 0) + 1)
                total += sum(map(len, inner))
                columns += filter(None, inner)
    return total


def _columns_inside(cls: type, values: list[Any], enough: int) -> list[list[Any]]:
    """Like `_inside`, with a list for each field if possible. Values beyond a number may be left out."""
    if issubclass(cls, CopyOnWriteMachine):  # It would copy all its items to present them as an attribute.
        return [list(map(vars, values))]
    if fields := fields_by_name(cls, values):
        return [*fields.values()]
    return [list(islice(_inside(cls, values), enough))]


def repeated_objects(roots: Iterable[Any], owner: Any, step: int) -> Stepwise[dict[int, Any]]:
    """Return the records and mutable containers that occur more than once, by their IDs.

    Args:
        owner: The state machine, to which the values must not refer.
        step: How many values one step visits.

    Raises:
        Indivisible: The values refer to their owner, or form a cycle of immutable objects.
    """
    seen, left = _Seen(), [iter(roots)]
    while left:
        if not (values := list(islice(left[-1], step))):
            left.pop()
            continue
        inner = []
        for cls, some in _by_class(values).items():
            kind, mutable, _ = layout(cls)
            if cls is type(owner) or len(left) > _DEPTH_MAX:
                raise Indivisible
            if kind is not LEAF:
                inner.append(_inside(cls, seen.enter(some, mutable) if mutable or kind is OBJECT else some))
        left.append(chain.from_iterable(inner))
        yield
    return seen.repeated


class _Seen:
    """The objects that a walk has visited, as one bit for every eight bytes of the heap.

    A set of IDs would take half as much memory as the state. A temporary object may have the ID of an
    earlier one, and then counts as repeated, which does no harm.
    """

    def __init__(self) -> None:
        self.repeated: dict[int, Any] = {}
        self._pages: dict[int, bytearray] = defaultdict(lambda: bytearray(1 << _PAGE_BITS - 6))

    def enter(self, objects: list[Any], mutable: bool) -> list[Any]:
        """Note objects, and return those to look into. A mutable one is returned at most twice."""
        entered, pages, mask = [], self._pages, (1 << _PAGE_BITS) - 1
        for each in objects:
            address = id(each)
            page, place, bit = pages[address >> _PAGE_BITS], (address & mask) >> 6, 1 << (address >> 3 & 7)
            if not page[place] & bit:
                page[place] |= bit
            elif address not in self.repeated:
                self.repeated[address] = each
            elif mutable:
                continue
            entered.append(each)
        return entered


def _by_class(values: list[Any]) -> dict[type, list[Any]]:
    classes = set(map(type, values))
    if len(classes) == 1:
        return dict.fromkeys(classes, values)
    groups = defaultdict(list)
    for each in values:
        groups[type(each)].append(each)
    return groups


def _inside(cls: type, values: list[Any]) -> Iterator[Any]:
    """Return the attributes, keys and items of values that have one class."""
    kind, _, read = layout(cls)
    groups: list[Iterable[Iterable[Any]]] = []
    if read is not None and values:
        groups.append(map(dict.values, read_all(cls, read, values)))
    if kind is MAP:
        groups += [map(list, values), map(list, map(dict.values, values))]  # See `steady_items`.
    elif kind is not OBJECT:
        groups.append(map(list, values) if cls is list else values)
    return chain.from_iterable(chain.from_iterable(groups))


def steady_items(container: Any) -> Iterator[Any]:
    """Return the items that a container has now, which are pairs for a dictionary.

    Between two steps, a query may sort a list, move a key to the end, or add one to a `defaultdict`. An
    iterator over the container itself would then skip some items, and repeat others.
    """
    if isinstance(container, dict):
        return zip(list(container), list(container.values()), strict=True)
    return iter(list(container))
