"""A small HTTP listener that serves an embedded member's health, status and metrics endpoints.

The endpoints are read-only, and expose neither commands nor stored values. The metrics do name locks and
queues, so the web pages of other sites are refused.
"""

from collections.abc import Callable, Collection, Iterable
from functools import partial
from typing import Any, Final

from oarlock.monitoring.pages import StatusPages, StatusSource
from oarlock.rpc.grpc import Limits, Server
from oarlock.rpc.http2.exchange import Exchange, Handler
from oarlock.rpc.http2.web_pages import has_foreign_host, has_foreign_origin, host_of

_CONNECTIONS_MAX: Final = 256
"""Only a few scrapers and probes are expected, each with a connection or two."""
_BODY_BYTES_MAX: Final = 4096
"""No endpoint takes a request body."""
_TEXT: Final = (("Content-Type", "text/plain; charset=utf-8"),)
_NO_ETCD_SERVER: Final = (
    "this is the monitoring port of a Replica, and no etcd server. `oarlock replica status DATA_DIR` lists "
    "the members, and `oarlock replica remove DATA_DIR NAME` removes one. For ready members, give --config "
    "admin.toml in place of DATA_DIR"
)


def page_server(
    replica: StatusSource, names: Collection[str], more_metrics: Callable[[], Iterable[Any]] = tuple
) -> Server:
    """Return an HTTP server for a member's monitoring endpoints. The server is not listening yet.

    Args:
        names: The hosts in the member's own URLs.
    """
    server = Server(limits=Limits(max_connections=_CONNECTIONS_MAX), max_message_bytes=_BODY_BYTES_MAX)
    pages = StatusPages(replica, {"oarlock": replica.status().version})
    server.http = partial(_answer, names, pages, _metrics_page(replica, more_metrics))
    server.no_grpc = _NO_ETCD_SERVER
    return server


def _answer(names: Collection[str], pages: Handler, metrics: Handler, exchange: Exchange) -> None:
    if has_foreign_host(exchange, names):
        text = (
            f"this member is not {host_of(exchange)!r}: use its IP address, or put that name in `monitor`\n"
        )
        exchange.respond(421, _TEXT, text.encode())
    elif has_foreign_origin(exchange):
        exchange.respond(403, _TEXT, b"web pages may not use the monitoring port\n")
    elif exchange.target.partition("?")[0] == "/metrics":
        metrics(exchange)
    else:
        pages(exchange)


def _metrics_page(replica: StatusSource, more: Callable[[], Iterable[Any]]) -> Handler:
    """Return the `/metrics` handler, or an error handler if `prometheus_client` is not installed."""
    try:
        from oarlock.monitoring.metrics import MetricsPage, member_metrics
    except ModuleNotFoundError as error:
        text = f"{error}: metrics need the Python package prometheus-client\n".encode()
        return lambda exchange: exchange.respond(501, _TEXT, text)
    return MetricsPage(lambda: [*member_metrics(replica.status()), *more()])
