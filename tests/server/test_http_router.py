"""Which handler gets an HTTP request, and which web pages may use the API."""

from __future__ import annotations

from collections.abc import Callable

import pytest

from oarlock.rpc.http2.exchange import Exchange
from oarlock.rpc.http2.http1 import Http1Connection
from oarlock.rpc.http2.limits import Limits
from oarlock.server.http_router import HttpRouter


def says(name: str) -> Callable[[Exchange], None]:
    return lambda exchange: exchange.respond(200, (), name.encode())


def ask(origins: tuple[str, ...], request: str, origin: str = "https://a.example") -> list[str]:
    """The lines of the response."""
    front = HttpRouter(says("gateway"), says("metrics"), says("pages"), origins)
    connection = Http1Connection(Limits(), front)
    connection.receive_data(f"{request} HTTP/1.1\r\nHost: x\r\nOrigin: {origin}\r\n\r\n".encode())
    return connection.output.take().decode().split("\r\n")


@pytest.mark.parametrize(
    ("request_line", "who"),
    [
        ("POST /v3/kv/put", "gateway"),
        ("POST /v3beta/kv/put", "gateway"),
        ("GET /metrics", "metrics"),
        ("GET /health", "pages"),
        ("GET /", "pages"),
    ],
)
def test_every_path_is_routed_to_its_handler(request_line: str, who: str) -> None:
    assert ask(("*",), request_line)[-1] == who


def test_only_the_named_origins_are_permitted() -> None:
    allowed = "Access-Control-Allow-Origin: "
    assert f"{allowed}*" in ask(("*",), "GET /health")
    assert f"{allowed}https://a.example" in ask(("https://a.example",), "OPTIONS /v3/kv/put")
    for origins in ((), ("https://b.example",)):
        assert not any(line.startswith("Access-Control") for line in ask(origins, "GET /health"))


@pytest.mark.parametrize(
    "request_line", ["POST /v3/kv/put", "GET /v3/watch HTTP/1.1\r\nUpgrade: websocket\r\nX:"]
)
def test_pages_of_other_origins_may_not_write_or_open_websockets(request_line: str) -> None:
    def status(origins: tuple[str, ...], origin: str) -> str:
        return ask(origins, request_line, origin)[0].split()[1]

    assert status(("*",), "https://a.example") == status((), "http://x") == "200"
    assert status((), "https://proxy.example\r\nSec-Fetch-Site: same-origin") == "200"
    for foreign in ("https://a.example", "null", "http://["):
        assert status(("https://b.example",), foreign) == "403"


def test_requests_without_tls_have_to_use_a_permitted_name() -> None:
    def status(host: str, *permitted: str, encrypted: bool = False, peer: str = "") -> int:
        found: list[int] = []
        front = HttpRouter(says("gateway"), says("metrics"), says("pages"), (), permitted)
        exchange = Exchange("GET", "/health", [("host", host)], b"", peer)
        exchange.encrypted = encrypted
        exchange.respond = lambda status, *_: found.append(status)  # type: ignore[method-assign]
        front(exchange)
        return found[0]

    for allowed in ("a.example", "a.example:2379", "[::1]:2379"):
        assert status(allowed, "a.example", "::1") == 200
    assert status("evil.example:2379", "a.example") == 421
    assert status("evil.example") == status("evil.example", "a", "*") == 200
    assert status("evil.example", "a.example", encrypted=True) == 200
    assert status("localhost", "a.example", peer="unix:") == 200, "no web page can use a Unix socket"
