"""`Proposer`: proposes client commands, and batches lock and queue commands into fewer commits.

Handing over a lock or a queue item takes two commands, and a commit costs far more than a command. The
following commands are therefore deferred briefly, until the member proposes a more urgent command:

- An `acquire` that only joins a wait queue behind other waiters.
- A queue `put` whose item an idle worker is about to claim. The worker's `get` then follows in the same
  batch.
- The keepalive of an idle session.

Commands are always proposed in the order in which they arrived.
"""

import asyncio
import math
from contextlib import suppress
from functools import partial
from typing import cast

import msgspec

from oarlock.errors import RequestError, Stopped
from oarlock.library.long_polls import ZERO
from oarlock.library.serving.replies import AwaitedReply, Reply
from oarlock.library.serving.retries import Retries
from oarlock.library.serving.waits import Waits
from oarlock.machine.adapter import MachineAdapter
from oarlock.machine.built_in.extensions import LOCKS
from oarlock.machine.built_in.lock_table import LockTable
from oarlock.machine.built_in.sessions import KEEP_ALIVE
from oarlock.machine.values.calls import Call, decode_call, encode_query
from oarlock.raft import Term
from oarlock.runtime.proposals import ANY, OnDone
from oarlock.runtime.runtime import Runtime

_ACQUIRE = f"{LOCKS}acquire"
_NO_TOKEN = msgspec.msgpack.encode(None)
_PUT_SECONDS, _ACQUIRE_SECONDS, _KEEP_ALIVE_SECONDS = 0.005, 0.01, 0.5
"""Maximum time for which each kind of command is deferred, so that it can be batched."""
_GRANT_SECONDS = 0.05
"""How long the response to `acquire` waits for the lock. A long wait would stall the client's session."""
_SHARE = 0.1
"""No delay exceeds this fraction of the request's timeout, or of the lock's TTL."""
_DELAY_MIN = 0.001
"""With a shorter delay, uvloop's `call_later` returns a handle that lacks the method `when`."""


class Proposer:
    """Proposes validated commands on one member."""

    def __init__(self, runtime: Runtime, machine: MachineAdapter, waits: Waits) -> None:
        self._runtime = runtime
        self._waits = waits
        self.retries = Retries(runtime, machine)
        self._table = machine.extensions.locks
        self._decode_acquire = machine.commands.find(_ACQUIRE).spec.arguments_of
        self._loop = asyncio.get_running_loop()
        self.batch: list[tuple[bytes, OnDone, object, float]] = []
        """The deferred commands, each with its callback, its `Command.request` and its timeout."""
        self._timer: asyncio.TimerHandle | None = None
        self._flushers: dict[str, asyncio.Task[None]] = {}
        """A task for each lock that has a deferred `acquire`."""

    def start(self, call: Call, command: bytes, timeout: float, reply: Reply) -> None:
        """Replicate a command, given decoded and encoded."""
        is_overdue = (call.session, call.serial) in self.retries.overdue
        if is_overdue and self.retries.should_await_first_attempt(call):
            return reply.finish_with(partial(self._retry, call, command, timeout))
        if call.name == _ACQUIRE:
            return self._acquire(command, call, timeout, reply)
        if call.name == KEEP_ALIVE:
            delay = _KEEP_ALIVE_SECONDS
        else:
            delay = _PUT_SECONDS if self._waits.anticipate(call) else 0.0
        self.propose(command, reply.finish, call, timeout, delay and min(delay, _SHARE * timeout))

    def start_local(
        self, command: bytes, on_done: OnDone, timeout: float, request: object = True, only_in: Term = ANY
    ) -> None:
        """Replicate a command whose caller takes the result as an object.

        Args:
            only_in: See `Runtime.propose`. Such a command has no timeout, because it cannot be lost
                unnoticed: it is applied, or it fails with the first entry of a later term.
        """
        if self._waits.workers:
            self._waits.anticipate(decode_call(command))
        if self.batch:  # A deferred `put` precedes the `get` of its worker.
            self.flush()
        self._runtime.propose(command, on_done, request, math.inf if only_in else timeout, only_in)

    async def _retry(self, call: Call, command: bytes, timeout: float) -> bytes:
        deadline = self._loop.time() + timeout
        if (result := await self.retries.await_first_attempt(call, timeout)) is not None:
            return result
        self.start(call, command, max(deadline - self._loop.time(), 0.001), reply := AwaitedReply())
        return cast(bytes, await reply.outcome())

    def _acquire(self, command: bytes, call: Call, timeout: float, reply: Reply) -> None:
        """Replicate `LockTable.acquire`. If the lock is granted shortly afterwards, reply with the token."""
        name, owner, ttl, queues, _ = self._decode_acquire(call)
        longest = _SHARE * min(ttl, timeout)
        if not (queues and longest > 0):
            return self.propose(command, reply.finish, call, timeout)

        def on_done(token: bytes | None, error: BaseException | None) -> None:
            if token == _NO_TOKEN:
                reply.finish_with(partial(self._await_grant, name, owner, min(_GRANT_SECONDS, longest)))
            else:
                reply.finish(token, error)

        delay = min(_ACQUIRE_SECONDS, longest) if self._table.has_waiters(name) else 0.0
        self.propose(command, on_done, call, timeout, delay)
        if delay and name not in self._flushers:
            self._flushers[name] = self._loop.create_task(self._flush_when_next(name))

    async def _flush_when_next(self, name: str) -> None:
        """Propose the deferred commands as soon as one of them would be the next in line for a lock."""
        with suppress(Stopped):  # The outcome of each command says whether it was sent.
            await self._runtime.until(lambda: not self._table.has_waiters(name))
        self.flush()

    async def _await_grant(self, name: str, owner: str, seconds: float) -> bytes:
        query = encode_query(self._table, LockTable.turn, (name, owner), {}, prefix=LOCKS)
        with suppress(RequestError):  # the command has succeeded, and the client waits again
            if turn := await self._waits.wait(query, ZERO, False, seconds):
                return turn
        return _NO_TOKEN

    def propose(
        self, command: bytes, on_done: OnDone, request: object, timeout: float, delay: float = 0.0
    ) -> None:
        """Propose a command after at most `delay` seconds: see `Runtime.propose`."""
        if not (delay or self.batch):
            return self._runtime.propose(command, on_done, request, timeout)
        self.batch.append((command, on_done, request, timeout))
        if not delay:
            self.flush()
        elif self._timer is None or self._loop.time() + delay < self._timer.when():
            if self._timer is not None:
                self._timer.cancel()
            self._timer = self._loop.call_later(max(delay, _DELAY_MIN), self.flush)

    def flush(self) -> None:
        """Propose the deferred commands."""
        if self._timer is not None:
            self._timer.cancel()
        while self._flushers:
            self._flushers.popitem()[1].cancel()
        batch, self.batch, self._timer = self.batch, [], None
        for command, on_done, request, timeout in batch:
            self._runtime.propose(command, on_done, request, timeout)
