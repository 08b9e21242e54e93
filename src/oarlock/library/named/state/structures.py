"""`Structures`: the state machine of a ready member, which keeps batteries by name.

The methods are those of the batteries, with the name first: `Dict.set(key, value)` is
`dict_set(name, key, value)`. Their names, parameters and defaults are a stored format, because the log has
them. Values are opaque bytes, so members never need the code of their clients.

`docs/internals/library.md` has the recipe for a new operation.
"""

import math
from collections import Counter
from collections.abc import Hashable, Sequence
from heapq import nsmallest
from typing import Any

from oarlock.errors import OarlockError, UsageError
from oarlock.library.named.state.consumer_commands import ConsumerCommands
from oarlock.library.named.state.kinds import ITEM_BYTES, CounterKind, DictKind, Keyed, SetKind, StructureInfo
from oarlock.library.named.state.operations import (
    Rehearsal,
    changes_all,
    changes_key,
    changes_nothing_watched,
    operation,
    reads_all,
    reads_key,
    reads_keys,
)
from oarlock.library.named.state.queue_commands import QueueCommands
from oarlock.library.named.state.queue_kind import QueueKind
from oarlock.library.named.state.registry import check_name, kind_named
from oarlock.library.named.state.steps import (
    Draft,
    LoggedStep,
    Outcome,
    Prepared,
    commands_among,
    prepare,
    prepare_all,
    rehearse_all,
    rehearse_size,
    run_all,
    topics_of,
)
from oarlock.library.named.state.summaries import SUMMARIES_MAX, Overview
from oarlock.machine import command, now, query
from oarlock.machine.built_in.extensions import deadlines_of, prepare_expiry
from oarlock.machine.clock import query_clock, running_extensions
from oarlock.machine.levels import Since
from oarlock.machine.values.calls import Call, spec_of

KEYS_MAX = 10_000
"""Limit on the keys that one call reads by name."""
_TTL_SECONDS = 0.1
"""How far a TTL that is read may lag behind the clock."""
_UNREAD_BYTES = 64 << 10
"""How much a channel may hold even on a full disk, so that workers can still be sent instructions."""


def _rehearse_ttl(kind: type[Keyed]) -> Rehearsal:
    """Return a rehearsal that only checks the kind, because the result of a TTL query is no condition."""
    return lambda draft, name, key: draft.of(kind, name)


