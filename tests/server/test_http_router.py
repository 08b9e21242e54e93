"""Which handler gets an HTTP request, and which web pages may use the API."""

from collections.abc import Callable

import pytest

from oarlock.rpc.http2.exchange import Exchange
from oarlock.rpc.http2.http1 import Http1Connection
from oarlock.rpc.http2.limits import Limits
from oarlock.server.http_router import HttpRouter
from oarlock.server.settings import load_settings


def says(name: str) -> Callable[[Exchange], None]:
    return lambda exchange: exchange.respond(200, (), name.encode())


def router(*flags: str) -> HttpRouter:
    return HttpRouter(load_settings(flags, {}), says("gateway"), says("metrics"), says("pages"))


def ask(origins: tuple[str, ...], request: str, origin: str = "https://a.example") -> list[str]:
    """The lines of the response."""
    front = router(*([f"--cors={','.join(origins)}"] if origins else []))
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
    "request_line",
    [
        "POST /v3/kv/put",
        "GET /metrics",
        "OPTIONS /v3/kv/put",
        "GET /v3/watch HTTP/1.1\r\nUpgrade: websocket\r\nX:",
    ],
)
def test_pages_of_other_origins_are_refused(request_line: str) -> None:
    def status(origins: tuple[str, ...], origin: str) -> str:
        return ask(origins, request_line, origin)[0].split()[1]

    assert status(("*",), "https://a.example") == status((), "http://x") == "200"
    assert status((), "https://proxy.example\r\nSec-Fetch-Site: same-origin") == "200"
    for foreign in ("https://a.example", "null", "http://["):
        assert status((), foreign) == status(("https://b.example",), foreign) == "403"


def status_for(host: str, front: HttpRouter, **connection: object) -> int:
    found: list[int] = []
    exchange = Exchange("GET", "/health", [("host", host)] if host else [], b"", "")
    vars(exchange).update({"is_loopback_http1": True, **connection})
    exchange.respond = lambda status, *_: found.append(status)  # type: ignore[method-assign]
    front(exchange)
    return found[0]


def test_on_loopback_only_addresses_and_the_members_own_names_are_answered() -> None:
    front = router(
        "--advertise-client-urls=http://A.example:2379", "--listen-peer-urls=http://b.example:2380"
    )
    for own in ("", "LocalHost:1", "127.0.0.1", "10.0.0.1:2379", "[::1]", "a.Example:80", "b.example"):
        assert status_for(own, front) == 200, own
    for foreign in (
        "evil.example:2379",
        "127.0.0.1.evil.example",
        "localhost:80@evil.example",
        "x.localhost",
    ):
        assert status_for(foreign, front) == 421, foreign
    assert status_for("evil.example", front, encrypted=True) == 200
    assert status_for("evil.example", front, is_loopback_http1=False) == 200


def test_a_whitelist_replaces_that_rule_on_every_client_address_without_tls() -> None:
    front = router("--host-whitelist=a.example,::1")
    for allowed in ("a.example", "a.example:2379", "[::1]:2379"):
        assert status_for(allowed, front) == 200
    assert status_for("localhost", front) == status_for("evil.example", front, is_loopback_http1=False) == 421
    assert status_for("evil.example", router("--host-whitelist=a,*")) == 200
    assert status_for("evil.example", front, encrypted=True) == 200
    unix = {"peer": "unix:", "is_loopback_http1": False}
    assert status_for("localhost", front, **unix) == 200, "no web page can use a Unix socket"


def test_a_whitelist_only_adds_names_to_the_addresses_for_metrics() -> None:
    front = HttpRouter(
        load_settings(["--host-whitelist=a.example"], {}), None, says("metrics"), says("pages")
    )
    assert [status_for(host, front) for host in ("a.example", "127.0.0.1", "evil.example")] == [200, 200, 421]
