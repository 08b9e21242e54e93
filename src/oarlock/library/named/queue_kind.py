"""A named queue, with its size and the schemas of its items."""

from __future__ import annotations

import math
import struct
from collections.abc import Callable, Iterator, Sequence
from itertools import chain
from typing import Any

import msgspec

from oarlock.batteries import PriorityQueue
from oarlock.batteries.queue import Entry, Task
from oarlock.batteries.queue import Stored as StoredQueue
from oarlock.decoders import msgpack_decoder
from oarlock.library.named.kinds import (
    ITEM_BYTES,
    Header,
    Structure,
    StructureInfo,
)
from oarlock.library.named.schemas import completed, reference_of, strip
from oarlock.machine.clock import query_clock

STAMP = struct.Struct(">d")
"""Precedes each item of a queue: the cluster time from which it was first available."""
_SEARCHED_MAX = 100
"""How many of a queue's first entries are searched for the oldest item."""


class QueueKind(Structure):
    kind, _battery_type, _item_decoder = "queue", PriorityQueue[bytes], msgpack_decoder(Entry[bytes])
    _stored_type = StoredQueue

    def __init__(self) -> None:
        super().__init__()
        self._count_dead_letters()

    def _count_dead_letters(self) -> None:
        """Count the dead letters by schema. The queue forgets this whenever its contents are replaced."""
        self.battery.__oarlock_dead__().count_by(reference_of)

    def run(self, method: str, arguments: Sequence[Any]) -> Any:
        battery, schemas = self.battery, self.schemas
        match method:
            case "put":
                found: dict[bytes, bytes] = {}
                battery.put(item := strip(arguments[0], found), *arguments[1:])
                self.item_bytes += ITEM_BYTES + len(item)
                if found:
                    schemas.add([item], found)
                return None
            case "get":
                task = battery.get(*arguments)
                if task is None or not schemas.table:
                    return task
                return Task(task.token, completed(task.item, schemas.table), task.attempt)
            case "done":
                entry = battery._tasks.get(arguments[0])
                if is_done := battery.done(*arguments):
                    self.item_bytes -= ITEM_BYTES + len(entry.item)
                    schemas.release(reference_of(entry.item), 1)
                return is_done
            case "clear_dead":
                dead = battery.__oarlock_dead__()
                self.item_bytes -= ITEM_BYTES * len(dead) + dead.bytes
                for digest, count in dead.groups.items():
                    schemas.release(digest, count)
            case "clear":
                super().run(method, arguments)
                return self._count_dead_letters()
        return getattr(battery, method)(*arguments)

    def info(self, name: str, shared: bool) -> StructureInfo:
        battery, clock = self.battery, query_clock.get()
        time, entries = 0.0 if clock is None else clock.now, battery._entries
        first = chain(
            battery.__oarlock_first__(_SEARCHED_MAX), (entries[id_] for _, id_ in battery._waiting[:1])
        )
        waiting = (each.item for each in first if each.token >= 0 and each.until <= time)
        since = [STAMP.unpack_from(each)[0] for each in waiting]
        if since and clock is not None:  # makes an idle cluster log the time
            clock.valid_until = min(clock.valid_until, time + 1)
        busy = len(battery._deadlines) - battery._deadlines.count((time, math.inf))
        counts = battery.waiting(), busy, len(battery.__oarlock_dead__())
        return StructureInfo(
            name, self.kind, len(battery), self.size(shared), *counts, round(time - min([time, *since]), 3)
        )

    def load(self, header: Header, rows: Iterator[bytes]) -> None:
        super().load(header, rows)
        self._count_dead_letters()

    def _value_of(self, item: Entry[bytes]) -> bytes:
        return item.item

    def _convert(self, item: Entry[bytes], convert: Callable[[bytes], bytes]) -> Entry[bytes]:
        return msgspec.structs.replace(item, item=convert(item.item))
