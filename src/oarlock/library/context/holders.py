"""`variables_held_by`: finds the context variables of the application, whichever code reads them."""

import gc
import sys
from collections import deque
from collections.abc import Iterator
from contextlib import suppress
from contextvars import ContextVar
from functools import partial
from types import BuiltinMethodType, CellType, FunctionType, SimpleNamespace
from typing import Any

from oarlock.machine.analysis.contents import Program, globals_of, is_machine

_HOLDERS = (dict, list, tuple, partial, BuiltinMethodType, CellType, SimpleNamespace)
_ITEMS_MAX, _VALUES_MAX = 200, 50_000
"""How many values are searched in one object, and in all. The event loop waits for the search."""


def globals_of_program(program: Program) -> Iterator[Any]:
    """Yield the global values of the application's modules."""
    for name, module in sys.modules.copy().items():
        if program.has(name):
            yield from [value for key, value in globals_of(module).copy().items() if key[:2] != "__"]


def variables_held_by(program: Program) -> frozenset[ContextVar[Any]]:
    """Return the variables in the application's modules, and in the classes, functions and objects there."""
    seen = {id(each): each for each in globals_of_program(program)}
    left = deque(seen.values())
    while left and len(seen) < _VALUES_MAX:
        with suppress(Exception):  # Looking at an object can run any code of its class.
            found = {id(each): each for each in _inside(program, left.popleft()) if id(each) not in seen}
            seen |= found
            left += found.values()
    return frozenset(each for each in seen.values() if type(each) is ContextVar)


def _inside(program: Program, value: Any) -> list[Any]:
    cls = type(value)
    if cls is FunctionType:
        return [value.__closure__, value.__defaults__] if program.has(value.__module__) else []
    if issubclass(cls, type):
        return [*vars(value).values()] if program.has(value.__module__) else []
    if cls in _HOLDERS or (program.has(cls.__module__) and not is_machine(value)):
        return gc.get_referents(value)[:_ITEMS_MAX]
    return []
