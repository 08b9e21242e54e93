"""`Locks`: named locks, with leases and fencing tokens."""

from itertools import islice

import msgspec

from oarlock.batteries.battery import Battery, Full
from oarlock.machine import command, now, query
from oarlock.machine.built_in.lock_table import WAITING, lock_topics
from oarlock.machine.clock import deadline, has_passed, running_epoch
from oarlock.machine.declare import extension
from oarlock.machine.topics import topic, topics

WAITERS_MAX = 1_000
"""Limit on the waiters of one lock."""


class Holder(msgspec.Struct, frozen=True):
    """The current owner of a lock, its fencing token, and the time at which the lock expires."""

    owner: str
    token: int
    until: float
    """The cluster time at which the lock expires, unless it is renewed."""


class Waiter(msgspec.Struct, array_like=True, frozen=True):
    """An owner in a lock's wait queue."""

    seconds: float
    """How long the owner wants to hold the lock."""
    until: float
    """The cluster time at which the owner loses its place in the wait queue."""


class Lock(msgspec.Struct, array_like=True):
    """The holder and the wait queue of a lock, as a snapshot stores them.

    A field that is added later needs a default, because older snapshots do not contain it.
    """

    holder: Holder
    waiters: dict[str, Waiter]


class Stored(msgspec.Struct, array_like=True, frozen=True):
    """All locks, as a snapshot stores them.

    A field that is added later needs a default, because older snapshots do not contain it.
    """

    maxsize: int
    last_token: int
    locks: dict[str, Lock]


class Locks(Battery):
    """Replicated locks, each with a name and at most one owner.

    An owner is a unique string, for example a random one. A lock expires unless its owner renews it. An owner
    whose process is paused may not notice that its lock has expired, and resume its work while another
    process holds the lock.

    Fencing tokens keep such a former owner from corrupting data. Each new owner gets a higher token, and
    sends the token with its requests to the protected resource. The resource rejects any token below the
    highest that it has seen.
    """

    def __init__(self) -> None:
        super().__init__()
        self._last_token = 0
        self._locks: dict[str, Lock] = {}

    @command
    @topics(lock_topics)
    def acquire(self, name: str, owner: str, seconds: float = 30.0, wait: float = 0.0) -> int | None:
        """Acquire a lock, or renew it. Return its fencing token, or None if another owner holds it.

        Args:
            seconds: The time after which the lock expires, at most a day.
            wait: How long the owner keeps its place in the wait queue. The first waiter gets the lock when it
                is released. A waiter calls `acquire` again to renew its place in the queue. Once the lock has
                been granted, that call returns the fencing token.

        Raises:
            Full: There are too many locks, or too many owners wait for this one.
        """
        until = deadline(seconds)
        keeps_place_until = deadline(wait) if wait else 0.0
        lock = self._current(name)
        if lock is None:
            if len(self) >= self._maxsize:
                for each in list(self._locks):
                    self._current(each)  # removes it if it has expired
            self._need_room()
            return self._grant(name, owner, until, {})
        if lock.holder.owner == owner:
            if lock.holder.token < running_epoch():
                return self._grant(name, owner, until, lock.waiters)
            lock.holder = Holder(owner, lock.holder.token, until)
            return lock.holder.token
        if not wait:
            lock.waiters.pop(owner, None)
        elif owner in lock.waiters or self._has_room_for_waiter(lock):
            lock.waiters[owner] = Waiter(seconds, keeps_place_until)
        else:
            raise Full(f"{WAITERS_MAX:,} owners wait for lock {name!r:.50}: try again later")
        return None

    @command
    @topics(lock_topics)
    def renew(self, name: str, owner: str, seconds: float = 30.0) -> bool:
        """Extend the lock to `seconds` from now. Return False if the owner has lost the lock."""
        until = deadline(seconds)
        lock = self._current(name)
        if lock is None or lock.holder.owner != owner or lock.holder.token < running_epoch():
            return False
        lock.holder = Holder(owner, lock.holder.token, until)
        return True

    @command
    @topics(lock_topics)
    def release(self, name: str, owner: str) -> bool:
        """Release a lock, or stop waiting for it. Return whether the owner held the lock."""
        lock = self._current(name)
        if lock is None:
            return False
        if lock.holder.owner != owner:
            lock.waiters.pop(owner, None)
            return False
        self._hand_over(name)
        return True

    @query
    @topic("name")
    def holder(self, name: str) -> Holder | None:
        """Return the holder of a lock, or None if it is free or has expired.

        Inside a command, this method can return a holder whose lock has expired, as it did in Oarlock 0.1.
        The command has to compare the holder's `until` with `now()`.
        """
        lock = self._locks.get(name)
        return None if lock is None or has_passed(lock.holder.until) else lock.holder

    @query
    @extension
    @topics(lambda _, arguments: [tuple(arguments)])
    def turn(self, name: str, owner: str) -> int | None:
        """Return the owner's fencing token, 0 if the owner is waiting, or None if it must call `acquire`."""
        lock = self._locks.get(name)
        if lock is not None and lock.holder.owner == owner:
            return lock.holder.token
        if lock is None or owner not in lock.waiters:
            return None
        first = next((each for each, waiter in lock.waiters.items() if not has_passed(waiter.until)), None)
        return None if first == owner and has_passed(lock.holder.until) else WAITING

    def next_in_line(self, name: str) -> list[str]:
        """Return the holder and the first waiter, whose status another owner's command can change."""
        lock = self._locks.get(name)
        return [] if lock is None else [lock.holder.owner, *islice(lock.waiters, 1)]

    def snapshot(self) -> Stored:
        return Stored(self._maxsize, self._last_token, self._locks)

    def restore(self, state: Stored) -> None:
        self._maxsize, self._last_token, self._locks = state.maxsize, state.last_token, state.locks

    def __len__(self) -> int:
        return len(self._locks)

    def _current(self, name: str) -> Lock | None:
        """Pass an expired lock to the next waiter, and return the lock if it has a holder."""
        lock = self._locks.get(name)
        if lock is not None and lock.holder.until <= now():
            self._hand_over(name)
        return self._locks.get(name)

    def _hand_over(self, name: str) -> None:
        """Grant a lock to its first unexpired waiter, or delete the lock if there is no such waiter."""
        waiters = self._locks.pop(name).waiters
        while waiters:
            waiter = waiters.pop(owner := next(iter(waiters)))
            if waiter.until > now():
                self._grant(name, owner, deadline(waiter.seconds), waiters)
                return

    def _grant(self, name: str, owner: str, until: float, waiters: dict[str, Waiter]) -> int:
        self._last_token = max(self._last_token, running_epoch()) + 1
        self._locks[name] = Lock(Holder(owner, self._last_token, until), waiters)
        return self._last_token

    def _has_room_for_waiter(self, lock: Lock) -> bool:
        if len(lock.waiters) >= WAITERS_MAX:
            lock.waiters = {owner: each for owner, each in lock.waiters.items() if each.until > now()}
        return len(lock.waiters) < WAITERS_MAX
