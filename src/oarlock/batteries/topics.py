"""Determines which watched queries of a built-in collection must be re-evaluated after a command.

A topic is a key, or a tuple that identifies a lock and an owner. The topic None stands for the whole
collection. Subclasses of the built-in collections are not tracked by key, because their methods may read or
write any key.
"""

from __future__ import annotations

from collections.abc import Hashable, Sequence
from typing import Any

from oarlock.batteries.counter import Counter
from oarlock.batteries.dictionary import Dict
from oarlock.batteries.locks import Locks
from oarlock.batteries.sets import Set
from oarlock.machine.lock_table import LockTable

_KEYED: dict[type, frozenset[str]] = {
    Dict: frozenset({"get", "set", "setdefault", "replace", "pop", "expire"}),
    Counter: frozenset({"get", "add", "pop", "expire"}),
    Set: frozenset({"contains", "add", "discard"}),
}
"""The methods that only touch the key in their first argument."""
_LOCK_COMMANDS = frozenset({"acquire", "renew", "release"})


def topic_of(battery: object, query: str, arguments: Sequence[Any]) -> Hashable | None:
    """Return the single key or (lock, owner) pair on which a query's result depends, or None."""
    if type(battery) in (Locks, LockTable):
        return tuple(arguments) if query in ("holder", "holders", "turn") else None
    keyed = query in _KEYED.get(type(battery), ())
    return (arguments[0],) if keyed and _is_hashable(arguments[0]) else None


def affected_by(battery: Any, command: str, arguments: Sequence[Any]) -> list[Hashable] | None:
    """Return the keys or (lock, owner) pairs that an applied command affected; None means possibly all."""
    if type(battery) in (Locks, LockTable) and command in _LOCK_COMMANDS:
        name, owner = arguments[:2]
        return [(name,), *((name, each) for each in (owner, *battery.next_in_line(name)))]
    keyed = command in _KEYED.get(type(battery), ())
    return [(arguments[0],)] if keyed and _is_hashable(arguments[0]) else None


def _is_hashable(key: object) -> bool:
    try:
        return key not in {}  # noqa: RUF060 - the lookup hashes the key
    except TypeError:
        return False
