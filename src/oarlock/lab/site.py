"""The lab's web server, for browsers on this machine. `oarlock.lab.responses` runs the simulations.

Requests with the ``Host`` or ``Origin`` of another site are rejected. `_LIMITS` bounds the size of requests,
and `oarlock.lab.commands` checks the commands in them.
"""

from __future__ import annotations

import asyncio
import re
import threading
from collections.abc import Mapping
from contextlib import suppress
from functools import partial
from importlib import import_module
from typing import Final, NoReturn

from oarlock.errors import OarlockError
from oarlock.lab.export import modules_of, page_files
from oarlock.rpc.http2.aio import Listener
from oarlock.rpc.http2.errors import ErrorCode, Http2StreamError
from oarlock.rpc.http2.exchange import Exchange, Handler
from oarlock.rpc.http2.limits import Limits

HOST: Final = "127.0.0.1"
_OWN_HOST: Final = re.compile(r"(localhost|127\.0\.0\.1|\[::1\])(:\d+)?", re.IGNORECASE)
"""A loopback ``Host`` header. Any port is accepted, because a tunnel may use a different one."""
_LIMITS: Final = Limits(max_http_body=256 * 1024, max_connections=256)
"""These limits allow a request with 500 commands of 200 characters, and six connections per browser."""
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


class Site:
    """The web server of the lab's page. Call `start` before use, and `close` afterwards.

    Args:
        port: where to listen on 127.0.0.1; 0 selects a free port.
        more: request handlers for additional pages, by URL path.

    Attributes:
        url: the address to open.
    """

    def __init__(self, port: int = 0, more: Mapping[str, Handler] | None = None) -> None:
        self.url = ""
        self._port = port
        files = page_files()
        # Preloading lets the browser fetch all modules in parallel, instead of discovering them import by
        # import.
        modules = ", ".join(f"<{name}>; rel=modulepreload" for name in modules_of(files))
        self._pages: dict[str, Handler] = {
            "/contents.json": _compute,
            "/exercises.json": _compute,
            "/contents": _compute,  # compat-api: 0.1
            "/advance": _play,
            "/save": _play,
            **{f"/{name}": _file(name, content) for name, content in files.items()},
            "/index.html": _file("index.html", files["index.html"], ("link", modules)),
            **(more or {}),
        }
        self._pages["/"] = self._pages["/index.html"]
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
        """Stop listening. Simulations in progress are abandoned."""
        await self._listener.close(grace=0.5)

    def _answer(self, exchange: Exchange) -> None:
        exchange.always = _HEADERS
        path = exchange.target.partition("?")[0]
        host, origin = exchange.header("host"), exchange.header("origin")
        if not _OWN_HOST.fullmatch(host):
            say(exchange, 403, f"this page is only served as {self.url}")
        elif origin and origin.partition("://")[2].lower() != host.lower():
            say(exchange, 403, "other sites may not use the lab")
        elif path.startswith("/lessons/"):
            _compute(exchange)
        elif path not in self._pages:
            say(exchange, 404, "not found")
        else:
            self._pages[path](exchange)


def load_simulator() -> None:
    """Import the simulator in a background thread while the browser loads the page."""
    threading.Thread(target=import_module, args=["oarlock.lab.responses"], daemon=True).start()


def _play(exchange: Exchange) -> None:
    if is_json_post(exchange):
        _compute(exchange)


def _compute(exchange: Exchange) -> None:
    """Let `oarlock.lab.responses` compute the response in a thread."""
    loop = asyncio.get_running_loop()

    def work() -> None:
        answer = partial(say, exchange, 500, "internal error: see the terminal for the traceback")
        try:
            from oarlock.lab.responses import answer_to

            kind, body = answer_to(exchange.target.partition("?")[0], exchange.body)
            answer = partial(exchange.respond, 200, [("content-type", f"{kind}; charset=utf-8")], body)
        except OarlockError as error:
            answer = partial(say, exchange, 400, str(error))
        finally:
            with suppress(RuntimeError):  # the loop is closed, and so is the site
                loop.call_soon_threadsafe(answer)

    # A daemon thread, so that a long simulation does not delay the process's exit.
    threading.Thread(target=work, name="oarlock-lab", daemon=True).start()


def _file(name: str, content: str, *headers: tuple[str, str]) -> Handler:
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
    raise Http2StreamError(ErrorCode.HTTP_1_1_REQUIRED, "the lab speaks HTTP/1.1")
