"""Serves health checks, metrics and status pages for a `Replica` over HTTP, as an Oarlock server does.

The pages come from `oarlock.monitoring`; `oarlock doctor` and `oarlock lab` read them. Each member publishes
its monitoring address as its client URL in the cluster configuration. A tool can therefore discover all
members from a single address.
"""

import asyncio
from collections.abc import Awaitable, Callable, Iterable
from contextlib import AsyncExitStack
from functools import cache
from typing import TYPE_CHECKING, NamedTuple

from oarlock.errors import OarlockError, UsageError
from oarlock.monitoring.health import Health, disk_problem, health_because, problem_of, stopped
from oarlock.node.node import Node
from oarlock.runtime.status import Status
from oarlock.tls import Certificates, server_context
from oarlock.transport import Address, parse_peer_url
from oarlock.transport.tcp import listen_problem

if TYPE_CHECKING:
    from prometheus_client.metrics_core import Metric
    from prometheus_client.registry import Collector

MoreMetrics = Callable[[], Iterable["Metric"]]

_LOOPBACK = "127.0.0.1"
_GRACE_SECONDS = 0.5
"""Grace period for in-flight requests at shutdown."""


def page_address(monitor: int | str | None) -> Address | None:
    """Parse the `monitor` argument of a `Replica` into a listen address. Raises `UsageError`."""
    if monitor is None:
        return None
    text = str(monitor)
    address = Address(_LOOPBACK, int(text), False) if text.isdecimal() else parse_peer_url(text, "monitor")
    if not 0 < address.port < 65536:
        raise UsageError(f"monitor {text!r}: choose a port from 1 to 65535")
    return address


type Listen = Callable[[], Awaitable[None]]
"""Waits until the monitoring server listens. Raises `UsageError` if its address cannot be used."""


class Pages(NamedTuple):
    """A monitoring server that does not listen yet."""

    begin: Callable[[], object]
    """Lets it listen in the background. Idempotent."""
    listen: Listen


def serve_pages(
    node: Node, address: Address | None, certificates: Certificates, parts: AsyncExitStack, more: MoreMetrics
) -> Pages | None:
    """Prepare the monitoring server, if configured. It has to listen once the member's startup blocks.

    Listening earlier would fail while the previous process still holds the data directory and the address.

    Args:
        parts: Collects the cleanup callbacks.
    """
    if address is None:
        return None
    try:
        from oarlock.monitoring.listener import page_server
    except ModuleNotFoundError as error:
        raise UsageError(f"monitor needs a Python package that is missing: {error}") from None
    names = {address.host, *(parse_peer_url(url).host for url in node.peer_urls)}
    server = page_server(node, names, more)
    parts.push_async_callback(server.close, _GRACE_SECONDS)
    ssl = server_context(certificates, ("http/1.1",)) if address.tls else None

    @cache
    def listening() -> asyncio.Task[object]:
        task: asyncio.Task[object] = asyncio.create_task(server.listen(address.host, address.port, ssl=ssl))
        task.add_done_callback(lambda _: task.cancelled() or task.exception())  # `listen` reports it
        return task

    parts.callback(lambda: listening.cache_info().currsize and listening().cancel())

    async def listen() -> None:
        try:
            await listening()
        except OSError as error:
            raise UsageError(f"monitor: cannot listen on {address}: {listen_problem(error)}") from None

    return Pages(listening, listen)


def check_health(get_status: Callable[[], Status]) -> Health:
    """Return whether a member can serve requests, given its status or the error from reading the status."""
    try:
        status = get_status()
    except OarlockError as error:
        return health_because(str(error))
    health = health_because(stopped(status) or disk_problem(status) or problem_of(status))
    if (build := status.machine and status.machine.build) and build.refuses:
        health.page["refuses"] = ", ".join(build.refuses)
    return health


def make_collector(get_status: Callable[[], Status]) -> Collector:
    """Return a collector of a member's metrics, for a registry of `prometheus_client`."""
    from oarlock.monitoring.metrics import MemberCollector, member_metrics

    def collect() -> Iterable[Metric]:
        try:
            return member_metrics(get_status())
        except OarlockError:
            return ()  # the member is not running; do not break the program's other metrics

    return MemberCollector(collect)
