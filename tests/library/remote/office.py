"""A state machine with every battery that has a recipe, and a look at the callers that wait for it."""

from typing import Any

import msgspec

import oarlock
from oarlock.batteries import Counter, Dict, Locks, Parts, PriorityQueue, Queue
from oarlock.library.long_polls import digest
from oarlock.machine.built_in.extensions import LOCKS
from oarlock.machine.built_in.lock_table import WAITING
from oarlock.machine.values.calls import decode_call
from tests.harness.members import Members
from tests.polling import until


class Overdrawn(Exception):
    pass


class Office(Parts):
    def __init__(self) -> None:
        self.settings = Dict[str, int]()
        self.hits = Counter[str]()
        self.jobs = Queue[str]()
        self.urgent = PriorityQueue[str]()
        self.locks = Locks()

    @oarlock.command
    def spend(self, key: str, amount: int) -> int:
        if self.hits[key] < amount:
            raise Overdrawn(key)
        return self.hits.add(key, -amount)

    @oarlock.query
    def total(self) -> int:
        return sum(self.settings.copy().values()) + sum(self.hits.copy().values())


def _holders_in(waits: Any) -> int:
    """Count the holders of locks. After half a second, each waits for the revocation of its lock."""
    turns = [each for each in waits._groups.values() if decode_call(each.query.call).name == f"{LOCKS}turn"]
    queued = digest(msgspec.msgpack.encode(WAITING))
    return sum(known != queued for each in turns for known in each.waiters.values())


def _waits_of(members: Members) -> list[Any]:
    serving = [each for one in members.running.values() for each in getattr(one, "companions", None) or [one]]
    return [each._access.frontend.waits for each in serving]


def waiters_at(members: Members) -> int:
    return sum(len(waits) - _holders_in(waits) for waits in _waits_of(members))


async def until_waiting(members: Members, count: int) -> None:
    await until(lambda: waiters_at(members) == count)


def record_evaluations(members: Members, patch: Any) -> list[Any]:
    """Return a list, to which the members add each group of waiters whose query a command reruns."""
    groups: list[Any] = []
    for waits in _waits_of(members):
        for rounds in (waits._turns, waits._watches):
            patch.setattr(
                rounds, "_evaluate", lambda group, run=waits._evaluate: (groups.append(group), run(group))
            )
    return groups
