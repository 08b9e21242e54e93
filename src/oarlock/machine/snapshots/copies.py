"""Copies a state machine, or some of its attributes, so that the copy does not lead back to the original."""

from __future__ import annotations

from collections.abc import Iterable, Iterator
from contextlib import suppress
from copy import deepcopy
from itertools import count
from types import CellType, FunctionType, MethodType, ModuleType
from typing import Any

from oarlock.machine.snapshots.contents import all_attributes, is_machine, items_of, owner_of, walk


class StandIn:
    """Takes the place of a connection or a callback in a trial restore, and ignores all calls."""

    was_used: bool

    def __init__(self) -> None:
        vars(self)["was_used"] = False

    def _absorb(self, *arguments: Any, **keywords: Any) -> StandIn:
        vars(self)["was_used"] = True
        return self

    __call__ = __getattr__ = __getitem__ = __enter__ = __iadd__ = _absorb

    def _ignore(self, *arguments: Any) -> None:
        self._absorb()

    __setattr__ = __delattr__ = __setitem__ = __delitem__ = __exit__ = _ignore

    def __iter__(self) -> Iterator[Any]:
        self._absorb()
        return iter(())

    def is_in(self, twin: Any) -> bool:
        """Whether the state of a twin holds this object, in the place of something that it has returned."""
        return any(each is self for each in walk([twin], lambda each: () if each is self else items_of(each)))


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
    return copy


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
