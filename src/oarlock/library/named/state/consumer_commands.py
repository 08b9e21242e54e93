"""The commands and queries of consumers and channels. They are a stored format.

A consumer's jobs are tasks without a deadline of their own, so one renewal covers them all. When its lease
ends, they return to their queues. Its takes are numbered, so that it can undo one whose response it lacks.
"""

import math
from collections.abc import Hashable, Sequence
from typing import Any

from oarlock.batteries import Full
from oarlock.library.named.state.consumer_table import ConsumerTable, Record
from oarlock.library.named.state.job_messages import (
    SOURCES_MAX,
    WORKER_BYTES_MAX,
    Batch,
    Messages,
    Report,
    Taken,
    check_attempts,
    check_batch,
    check_delay,
    check_sources,
    cut,
)
from oarlock.library.named.state.operations import changes_all, changes_nothing_watched, operation
from oarlock.library.named.state.queue_kind import QueueKind
from oarlock.library.named.state.registry import Registry, check_name
from oarlock.machine import command, now, query
from oarlock.machine.built_in.extensions import deadlines_of, prepare_expiry
from oarlock.machine.clock import deadline, running_epoch
from oarlock.machine.levels import Since
from oarlock.machine.topics import claims, topics

CONSUMERS_MAX = 20_000
SUBSCRIPTIONS_MAX = 50_000
BATCH_BYTES = 256 << 10
"""A take ends once it has this many bytes, because every member keeps its result for a retry."""
_LEASES = ""
"""The key whose deadline is that of the next lease to expire. No structure can have this name."""


def _channel(name: str) -> Hashable:
    return "", "channel", name


def _consumer(id_: int) -> Hashable:
    return "", "consumer", id_


def _touched(machine: ConsumerCommands, arguments: Sequence[Any]) -> list[Hashable]:
    return machine._touched


def _expired(machine: ConsumerCommands, arguments: Sequence[Any]) -> list[Hashable]:
    return machine._touched if arguments[0] == _LEASES else changes_all(machine, arguments)


