"""A web server for browsers on this machine.

Requests with the ``Host`` or ``Origin`` of another site are rejected, and `_LIMITS` bounds their size.
"""

from collections.abc import Mapping
from typing import Final, NoReturn

from oarlock.rpc.http2.aio import Listener
from oarlock.rpc.http2.errors import ErrorCode, Http2StreamError
from oarlock.rpc.http2.exchange import Exchange, Handler
from oarlock.rpc.http2.limits import Limits
from oarlock.rpc.http2.web_pages import has_foreign_host, has_foreign_origin

HOST: Final = "127.0.0.1"
_LIMITS: Final = Limits(max_http_body=256 * 1024, max_connections=256)
"""These limits allow 500 lab commands of 200 characters, and six connections per browser."""
_TYPES: Final = {"html": "text/html", "js": "text/javascript", "css": "text/css"}
_HEADERS: Final = (
    ("cache-control", "no-store"),
    ("x-content-type-options", "nosniff"),
    ("referrer-policy", "no-referrer"),
    (
        "content-security-policy",
        "default-src 'none'; script-src 'self'; style-src 'self'; connect-src 'self'; img-src data:; "
        "base-uri 'none'; form-action 'none'; frame-ancestors 'none'",
    ),
)


class LocalSite:
    """A web server on loopback. Call `start` before use, and `close` afterwards.

    Args:
        port: where to listen on 127.0.0.1; 0 selects a free port.
        pages: the request handlers, by URL path.

    Attributes:
        url: the address to open.
    """

    def __init__(self, port: int, pages: Mapping[str, Handler]) -> None:
        self.url = ""
        self._port = port
        self._pages = pages
        self._listener = Listener(_LIMITS, _refuse_http2)
        self._listener.http = self._answer

    async def start(self) -> None:
        """Listen for connections.

        Raises:
            OSError: the port is in use.
        """
        _, port = await self._listener.listen(HOST, self._port)
        self.url = f"http://{HOST}:{port}/"

    async def close(self) -> None:
        """Stop listening."""
        await self._listener.close(grace=0.5)

    def _answer(self, exchange: Exchange) -> None:
        exchange.always = _HEADERS
        path = exchange.target.partition("?")[0]
        if has_foreign_host(exchange):
            say(exchange, 403, f"this page is only served as {self.url}")
        elif has_foreign_origin(exchange):
            say(exchange, 403, "other sites may not use this page")
        elif (handler := self._handler_of(path)) is None:
            say(exchange, 404, "not found")
        else:
            handler(exchange)

    def _handler_of(self, path: str) -> Handler | None:
        return self._pages.get(path)


def file_handler(name: str, content: str, *headers: tuple[str, str]) -> Handler:
    """Return a handler that responds with a file of a page."""
    kind = _TYPES[name.partition(".")[2]]
    return lambda exchange: exchange.respond(
        200, [("content-type", f"{kind}; charset=utf-8"), *headers], content.encode()
    )


def is_json_post(exchange: Exchange) -> bool:
    """Check that the request is a JSON POST, which a cross-site form cannot send. If not, respond 405."""
    kind = exchange.header("content-type").partition(";")[0].strip()
    if exchange.method == "POST" and kind == "application/json":
        return True
    say(exchange, 405, "expected a POST with a JSON body")
    return False


def say(exchange: Exchange, status: int, text: str) -> None:
    """Respond with a line of plain text."""
    exchange.respond(status, [("content-type", "text/plain; charset=utf-8")], f"{text}\n".encode())


def _refuse_http2(*_: object) -> NoReturn:
    raise Http2StreamError(ErrorCode.HTTP_1_1_REQUIRED, "this server speaks HTTP/1.1")
