"""`ConsumerTable`: the leases and subscriptions of consumers. Each queue knows which jobs they hold."""

import math
from collections.abc import Iterator
from itertools import islice
from typing import Any

import msgspec
from msgspec.structs import replace

from oarlock.decoders import msgpack_decoder
from oarlock.library.named.state.channels import Channel, Channels
from oarlock.library.named.state.kinds import Header
from oarlock.machine.built_in.timeline import Run, Timeline

CONSUMERS = "consumers"
"""The kind in the `Header` that precedes the table's rows in a snapshot."""


class Record(msgspec.Struct, array_like=True, frozen=True):
    """One consumer, as a snapshot stores it. A field that is added later needs a default.

    A snapshot may be reading a record, so its collections are replaced instead of changed.
    """

    id: int
    worker: str
    ttl: float
    until: float
    queues: list[str] = []
    """Includes all queues of which it holds jobs."""
    cursors: dict[str, int] = {}
    """Its subscriptions: see `oarlock.library.named.state.channels`."""
    serial: int = 0
    """The number of its latest take. An earlier one that arrives late has no effect."""
    taken: list[tuple[str, int]] = []
    """The queues and tokens of the jobs of that take, whose response may be lost."""


class ConsumerTable:
    """The consumers whose leases have not ended.

    Attributes:
        last_token: The highest ID of a consumer, or token of one of their jobs. So a token identifies a job
            among those of all queues of a consumer.
    """

    def __init__(self, last_token: int = 0) -> None:
        self.last_token = last_token
        self.records: dict[int, Record] = {}
        self.channels = Channels()
        self._deadlines = Timeline(Run)

    @property
    def earliest(self) -> float:
        """The cluster time at which the next lease expires."""
        runs = self._deadlines.runs
        return runs[0][0][0] if runs else math.inf

    def add(self, record: Record) -> None:
        self.records[record.id] = record
        self._deadlines.add((record.until, record.id))

    def change(self, id_: int, **fields: Any) -> None:
        self.records[id_] = replace(self.records[id_], **fields)

    def renew(self, record: Record, until: float) -> None:
        self._deadlines.remove((record.until, record.id))
        self.add(replace(record, until=until))

    def remove(self, record: Record) -> None:
        del self.records[record.id]
        self._deadlines.remove((record.until, record.id))
        for name, cursor in record.cursors.items():
            self.channels.unsubscribe(name, cursor)

    def first_expired(self, time: float) -> Record | None:
        return self.records[self._deadlines.runs[0][0][1]] if self.earliest <= time else None

    def rows(self) -> list[Any]:
        """Return the rows for a snapshot, which no command changes. A table that was never used has none."""
        if not self.last_token:
            return []
        channels = self.channels.by_name
        head = [self.last_token, len(channels), self.channels.start]
        rows: list[Any] = [Header("", CONSUMERS, 0, head, len(self.records), 0, 0)]
        for name, channel in channels.items():
            rows.append((name, channel.first, len(channel.messages)))
            rows += channel.messages
        return [*rows, *self.records.values()]

    @classmethod
    def load(cls, header: Header, rows: Iterator[bytes]) -> ConsumerTable:
        """Restore a table from the rows that follow its header."""
        table = cls()
        table.last_token, channels, table.channels.start = header.head
        for _ in range(channels):
            name, first, count = msgspec.msgpack.decode(next(rows))
            channel = table.channels.by_name[name] = Channel(first)
            for message in map(msgspec.msgpack.decode, islice(rows, count)):
                table.channels.append(channel, message)
        for record in map(msgpack_decoder(Record).decode, islice(rows, header.items)):
            table.add(record)
            for name, cursor in record.cursors.items():
                table.channels.subscribe(name, cursor)
        return table