class ConsumerCommands(Registry):
    """The part of `Structures` that concerns consumers, channels, and the reports of workers."""

    # ---- Leases

    @command
    @operation(changes_nothing_watched, since=Since.CONSUMERS)
    def consumer_open(self, worker: str, ttl: float) -> int:
        """Begin a lease, and return its ID."""
        table, until = self._consumers, deadline(ttl)
        if len(table.records) >= CONSUMERS_MAX:
            raise Full(f"there are {CONSUMERS_MAX:,} consumers, which is the limit: close some")
        table.last_token = max(table.last_token, running_epoch()) + 1
        table.add(Record(table.last_token, cut(worker, WORKER_BYTES_MAX), ttl, until))
        self._schedule_leases()
        return table.last_token

    @command
    @operation(changes_nothing_watched, since=Since.CONSUMERS)
    def consumer_renew(self, consumer: int) -> bool:
        """Renew a lease, and return whether it still existed."""
        if (record := self._consumers.records.get(consumer)) is not None:
            self._consumers.renew(record, deadline(record.ttl))
        return record is not None

    @command
    @operation(_touched, since=Since.CONSUMERS)
    def consumer_close(self, consumer: int, refund: bool) -> None:
        """End a lease. With `refund`, the attempts at the jobs that it holds do not count."""
        self._touched = []
        if (record := self._consumers.records.get(consumer)) is not None:
            self._end_lease(record, refund)

    def _end_lease(self, record: Record, refund: bool) -> None:
        self._consumers.remove(record)
        self._touched.append(_consumer(record.id))
        for name in record.queues:
            if self._holds_any(record.id, name):
                self._touch(name)
                self._change(QueueKind, name, QueueKind.give_back_all, record.id, refund)

    def _holds_any(self, consumer: int, name: str) -> bool:
        return (queue := self._queue(name)) is not None and consumer in queue.battery.held

    def _touch(self, name: str) -> None:
        self._touched += changes_all(self, [name])

    def _schedule_leases(self) -> None:
        if (due := self._consumers.earliest) < deadlines_of(self).until(_LEASES):
            schedule: Any = prepare_expiry(self, due - now() + 1)
            schedule(_LEASES, until=due)

    @topics(_expired)
    def __oarlock_expire__(self, key: str) -> None:
        if key != _LEASES:
            super().__oarlock_expire__(key)
            return
        self._touched = []
        while (record := self._consumers.first_expired(now())) is not None:
            self._end_lease(record, False)
        self._schedule_leases()

    def __oarlock_release__(self) -> None:
        super().__oarlock_release__()
        self._consumers = ConsumerTable(self._consumers.last_token)

    # ---- Taking and reporting

    @command
    @operation(lambda machine, arguments: changes_all(machine, [arguments[0].queue]), since=Since.JOBS)
    def job_report(self, report: Report) -> bool:
        """End an attempt. Return False if its token has lost the job, and nothing has changed."""
        check_delay(report.delay or 0.0)
        name = report.queue
        return self._queue(name) is not None and self._change(QueueKind, name, QueueKind.report, report)

    @command
    @operation(changes_all, since=Since.JOBS)
    def queue_finish(self, name: str, token: int, job: int) -> bool:
        """Like `job_report` with the outcome "done"."""
        return self._queue(name) is not None and self._change(QueueKind, name, QueueKind.finish, token, job)

    def _queue(self, name: str) -> QueueKind | None:
        """Return a queue, or None even if another kind of structure has taken its name."""
        found = self._structures.get(name)
        return found if isinstance(found, QueueKind) else None

    @command
    @operation(_touched, since=Since.CONSUMERS)
    @claims
    def consumer_take(
        self,
        queues: list[str],
        consumer: int,
        serial: int,
        count: int,
        attempts: int | None,
        done: list[tuple[str, int, int]],
        cursors: dict[str, int],
    ) -> Batch | None:
        """Acknowledge jobs, and hand out messages and up to `count` jobs. Return None if the lease has ended.

        Args:
            cursors: The number of the next message that the consumer needs from each channel.
            done: The arguments of `queue_finish` for each job. Members would check a struct field by field.
        """
        self._touched = []
        check_sources(max(len(queues), len(cursors)))
        check_batch(max(count, len(done)))
        check_attempts(attempts)
        for name in queues:
            self._find(QueueKind, name)
        for name, token, job in done:
            if self.queue_finish(name, token, job):
                self._touch(name)
        if (record := self._consumers.records.get(consumer)) is None:
            return None
        if serial <= record.serial:
            return Batch({}, [], False)
        messages, room = self._read_messages(record, cursors) if cursors else ({}, BATCH_BYTES)
        # No job overtakes a message, because jobs only get the room that the messages have left.
        jobs, is_complete = self._take_jobs(record, queues, count, attempts, room)
        holding = record.queues
        if new := [name for name in dict.fromkeys(each.queue for each in jobs) if name not in holding]:
            holding = [*(name for name in holding if self._holds_any(consumer, name)), *new]
        taken = [(each.queue, each.token) for each in jobs]
        self._consumers.change(consumer, queues=holding, serial=serial, taken=taken)
        return Batch(messages, jobs, is_complete)

    def _take_jobs(
        self, record: Record, queues: list[str], count: int, attempts: int | None, room: int
    ) -> tuple[list[Taken], bool]:
        """Take one job from each queue in turn. Also return whether nothing else is available."""
        table, jobs = self._consumers, list[Taken]()
        turns = [name for name in queues if name in self._structures]
        for name in turns:  # A queue that has had a job gets another turn.
            if len(jobs) >= count or room <= 0:
                return jobs, False
            arguments = name, math.inf, attempts, record.worker, record.id, table.last_token
            self._touch(name)  # Even without a job, some may have become dead letters.
            if (taken := self._change(QueueKind, name, QueueKind.take, *arguments)) is not None:
                jobs.append(taken)
                turns.append(name)
                table.last_token, room = taken.token, room - len(taken.item)
        return jobs, room > 0

    @command
    @operation(_touched, since=Since.CONSUMERS)
    def consumer_undo(self, consumer: int, serial: int) -> None:
        """Return the jobs of a take without counting their attempts, or prevent it if it has yet to come."""
        self._touched = []
        if (record := self._consumers.records.get(consumer)) is None or record.serial > serial:
            return
        for name, token in record.taken if record.serial == serial else ():
            self._touch(name)
            self.job_report(Report(name, token, "refund"))
        self._consumers.change(consumer, serial=serial, taken=[])

    # ---- Channels

    @command
    @operation(
        lambda _, arguments: [_channel(arguments[0])],
        since=Since.CONSUMERS,
        step=lambda draft, name, message: check_name(name),
    )
    def channel_broadcast(self, name: str, message: bytes) -> int:
        """Add a message for the current subscribers, and return their number."""
        check_name(name)
        return self._consumers.channels.broadcast(name, message)

    @command
    @operation(changes_nothing_watched, since=Since.CONSUMERS)
    def consumer_subscribe(self, consumer: int, name: str) -> int | None:
        """Subscribe unless the consumer has already. Return its cursor, or None if the lease has ended."""
        check_name(name)
        table = self._consumers
        if (record := table.records.get(consumer)) is None:
            return None
        if name in record.cursors:
            return record.cursors[name]
        if len(record.cursors) >= SOURCES_MAX or table.channels.subscriptions >= SUBSCRIPTIONS_MAX:
            raise Full(
                f"a consumer can have {SOURCES_MAX:,} subscriptions, and all together {SUBSCRIPTIONS_MAX:,}"
            )
        table.change(consumer, cursors={**record.cursors, name: (cursor := table.channels.subscribe(name))})
        return cursor

    @command
    @operation(lambda _, arguments: [_consumer(arguments[0])], since=Since.CONSUMERS)
    def consumer_unsubscribe(self, consumer: int, name: str) -> None:
        table = self._consumers
        if (record := table.records.get(consumer)) is not None and name in record.cursors:
            cursors = record.cursors.copy()
            table.channels.unsubscribe(name, cursors.pop(name))
            table.change(consumer, cursors=cursors)

    @query
    @operation(lambda _, arguments: [_consumer(arguments[0]), *map(_channel, arguments[1])])
    def consumer_has_news(self, consumer: int, cursors: dict[str, int]) -> bool:
        """Return whether there are messages from these numbers on, or a subscription has ended."""
        record, channels = self._consumers.records.get(consumer), self._consumers.channels.by_name
        return record is None or any(
            name not in record.cursors or channels[name].end > cursor for name, cursor in cursors.items()
        )

    def _read_messages(self, record: Record, cursors: dict[str, int]) -> tuple[dict[str, Messages], int]:
        """Confirm the messages before the cursors. Return the next ones, and the room that they leave."""
        channels, room = self._consumers.channels, BATCH_BYTES
        found: dict[str, Messages] = {}
        stored = record.cursors.copy()
        for name, cursor in cursors.items():
            if name not in stored:
                found[name] = Messages(-1, [])
                continue
            channel = channels.by_name[name]
            if (confirmed := min(cursor, channel.end)) > stored[name]:
                channels.advance(name, stored[name], confirmed)
                stored[name] = confirmed
            first, items = max(stored[name], channel.first), list[bytes]()
            for message in channel.starting_at(first):
                if room <= 0:
                    break
                items.append(message)
                room -= len(message)
            if items or first != cursor:
                found[name] = Messages(first, items)
        self._consumers.change(record.id, cursors=stored)
        return found, room
