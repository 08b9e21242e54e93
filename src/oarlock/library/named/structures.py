"""`Structures`: the state machine of a ready member, which keeps batteries by name.

The methods are those of the batteries, with the name first: `Dict.set(key, value)` is
`dict_set(name, key, value)`. Their names, parameters and defaults are a stored format, because the log has
them. Values are opaque bytes, so members never need the code of their clients.
"""

from __future__ import annotations

import math
from collections import Counter
from collections.abc import Hashable, Sequence
from heapq import nsmallest
from typing import Any, cast

from msgspec.structs import replace

from oarlock.errors import OarlockError, UsageError
from oarlock.library.named.consumer_commands import ConsumerCommands
from oarlock.library.named.kinds import ITEM_BYTES, DictKind, Keyed, StructureInfo
from oarlock.library.named.queue_commands import QueueCommands
from oarlock.library.named.registry import changes_all, changes_key, reads_all, reads_key, reads_keys
from oarlock.library.named.schemas import completed
from oarlock.library.named.steps import (
    Draft,
    LoggedStep,
    Outcome,
    Prepared,
    commands_among,
    is_step,
    on_keys,
    prepare,
    prepare_all,
    rehearse_all,
    run_all,
    step,
    topics_of,
)
from oarlock.library.named.summaries import SUMMARIES_MAX, Overview
from oarlock.machine import command, now, query
from oarlock.machine.built_in.extensions import deadlines_of
from oarlock.machine.clock import query_clock, running_extensions
from oarlock.machine.declare import needs_level
from oarlock.machine.topics import topics
from oarlock.machine.values.calls import Call, spec_of

KEYS_MAX = 10_000
"""Limit on the keys that one call reads by name."""
_TTL_SECONDS = 0.1
"""How far a TTL that is read may lag behind the clock."""
_UNREAD_BYTES = 64 << 10
"""How much a channel may hold even on a full disk, so that workers can still be sent instructions."""


def _size_of(kind: str) -> Any:
    def rehearse(draft: Draft, name: str) -> int:
        change = draft.of(kind, name)
        return len(change.found.battery) + change.items

    return rehearse


def _with_default(method: str) -> Any:
    def rehearse(draft: Draft, name: str, key: str, default: bytes | None) -> Any:
        value = draft.of("dict", name).run(method, (key,))
        return default if value is None else value

    return rehearse


def _has_kind(kind: str) -> Any:
    return lambda draft, name, *_: draft.of(kind, name)


def _applied_topics(machine: Structures, arguments: Sequence[Any]) -> list[Hashable] | None:
    return machine._changed


