"""Copies a state machine, or some of its attributes, so that the copy does not lead back to the original."""

from collections import deque
from collections.abc import Iterable
from contextlib import suppress
from copy import deepcopy
from functools import partial
from itertools import count
from types import BuiltinFunctionType, CellType, FunctionType, MethodType, ModuleType
from typing import Any

from oarlock.machine.analysis.contents import all_attributes, is_machine, items_of, owner_of, walk
from oarlock.machine.encoding.graph import OBJECT, layout
from oarlock.machine.snapshots.anchors import set_attribute

_FUNCTIONS = (FunctionType, BuiltinFunctionType)


def count_arguments(counter: Any) -> tuple[int, ...]:
    """Return the next value and the step of an `itertools.count`, which only its text reveals."""
    return tuple(map(int, repr(counter).removeprefix("count(").removesuffix(")").split(",")))


def copy_of(value: Any, replacements: Iterable[tuple[Any, Any]]) -> Any:
    """Like `deepcopy`, but closures and built-in methods refer to the copy. Raises what `deepcopy` does.

    Args:
        replacements: The objects that are not copied, each with what takes its place.
    """
    copies = {id(old): new for old, new in replacements}

    def inside(each: Any) -> list[Any]:
        if id(each) in copies:
            return []
        return [*all_attributes(each).values()] if is_machine(each) else items_of(each)

    found = {id(each): each for each in walk([value], inside) if id(each) not in copies}
    cells: list[tuple[CellType, Any]] = []
    for number, each in found.items():
        # Locks cannot be copied, but sharing them is safe: `restore` cannot corrupt them.
        if type(each).__module__ == "_thread" or type(each) is ModuleType:
            copies[number] = each
        elif type(each) is count:
            copies[number] = count(*count_arguments(each))
        elif type(each) is FunctionType and each.__closure__:
            copies[number] = _with_new_cells(each, found.keys() | copies.keys(), cells)
    for number, each in found.items():
        if type(each) is not MethodType and (owner := owner_of(each)) is not None:
            with suppress(Exception):  # a method of a resource is shared, like any function
                copies[number] = getattr(deepcopy(owner, copies), each.__name__)
    copy = deepcopy(value, copies)
    for cell, contents in cells:
        cell.cell_contents = deepcopy(contents, copies)
    # `deepcopy` returns a function as it is, without a look at `copies`.
    for number in found:
        if copies.get(number, found[number]) is not found[number]:
            _swap_inside(copies[number], copies)
    for cell, _ in cells:
        cell.cell_contents = _swapped(cell.cell_contents, copies)
    return _swapped(copy, copies)


def _swapped(value: Any, copies: dict[int, Any]) -> Any:
    """Return the replacement of a function, or of an immutable container that holds one."""
    cls = type(value)
    if cls in _FUNCTIONS:
        return copies.get(id(value), value)
    if cls is frozenset or tuple in cls.__mro__:
        items = [_swapped(each, copies) for each in value]
        if any(new is not old for new, old in zip(items, value, strict=True)):
            return tuple.__new__(cls, items) if isinstance(value, tuple) else frozenset(items)
    return value


def _swap_inside(holder: Any, copies: dict[int, Any]) -> None:
    """Replace the functions that a copied object holds directly."""

    def changed(items: Iterable[tuple[Any, Any]]) -> list[tuple[Any, Any]]:
        return [(key, new) for key, each in items if (new := _swapped(each, copies)) is not each]

    cls = type(holder)
    if cls is partial:
        keywords = holder.keywords | dict(changed(holder.keywords.items()))
        holder.__setstate__((*_swapped((holder.func, holder.args), copies), keywords, vars(holder)))
    elif issubclass(cls, dict):
        holder.update(changed(holder.items()))
        for old, new in changed(zip(holder, holder, strict=True)):
            holder[new] = holder.pop(old)
    elif issubclass(cls, list | deque):
        for place, new in changed(enumerate(holder)):
            holder[place] = new
    elif issubclass(cls, set):
        for old, new in changed(zip(holder, holder, strict=True)):
            holder.symmetric_difference_update([old, new])
    elif layout(cls).kind is OBJECT and not issubclass(cls, tuple):
        for name, new in changed(all_attributes(holder).items()):
            set_attribute(holder, name, new)


def _with_new_cells(function: FunctionType, copied: set[int], pending: list[tuple[CellType, Any]]) -> Any:
    """Return a function with an empty cell for each variable that is copied. Add those to `pending`."""
    cells, before = [], len(pending)
    for cell in function.__closure__ or ():
        cells.append(cell)
        with suppress(ValueError):  # it is not assigned yet
            if id(cell.cell_contents) in copied:
                cells[-1] = CellType()
                pending.append((cells[-1], cell.cell_contents))
    if len(pending) == before:
        return function
    new = FunctionType(
        function.__code__, function.__globals__, function.__name__, function.__defaults__, tuple(cells)
    )
    new.__kwdefaults__ = function.__kwdefaults__
    vars(new).update(vars(function))
    return new
