"""`Ticket` and `Reply`: a command and its caller. An ordinary one needs neither a task nor a future."""

import asyncio
import math
from collections.abc import Awaitable, Callable
from typing import Any, Protocol

import msgspec

from oarlock.library.access import Decode
from oarlock.machine.values.calls import Call
from oarlock.raft import Term
from oarlock.raft.types import NOBODY, NodeId
from oarlock.runtime.proposals import ANY, settle

Continuation = Callable[[], Awaitable[bytes]]


class Reply(Protocol):
    """The caller of a command. One of its methods is called once, unless the command raises at once."""

    def finish(self, result: Any, error: BaseException | None) -> None:
        """Take the encoded result, or the exception."""

    def finish_with(self, continuation: Continuation) -> None:
        """Get the outcome from a coroutine, because the command has to wait for more than its commit."""

    def is_abandoned(self) -> bool:
        """Whether the caller has stopped waiting."""


class Ticket(msgspec.Struct, eq=False):
    """A command on its way into the log. `Admission` sets the fields from `number` on."""

    call: Call
    data: bytes
    timeout: float
    reply: Reply
    caller: object = None
    """Identifies the commands that keep their order. It is only a key, which `Admission` may replace."""
    forwards: bool = True
    """False if another member has forwarded the command, which then goes no further."""
    is_checked: bool = False
    """Whether code that is the same as this member's has validated the arguments."""
    decode: Decode | None = None
    """Is set if the caller takes its result as an object."""
    attempt: float = math.inf
    """For how many seconds of its timeout it may be in flight, before its session sends it again."""
    is_retry: bool = False
    """Whether its session has made an earlier attempt, which may have been lost."""
    only_in: Term = ANY
    """The term in which this member leads, if the command is for no other: see `Proposer.start_local`."""
    forwarder: NodeId = NOBODY
    """The member that has forwarded the command, if any."""
    number: int = 0
    deadline: float = 0.0
    obstacle: str = ""
    prerequisite: Callable[[], Awaitable[None]] | None = None
    """What has to be done for this command before it is tried again. It runs in `task`."""
    is_urgent: bool = False
    """Whether it passes its caller's other commands, and needs no room in the window."""
    is_stamped: bool = False
    is_probed: bool = False
    task: asyncio.Task[None] | None = None
    timer: asyncio.TimerHandle | None = None


class AwaitedReply:
    """A `Reply` for a caller that has a task anyway."""

    def __init__(self) -> None:
        self._future: asyncio.Future[Any] | None = asyncio.Future()
        self._continuation: Continuation | None = None

    def finish(self, result: Any, error: BaseException | None) -> None:
        if self._future is not None:
            settle(self._future, result, error)

    def finish_with(self, continuation: Continuation) -> None:
        self._continuation = continuation
        self.finish(None, None)

    def is_abandoned(self) -> bool:
        return self._future is None or self._future.done()

    async def outcome(self) -> Any:
        """Return the command's result, or raise its exception."""
        try:
            result = self._future and await self._future
            return result if self._continuation is None else await self._continuation()
        finally:  # The traceback of an exception refers to this frame, which would close a cycle.
            self._future = self._continuation = None
