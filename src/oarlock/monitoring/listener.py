"""A small HTTP listener that serves an embedded member's health, status and metrics endpoints.

The endpoints are read-only, and expose neither commands nor stored values.
"""

from __future__ import annotations

from collections.abc import Callable, Iterable
from functools import partial
from typing import Any, Final

from oarlock.monitoring.pages import StatusPages, StatusSource
from oarlock.rpc.grpc import Limits, Server
from oarlock.rpc.http2.exchange import Exchange, Handler

_CONNECTIONS_MAX: Final = 256
"""Only a few scrapers and probes are expected, each with a connection or two."""
_BODY_BYTES_MAX: Final = 4096
"""No endpoint takes a request body."""


def page_server(replica: StatusSource, more_metrics: Callable[[], Iterable[Any]] = tuple) -> Server:
    """Return an HTTP server for a member's monitoring endpoints. The server is not listening yet."""
    server = Server(limits=Limits(max_connections=_CONNECTIONS_MAX), max_message_bytes=_BODY_BYTES_MAX)
    pages = StatusPages(replica, {"oarlock": replica.status().version})
    server.http = partial(_answer, pages, _metrics_page(replica, more_metrics))
    return server


def _answer(pages: Handler, metrics: Handler, exchange: Exchange) -> None:
    page = metrics if exchange.target.partition("?")[0] == "/metrics" else pages
    page(exchange)


def _metrics_page(replica: StatusSource, more: Callable[[], Iterable[Any]]) -> Handler:
    """Return the `/metrics` handler, or an error handler if `prometheus_client` is not installed."""
    try:
        from oarlock.monitoring.metrics import MetricsPage, member_metrics
    except ModuleNotFoundError as error:
        text = f"{error}: metrics need the Python package prometheus-client\n".encode()
        return lambda exchange: exchange.respond(501, [("Content-Type", "text/plain")], text)
    return MetricsPage(lambda: [*member_metrics(replica.status()), *more()])
