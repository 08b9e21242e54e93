"""`Reply`: takes the outcome of a command, so that an ordinary one needs neither a task nor a future."""

from __future__ import annotations

import asyncio
from collections.abc import Awaitable, Callable
from typing import Any, Protocol

from oarlock.runtime.proposals import settle

Continuation = Callable[[], Awaitable[bytes]]


class Reply(Protocol):
    """The caller of a command. One of its methods is called once, unless the command raises at once."""

    def finish(self, result: Any, error: BaseException | None) -> None:
        """Take the encoded result, or the exception."""

    def finish_with(self, continuation: Continuation) -> None:
        """Get the outcome from a coroutine, because the command has to wait for more than its commit."""


class _AwaitedReply:
    """A `Reply` for a caller that has a task anyway."""

    def __init__(self) -> None:
        self.future: asyncio.Future[bytes | Continuation] = asyncio.get_running_loop().create_future()

    def finish(self, result: Any, error: BaseException | None) -> None:
        settle(self.future, result, error)

    def finish_with(self, continuation: Continuation) -> None:
        settle(self.future, continuation, None)


async def outcome_of(start: Callable[..., None], *arguments: Any) -> bytes:
    """Call a function whose last parameter is a `Reply`, and return its result or raise its exception."""
    reply = _AwaitedReply()
    try:
        start(*arguments, reply)
        outcome = await reply.future
    finally:
        del reply  # The traceback of its exception refers to this frame, which would close a cycle.
    return await outcome() if callable(outcome) else outcome
