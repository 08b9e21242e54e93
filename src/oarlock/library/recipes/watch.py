"""`Watch`: yields the result of a query, and then each new result.

::

    async for limit in replica.part(shop.settings).watch(Dict.get, "limit"):
        configure(limit)
"""

from __future__ import annotations

import asyncio
from typing import Any, Generic, TypeVar

from oarlock.errors import Busy, OutcomeUnknown, RequestTimeout
from oarlock.library.access import Access
from oarlock.library.long_polls import ZERO, digest
from oarlock.machine.calls import decode_call

R = TypeVar("R")

OUTAGE = (RequestTimeout, OutcomeUnknown, Busy)
"""The transient errors after which watches, locks and queue jobs retry."""
PAUSE_SECONDS = 0.05
"""Delay before retrying after a transient error."""
WAIT_SECONDS = 60.0
"""Long-poll timeout: how long a member holds a request before the caller sends a new one."""


class Watch(Generic[R]):
    """An endless iterator over the results of a query, returned by `Replica.watch`.

    The first result is linearizable, and later ones never go back in time, even after a failover. Results are
    not queued: a slow reader skips to the latest one. Between iterations, a watch uses no resources.
    """

    def __init__(self, access: Access, call: bytes) -> None:
        self._access = access
        self._call = call
        self._encoded: bytes | None = None

    def __aiter__(self) -> Watch[R]:
        return self

    async def __anext__(self) -> R:
        """Wait for the next result, however long an outage lasts.

        Raises:
            Stopped: The replica or the client has stopped.
            Exception: Any exception that the query raises. The next iteration runs the query again.
        """
        access, call = self._access, self._call
        while True:
            before = self._encoded
            try:
                encoded = await access.wait(
                    call, b"" if before is None else digest(before), False, WAIT_SECONDS
                )
            except OUTAGE:
                await asyncio.sleep(PAUSE_SECONDS)
                continue
            if encoded is None or self._encoded is not before:  # another task has consumed the change
                continue
            self._encoded = encoded
            result: R = access.methods.decoder(decode_call(call).name)(encoded)
            # Another member may encode an equal result differently, such as a set.
            if before is None or result != access.methods.decoder(decode_call(call).name)(before):
                return result


async def wait_while_zero(access: Access, call: bytes, seconds: float, *, rationed: bool = False) -> Any:
    """Wait up to `seconds` for a query to return something other than 0, and return its result."""
    try:
        encoded = await access.wait(call, ZERO, rationed, min(max(seconds, 0.001), WAIT_SECONDS))
    except OUTAGE:
        await asyncio.sleep(PAUSE_SECONDS)
        return 0
    return 0 if encoded is None else access.methods.decoder(decode_call(call).name)(encoded)
