"""Gives each event loop that uses a client its own connections.

The etcd API has no client sessions, so loops need not coordinate, and no call crosses a thread. A loop owns
its `Connections`, and the client's `Pool` only has weak references to them. They are closed when the loop
shuts down, or when the client is closed or dropped.
"""

import asyncio
import os
import ssl as tls
from collections.abc import AsyncGenerator, Callable
from contextlib import suppress
from contextvars import Context
from random import SystemRandom
from weakref import WeakValueDictionary

from oarlock.client.endpoints import Endpoint
from oarlock.errors import UsageError
from oarlock.host.concurrency.loop_affinity import running_loop
from oarlock.rpc.grpc.address import Address

_ANCHOR_SECONDS = 3600.0
"""The period of the timer through which a loop refers to its connections. Any value would do."""


class Connections:
    """One event loop's connections to a client's endpoints. Other threads may only call `soon`.

    Attributes:
        calls: The number of calls in progress.
        logging_in: Held during a login, which concurrent calls share.
    """

    def __init__(self, endpoints: list[Endpoint]) -> None:
        self.endpoints = endpoints
        self.calls = 0
        self.logging_in = asyncio.Lock()
        self._loop = asyncio.get_running_loop()
        self._process = os.getpid()
        self._anchor()
        self._hook = self._disconnect_at_shutdown()
        self._advance_hook()

    def soon(self, function: Callable[[], object]) -> None:
        """Call a function on the loop, unless the loop is closed or belongs to a parent process."""
        if self._process == os.getpid():
            with suppress(RuntimeError):
                self._loop.call_soon_threadsafe(function)

    async def close(self) -> None:
        """Close the connections, and wait until their sockets are closed."""
        for endpoint in self.endpoints:
            await endpoint.close()
        self.abort()

    def abort(self) -> None:
        """Close the connections without waiting."""
        self._timer.cancel()
        self._advance_hook()
        for endpoint in self.endpoints:
            endpoint.abort()

    def _anchor(self) -> None:
        self._timer = self._loop.call_later(_ANCHOR_SECONDS, self._anchor, context=Context())

    def _advance_hook(self) -> None:
        with suppress(StopIteration, StopAsyncIteration):
            self._hook.asend(None).send(None)

    async def _disconnect_at_shutdown(self) -> AsyncGenerator[None]:
        """Disconnect when `asyncio.run` closes the loop's generators, which is asyncio's only such hook.

        A task would be cancelled too early, while other tasks still have locks to release.
        """
        try:
            yield
        except GeneratorExit:
            if not self.calls:  # the program's own generators may use the client as they close
                for endpoint in self.endpoints:
                    endpoint.abort()
                self.endpoints = [endpoint.unconnected() for endpoint in self.endpoints]


class Pool:
    """A client's connections on all loops. It has no lock, which a fork or a signal could leave held.

    Args:
        spread: Whether a forked child starts at a random endpoint, so that workers use all members.

    Attributes:
        current: The index of the endpoint that calls try first. It is a hint, which any thread may set.
    """

    def __init__(
        self, addresses: list[Address], ssl: tls.SSLContext | None, dial_timeout: float, *, spread: bool
    ) -> None:
        self.current = 0
        self._unconnected = [Endpoint(address, ssl, dial_timeout) for address in addresses]
        self._spread = spread
        self._process = os.getpid()
        self._closed = False
        self._by_loop: WeakValueDictionary[tuple[int, int], Connections] = WeakValueDictionary()

    def here(self) -> Connections:
        """Return the connections of the running loop. Raises `UsageError` if the client is closed."""
        key = _running_loop()
        connections = self._by_loop.get(key)
        if connections is None:
            if self._spread and self._process != os.getpid():
                self.current, self._process = SystemRandom().randrange(len(self._unconnected)), os.getpid()
            connections = self._by_loop[key] = Connections([each.unconnected() for each in self._unconnected])
        if self._closed:  # checked last, because another thread may be closing the client
            connections.abort()
            raise UsageError("this Client was closed: create a new one")
        return connections

    async def close(self) -> None:
        """Close the connections of all loops, and wait for those of the running loop."""
        self._closed = True
        try:
            if connections := self._by_loop.get(_running_loop()):
                await connections.close()
        finally:
            self.abort()

    def abort(self) -> None:
        """Ask each loop to close its connections. Any thread may call this method."""
        for reference in self._by_loop.valuerefs():
            if connections := reference():
                connections.soon(connections.abort)


def _running_loop() -> tuple[int, int]:
    """Identify the running loop without keeping it alive."""
    return os.getpid(), id(running_loop())
