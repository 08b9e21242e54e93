"""`JobSource`: the calls with which a `Job` uses its queue, and their form for the battery `Queue`."""

from abc import ABC, abstractmethod
from collections.abc import Awaitable
from typing import Any

from oarlock.batteries.queue import Queue, Task
from oarlock.errors import UsageError
from oarlock.library.recipes.lease import Handle
from oarlock.library.recipes.verdicts import Verdict
from oarlock.library.recipes.watch import QueryWatch

_OWN_SHARE = 4
"""Other workers take from a backlog too, so one counts on only one in this many of its items."""
_TRUSTED_SECONDS = 1.0
"""For how long a worker relies on a backlog that it has seen."""


class Backlog:
    """What the workers of a source have last seen of its queue, so that busy ones need not ask before a take.

    Threads share it without a lock, because a mistake only costs a wait, or a take that gets nothing.
    """

    def __init__(self) -> None:
        self._expected, self._until = 0, 0.0

    def note(self, available: int, now: float) -> None:
        self._expected, self._until = available // _OWN_SHARE, now + _TRUSTED_SECONDS

    def forget(self) -> None:
        self._expected = 0

    def draw(self, now: float) -> bool:
        """Return whether another item is probably available, and count it as taken."""
        if self._expected <= 0 or now >= self._until:
            return False
        self._expected -= 1
        return True


class JobSource[H](ABC):
    """The queue of a `Job`. Each request goes through a handle, which has the timeout for it.

    Attributes:
        watch: Watches the number of available items.
    """

    def __init__(self, watch: QueryWatch[int]) -> None:
        self.watch = watch
        self.backlog = Backlog()

    @abstractmethod
    def count_available(self, handle: H) -> Awaitable[int]:
        """Read the number of available items linearizably."""

    @abstractmethod
    def take(self, handle: H, ttl: float, attempts: int | None) -> Awaitable[Task[Any] | None]:
        """Take the first available item. Raises `UnreadableResult` with the task if it cannot be decoded."""

    @abstractmethod
    def renew(self, handle: H, token: int, ttl: float) -> Awaitable[bool]:
        """Renew the lease on an item, and return whether the token still held it."""

    @abstractmethod
    def settle(self, handle: H, token: int, job: int, verdict: Verdict) -> Awaitable[bool]:
        """Carry out a verdict, and return whether it had an effect. `job` is the job's ID, or 0."""


class BatterySource(JobSource[Handle]):
    """A `Queue`. Its items have no IDs, so it records no errors, and a lost item cannot be acknowledged."""

    def __init__(self, handle: Handle) -> None:
        if not isinstance(handle.machine, Queue):
            name = type(handle.machine).__name__
            raise UsageError(f"take needs a Queue, not {name}: use replica.part(machine.queue).take()")
        super().__init__(handle.watch(Queue.waiting))

    def count_available(self, handle: Handle) -> Awaitable[int]:
        return handle.query(Queue.waiting)

    def take(self, handle: Handle, ttl: float, attempts: int | None) -> Awaitable[Task[Any] | None]:
        return handle.submit(Queue.get, ttl, attempts)

    def renew(self, handle: Handle, token: int, ttl: float) -> Awaitable[bool]:
        return handle.submit(Queue.extend, token, ttl)

    def settle(self, handle: Handle, token: int, job: int, verdict: Verdict) -> Awaitable[bool]:
        match verdict.outcome:
            case "done":
                return handle.submit(Queue.done, token)
            case "retry":
                return handle.submit(Queue.give_back, token, verdict.delay)
            case "refund":
                return handle.submit(Queue.give_back, token, verdict.delay, True)
            case "bury":
                return handle.submit(Queue.bury, token)
