"""The blocking calls that a `Replica` and a `RemoteClient` have in common, and their sessions."""

from collections.abc import Awaitable, Callable
from typing import Any, Concatenate, cast, overload

from oarlock.batteries.queue import Queue
from oarlock.library.changes import StateChanges as AsyncStateChanges
from oarlock.library.durations import Duration
from oarlock.library.handle import ClusterHandle as AsyncHandle
from oarlock.library.requests import HasQueue
from oarlock.library.requests import Requests as AsyncRequests
from oarlock.library.session import Session as AsyncSession
from oarlock.library.session import SessionPart as AsyncSessionPart
from oarlock.library.session import TakesBytes
from oarlock.machine import Machine, StateMachine
from oarlock.sync.background import drive, unless_allowed, wait, waits
from oarlock.sync.changes import StateChanges
from oarlock.sync.held import OnLost
from oarlock.sync.recipes import INSTEAD, Job, QueryWatch, ReplicaLock


class Requests[M: StateMachine | Machine]:
    """Submits commands and queries to a replicated state machine, and waits for their results."""

    def __init__(self, requests: AsyncRequests[M]) -> None:
        self._requests = requests
        self._timeout = requests._timeout

    @property
    def machine(self) -> M:
        """The state machine. Pass one of its attributes to `part` to address a nested state machine."""
        return self._requests.machine

    @property
    def epoch(self) -> int:
        """A number that rises when this object learns of a restore or forced recovery; initially 0."""
        return self._requests.epoch

    @property
    def timeout(self) -> float:
        """The timeout of each request, in seconds."""
        return self._timeout

    def within(self, seconds: Duration, *, fail_fast: bool = False) -> Requests[M]:
        """Override the timeout: ``replica.within(0.5).submit(Counter.add, 5)``."""
        return Requests(self._requests.within(seconds, fail_fast=fail_fast))

    def stale(self, max_staleness: Duration) -> Requests[M]:
        """Allow reads with bounded staleness: ``replica.stale(0.5).query(Counter.read)``."""
        return Requests(self._requests.stale(max_staleness))

    def part[Part: StateMachine](self, part: Part) -> Requests[Part]:
        """Address a nested state machine: ``replica.part(shop.stock).submit(Dict.set, "oar", 5)``."""
        return Requests(self._requests.part(part))

    @overload
    def submit[**P, R](
        self, command: Callable[Concatenate[M, P], R], /, *args: P.args, **kwargs: P.kwargs
    ) -> R: ...
    @overload
    def submit[**P, R](self, command: Callable[P, R], /, *args: P.args, **kwargs: P.kwargs) -> R: ...

    @overload
    def submit(self: TakesBytes, command: bytes, /) -> Any: ...
    def submit(self, command: Any, /, *args: Any, **kwargs: Any) -> Any:
        """Replicate a command and return its result: ``replica.submit(Counter.add, 5)``."""
        return self._drive(lambda: self._requests.submit(command, *args, **kwargs))

    @overload
    def query[**P, R](
        self, query: Callable[Concatenate[M, P], R], /, *args: P.args, **kwargs: P.kwargs
    ) -> R: ...

    @overload
    def query[**P, R](self, query: Callable[P, R], /, *args: P.args, **kwargs: P.kwargs) -> R: ...

    def query[R](self, query: Callable[..., R], /, *args: Any, **kwargs: Any) -> R:
        """Read the state linearizably: the result includes every command acknowledged before this call."""
        return self._drive(lambda: self._requests.query(query, *args, **kwargs))

    def _drive[R](self, ask: Callable[[], Awaitable[R]]) -> R:
        return drive(self._requests._access, ask, INSTEAD, self._timeout)

    @overload
    def peek[**P, R](
        self, query: Callable[Concatenate[M, P], R], /, *args: P.args, **kwargs: P.kwargs
    ) -> R: ...

    @overload
    def peek[**P, R](self, query: Callable[P, R], /, *args: P.args, **kwargs: P.kwargs) -> R: ...

    def peek[R](self, query: Callable[..., R], /, *args: Any, **kwargs: Any) -> R:
        """Read this member's local state immediately. It may be stale."""
        return self._requests.peek(query, *args, **kwargs)

    @overload
    def watch[**P, R](
        self, query: Callable[Concatenate[M, P], R], /, *args: P.args, **kwargs: P.kwargs
    ) -> QueryWatch[R]: ...

    @overload
    def watch[**P, R](self, query: Callable[P, R], /, *args: P.args, **kwargs: P.kwargs) -> QueryWatch[R]: ...

    def watch[R](self, query: Callable[..., R], /, *args: Any, **kwargs: Any) -> QueryWatch[R]:
        """Iterate over the results of a query: first the current result, then each changed result."""
        return QueryWatch(self._requests.watch(query, *args, **kwargs))

    def lock(
        self,
        name: str,
        *,
        ttl: Duration = 30.0,
        timeout: Duration | None = None,
        on_lost: OnLost | None = None,
    ) -> ReplicaLock:
        """Return a lock for use in a `with` block or through its `run` method: see `oarlock.Replica.lock`.

        Args:
            on_lost: A function to call if the lock is lost. The callback runs in a separate thread.

        Example::

            with replica.lock("report") as held:
                held.check()  # raises `LockLost` if another process may hold the lock
        """
        return ReplicaLock(self._requests.lock(name, ttl=ttl, timeout=timeout), on_lost)

    def semaphore(
        self,
        name: str,
        permits: int,
        *,
        ttl: Duration = 30.0,
        timeout: Duration | None = None,
        on_lost: OnLost | None = None,
    ) -> ReplicaLock:
        """Return a lock that up to `permits` owners can hold at once: see `lock`."""
        return ReplicaLock(self._requests.semaphore(name, permits, ttl=ttl, timeout=timeout), on_lost)

    def take[T](
        self: HasQueue[T],
        *,
        ttl: Duration = 60.0,
        timeout: Duration | None = None,
        attempts: int | None = 5,
        retry_delay: Duration = 1.0,
        on_lost: OnLost | None = None,
    ) -> Job[T]:
        """Take one item from a `Queue` in a `with` block, or many with `run`: see `oarlock.Replica.take`."""
        requests = cast("Requests[Queue[T]]", self)._requests
        return Job(
            requests.take(ttl=ttl, timeout=timeout, attempts=attempts, retry_delay=retry_delay), on_lost
        )


