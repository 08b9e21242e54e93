"""`Requests`: submits commands and queries to the state machine of a `Replica`."""

from __future__ import annotations

from collections.abc import Callable
from typing import Any, Concatenate, Generic, ParamSpec, Protocol, TypeVar, cast, overload

from oarlock.errors import UsageError
from oarlock.library.access import Access, QueryCall
from oarlock.machine import Machine, StateMachine, check_method, name_of_part
from oarlock.machine.bytes_adapter import encode_bytes
from oarlock.machine.calls import Spec, spec_of_command

M = TypeVar("M", bound=StateMachine | Machine)
Part = TypeVar("Part", bound=StateMachine)
R = TypeVar("R")
P = ParamSpec("P")


class TakesBytes(Protocol):
    """The type of `self` for submitting bytes. Type checkers ignore that overload for a `StateMachine`."""

    @property
    def machine(self) -> Machine: ...


class Requests(Generic[M]):
    """Submits commands and queries to a replica, all with the same settings.

    `within` changes the timeout, `stale` allows stale reads, and `part` addresses a part of the state
    machine. Each of them returns a new object.
    """

    def __init__(
        self, access: Access, machine: M, timeout: float, max_staleness: float = 0.0, prefix: str = ""
    ) -> None:
        self._access = access
        self.machine = machine
        self._prefix = prefix
        self._timeout = timeout
        self._max_staleness = max_staleness
        self._checked: tuple[object, Spec] | None = None
        """The command that was last submitted: programs often repeat one."""

    def within(self, seconds: float) -> Requests[M]:
        """Override the timeout: ``await replica.within(0.5).submit(Counter.add, 5)``."""
        if not seconds > 0:
            raise UsageError(f"the timeout must be a positive number of seconds, not {seconds}")
        return Requests(self._access, self.machine, seconds, self._max_staleness, self._prefix)

    def stale(self, max_staleness: float) -> Requests[M]:
        """Allow reads with bounded staleness: ``await replica.stale(0.5).query(Counter.read)``.

        The result includes every command that was acknowledged more than `max_staleness` seconds ago, and
        every command that this member has acknowledged. If a read index was confirmed within that time, the
        query needs no messages. Otherwise, it costs as much as a linearizable query, and later queries reuse
        its read index.
        """
        if not max_staleness > 0:
            raise UsageError(f"max_staleness must be a positive number of seconds, not {max_staleness}")
        return Requests(self._access, self.machine, self._timeout, max_staleness, self._prefix)

    def part(self, part: Part) -> Requests[Part]:
        """Address a part of the state machine: ``replica.part(shop.stock).submit(Dict.set, "oar", 5)``.

        Args:
            part: An attribute of the object that the replica runs: a battery, or any part of `Parts`.

        Raises:
            UsageError: The state machine has no such part.
        """
        prefix = f"{name_of_part(self.machine, part)}."
        return Requests(self._access, part, self._timeout, self._max_staleness, prefix)

    @overload
    async def submit(
        self, command: Callable[Concatenate[M, P], R], /, *args: P.args, **kwargs: P.kwargs
    ) -> R: ...
    @overload
    async def submit(self: TakesBytes, command: bytes, /) -> Any: ...
    async def submit(self, command: Any, /, *args: Any, **kwargs: Any) -> Any:
        """Replicate a command and return its result: ``await replica.submit(Counter.add, 5)``.

        Any member accepts commands, not only the leader. The call returns when a majority has stored the
        command and this member has applied it. If the caller is cancelled, the command may still be applied.

        Args:
            command: The method, taken from the class; for a `Machine`, bytes.
            args, kwargs: The arguments of the method.

        Raises:
            CommandFailed: The method raised an exception, which is the `__cause__`.
            RequestTimeout: There was no response in time. `outcome_unknown` says whether the command may
                still be applied.
            Busy: Too many requests are waiting. The command will not be applied.
            WrongVersion: The command needs a version that the cluster does not have yet, or is retired.
            Stopped: This member has stopped; `outcome_unknown` as above.
            UsageError: This is not a command of the state machine, or an argument or the result does not
                match its annotation.
        """
        checked = self._checked
        if checked is None or checked[0] is not command:
            if isinstance(command, bytes):
                data = encode_bytes(self.machine, command, args, kwargs)
                return await self._access.submit(data, self._timeout)
            check_method(self.machine, command)
            spec_of_command(command, self.machine)
            # Use the spec of the method that will run, which may be an override.
            spec = self._access.commands.find(self._prefix + command.__name__).spec
            checked = self._checked = command, spec
        data = checked[1].encode(self._prefix, args, kwargs)
        return await self._access.submit(data, self._timeout)

    async def query(self, query: Callable[Concatenate[M, P], R], /, *args: P.args, **kwargs: P.kwargs) -> R:
        """Read the state linearizably: the result includes every command acknowledged before this call.

        A query costs one round of messages, which all waiting queries share, and no log entry (dissertation
        6.4). Exceptions of the method propagate.

        Raises:
            RequestTimeout: No majority could be reached in time.
            Busy: Too many queries are waiting.
            Stopped: This member has stopped.
            UsageError: This is not a query of the state machine, or an argument or the result does not match
                its annotation.
        """
        check_method(self.machine, query)
        question = QueryCall(self.machine, self._prefix, query, args, kwargs)
        return cast(R, await self._access.query(question, self._timeout, self._max_staleness))

    def peek(self, query: Callable[Concatenate[M, P], R], /, *args: P.args, **kwargs: P.kwargs) -> R:
        """Read this member's local state immediately. It may be stale.

        Later calls on the same member never return an older state while it runs. The state is usually about
        as old as the last heartbeat, but there is no limit: a disconnected member, or one that is still
        replaying its log, does not know how old its state is. If that matters, use `query`.

        Raises:
            Stopped: This member has stopped.
            UsageError: This is not a query of the state machine, or an argument or the result does not match
                its annotation.
        """
        check_method(self.machine, query)
        question = QueryCall(self.machine, self._prefix, query, args, kwargs)
        return cast(R, self._access.peek(question, self._timeout))
