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

from oarlock.errors import RequestError, Stopped
from oarlock.library.long_polls import ZERO
from oarlock.library.member.waits import Waits
from oarlock.machine import MachineAdapter, encode_query
from oarlock.machine.calls import Call, decode_call
from oarlock.machine.extensions import LOCKS
from oarlock.machine.lock_table import LockTable
from oarlock.machine.sessions import KEEP_ALIVE
from oarlock.runtime import Runtime
from oarlock.runtime.proposals import settle

_ACQUIRE = f"{LOCKS}acquire"
_PUT_SECONDS, _ACQUIRE_SECONDS, _KEEP_ALIVE_SECONDS = 0.005, 0.01, 0.5
"""Maximum time for which each kind of command is deferred, so that it can be batched."""
_GRANT_SECONDS = 0.05
"""How long the response to `acquire` waits for the lock. A long wait would stall the client's session."""
_SHARE = 0.1
"""No delay exceeds this fraction of the request's timeout, or of the lock's TTL."""


class Proposer:
    """Proposes validated commands on one member."""

    def __init__(self, runtime: Runtime, machine: MachineAdapter, waits: Waits) -> None:
        self._runtime = runtime
        self._waits = waits
        self._table = machine.extensions.locks
        self._decode_acquire = machine.commands.find(_ACQUIRE).spec.check
        self._loop = asyncio.get_running_loop()
        self.batch: list[tuple[bytes, asyncio.Future[Any], float]] = []
        """The deferred commands, each with the future for its result and its timeout."""
        self._timer: asyncio.TimerHandle | None = None

    async def submit(self, command: bytes, timeout: float) -> Any:
        """Replicate an encoded command, and return its result."""
        call = decode_call(command)
        if call.name == _ACQUIRE:
            return await self._acquire(command, call, timeout)
        if call.name == KEEP_ALIVE:
            delay = _KEEP_ALIVE_SECONDS
        else:
            delay = _PUT_SECONDS if self._waits.anticipate(call) else 0.0
        return await self._propose(command, timeout, min(delay, _SHARE * timeout))

    async def _acquire(self, command: bytes, call: Call, timeout: float) -> Any:
        """Replicate `LockTable.acquire`. If the lock is granted shortly afterwards, return the new token."""
        name, owner, ttl, queues, _ = self._decode_acquire(call.arguments)
        table, longest = self._table, _SHARE * min(ttl, timeout)
        if not (queues and longest > 0):
            return await self._propose(command, timeout, 0.0)
        batch, delay = self.batch, min(_ACQUIRE_SECONDS, longest) if table.has_waiters(name) else 0.0
        result = self._propose(command, timeout, delay)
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
        if token is None:
            query = encode_query(table, LockTable.turn, (name, owner), {}, prefix=LOCKS)
            with suppress(RequestError):  # the command has succeeded, and the client waits again
                if turn := await self._waits.wait(query, ZERO, False, min(_GRANT_SECONDS, longest)):
                    return msgspec.msgpack.decode(turn)
        return token

    def _propose(self, command: bytes, timeout: float, delay: float) -> asyncio.Future[Any]:
        """Propose a command after at most `delay` seconds."""
        result: asyncio.Future[Any] = self._loop.create_future()
        self.batch.append((command, result, timeout))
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
        for command, result, timeout in batch:
            self._runtime.propose(command, partial(settle, result), True, timeout)
