"""Finds the listeners that this process has registered with SQLAlchemy.

SQLAlchemy has no public list of listeners, so this reads its registry, and finds none if that changes.
"""

import sys
from collections.abc import Callable, Container, Iterator
from functools import partial
from typing import Any

_EVENTS_OF_ORM = frozenset(
    ["do_orm_execute", "before_compile", "after_begin", "load", "refresh", "loaded_as_persistent"]
)
_EVENTS_OF_ENGINES = frozenset(["engine_connect", "begin", "before_execute", "before_cursor_execute"])


def registry() -> dict[Any, Any]:
    """Return SQLAlchemy's table of all listeners, to which other threads may add."""
    return getattr(sys.modules.get("sqlalchemy.event.registry"), "_key_to_collection", {})


def listeners_on(
    events: Container[str], is_wanted: Callable[[int], bool] = lambda target: True
) -> Iterator[tuple[str, Any]]:
    """Yield the event and the callable of each listener on any target whose ID is wanted."""
    for key, collections in registry().copy().items():
        for reference in collections.copy().values() if key[1] in events and is_wanted(key[0]) else ():
            yield key[1], unwrapped(reference())


def listeners_of_reads(skipped: Container[int] = ()) -> list[Any]:
    """Return the listeners that a query may call, except for those of SQLAlchemy and Oarlock.

    Args:
        skipped: The IDs of session factories that the query does not use.
    """
    module = sys.modules.get("sqlalchemy.engine.base")
    engines = ids_of_own_engines() | {id(getattr(module, name, None)) for name in ("Engine", "Connection")}
    found = [
        *listeners_on(_EVENTS_OF_ORM, lambda target: target not in skipped),
        *listeners_on(_EVENTS_OF_ENGINES, engines.__contains__),
    ]
    return [each for _, each in found if not is_from(each, "sqlalchemy", "oarlock")]


def ids_of_own_engines() -> set[int]:
    """Return the IDs of the engines with Oarlock's dialect, which alone can read the state."""
    engines: Any = getattr(sys.modules.get("oarlock.sqlalchemy.engines"), "with_our_dialect", set())
    return {id(each) for each in engines.copy()}


class ReadListeners:
    """Tells cheaply whether `listeners_of_reads` has other code, although each session may add listeners."""

    def __init__(self) -> None:
        self._latest: tuple[object, set[object]] = None, set()

    def code(self) -> set[object]:
        table, (known, code) = registry(), self._latest
        try:
            state: object = len(table), next(reversed(table), None)
        except RuntimeError:  # Another thread has just added one.
            state = object()
        if state != known:
            listeners = (each.func if isinstance(each, partial) else each for each in listeners_of_reads())
            code = {getattr(each, "__code__", type(each)) for each in listeners}
            self._latest = state, code
        return code


def unwrapped(listener: Any) -> Any:
    """Return the program's callable, which SQLAlchemy's wrappers have in `fn` or `orig_fn`."""
    while is_from(listener, "sqlalchemy") and getattr(listener, "__closure__", None):
        cells = dict(zip(listener.__code__.co_freevars, listener.__closure__, strict=True))
        if (cell := cells.get("orig_fn") or cells.get("fn")) is None:
            break
        listener = cell.cell_contents
    return listener


def is_from(function: Any, *packages: str) -> bool:
    return str(getattr(function, "__module__", "")).partition(".")[0] in packages
