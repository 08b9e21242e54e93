"""`Proposer`: proposes client commands, and batches lock and queue commands into fewer commits.

Handing over a lock or a queue item takes two commands, and a commit costs far more than a command. The
following commands are therefore deferred briefly, until the member proposes a more urgent command:

- An `acquire` that only joins a wait queue behind other waiters.
- A queue `put` whose item an idle worker is about to claim. The worker's `get` then follows in the same
  batch.
- The keepalive of an idle session.

Commands are always proposed in the order in which they arrived.
"""

from __future__ import annotations

import asyncio
from contextlib import suppress
from functools import partial
from typing import Any

import msgspec

from oarlock.errors import Busy, RequestError, RequestTimeout, Stopped
from oarlock.library.long_polls import ZERO
from oarlock.library.member.waits import Waits
from oarlock.machine import MachineAdapter, encode_query
from oarlock.machine.built_in.extensions import LOCKS
from oarlock.machine.built_in.lock_table import LockTable
from oarlock.machine.built_in.sessions import KEEP_ALIVE
from oarlock.machine.values.calls import Call
from oarlock.runtime import Runtime
from oarlock.runtime.proposals import settle

_ACQUIRE = f"{LOCKS}acquire"
_NO_TOKEN = msgspec.msgpack.encode(None)
_PUT_SECONDS, _ACQUIRE_SECONDS, _KEEP_ALIVE_SECONDS = 0.005, 0.01, 0.5
"""Maximum time for which each kind of command is deferred, so that it can be batched."""
_GRANT_SECONDS = 0.05
"""How long the response to `acquire` waits for the lock. A long wait would stall the client's session."""
_SHARE = 0.1
"""No delay exceeds this fraction of the request's timeout, or of the lock's TTL."""


class Proposer:
    """Proposes validated commands on one member, while it is open."""

    def __init__(self, runtime: Runtime, machine: MachineAdapter, waits: Waits) -> None:
        self._runtime = runtime
        self._waits = waits
        self._table = machine.extensions.locks
        self._decode_acquire = machine.commands.find(_ACQUIRE).spec.arguments_of
        self._loop = asyncio.get_running_loop()
        self.batch: list[tuple[bytes, object, asyncio.Future[Any], float]] = []
        """The deferred commands, each with its `Command.request`, its future and its timeout."""
        self.is_open = False
        self._held: dict[asyncio.Future[Any], tuple[bytes, object, float, asyncio.TimerHandle]] = {}
        """The commands that wait for `open`, with their deadlines."""
        self._held_bytes = 0
        self._timer: asyncio.TimerHandle | None = None

    async def submit(self, call: Call, command: bytes, timeout: float) -> bytes:
        """Replicate a command, given decoded and encoded, and return the encoded result."""
        if call.name == _ACQUIRE:
            return await self._acquire(command, call, timeout)
        if call.name == KEEP_ALIVE:
            delay = _KEEP_ALIVE_SECONDS
        else:
            delay = _PUT_SECONDS if self._waits.anticipate(call) else 0.0
        return await self.propose(command, call, timeout, min(delay, _SHARE * timeout))

    async def _acquire(self, command: bytes, call: Call, timeout: float) -> bytes:
        """Replicate `LockTable.acquire`. If the lock is granted shortly afterwards, return the new token."""
        name, owner, ttl, queues, _ = self._decode_acquire(call)
        table, longest = self._table, _SHARE * min(ttl, timeout)
        if not (queues and longest > 0 and self.is_open):
            return await self.propose(command, call, timeout, 0.0)
        batch, delay = self.batch, min(_ACQUIRE_SECONDS, longest) if table.has_waiters(name) else 0.0
        result = self.propose(command, call, timeout, delay)
        try:
            if delay:
                with suppress(Stopped):  # the result says whether the command was sent
                    await self._runtime.until(lambda: batch is not self.batch or not table.has_waiters(name))
                if batch is self.batch:
                    self.flush()
            token = await result
        finally:
            if not result.cancel() and not result.cancelled():
                result.exception()  # so that asyncio does not complain if the caller was cancelled
            del result  # The traceback of its exception refers to this frame, which would close a cycle.
            batch = []  # The batch holds the future, too.
        if token == _NO_TOKEN:
            query = encode_query(table, LockTable.turn, (name, owner), {}, prefix=LOCKS)
            with suppress(RequestError):  # the command has succeeded, and the client waits again
                if turn := await self._waits.wait(query, ZERO, False, min(_GRANT_SECONDS, longest)):
                    return turn
        return token

    def propose(self, command: bytes, request: object, timeout: float, delay: float) -> asyncio.Future[bytes]:
        """Propose a command after at most `delay` seconds."""
        result: asyncio.Future[Any] = self._loop.create_future()
        if not self.is_open:
            self._hold(command, request, result, timeout)
            return result
        self.batch.append((command, request, result, timeout))
        if not delay:
            self.flush()
        elif self._timer is None or self._loop.time() + delay < self._timer.when():
            if self._timer is not None:
                self._timer.cancel()
            self._timer = self._loop.call_later(delay, self.flush)
        return result

    def flush(self) -> None:
        """Propose the deferred commands."""
        if self._timer is not None:
            self._timer.cancel()
        batch, self.batch, self._timer = self.batch, [], None
        for command, request, result, timeout in batch:
            self._runtime.propose(command, partial(settle, result), request, timeout)

    def open(self) -> None:
        """Propose the commands that were held back, and hold back no others."""
        self.is_open, held, self._held, self._held_bytes = True, self._held, {}, 0
        for result, (command, request, deadline, timer) in held.items():
            timer.cancel()
            self.batch.append((command, request, result, max(deadline - self._loop.time(), 0.001)))
        self.flush()

    def reject(self, error: RequestError) -> None:
        """Fail the commands that are held back."""
        for result in list(self._held):
            self._fail(result, error)

    def _hold(self, command: bytes, request: object, result: asyncio.Future[Any], timeout: float) -> None:
        limits = self._runtime.limits
        if len(self._held) >= limits.proposals_max or self._held_bytes >= limits.proposal_bytes_max:
            raise Busy(
                f"{len(self._held)} commands with {self._held_bytes} bytes are already pending: retry later"
            )
        timer = self._loop.call_later(timeout, self._fail, result, RequestTimeout(timeout, False))
        self._held[result] = command, request, self._loop.time() + timeout, timer
        self._held_bytes += len(command)

    def _fail(self, result: asyncio.Future[Any], error: RequestError) -> None:
        command, _, _, timer = self._held.pop(result)
        self._held_bytes -= len(command)
        timer.cancel()
        settle(result, None, error)
