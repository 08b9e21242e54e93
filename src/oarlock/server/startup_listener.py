"""Serves probes and `oarlock doctor` on the client ports while a member is starting or recovering."""

import asyncio
import logging
from collections.abc import Awaitable, Callable, Mapping

from oarlock.errors import UsageError
from oarlock.host.timeouts import wait_for
from oarlock.monitoring.metrics import MetricsPage, member_metrics
from oarlock.monitoring.pages import StatusPages
from oarlock.node.node import Node
from oarlock.rpc.grpc import Server, StatusCode
from oarlock.rpc.http2.exchange import Exchange
from oarlock.server.api.gateway.calls import refuse
from oarlock.server.http_router import HttpRouter
from oarlock.server.settings import Settings

_log = logging.getLogger("oarlock.server")

DELAY_SECONDS = 0.25
"""Delay before listening.

Most members finish starting within this delay, so clients rarely connect to the temporary listener.
"""
_UNAVAILABLE = "etcdserver: no leader"
"""etcd's clients fail over to another member on this error."""

Listen = Callable[[Server, Server], Awaitable[None]]


class StartupListener:
    """Serves a member's status pages until the etcd services are ready to take over the ports.

    All other requests are rejected.

    Args:
        listen: binds one server to the client addresses, and another to the metrics addresses.
    """

    def __init__(self, node: Node, version: Mapping[str, str], listen: Listen, settings: Settings) -> None:
        metrics = MetricsPage(lambda: member_metrics(node.status()))
        pages = StatusPages(node, version)
        self._routers = [HttpRouter(settings, gateway, metrics, pages) for gateway in (_refuse, None)]
        self._listen = listen
        self._task: asyncio.Task[None] | None = None
        self._leave = asyncio.Event()

    def open(self) -> None:
        """Start listening after `DELAY_SECONDS`, unless `close` is called first. Idempotent."""
        if self._task is None:
            self._leave.clear()
            self._task = asyncio.get_running_loop().create_task(self._run())

    async def close(self) -> None:
        """Release the ports. Idempotent."""
        task, self._task = self._task, None
        if task is not None:
            self._leave.set()
            await task

    async def _run(self) -> None:
        try:
            await wait_for(self._leave.wait(), DELAY_SECONDS)
        except TimeoutError:
            clients, monitored = Server(), Server()
            clients.http, monitored.http = self._routers
            clients.unavailable = _UNAVAILABLE
            try:
                await self._listen(clients, monitored)
                await self._leave.wait()
            except UsageError as error:
                _log.warning("%s", error)  # the main listener will report it too
            finally:
                await clients.close(0.0)
                await monitored.close(0.0)


def _refuse(exchange: Exchange) -> None:
    refuse(exchange, StatusCode.UNAVAILABLE, _UNAVAILABLE)
