"""`Unticketed`: a command that was proposed at once, and that a switch of builds may make void."""

import asyncio
from collections.abc import Callable
from typing import Any

import msgspec

from oarlock.errors import RequestTimeout
from oarlock.library.access import Decode
from oarlock.library.serving.replies import AwaitedReply, Ticket
from oarlock.library.serving.routing import Routing, is_void
from oarlock.machine.built_in.tenure import runs_application
from oarlock.machine.values.calls import decode_call
from oarlock.runtime.proposals import settle


class Unticketed(msgspec.Struct, gc=False):  # Only its proposal refers to it, until that ends.
    """Has what the command's `Ticket` would need, which is only made if the command comes back."""

    future: asyncio.Future[Any]
    router: Routing
    repeat: Callable[[Ticket, AwaitedReply], asyncio.Task[Any]]
    """Puts a ticket in line, and returns the task that waits for its result."""
    stamp: int
    data: bytes
    decode: Decode
    timeout: float
    number: int
    began: float

    def finish(self, result: Any, error: BaseException | None) -> None:
        self.router.in_flight -= 1
        if self.future.done():
            return
        if error is None:
            self.future.set_result(result)
        else:
            self._recover(error)

    def _recover(self, error: BaseException) -> None:
        call, future = decode_call(self.data), self.future
        if not is_void(error, call.name, self.stamp if runs_application(call.name) else 0):
            if isinstance(error, RequestTimeout) and (why := self.router.obstacle()):
                error = RequestTimeout(self.timeout, error.outcome_unknown, why)
            return settle(future, None, error)
        ticket = Ticket(call, self.data, self.timeout, reply := AwaitedReply(), is_checked=True)
        ticket.decode, ticket.number, ticket.deadline = self.decode, self.number, self.began + self.timeout

        def on_done(task: asyncio.Task[Any]) -> None:
            if task.cancelled():
                future.cancel()
            else:
                settle(future, None if task.exception() else task.result(), task.exception())

        (task := self.repeat(ticket, reply)).add_done_callback(on_done)
        future.add_done_callback(lambda _: task.cancel())
