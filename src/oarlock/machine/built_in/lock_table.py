"""`LockTable`: the locks and semaphores that every cluster has, whatever its state machine.

A semaphore has a fixed number of permits, one for each concurrent holder. A lock is a semaphore with one
permit. Each owner has a lease, which it renews while it waits and while it holds a permit. A waiter keeps its
lease when it is granted a permit, so a handover takes one log entry.
"""

import math
from collections.abc import Sequence
from itertools import chain, islice
from typing import Any

import msgspec

from oarlock.errors import UsageError
from oarlock.machine.clock import deadline, has_passed, now, running_epoch
from oarlock.machine.declare import StateMachine, command, query
from oarlock.machine.topics import topic, topics

LOCKS_MAX = 100_000
OWNERS_MAX = 10_000
"""Limit on the permits of one semaphore, and on its waiters."""
NAME_MAX = 1024
"""Limit on the characters in the name of a lock or an owner."""
TOKEN_MAX = 1 << 62
"""Limit for `skip_tokens`, so that later tokens still fit into a signed 64-bit integer."""
WAITING = 0
"""The result of `turn` for an owner that has to keep waiting."""


class Grant(msgspec.Struct, frozen=True):
    """One owner's hold on a lock or semaphore."""

    token: int
    until: float
    """The cluster time at which the lease expires."""


class Holder(msgspec.Struct, frozen=True):
    """One row in the list of all held locks."""

    name: str
    owner: str
    token: int
    waiters: int
    next_waiter: str = ""


class Semaphore(msgspec.Struct, array_like=True):
    """The holders of a semaphore, and its waiters in FIFO order with the expiry times of their leases."""

    permits: int
    holders: dict[str, Grant]
    waiters: dict[str, float]


def lock_topics(table: Any, arguments: Sequence[Any]) -> list[tuple[str, ...]]:
    """Return the topics of a lock command: the lock, and the turn of each owner that it may concern."""
    name, owner = arguments[:2]
    return [(name,), *((name, each) for each in (owner, *table.next_in_line(name)))]


