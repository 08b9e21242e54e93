"""The commands and queries of named queues. Like all methods of `Structures`, they are a stored format."""

from __future__ import annotations

from typing import cast

from oarlock.batteries.queue import Task, _due
from oarlock.library.named.queue_kind import STAMP, QueueKind
from oarlock.library.named.registry import Registry, changes_all, reads_all
from oarlock.library.named.steps import Draft, step
from oarlock.machine import command, now, query
from oarlock.machine.topics import claims, supplies, topics


def _rehearse_put(draft: Draft, name: str, item: bytes, priority: int, delay: float) -> None:
    draft.of("queue", name, creates=True).add([STAMP.pack(now() + delay) + item])
    _due(delay)


class QueueCommands(Registry):
    """The part of `Structures` that concerns queues."""

    @command
    @topics(changes_all)
    @supplies
    @step(_rehearse_put)
    def queue_put(self, name: str, item: bytes, priority: int = 0, delay: float = 0.0) -> None:
        self._run("queue", name, "put", STAMP.pack(now() + delay) + item, priority, delay, grows=True)

    @command
    @topics(changes_all)
    @claims
    def queue_get(self, name: str, seconds: float = 60.0, attempts: int | None = None) -> Task[bytes] | None:
        return cast("Task[bytes] | None", self._run("queue", name, "get", seconds, attempts))

    @command
    @topics(changes_all)
    def queue_done(self, name: str, token: int) -> bool:
        return bool(self._run("queue", name, "done", token))

    @command
    @topics(changes_all)
    def queue_extend(self, name: str, token: int, seconds: float = 60.0) -> bool:
        return bool(self._run("queue", name, "extend", token, seconds))

    @command
    @topics(changes_all)
    def queue_give_back(
        self, name: str, token: int, delay: float | None = None, refund: bool = False
    ) -> bool:
        return bool(self._run("queue", name, "give_back", token, delay, refund))

    @command
    @topics(changes_all)
    def queue_bury(self, name: str, token: int) -> bool:
        return bool(self._run("queue", name, "bury", token))

    @command
    @topics(changes_all)
    def queue_retry_dead(self, name: str) -> int:
        return int(self._run("queue", name, "retry_dead"))

    @command
    @topics(changes_all)
    def queue_clear_dead(self, name: str) -> int:
        return int(self._run("queue", name, "clear_dead"))

    @command
    @topics(changes_all)
    def queue_clear(self, name: str) -> None:
        self._run("queue", name, "clear")

    @command
    @topics(changes_all)
    def queue_limit(self, name: str, maxsize: int) -> None:
        self._run("queue", name, "limit", maxsize)

    @query
    @topics(reads_all)
    def queue_waiting(self, name: str) -> int:
        return int(self._read("queue", name, "waiting"))

    @query
    @topics(reads_all)
    def queue_dead_letters(self, name: str, count: int = 100) -> list[bytes]:
        found = self._find("queue", name) or QueueKind()
        return found.schemas.complete_all(found.battery.dead_letters(count))

    @query
    @topics(reads_all)
    def queue_size(self, name: str) -> int:
        return int(self._read("queue", name, "size"))