class Structures(QueueCommands, ConsumerCommands):
    """Dictionaries, counters, sets and queues by name. A structure exists from its first write."""

    __oarlock_pure_queries__ = True
    """No query changes an attribute, so the members need not look for that around each one."""

    @query
    def structures(self) -> list[StructureInfo]:
        """Describe all structures, sorted by name."""
        return [self._describe(name) for name in sorted(self._structures)]

    def _describe(self, name: str) -> StructureInfo:
        found = self._structures[name]
        info = found.info(name, self._shared)
        return info if found.budget is None else replace(info, budget=found.budget)

    @query
    def overview(self, first: str = "", count: int = SUMMARIES_MAX) -> Overview:
        """Summarize some structures for an operator, from one name on."""
        count = min(max(count, 0), SUMMARIES_MAX)
        names = nsmallest(count + 1, filter(first.__le__, self._structures))
        summaries = [self._structures[name].summary(name, self._shared) for name in names[:count]]
        following = names[count] if len(names) > count else None
        return Overview(summaries, following, len(self._structures), self._bytes, self._bytes_max)

    @command
    @topics(changes_all)
    def delete(self, name: str) -> bool:
        """Delete a structure with its contents, and return whether it existed."""
        if (found := self._structures.pop(name, None)) is not None:
            self._bytes -= found.size(self._shared)
            self._last_token = max(self._last_token, getattr(found.battery, "_last_token", 0))
            if self._shared:
                self._last_token = max(self._last_token, getattr(found.battery, "_last_id", 0))
            deadlines_of(self).discard(name)
            self._before_change(name, found)
            found.run("clear", ())  # which frees a large structure in steps
        return found is not None

    @command
    def limit(self, total_bytes: int) -> None:
        """Set the limit on the size of all structures together. Existing items are kept."""
        if total_bytes < 0:
            raise ValueError(f"the limit must not be negative: {total_bytes}")
        self._bytes_max = total_bytes

    @command
    @needs_level(3)
    @topics(lambda *_: [])
    def budget(self, name: str, kind: str, total_bytes: int | None) -> None:
        """Set the limit on the size of one structure, or remove it. Existing items are kept."""
        if total_bytes is not None and total_bytes < 0:
            raise ValueError(f"the budget must not be negative: {total_bytes}")
        if (found := self._find(kind, name)) is None:
            if total_bytes is None:
                return
            self._need_name()
            found = self._structures[name] = self._new(kind, name)
        self._before_change(name, found)
        found.budget = total_bytes

    # ---- Transactions

    @command
    @needs_level(3)
    @topics(_applied_topics)
    def transaction(self, steps: list[LoggedStep]) -> Outcome:
        """Run all steps, or none: see `oarlock.library.named.steps`."""
        self._changed = []
        prepared, draft = prepare_all(self, steps), Draft(self)
        if unmet := rehearse_all(prepared, draft):
            return Outcome([], unmet)
        draft.check_budgets()
        return self._apply(prepared)

    def _apply(self, steps: list[Prepared]) -> Outcome:
        self._rehearsed, self._changed = True, None
        try:
            results = run_all(self, steps)
        finally:
            self._rehearsed = False
        self._changed = topics_of(self, steps)
        return Outcome(results, [])

    @query
    def read_transaction(self, steps: list[LoggedStep]) -> Outcome:
        """Like `transaction`, if all steps are queries."""
        prepared = prepare_all(self, steps)
        if commands := commands_among(prepared):
            raise UsageError(f"{commands[0].spec.name} is a command, so it needs `transaction`")
        if unmet := rehearse_all(prepared, Draft(self)):
            return Outcome([], unmet)
        return Outcome(run_all(self, prepared), [])

    def __oarlock_growth__(self, call: Call) -> int:
        """Return how much a command would add now: see `oarlock.library.member.disk_limit`."""
        draft = Draft(self)
        try:
            if call.name == "transaction":
                [steps] = spec_of(Structures.transaction, self).arguments_of(call)
                prepared = prepare_all(self, steps)
            else:
                prepared = [prepare(self, call)] if is_step(self, call.name) else []
            rehearse_all(prepared, draft)
        except (OarlockError, OverflowError, ValueError):  # The command itself reports this.
            return 0
        return draft.growth + self._backlog_added_by(prepared)

    def _backlog_added_by(self, steps: list[Prepared]) -> int:
        """Return the size of the messages that steps broadcast to channels with many unread bytes."""
        channels, added = self._consumers.channels.by_name, Counter[str]()
        for name, message in (each.arguments for each in steps if each.spec.name == "channel_broadcast"):
            if name in channels:
                added[name] += ITEM_BYTES + len(message)
        return sum(size for name, size in added.items() if channels[name].bytes + size > _UNREAD_BYTES)

    @command
    @needs_level(3)
    @topics(lambda *_: [])
    @step(lambda draft, name, owner: running_extensions().locks.is_held(name, owner))
    def lock_held(self, name: str, owner: str) -> bool:
        """Return whether an owner holds a built-in lock. This is a command because it needs the clock."""
        return bool(running_extensions().locks.is_held(name, owner))

    # ---- What dictionaries, counters and sets have in common

    def _page(self, kind: str, name: str, first: str, prefix: str) -> tuple[dict[str, Any], str | None]:
        found = self._find(kind, name)
        return ({}, None) if found is None else cast("Keyed", found).page(first, prefix)

    def _ttl(self, kind: str, name: str, key: str) -> float | None:
        found = self._find(kind, name)
        if found is None or key not in found.battery:
            return None
        until, clock = found.deadlines.until(key), query_clock.get()
        if clock is not None and until < math.inf:  # makes an idle cluster log the time
            clock.valid_until = min(clock.valid_until, clock.now + _TTL_SECONDS)
        return round(until - (now() if clock is None else clock.now), 3)

    # ---- Dictionaries

    @command
    @topics(changes_key)
    @step(on_keys("dict", "set", creates=True))
    def dict_set(self, name: str, key: str, value: bytes, ttl: float | None = None) -> None:
        self._run("dict", name, "set", key, value, ttl, grows=True)

    @command
    @topics(changes_key)
    @step(on_keys("dict", "setdefault", creates=True))
    def dict_setdefault(self, name: str, key: str, value: bytes, ttl: float | None = None) -> bytes:
        return cast("bytes", self._run("dict", name, "setdefault", key, value, ttl, grows=True))

    @command
    @topics(changes_key)
    @step(on_keys("dict", "replace", creates=True))
    def dict_replace(self, name: str, key: str, expected: bytes | None, value: bytes | None) -> bool:
        return bool(self._run("dict", name, "replace", key, expected, value, grows=True))

    @command
    @needs_level(3)
    @topics(changes_key)
    @step(on_keys("dict", "add", creates=True))
    def dict_add(self, name: str, key: str, value: bytes, ttl: float | None = None) -> bool:
        return bool(self._run("dict", name, "add", key, value, ttl, grows=True))

    @command
    @needs_level(3)
    @topics(changes_key)
    @step(on_keys("dict", "set_keeping_ttl", creates=True))
    def dict_set_keeping_ttl(self, name: str, key: str, value: bytes, ttl: float | None = None) -> None:
        self._run("dict", name, "set_keeping_ttl", key, value, ttl, grows=True)

    @command
    @needs_level(3)
    @topics(changes_key)
    @step(on_keys("dict", "replace_keeping_ttl", creates=True))
    def dict_replace_keeping_ttl(
        self, name: str, key: str, expected: bytes | None, value: bytes | None
    ) -> bool:
        return bool(self._run("dict", name, "replace_keeping_ttl", key, expected, value, grows=True))

    @command
    @needs_level(3)
    @topics(changes_key)
    @step(on_keys("dict", "set_ttl"))
    def dict_expire(self, name: str, key: str, ttl: float | None) -> bool:
        return bool(self._run("dict", name, "set_ttl", key, ttl))

    @command
    @topics(changes_all)
    @step(on_keys("dict", "update", creates=True))
    def dict_update(self, name: str, items: dict[str, bytes]) -> None:
        self._run("dict", name, "update", items, grows=True)

    @command
    @topics(changes_key)
    @step(_with_default("pop"))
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
    @step(_with_default("get"))
    def dict_get(self, name: str, key: str, default: bytes | None = None) -> bytes | None:
        found = self._find("dict", name)
        if found is None or (value := found.battery.get(key)) is None:
            return default
        return completed(value, found.schemas.table)

    @query
    @topics(reads_keys)
    def dict_get_many(self, name: str, keys: list[str]) -> dict[str, bytes]:
        check_keys(len(keys))
        found = self._find("dict", name) or DictKind()
        items = {key: found.battery[key] for key in keys if key in found.battery}
        return dict(zip(items, found.schemas.complete_all(items.values()), strict=True))

    @query
    @topics(reads_key)
    @step(_has_kind("dict"))
    def dict_ttl(self, name: str, key: str) -> float | None:
        return self._ttl("dict", name, key)

    @query
    @topics(reads_all)
    def dict_page(self, name: str, first: str, prefix: str) -> tuple[dict[str, bytes], str | None]:
        return self._page("dict", name, first, prefix)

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
    @step(_size_of("dict"))
    def dict_size(self, name: str) -> int:
        return int(self._read("dict", name, "size"))

    # ---- Counters

    @command
    @topics(changes_key)
    @step(on_keys("counter", "add", creates=True))
    def counter_add(self, name: str, key: str, amount: int = 1, ttl: float | None = None) -> int:
        return int(self._run("counter", name, "add", key, amount, ttl, grows=True))

    @command
    @topics(changes_key)
    @step(on_keys("counter", "pop"))
    def counter_pop(self, name: str, key: str) -> int:
        return int(self._run("counter", name, "pop", key))

    @command
    @needs_level(3)
    @topics(changes_key)
    @step(on_keys("counter", "set_ttl"))
    def counter_expire(self, name: str, key: str, ttl: float | None) -> bool:
        return bool(self._run("counter", name, "set_ttl", key, ttl))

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
    @step(on_keys("counter", "get"))
    def counter_get(self, name: str, key: str) -> int:
        return int(self._read("counter", name, "get", key))

    @query
    @topics(reads_all)
    def counter_get_many(self, name: str, keys: list[str]) -> dict[str, int]:
        check_keys(len(keys))
        found = self._find("counter", name)
        return {key: 0 if found is None else found.battery[key] for key in keys}

    @query
    @topics(reads_key)
    @step(_has_kind("counter"))
    def counter_ttl(self, name: str, key: str) -> float | None:
        return self._ttl("counter", name, key)

    @query
    @topics(reads_all)
    def counter_page(self, name: str, first: str, prefix: str) -> tuple[dict[str, int], str | None]:
        return self._page("counter", name, first, prefix)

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
    @step(_size_of("counter"))
    def counter_size(self, name: str) -> int:
        return int(self._read("counter", name, "size"))

    # ---- Sets

    @command
    @topics(changes_key)
    @step(on_keys("set", "add", creates=True))
    def set_add(self, name: str, item: str) -> bool:
        return bool(self._run("set", name, "add", item, grows=True))

    @command
    @topics(changes_all)
    @step(on_keys("set", "update", creates=True))
    def set_update(self, name: str, items: list[str]) -> None:
        self._run("set", name, "update", items, grows=True)

    @command
    @topics(changes_key)
    @step(on_keys("set", "discard"))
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
    @step(on_keys("set", "contains"))
    def set_contains(self, name: str, item: str) -> bool:
        return bool(self._read("set", name, "contains", item))

    @query
    @topics(reads_all)
    def set_page(self, name: str, first: str, prefix: str) -> tuple[list[str], str | None]:
        items, following = self._page("set", name, first, prefix)
        return list(items), following

    @query
    @topics(reads_all)
    def set_copy(self, name: str) -> set[str]:
        return cast("set[str]", self._read("set", name, "copy"))

    @query
    @topics(reads_all)
    @step(_size_of("set"))
    def set_size(self, name: str) -> int:
        return int(self._read("set", name, "size"))


def check_keys(count: int) -> None:
    if count > KEYS_MAX:
        raise UsageError(f"one call can read at most {KEYS_MAX:,} keys, not {count:,}: use `scan`")
