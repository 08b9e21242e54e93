"""`Requests`: submits commands and queries to a state machine, and provides locks, queues and watches."""

from collections.abc import Awaitable, Callable
from contextlib import AbstractContextManager
from sys import modules
from types import FunctionType, MethodType
from typing import Any, Concatenate, Protocol, cast, overload

import msgspec

from oarlock.batteries.locks import Locks
from oarlock.batteries.queue import Queue
from oarlock.errors import RequestTimeout, UsageError
from oarlock.library import tracing
from oarlock.library.access import Access, KnownCommand, QueryCall
from oarlock.library.durations import Duration, in_seconds
from oarlock.library.recipes.job import Job
from oarlock.library.recipes.lock import ReplicaLock
from oarlock.library.recipes.watch import QueryWatch
from oarlock.library.session import TakesBytes
from oarlock.machine import Machine, StateMachine
from oarlock.machine.built_in.extensions import LOCKS
from oarlock.machine.byte_commands import encode_bytes
from oarlock.machine.parts import locate, name_of_part
from oarlock.machine.values.calls import encode_query, spec_of_command

_METHOD_TYPES = frozenset({FunctionType, MethodType})
"""What a command usually is. Anything else that a caller passes may not be hashable."""


class HasQueue[T](Protocol):
    """The type of `self` for `take`, which also matches subclasses of `Queue`."""

    @property
    def machine(self) -> Queue[T]: ...