def _rehearse_lock_held(draft: Draft, name: str, owner: str) -> bool:
    return bool(running_extensions().locks.is_held(name, owner))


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
        return self._structures[name].info(name)

    @query
    def overview(self, first: str = "", count: int = SUMMARIES_MAX) -> Overview:
        """Summarize some structures for an operator, from one name on."""
        count = min(max(count, 0), SUMMARIES_MAX)
        names = nsmallest(count + 1, filter(first.__le__, self._structures))
        summaries = [self._structures[name].summary(name) for name in names[:count]]
        following = names[count] if len(names) > count else None
        return Overview(summaries, following, len(self._structures), self._bytes, self._bytes_max)

    @command
    @operation(changes_all)
    def delete(self, name: str) -> bool:
        """Delete a structure with its contents, and return whether it existed."""
        if (found := self._structures.pop(name, None)) is not None:
            self._bytes -= found.counted
            if isinstance(found, QueueKind):
                last_job = found.battery._last_id if self._level >= Since.JOBS else 0
                self._last_token = max(self._last_token, found.battery._last_token, last_job)
            deadlines_of(self).discard(name)
            self._preserve(name, found)
            found.clear()  # which frees a large structure in steps
        return found is not None

    @command
    def limit(self, total_bytes: int) -> None:
        """Set the limit on the size of all structures together. Existing items are kept."""
        if total_bytes < 0:
            raise ValueError(f"the limit must not be negative: {total_bytes}")
        self._bytes_max = total_bytes

    @command
    @operation(changes_nothing_watched, since=Since.BUDGETS)
    def budget(self, name: str, kind: str, total_bytes: int | None) -> None:
        """Set the limit on the size of one structure, or remove it. Existing items are kept."""
        if total_bytes is not None and total_bytes < 0:
            raise ValueError(f"the budget must not be negative: {total_bytes}")
        if (found := self._structures.get(name)) is None:
            if total_bytes is None:
                return
            self._need_name()
            check_name(name)
            found = self._structures[name] = self._new(kind_named(kind), name)
        elif found.kind != kind:
            raise found.wrong_kind(kind, name)
        self._preserve(name, found)
        found.budget = total_bytes

    # ---- Transactions

    @command
    @operation(_applied_topics, since=Since.TRANSACTIONS)
    def transaction(self, steps: list[LoggedStep]) -> Outcome:
        """Run all steps, or none: see `oarlock.library.named.state.steps`."""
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
        """Return how much a command would add now: see `oarlock.library.serving.disk_limit`."""
        draft = Draft(self)
        try:
            if call.name == "transaction":
                [steps] = spec_of(Structures.transaction, self).arguments_of(call)
                prepared = prepare_all(self, steps)
            else:
                prepared = [prepare(self, call)]
            rehearse_all(prepared, draft)
        except OarlockError, OverflowError, ValueError:  # It is no step, or will fail by itself.
            return 0
        return draft.growth + self._backlog_added_by(prepared)

    def _backlog_added_by(self, steps: list[Prepared]) -> int:
        """Return the size of the messages that steps broadcast to channels with many unread bytes."""
        channels, added = self._consumers.channels.by_name, Counter[str]()
        broadcasts = (each.arguments for each in steps if each.method is Structures.channel_broadcast)
        for name, message in broadcasts:
            if name in channels:
                added[name] += ITEM_BYTES + len(message)
        return sum(size for name, size in added.items() if channels[name].bytes + size > _UNREAD_BYTES)

    @command
    @operation(changes_nothing_watched, since=Since.TRANSACTIONS, step=_rehearse_lock_held)
    def lock_held(self, name: str, owner: str) -> bool:
        """Return whether an owner holds a built-in lock. This is a command because it needs the clock."""
        return bool(running_extensions().locks.is_held(name, owner))

    # ---- What dictionaries, counters and sets have in common

    def _ttl(self, kind: type[Keyed], name: str, key: str) -> float | None:
        found = self._find(kind, name)
        if found is None or key not in found.battery:
            return None
        until, clock = found.deadlines.until(key), query_clock.get()
        if clock is not None and until < math.inf:  # makes an idle cluster log the time
            clock.valid_until = min(clock.valid_until, clock.now + _TTL_SECONDS)
        return round(until - (now() if clock is None else clock.now), 3)

    # ---- Dictionaries

    @command
    @operation(changes_key, step=True)
    def dict_set(self, name: str, key: str, value: bytes, ttl: float | None = None) -> None:
        self._change_keys(DictKind, name, [key], lambda found: found.set(key, value, ttl), grows=True)

    @command
    @operation(changes_key, step=True)
    def dict_setdefault(self, name: str, key: str, value: bytes, ttl: float | None = None) -> bytes:
        def setdefault(found: DictKind) -> bytes:
            if (existing := found.get(key)) is not None:
                return existing
            found.set(key, value, ttl)
            return value

        return self._change_keys(DictKind, name, [key], setdefault, grows=True)

    @command
    @operation(changes_key, step=True)
    def dict_replace(self, name: str, key: str, expected: bytes | None, value: bytes | None) -> bool:
        def replace(found: DictKind) -> bool:
            return found.replace(key, expected, value)

        return self._change_keys(DictKind, name, [key], replace, grows=value is not None, creates=True)

    @command
    @operation(changes_key, since=Since.TTL_COMMANDS, step=True)
    def dict_add(self, name: str, key: str, value: bytes, ttl: float | None = None) -> bool:
        def add(found: DictKind) -> bool:
            if is_new := key not in found:
                found.set(key, value, ttl)
            elif ttl is not None:  # An invalid TTL is refused whether or not the key exists.
                prepare_expiry(found.battery, ttl)
            return is_new

        return self._change_keys(DictKind, name, [key], add, grows=True)

    @command
    @operation(changes_key, since=Since.TTL_COMMANDS, step=True)
    def dict_set_keeping_ttl(self, name: str, key: str, value: bytes, ttl: float | None = None) -> None:
        self._change_keys(
            DictKind, name, [key], lambda found: found.set(key, value, ttl, keep_ttl=True), grows=True
        )

    @command
    @operation(changes_key, since=Since.TTL_COMMANDS, step=True)
    def dict_replace_keeping_ttl(
        self, name: str, key: str, expected: bytes | None, value: bytes | None
    ) -> bool:
        def replace(found: DictKind) -> bool:
            return found.replace(key, expected, value, keep_ttl=True)

        return self._change_keys(DictKind, name, [key], replace, grows=value is not None, creates=True)

    @command
    @operation(changes_key, since=Since.TTL_COMMANDS, step=True)
    def dict_expire(self, name: str, key: str, ttl: float | None) -> bool:
        return self._change_keys(DictKind, name, [key], lambda found: found.set_ttl(key, ttl), grows=False)

    @command
    @operation(changes_all, step=True)
    def dict_update(self, name: str, items: dict[str, bytes]) -> None:
        self._change_keys(DictKind, name, items, lambda found: found.update(items), grows=True)

    @command
    @operation(changes_key, step=True)
    def dict_pop(self, name: str, key: str, default: bytes | None = None) -> bytes | None:
        return self._change_keys(DictKind, name, [key], lambda found: found.pop(key, default), grows=False)

    @command
    @operation(changes_all)
    def dict_clear(self, name: str) -> None:
        self._change(DictKind, name, DictKind.clear)

    @command
    @operation(changes_all)
    def dict_limit(self, name: str, maxsize: int) -> None:
        self._change(DictKind, name, DictKind.limit, maxsize, creates=True)

    @query
    @operation(reads_key, step=True)
    def dict_get(self, name: str, key: str, default: bytes | None = None) -> bytes | None:
        return self._read_keys(DictKind, name, [key]).get(key, default)

    @query
    @operation(reads_keys)
    def dict_get_many(self, name: str, keys: list[str]) -> dict[str, bytes]:
        check_keys(len(keys))
        found = self._read(DictKind, name)
        items = {key: found.battery[key] for key in keys if key in found.battery}
        return dict(zip(items, found.schemas.complete_all(items.values()), strict=True))

    @query
    @operation(reads_key, step=_rehearse_ttl(DictKind))
    def dict_ttl(self, name: str, key: str) -> float | None:
        return self._ttl(DictKind, name, key)

    @query
    @operation(reads_all)
    def dict_page(self, name: str, first: str, prefix: str) -> tuple[dict[str, bytes], str | None]:
        return self._read(DictKind, name).page(first, prefix)

    @query
    @operation(reads_all)
    def dict_keys(self, name: str) -> list[str]:
        return self._read(DictKind, name).battery.keys()

    @query
    @operation(reads_all)
    def dict_copy(self, name: str) -> dict[str, bytes]:
        found = self._read(DictKind, name)
        items = found.battery.copy()
        if not found.schemas.table:
            return items
        return dict(zip(items, found.schemas.complete_all(items.values()), strict=True))

    @query
    @operation(reads_all, step=rehearse_size(DictKind))
    def dict_size(self, name: str) -> int:
        return self._read(DictKind, name).battery.size()

    # ---- Counters

    @command
    @operation(changes_key, step=True)
    def counter_add(self, name: str, key: str, amount: int = 1, ttl: float | None = None) -> int:
        return self._change_keys(
            CounterKind, name, [key], lambda found: found.add(key, amount, ttl), grows=True
        )

    @command
    @operation(changes_key, step=True)
    def counter_pop(self, name: str, key: str) -> int:
        return self._change_keys(CounterKind, name, [key], lambda found: found.pop(key), grows=False)

    @command
    @operation(changes_key, since=Since.TTL_COMMANDS, step=True)
    def counter_expire(self, name: str, key: str, ttl: float | None) -> bool:
        return self._change_keys(CounterKind, name, [key], lambda found: found.set_ttl(key, ttl), grows=False)

    @command
    @operation(changes_all)
    def counter_clear(self, name: str) -> None:
        self._change(CounterKind, name, CounterKind.clear)

    @command
    @operation(changes_all)
    def counter_limit(self, name: str, maxsize: int) -> None:
        self._change(CounterKind, name, CounterKind.limit, maxsize, creates=True)

    @query
    @operation(reads_key, step=True)
    def counter_get(self, name: str, key: str) -> int:
        return self._read_keys(CounterKind, name, [key]).battery.get(key)

    @query
    @operation(reads_all)
    def counter_get_many(self, name: str, keys: list[str]) -> dict[str, int]:
        check_keys(len(keys))
        found = self._read(CounterKind, name)
        return {key: found.battery[key] for key in keys}

    @query
    @operation(reads_key, step=_rehearse_ttl(CounterKind))
    def counter_ttl(self, name: str, key: str) -> float | None:
        return self._ttl(CounterKind, name, key)

    @query
    @operation(reads_all)
    def counter_page(self, name: str, first: str, prefix: str) -> tuple[dict[str, int], str | None]:
        return self._read(CounterKind, name).page(first, prefix)

    @query
    @operation(reads_all)
    def counter_copy(self, name: str) -> dict[str, int]:
        return self._read(CounterKind, name).battery.copy()

    @query
    @operation(reads_all)
    def counter_most_common(self, name: str, count: int) -> list[tuple[str, int]]:
        return self._read(CounterKind, name).battery.most_common(count)

    @query
    @operation(reads_all, step=rehearse_size(CounterKind))
    def counter_size(self, name: str) -> int:
        return self._read(CounterKind, name).battery.size()

    # ---- Sets

    @command
    @operation(changes_key, step=True)
    def set_add(self, name: str, item: str) -> bool:
        return self._change_keys(SetKind, name, [item], lambda found: found.add(item), grows=True)

    @command
    @operation(changes_all, step=True)
    def set_update(self, name: str, items: list[str]) -> None:
        self._change_keys(SetKind, name, items, lambda found: found.update(items), grows=True)

    @command
    @operation(changes_key, step=True)
    def set_discard(self, name: str, item: str) -> bool:
        return self._change_keys(SetKind, name, [item], lambda found: found.discard(item), grows=False)

    @command
    @operation(changes_all)
    def set_clear(self, name: str) -> None:
        self._change(SetKind, name, SetKind.clear)

    @command
    @operation(changes_all)
    def set_limit(self, name: str, maxsize: int) -> None:
        self._change(SetKind, name, SetKind.limit, maxsize, creates=True)

    @query
    @operation(reads_key, step=True)
    def set_contains(self, name: str, item: str) -> bool:
        return item in self._read_keys(SetKind, name, [item])

    @query
    @operation(reads_all)
    def set_page(self, name: str, first: str, prefix: str) -> tuple[list[str], str | None]:
        items, following = self._read(SetKind, name).page(first, prefix)
        return list(items), following

    @query
    @operation(reads_all)
    def set_copy(self, name: str) -> set[str]:
        return self._read(SetKind, name).battery.copy()

    @query
    @operation(reads_all, step=rehearse_size(SetKind))
    def set_size(self, name: str) -> int:
        return self._read(SetKind, name).battery.size()


def check_keys(count: int) -> None:
    if count > KEYS_MAX:
        raise UsageError(f"one call can read at most {KEYS_MAX:,} keys, not {count:,}: use `scan`")
