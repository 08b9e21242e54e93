"""`QueryWatch`: yields the result of a query, and then each new result.

::

    async for limit in replica.part(shop.settings).watch(Dict.get, "limit"):
        configure(limit)
"""

import asyncio
import logging
import math

from oarlock.errors import Busy, OutcomeUnknown, RequestError, RequestTimeout
from oarlock.host.clock import monotonic
from oarlock.host.concurrency.relay import is_inline
from oarlock.library.access import Access
from oarlock.library.context.caller import WatchContext
from oarlock.library.durations import Duration, in_seconds
from oarlock.library.long_polls import digest
from oarlock.machine.encoding.pydantic_models import encode_value
from oarlock.machine.values.calls import decode_call

_log = logging.getLogger("oarlock.library")

OUTAGE = (RequestTimeout, OutcomeUnknown, Busy)
"""The transient errors after which watches, locks and queue jobs retry."""
PAUSE_SECONDS = 0.05
"""Delay before retrying after a transient error."""
WAIT_SECONDS = 60.0
"""Long-poll timeout: how long a member holds a request before the caller sends a new one."""
_WARNING_SECONDS = 60.0
"""Recipes retry for ever, so a process logs the reason at most once in this period."""
_warned_at = -math.inf


class QueryWatch[R]:
    """An endless iterator over the results of a query, returned by `Replica.watch`.

    The first result is linearizable, and later ones never go back in time, even after a failover. Results are
    not queued: a slow reader skips to the latest one. Between iterations, a watch uses no resources.
    """

    def __init__(self, access: Access, call: bytes, caller: WatchContext | None) -> None:
        self._access = access
        self._call = call
        self._caller = caller
        self._decode = access.methods.decoder(decode_call(call).name)
        self._encoded: bytes | None = None

    def __aiter__(self) -> QueryWatch[R]:
        return self

    async def __anext__(self) -> R:
        """Wait for the next result, however long an outage lasts.

        Raises:
            Busy: Too many callers are waiting. The message names the limit.
            Stopped: The replica or the client has stopped.
            UsageError: The query would lose a context variable: see `Replica.query`.
            Exception: Any exception that the query raises. The next iteration runs the query again.
        """
        access, call = self._access, self._call
        while True:
            before = self._encoded
            try:
                encoded = await access.wait(
                    call, b"" if before is None else digest(before), False, WAIT_SECONDS, self._caller
                )
            except OUTAGE as error:
                if isinstance(error, Busy) and error._lasting:
                    raise
                await pause_after(error)
                continue
            if encoded is None or self._encoded is not before:  # another task has consumed the change
                continue
            self._encoded = encoded
            result: R = self._decode(encoded)
            # Another member may encode an equal result differently, such as a set.
            if before is None or result != self._decode(before):
                return result

    async def wait_while(self, value: R, timeout: Duration | None, *, claim: bool = False) -> R:
        """Wait until the query's result differs from `value`, and return it. On timeout, return `value`.

        Locks and queue workers are built on this call and `submit`. The result includes this client's own
        commands. The call does not affect the iteration.

        Args:
            timeout: The timeout in seconds. One of 5 seconds or more may end up to half a second early.
            claim: The result counts available items, of which the caller will try to take one with a command.
                Only that many callers are woken, perhaps just before an item is committed.

        Raises:
            RequestTimeout, Busy, Stopped: See `Replica.query`.
        """
        clock = monotonic if is_inline() else asyncio.get_running_loop().time
        known = digest(encode_value(value))
        deadline = math.inf if timeout is None else clock() + in_seconds(timeout)
        while True:
            left = max(deadline - clock(), 0.001)
            encoded = await self._access.wait(self._call, known, claim, min(left, WAIT_SECONDS), self._caller)
            if encoded is not None:
                result: R = self._decode(encoded)
                if result != value:
                    return result
                known = digest(encoded)  # the member encodes an equal value differently
            elif left <= WAIT_SECONDS:
                return value


async def pause_after(error: RequestError) -> None:
    """Pause before a retry, and log the reason unless one was logged recently."""
    global _warned_at
    if monotonic() >= _warned_at + _WARNING_SECONDS:
        _warned_at = monotonic()
        _log.warning("a lock, worker or watch keeps trying after a failed request: %s", error)
    await asyncio.sleep(PAUSE_SECONDS)
