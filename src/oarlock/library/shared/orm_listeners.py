"""Warns of a listener on SQLAlchemy's ORM that a worker has, but its shared member lacks.

The member's process only imports the module of the class, so a listener that the web application registers
never sees the rows of a command. That is only a warning, because the listener may be meant for another
database. SQLAlchemy has no public list of listeners, so this reads its registry, and finds none if that
changes.
"""

from __future__ import annotations

import logging
import sys
from functools import partial
from typing import Any

import msgspec

from oarlock.library.type_reference import module_of

_log = logging.getLogger("oarlock.library")

_EVENTS = {
    *("before_insert", "after_insert", "before_update", "after_update", "before_delete", "after_delete"),
    *("before_flush", "after_flush", "after_flush_postexec", "before_commit", "after_commit"),
    *("do_orm_execute", "init", "load", "set", "append", "remove"),
}
"""The events whose listeners commonly change rows or results."""


class Listeners(msgspec.Struct, frozen=True):
    """The listeners of a member's process, and the build and code of the worker that has started it."""

    build: str
    code: int
    names: list[str]

    @classmethod
    def of_member(cls, build: str, code: int) -> Listeners | None:
        """Return None for a class without SQLAlchemy, because a worker's listeners are not meant for it."""
        return cls(build, code, _listener_names()) if _registry() else None


class ListenerCheck:
    """Compares a worker with each report of its member, because it may register listeners after its start."""

    def __init__(self, build: str, code: int, module: str) -> None:
        self._program, self._module = (build, code), module
        self._compared_size = 0
        self._reported: set[str] = set()

    def compare(self, member: Listeners | None) -> None:
        # During a deployment, the member of the previous code cannot have a new listener.
        if member is None or (member.build, member.code) != self._program:
            return
        if (size := len(_registry())) == self._compared_size:
            return
        self._compared_size = size
        if missing := sorted(set(_listener_names()).difference(member.names, self._reported)):
            self._reported.update(missing)
            _log.warning(
                "the shared member's process has started without listeners that this one has. Unless they "
                "are registered on first use, as by `__declare_last__`, its commands and queries do not run "
                "them: %s. If they need one, register it when %s is imported",
                ", ".join(missing),
                self._module,
            )


def _listener_names() -> list[str]:
    """Name the program's listeners in this process, without those of SQLAlchemy and Oarlock."""
    names = set()
    for key, collections in _registry().copy().items():
        if key[1] in _EVENTS:
            for reference in collections.copy().values():
                function = _unwrapped(reference())
                is_named = hasattr(function, "__module__") and hasattr(function, "__qualname__")
                if is_named and not _is_from(function, "sqlalchemy", "oarlock"):
                    names.add(f"{module_of(function)}.{function.__qualname__} on {key[1]}")
    return sorted(names)


def _registry() -> dict[Any, Any]:
    if "oarlock.sqlalchemy" not in sys.modules:
        return {}
    return getattr(sys.modules.get("sqlalchemy.event.registry"), "_key_to_collection", {})


def _unwrapped(listener: Any) -> Any:
    """Return the program's function, which SQLAlchemy's wrappers have in their variable `fn`."""
    while _is_from(listener, "sqlalchemy") and getattr(listener, "__closure__", None):
        cells = dict(zip(listener.__code__.co_freevars, listener.__closure__, strict=True))
        if "fn" not in cells:
            break
        listener = cells["fn"].cell_contents
    return listener.func if isinstance(listener, partial) else listener


def _is_from(function: Any, *packages: str) -> bool:
    return str(getattr(function, "__module__", "")).partition(".")[0] in packages