class ClusterHandle[M: StateMachine | Machine](Requests[M]):
    """Requests, sessions, change events and administration: see `oarlock.Replica` for each method."""

    @property
    def _async_advice(self) -> str:
        return unless_allowed(self._requests._access, INSTEAD)

    def __init__(self, handle: AsyncHandle[M]) -> None:
        super().__init__(handle)
        self._handle = handle

    def _asynchronous(self) -> AsyncHandle[Any]:
        return self._handle

    def _connected(self) -> AsyncHandle[M]:
        """Return the asynchronous handle, after connecting it if the member is in another process."""
        raise NotImplementedError

    def session(self, timeout: float = 60.0) -> Session[M]:
        """Open a client session, which executes each command exactly once."""
        return Session(wait(lambda: self._handle.session(timeout), INSTEAD, self._timeout), self._timeout)

    def resume_session(self, id_: int, next_serial: int, timeout: float = 60.0) -> Session[M]:
        """Resume a session that was opened by another member or by an earlier process."""

        async def resume() -> AsyncSession[M]:
            return self._handle.resume_session(id_, next_serial, timeout)

        return Session(wait(resume, INSTEAD, self._timeout), self._timeout)

    def changes(self, *, after: int | None = None) -> StateChanges:
        """Iterate over the state changes on this member: see `oarlock.Replica.changes`."""
        replica = self._connected()

        async def ask() -> AsyncStateChanges:
            return replica.changes(after=after)

        return StateChanges(wait(ask, INSTEAD, self._timeout))

    wait_for_leader = waits(AsyncHandle[Any].wait_for_leader)
    snapshot = waits(AsyncHandle[Any].snapshot)
    upgrade = waits(AsyncHandle[Any].upgrade)
    add_member = waits(AsyncHandle[Any].add_member)
    promote = waits(AsyncHandle[Any].promote)
    remove = waits(AsyncHandle[Any].remove)
    change_members = waits(AsyncHandle[Any].change_members)


class SessionPart[M: StateMachine | Machine]:
    """Runs the commands of a top-level or nested state machine exactly once.

    A nested state machine (a part) is an attribute that is a state machine itself, such as a `Dict`.
    `Session.part` selects it.
    """

    def __init__(self, part: AsyncSession[M] | AsyncSessionPart[M], timeout: float | None = None) -> None:
        self._part = part
        self.machine: M = part.machine
        self._timeout = timeout

    @overload
    def submit[**P, R](
        self, command: Callable[Concatenate[M, P], R], /, *args: P.args, **kwargs: P.kwargs
    ) -> R: ...
    @overload
    def submit[**P, R](self, command: Callable[P, R], /, *args: P.args, **kwargs: P.kwargs) -> R: ...

    @overload
    def submit(self: TakesBytes, command: bytes, /) -> Any: ...
    def submit(self, command: Any, /, *args: Any, **kwargs: Any) -> Any:
        """Run a command exactly once: ``session.submit(Counter.add, 5)``."""
        return wait(lambda: self._part.submit(command, *args, **kwargs), INSTEAD, self._timeout)


class Session[M: StateMachine | Machine](SessionPart[M]):
    """A client session: each command runs exactly once, even if it has to be sent repeatedly.

    `Replica.session` opens a session, and `Replica.resume_session` resumes it.
    """

    def __init__(self, session: AsyncSession[M], timeout: float | None = None) -> None:
        super().__init__(session, timeout)
        self._session = session

    @property
    def id(self) -> int:
        """The session's ID, for `Replica.resume_session`."""
        return self._session.id

    @property
    def next_serial(self) -> int:
        """The serial number of the next command."""
        return self._session.next_serial

    def part[Part: StateMachine](self, part: Part) -> SessionPart[Part]:
        """Address a nested state machine: see `Replica.part`."""
        return SessionPart(self._session.part(part), self._timeout)

    def close(self) -> None:
        """Close the session. Idempotent. If there is no leader, the session is left to expire."""
        wait(self._session.close, INSTEAD)

    def leave(self) -> None:
        """Stop using the session but leave it open, so that another member can resume it. Idempotent."""
        wait(self._session.leave, INSTEAD)

    def __enter__(self) -> Session[M]:
        return self

    def __exit__(self, *_: object) -> None:
        self.close()
