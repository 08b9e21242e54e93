"""`FactoryListeners`: lets a listener of the ORM run once, although its factory has run several times.

Models and `db.session` are global, so each call of a factory adds its listeners to them again. Beside the
member's call, there often is an `app = create_app()`. In the methods of a state machine, the copies from the
other calls do nothing. SQLAlchemy has no public list of listeners, so this reads its registry.
"""

from collections import Counter, deque
from collections.abc import Callable, Iterator
from contextlib import contextmanager
from functools import partial
from types import FunctionType, MethodType
from typing import Any
from weakref import WeakSet

from flask import Flask, current_app, has_app_context
from sqlalchemy.event import registry
from sqlalchemy.orm import QueryableAttribute
from sqlalchemy.orm.events import AttributeEvents, InstanceEvents, MapperEvents, SessionEvents

from oarlock.sqlite.calls import running_call

_EVENTS = {
    name for kind in (AttributeEvents, InstanceEvents, MapperEvents, SessionEvents) for name in vars(kind)
}
_DEPTH = 6
"""How far the comparison of two listeners follows their variables. SQLAlchemy's wrappers take two levels."""

_Listeners = deque[Callable[..., Any]]


class _Copy:
    """Takes the place of a listener, and equals it, so that `event.remove` still works."""

    def __init__(self, listener: Callable[..., Any], event: str) -> None:
        self.listener, self._passes_value_on = listener, event in ("set", "append")
        self.skipped_in: WeakSet[Flask] = WeakSet()

    def __call__(self, *arguments: Any, **options: Any) -> Any:
        proxy: Any = current_app
        if running_call() and has_app_context() and proxy._get_current_object() in self.skipped_in:
            return arguments[1] if self._passes_value_on else None
        return self.listener(*arguments, **options)

    def __eq__(self, other: object) -> bool:
        return other == self.listener

    def __hash__(self) -> int:
        return hash(self.listener)


class FactoryListeners:
    """The listeners that one call of a factory has added."""

    def __init__(self) -> None:
        self._added: list[tuple[str, _Listeners, list[Callable[..., Any]]]] = []
        """For each event of each target: its name, all of its listeners, and the added ones."""
        self._count = 0

    @contextmanager
    def recording(self) -> Iterator[None]:
        before = {key: (each, Counter(map(id, each))) for key, (_, each) in _all_listeners().items()}
        yield
        for key, (event, listeners) in _all_listeners().items():
            earlier, added = before[key][1] if key in before else Counter(), []
            for each in [*listeners]:
                earlier[id(each)] -= 1
                if earlier[id(each)] < 0:
                    added.append(each)
            if added:
                self._added.append((event, listeners, added))

    def skip_copies(self, app: Flask) -> None:
        """Call this before each method, because the program may call the factory again at any time."""
        if (count := sum(len(listeners) for _, listeners, _ in self._added)) == self._count:
            return
        for event, listeners, added in self._added:
            unseen, own = Counter(map(id, added)), [_essence(each) for each in added]
            for place, entry in enumerate([*listeners]):
                listener = entry.listener if isinstance(entry, _Copy) else entry
                unseen[id(listener)] -= 1
                if unseen[id(listener)] < 0 and _essence(listener) in own:
                    # Unlike a removal, an assignment does not disturb a thread that iterates.
                    listeners[place] = copy = entry if isinstance(entry, _Copy) else _Copy(entry, event)
                    copy.skipped_in.add(app)
        self._count = count


def _all_listeners() -> dict[int, tuple[str, _Listeners]]:
    """Return the name and the listeners of each event of the ORM on each target, by their `id`."""
    found = {}
    for (_, event, _), owners in registry._key_to_collection.copy().items():
        for reference in [*owners] if event in _EVENTS else ():
            owner: Any = reference()
            of_classes = getattr(owner, "_clslevel", {}).values()
            for each in (getattr(owner, "listeners", None), *of_classes):
                if isinstance(each, deque):
                    found[id(each)] = event, each
    return found


def _essence(value: Any, depth: int = _DEPTH) -> object:
    """Describe a listener by its code and its plain variables, and without the application that it has."""
    kind = type(value)
    if issubclass(kind, str | bytes | int | float | type):
        return value
    if issubclass(kind, QueryableAttribute):
        return id(value)
    if not depth or issubclass(kind, Flask):
        return kind
    parts: list[Any] = []
    if kind is FunctionType:
        parts = [value.__defaults__, *map(_content_of, value.__closure__ or ())]
        return value.__code__, [_essence(each, depth - 1) for each in parts]
    if kind is MethodType:
        parts = [value.__func__, value.__self__]
    elif kind is partial:
        parts = [value.func, value.args, *value.keywords.values()]
    elif kind is tuple:
        parts = [*value]
    elif kind.__dictoffset__:  # This may be an extension, of which each application has its own.
        return kind, [_essence(each, 0) for each in object.__getattribute__(value, "__dict__").values()]
    return kind, [_essence(each, depth - 1) for each in parts]


def _content_of(cell: Any) -> object:
    try:
        return cell.cell_contents
    except ValueError:  # The variable has not been assigned.
        return None