class LockTable(StateMachine):
    """Named semaphores with leases and fencing tokens. All commands are idempotent."""

    def __init__(self) -> None:
        self.last_token = 0
        self.semaphores: dict[str, Semaphore] = {}
        self._safe_until: dict[str, float] = {}
        """For some semaphores, a time before which no holder expires. It is not part of the state."""
        self._affected: list[str] = []
        """The owners that the latest command has granted or expired."""

    def load(self, last_token: int, semaphores: dict[str, Semaphore]) -> None:
        self.last_token, self.semaphores, self._safe_until = last_token, semaphores, {}

    @command
    @topics(lock_topics)
    def acquire(self, name: str, owner: str, seconds: float, wait: bool, permits: int) -> int | None:
        """Acquire the semaphore or join its wait queue, and renew the lease.

        Return the fencing token, or None.
        """
        until = deadline(seconds)
        if not 0 < permits <= OWNERS_MAX or max(len(name), len(owner)) > NAME_MAX:
            raise UsageError(f"a lock has 1 to {OWNERS_MAX:,} permits, and a name of {NAME_MAX} characters")
        semaphore = self._current(name) or self._create(name, permits)
        self._note(name, until)
        if permits != semaphore.permits:
            raise UsageError(f"{name!r:.50} is in use with {semaphore.permits} permits, not {permits}")
        if (grant := semaphore.holders.get(owner)) is not None:
            if grant.token < running_epoch():
                return self._grant(semaphore, owner, until)
            semaphore.holders[owner] = Grant(grant.token, until)
            return grant.token
        if len(semaphore.holders) < permits:
            return self._grant(semaphore, owner, until)
        if not wait:
            semaphore.waiters.pop(owner, None)
            return None
        if owner not in semaphore.waiters and len(semaphore.waiters) >= OWNERS_MAX:
            semaphore.waiters = {each: end for each, end in semaphore.waiters.items() if end > now()}
            if len(semaphore.waiters) >= OWNERS_MAX:
                raise UsageError(f"{OWNERS_MAX:,} owners are waiting for {name!r:.50}: try again later")
        semaphore.waiters[owner] = until
        return None

    @command
    @topics(lock_topics)
    def renew(self, name: str, owner: str, seconds: float) -> bool:
        """Renew a holder's lease. Return False if the owner has lost the semaphore."""
        until = deadline(seconds)
        semaphore = self._current(name)
        if (
            semaphore is None
            or owner not in semaphore.holders
            or semaphore.holders[owner].token < running_epoch()
        ):
            return False
        self._note(name, until)
        semaphore.holders[owner] = Grant(semaphore.holders[owner].token, until)
        return True

    @command
    @topics(lock_topics)
    def release(self, name: str, owner: str) -> bool:
        """Release the semaphore, or leave its wait queue. Return whether the owner was a holder."""
        semaphore = self.semaphores.get(name)
        if semaphore is None:
            return False
        semaphore.waiters.pop(owner, None)
        grant = semaphore.holders.pop(owner, None)
        self._current(name)
        return grant is not None and grant.until > now()

    @command
    def skip_tokens(self, highest: int) -> None:
        """Make all future fencing tokens greater than `highest`, for example after a new bootstrap."""
        if highest > TOKEN_MAX:
            raise UsageError(f"a fencing token can be at most {TOKEN_MAX}, not {highest}")
        self.last_token = max(self.last_token, highest)

    @query
    @topics(lambda _, arguments: [tuple(arguments)])
    def turn(self, name: str, owner: str) -> int | None:
        """Return the owner's fencing token, `WAITING`, or None if the owner should call `acquire` again."""
        semaphore = self.semaphores.get(name)
        if semaphore is None:
            return None
        if (grant := semaphore.holders.get(owner)) is not None:
            return grant.token
        if owner not in semaphore.waiters:
            return None
        first = next((each for each, end in semaphore.waiters.items() if not has_passed(end)), None)
        if first != owner or not has_passed(self._safe_until.get(name, 0.0)):
            return WAITING
        return None if any(has_passed(each.until) for each in semaphore.holders.values()) else WAITING

    @query
    @topic("name")
    def holders(self, name: str) -> dict[str, Grant]:
        """Return the owners that hold the semaphore."""
        semaphore = self.semaphores.get(name)
        holders = {} if semaphore is None else semaphore.holders
        return {owner: grant for owner, grant in holders.items() if not has_passed(grant.until)}

    @query
    def held(self, limit: int = OWNERS_MAX) -> list[Holder]:
        """Return up to `limit` holders of any lock or semaphore."""
        found = (
            Holder(name, owner, grant.token, len(semaphore.waiters), next(iter(semaphore.waiters), ""))
            for name, semaphore in self.semaphores.items()
            for owner, grant in semaphore.holders.items()
            if not has_passed(grant.until)
        )
        return list(islice(found, max(0, min(limit, OWNERS_MAX))))

    def is_held(self, name: str, owner: str) -> bool:
        """Return whether the running command could renew an owner's lease."""
        semaphore = self.semaphores.get(name)
        grant = None if semaphore is None else semaphore.holders.get(owner)
        return grant is not None and grant.until > now() and grant.token >= running_epoch()

    def has_waiters(self, name: str) -> bool:
        return name in self.semaphores and bool(self.semaphores[name].waiters)

    def next_in_line(self, name: str) -> list[str]:
        """Return the owners whose status (see `turn`) the latest command may have changed."""
        semaphore = self.semaphores.get(name)
        return [] if semaphore is None else [*self._affected, *islice(semaphore.waiters, 1)]

    def _current(self, name: str) -> Semaphore | None:
        """Expire holders, grant the free permits in order, and return the semaphore if it is still in use."""
        semaphore, time, self._affected = self.semaphores.get(name), now(), []
        if semaphore is None:
            return None
        if time >= self._safe_until.get(name, 0.0):
            self._affected += [owner for owner, grant in semaphore.holders.items() if grant.until <= time]
            for owner in self._affected:
                del semaphore.holders[owner]
            self._safe_until[name] = min(
                (each.until for each in semaphore.holders.values()), default=math.inf
            )
        while semaphore.waiters:
            owner, until = next(iter(semaphore.waiters.items()))
            if until > time and len(semaphore.holders) >= semaphore.permits:
                break
            del semaphore.waiters[owner]
            if until > time:
                self._grant(semaphore, owner, until)
                self._note(name, until)
                self._affected.append(owner)
        if not semaphore.holders:
            del self.semaphores[name], self._safe_until[name]
        return self.semaphores.get(name)

    def _note(self, name: str, until: float) -> None:
        if until < self._safe_until.get(name, 0.0):
            self._safe_until[name] = until

    def _grant(self, semaphore: Semaphore, owner: str, until: float) -> int:
        self.last_token += 1
        semaphore.holders[owner] = Grant(self.last_token, until)
        return self.last_token

    def _create(self, name: str, permits: int) -> Semaphore:
        # Check two semaphores for each new one, so that those of crashed owners cannot accumulate.
        for oldest in list(islice(self.semaphores, 2)):
            semaphore = self.semaphores.pop(oldest)
            ends = chain((grant.until for grant in semaphore.holders.values()), semaphore.waiters.values())
            if any(map(now().__lt__, ends)):
                self.semaphores[oldest] = semaphore
            else:
                self._safe_until.pop(oldest, None)
        if len(self.semaphores) >= LOCKS_MAX:
            raise UsageError(f"{LOCKS_MAX:,} locks are in use: try again later")
        self.semaphores[name] = Semaphore(permits, {}, {})
        return self.semaphores[name]
