"""`Structures`: the state machine of a ready member, which keeps batteries by name.

The methods are those of the batteries, with the name first: `Dict.set(key, value)` is
`dict_set(name, key, value)`. Their names, parameters and defaults are a stored format, because the log has
them. Values are opaque bytes, so members never need the code of their clients.
"""

from __future__ import annotations

from typing import cast

from oarlock.library.named.kinds import (
    DictKind,
    StructureInfo,
)
from oarlock.library.named.queue_commands import QueueCommands
from oarlock.library.named.registry import changes_all, changes_key, reads_all, reads_key
from oarlock.library.named.schemas import completed
from oarlock.machine import command, query
from oarlock.machine.built_in.extensions import deadlines_of
from oarlock.machine.topics import topics


class Structures(QueueCommands):
    """Dictionaries, counters, sets and queues by name. A structure exists from its first write."""

    @query
    def structures(self) -> list[StructureInfo]:
        """Describe all structures, sorted by name."""
        return [self._structures[name].info(name, self._shared) for name in sorted(self._structures)]

    @command
    @topics(changes_all)
    def delete(self, name: str) -> bool:
        """Delete a structure with its contents, and return whether it existed."""
        if (found := self._structures.pop(name, None)) is not None:
            self._bytes -= found.size(self._shared)
            self._last_token = max(self._last_token, getattr(found.battery, "_last_token", 0))
            deadlines_of(self).discard(name)
            self._before_change(name, found)
            found.battery.clear()  # which frees a large structure in steps
        return found is not None

    @command
    def limit(self, total_bytes: int) -> None:
        """Set the limit on the size of all structures together. Existing items are kept."""
        if total_bytes < 0:
            raise ValueError(f"the limit must not be negative: {total_bytes}")
        self._bytes_max = total_bytes

    # ---- Dictionaries

    @command
    @topics(changes_key)
    def dict_set(self, name: str, key: str, value: bytes, ttl: float | None = None) -> None:
        self._run("dict", name, "set", key, value, ttl, grows=True)

    @command
    @topics(changes_key)
    def dict_setdefault(self, name: str, key: str, value: bytes, ttl: float | None = None) -> bytes:
        return cast("bytes", self._run("dict", name, "setdefault", key, value, ttl, grows=True))

    @command
    @topics(changes_key)
    def dict_replace(self, name: str, key: str, expected: bytes | None, value: bytes | None) -> bool:
        return bool(self._run("dict", name, "replace", key, expected, value, grows=True))

    @command
    @topics(changes_all)
    def dict_update(self, name: str, items: dict[str, bytes]) -> None:
        self._run("dict", name, "update", items, grows=True)

    @command
    @topics(changes_key)
    def dict_pop(self, name: str, key: str, default: bytes | None = None) -> bytes | None:
        value: bytes | None = self._run("dict", name, "pop", key)
        return default if value is None else value

    @command
    @topics(changes_all)
    def dict_clear(self, name: str) -> None:
        self._run("dict", name, "clear")

    @command
    @topics(changes_all)
    def dict_limit(self, name: str, maxsize: int) -> None:
        self._run("dict", name, "limit", maxsize)

    @query
    @topics(reads_key)
    def dict_get(self, name: str, key: str, default: bytes | None = None) -> bytes | None:
        found = self._find("dict", name)
        if found is None or (value := found.battery.get(key)) is None:
            return default
        return completed(value, found.schemas.table)

    @query
    @topics(reads_all)
    def dict_keys(self, name: str) -> list[str]:
        return cast("list[str]", self._read("dict", name, "keys"))

    @query
    @topics(reads_all)
    def dict_copy(self, name: str) -> dict[str, bytes]:
        found = self._find("dict", name) or DictKind()
        items: dict[str, bytes] = found.battery.copy()
        if not found.schemas.table:
            return items
        return dict(zip(items, found.schemas.complete_all(items.values()), strict=True))

    @query
    @topics(reads_all)
    def dict_size(self, name: str) -> int:
        return int(self._read("dict", name, "size"))

    # ---- Counters

    @command
    @topics(changes_key)
    def counter_add(self, name: str, key: str, amount: int = 1, ttl: float | None = None) -> int:
        return int(self._run("counter", name, "add", key, amount, ttl, grows=True))

    @command
    @topics(changes_key)
    def counter_pop(self, name: str, key: str) -> int:
        return int(self._run("counter", name, "pop", key))

    @command
    @topics(changes_all)
    def counter_clear(self, name: str) -> None:
        self._run("counter", name, "clear")

    @command
    @topics(changes_all)
    def counter_limit(self, name: str, maxsize: int) -> None:
        self._run("counter", name, "limit", maxsize)

    @query
    @topics(reads_key)
    def counter_get(self, name: str, key: str) -> int:
        return int(self._read("counter", name, "get", key))

    @query
    @topics(reads_all)
    def counter_copy(self, name: str) -> dict[str, int]:
        return cast("dict[str, int]", self._read("counter", name, "copy"))

    @query
    @topics(reads_all)
    def counter_most_common(self, name: str, count: int) -> list[tuple[str, int]]:
        return cast("list[tuple[str, int]]", self._read("counter", name, "most_common", count))

    @query
    @topics(reads_all)
    def counter_size(self, name: str) -> int:
        return int(self._read("counter", name, "size"))

    # ---- Sets

    @command
    @topics(changes_key)
    def set_add(self, name: str, item: str) -> bool:
        return bool(self._run("set", name, "add", item, grows=True))

    @command
    @topics(changes_all)
    def set_update(self, name: str, items: list[str]) -> None:
        self._run("set", name, "update", items, grows=True)

    @command
    @topics(changes_key)
    def set_discard(self, name: str, item: str) -> bool:
        return bool(self._run("set", name, "discard", item))

    @command
    @topics(changes_all)
    def set_clear(self, name: str) -> None:
        self._run("set", name, "clear")

    @command
    @topics(changes_all)
    def set_limit(self, name: str, maxsize: int) -> None:
        self._run("set", name, "limit", maxsize)

    @query
    @topics(reads_key)
    def set_contains(self, name: str, item: str) -> bool:
        return bool(self._read("set", name, "contains", item))

    @query
    @topics(reads_all)
    def set_copy(self, name: str) -> set[str]:
        return cast("set[str]", self._read("set", name, "copy"))

    @query
    @topics(reads_all)
    def set_size(self, name: str) -> int:
        return int(self._read("set", name, "size"))