class Requests[M: StateMachine | Machine]:
    """Submits commands and queries to a replica, all with the same settings.

    `within` changes the timeout, `stale` allows stale reads, and `part` addresses a nested state machine.
    Each of these methods returns a new `Requests` object.
    """

    def __init__(
        self,
        access: Access,
        machine: M,
        timeout: float,
        max_staleness: float = 0.0,
        prefix: str = "",
        fail_fast: bool = False,
    ) -> None:
        self._access = access
        self.machine = machine
        self._prefix = prefix
        self._timeout = timeout
        self._max_staleness = max_staleness
        self._fail_fast = fail_fast
        self._submitted = access.submitted.setdefault(prefix, {})

    @property
    def epoch(self) -> int:
        """A number that rises when this object learns of a restore or forced recovery; 0 if there was none.

        All fencing tokens that were issued before are lower, and all later ones are higher.
        """
        return self._access.epoch

    @property
    def timeout(self) -> float:
        """The timeout of each request, in seconds."""
        return self._timeout

    def within(self, seconds: Duration, *, fail_fast: bool = False) -> Requests[M]:
        """Override the timeout: ``await replica.within(0.5).submit(Counter.add, 5)``.

        Args:
            fail_fast: During a known outage, let `submit` and `query` raise `RequestTimeout` at once,
                instead of waiting for the cluster to return.
        """
        if not (seconds := in_seconds(seconds)) > 0:
            raise UsageError(f"the timeout must be a positive number of seconds, not {seconds}")
        return Requests(self._access, self.machine, seconds, self._max_staleness, self._prefix, fail_fast)

    def stale(self, max_staleness: Duration) -> Requests[M]:
        """Allow reads with bounded staleness: ``await replica.stale(0.5).query(Counter.read)``.

        The result includes every command that was acknowledged more than `max_staleness` seconds ago, and
        every command that this replica's member, or this remote client, has had acknowledged. If a read index
        was confirmed within the last `max_staleness` seconds, the query needs no network round trip. Without
        such a recent read index, the query costs as much as a linearizable query, and later queries reuse its
        read index.
        """
        if not (max_staleness := in_seconds(max_staleness)) > 0:
            raise UsageError(f"max_staleness must be a positive number of seconds, not {max_staleness}")
        return Requests(
            self._access, self.machine, self._timeout, max_staleness, self._prefix, self._fail_fast
        )

    def part[Part: StateMachine](self, part: Part) -> Requests[Part]:
        """Address a nested state machine: ``replica.part(shop.stock).submit(Dict.set, "oar", 5)``.

        Args:
            part: An attribute of the replica's state machine: a built-in collection such as `Dict`, or
                another nested state machine (see `Parts`). It may also be a part of a part.

        Raises:
            UsageError: `part` is not nested in the replica's state machine.
        """
        prefix = f"{self._prefix}{name_of_part(self.machine, part)}."
        return Requests(self._access, part, self._timeout, self._max_staleness, prefix, self._fail_fast)

    @overload
    async def submit[**P, R](
        self, command: Callable[Concatenate[M, P], R], /, *args: P.args, **kwargs: P.kwargs
    ) -> R: ...
    @overload
    async def submit[**P, R](self, command: Callable[P, R], /, *args: P.args, **kwargs: P.kwargs) -> R: ...

    @overload
    async def submit(self: TakesBytes, command: bytes, /) -> Any: ...
    async def submit(self, command: Any, /, *args: Any, **kwargs: Any) -> Any:
        """Replicate a command and return its result: ``await replica.submit(Counter.add, 5)``.

        Any member accepts commands, not only the leader. The call returns when a majority has stored the
        command and this member has applied it. If the caller is cancelled, the command may still be applied.

        Args:
            command: A method of the class, such as `Counter.add`, or of `machine` or one of its parts, such
                as `shop.stock.add`. For a low-level `Machine`, the command as bytes.
            args, kwargs: The arguments of the method.

        Raises:
            CommandFailed: The method raised an exception, which is the `__cause__`.
            RequestTimeout: There was no response in time. `outcome_unknown` says whether the command may
                still be applied.
            Busy: Too many requests are waiting. The command will not be applied.
            WrongVersion: The command needs a version that the cluster does not have yet, or the command has
                been retired.
            Stopped: This member has stopped. `outcome_unknown` says whether the command may still be applied.
            UsageError: This is not a command of the state machine, or an argument or the result does not
                match its annotation.
        """
        if tracing.API in modules and tracing.is_on():
            with self._span("command", command):
                return await self._submit(command, args, kwargs)
        # The usual case of `_submit` is inlined, because another coroutine would be much of its cost.
        known = self._submitted.get(command) if type(command) in _METHOD_TYPES else None
        if known is None or self._fail_fast:
            return await self._submit(command, args, kwargs)
        prefix, spec, decode = known
        data = spec.encode(prefix, args, kwargs, self._access.command_bytes_max)
        return await self._access.submit(data, decode, self._timeout)

    def _span(self, kind: str, method: Any) -> AbstractContextManager[None]:
        return tracing.call_span(kind, self.machine, self._prefix, method, self._access.member_name)

    def _submit(self, command: Any, args: tuple[Any, ...], kwargs: dict[str, Any]) -> Awaitable[Any]:
        if self._fail_fast:
            self._check_outage()
        known = self._submitted.get(command) if type(command) in _METHOD_TYPES else None
        if known is None and isinstance(command, bytes):
            data = encode_bytes(self.machine, command, args, kwargs)
            return self._access.submit(data, msgspec.msgpack.decode, self._timeout)
        prefix, spec, decode = known or self._look_up(command)
        data = spec.encode(prefix, args, kwargs, self._access.command_bytes_max)
        return self._access.submit(data, decode, self._timeout)

    def _look_up(self, command: Any) -> KnownCommand:
        """Find out how to submit a command, and remember that. Raises `UsageError`."""
        machine, prefix, method = locate(self.machine, self._prefix, command)
        spec_of_command(method, machine)
        # Use the spec of the method that will run, which may be an override.
        spec = self._access.commands.find(prefix + command.__name__).spec
        found = prefix, spec, spec.results.decode
        if type(command) in _METHOD_TYPES:
            self._submitted[command] = found
        return found

    @overload
    async def query[**P, R](
        self, query: Callable[Concatenate[M, P], R], /, *args: P.args, **kwargs: P.kwargs
    ) -> R: ...

    @overload
    async def query[**P, R](self, query: Callable[P, R], /, *args: P.args, **kwargs: P.kwargs) -> R: ...

    async def query[R](self, query: Callable[..., R], /, *args: Any, **kwargs: Any) -> R:
        """Read the state linearizably: the result includes every command acknowledged before this call.

        A query costs one round of messages, which all waiting queries share, and no log entry (dissertation
        6.4). Exceptions of the method propagate.

        Raises:
            RequestTimeout: No majority could be reached in time.
            Busy: Too many queries are waiting.
            Stopped: This member has stopped.
            UsageError: This is not a query of the state machine, or an argument or the result does not match
                its annotation. Or it would run in another process, and reads a context variable that the
                caller has set.
        """
        question = QueryCall(*locate(self.machine, self._prefix, query), args, kwargs)
        if tracing.API in modules and tracing.is_on():
            with self._span("query", query):
                if self._fail_fast:
                    self._check_outage()
                return cast(R, await self._access.query(question, self._timeout, self._max_staleness))
        if self._fail_fast:
            self._check_outage()
        result: R = await self._access.query(question, self._timeout, self._max_staleness)
        return result

    @overload
    def peek[**P, R](
        self, query: Callable[Concatenate[M, P], R], /, *args: P.args, **kwargs: P.kwargs
    ) -> R: ...

    @overload
    def peek[**P, R](self, query: Callable[P, R], /, *args: P.args, **kwargs: P.kwargs) -> R: ...

    def peek[R](self, query: Callable[..., R], /, *args: Any, **kwargs: Any) -> R:
        """Read this member's local state immediately. It may be stale.

        Later calls on the same member never return an older state, unless the member restarts. The state is
        usually about as old as the last heartbeat, but its staleness is unbounded. A member that is
        disconnected or still replaying its log does not know how stale its state is. If staleness matters,
        use `query`.

        Raises:
            Busy: This member stands by during a deployment with builds, so only `query` can read the state.
            Stopped: This member has stopped.
            UsageError: This is not a query of the state machine, or an argument or the result does not match
                its annotation.
        """
        question = QueryCall(*locate(self.machine, self._prefix, query), args, kwargs)
        return cast(R, self._access.peek(question, self._timeout))

    # ---- Recipes

    @overload
    def watch[**P, R](
        self, query: Callable[Concatenate[M, P], R], /, *args: P.args, **kwargs: P.kwargs
    ) -> QueryWatch[R]: ...

    @overload
    def watch[**P, R](self, query: Callable[P, R], /, *args: P.args, **kwargs: P.kwargs) -> QueryWatch[R]: ...

    def watch[R](self, query: Callable[..., R], /, *args: Any, **kwargs: Any) -> QueryWatch[R]:
        """Iterate over the results of a query: first the current result, then each changed result.

        Waiting needs no polling and no log entries. A slow reader skips to the latest result.

        Example::

            async for left in replica.watch(Inventory.left, "oar"):
                show(left)
        """
        machine, prefix, method = locate(self.machine, self._prefix, query)
        bytes_max = self._access.command_bytes_max if self._access.is_elsewhere else 0
        call = encode_query(machine, method, args, kwargs, prefix=prefix, bytes_max=bytes_max)
        return QueryWatch(self._access, call, self._access.variables.for_watch(machine, method))

    def lock(self, name: str, *, ttl: Duration = 30.0, timeout: Duration | None = None) -> ReplicaLock:
        """Return a distributed lock. Use it with `async with`, or pass a job to its `run` method.

        Waiters get the lock in FIFO order, and a held lock is renewed automatically. If the lock is lost, the
        block is cancelled and raises `LockLost`. It is not reentrant. By default, this method uses the locks
        that are built into every cluster. If the addressed state machine is a `Locks` collection, the locks
        of that collection are used instead.

        Args:
            ttl: Seconds after which the lock is released if this process dies or is cut off.
            timeout: Seconds to wait for the lock before `LockHeld`; 0: try once; None: no limit. An outage
                raises its base class, `RequestTimeout`.

        Example::

            async with replica.lock("report") as held:
                await write_report(fencing_token=held.token)
        """
        table = self if isinstance(self.machine, Locks) else self._built_in_locks()
        return ReplicaLock(table, name, 1, ttl, timeout, self._access.new_owner)

    def semaphore(
        self, name: str, permits: int, *, ttl: Duration = 30.0, timeout: Duration | None = None
    ) -> ReplicaLock:
        """Return a built-in lock that up to `permits` owners can hold at once. See `lock`.

        All concurrent users of a name must pass the same `permits`; otherwise, they get `CommandFailed`.
        """
        return ReplicaLock(self._built_in_locks(), name, permits, ttl, timeout, self._access.new_owner)

    def take[T](
        self: HasQueue[T],
        *,
        ttl: Duration = 60.0,
        timeout: Duration | None = None,
        attempts: int | None = 5,
        retry_delay: Duration = 1.0,
    ) -> Job[T]:
        """Take items from a `Queue`: one item with `async with`, or all items in a loop with `run`.

        The item is removed when the block succeeds. If the block raises, the item is retried later. The lease
        on the item is renewed automatically. If the lease is lost, the block is cancelled and raises
        `LockLost`.

        Args:
            ttl: Seconds after which another worker gets the item if this process dies or is cut off.
            timeout: Seconds to wait for an item before `QueueEmpty`; 0: try once; None: no limit.
            attempts: Failed attempts after which an item becomes a dead letter; None: no limit.
            retry_delay: Seconds before the first retry. The delay doubles with each attempt.

        Example::

            async with replica.part(shop.orders).take() as job:
                await deliver(job.item)
        """
        queue = cast("Requests[Any]", self)
        return Job(queue._with(queue.machine, queue._prefix), ttl, timeout, attempts, retry_delay)

    def _check_outage(self) -> None:
        self._access.check()
        if why := self._access.outage():
            raise RequestTimeout(0.0, False, why)

    def _built_in_locks(self) -> Requests[Any]:
        return self._with(self._access.commands.extensions.locks, LOCKS)

    def _with(self, machine: Any, prefix: str) -> Requests[Any]:
        """Return a copy for another state machine, with linearizable reads and the same timeout."""
        return Requests(self._access, machine, self._timeout, 0.0, prefix)
