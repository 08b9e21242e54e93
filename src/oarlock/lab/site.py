"""The lab's web server. `oarlock.lab.responses` runs the simulations.

`oarlock.lab.commands` checks the commands in a request.
"""

import asyncio
import threading
from collections.abc import Mapping
from contextlib import suppress
from functools import partial
from importlib import import_module
from typing import TYPE_CHECKING

from oarlock.errors import OarlockError
from oarlock.lab.export import modules_of, page_files
from oarlock.rpc.http2.exchange import Exchange, Handler
from oarlock.web.site import LocalSite, file_handler, is_json_post, say

if TYPE_CHECKING:
    from oarlock.web.live import Live


class Site(LocalSite):
    """The web server of the lab's page. Closing it abandons the simulations in progress.

    Args:
        port: where to listen on 127.0.0.1; 0 selects a free port.
        more: request handlers for additional pages, by URL path.
    """

    def __init__(self, port: int = 0, more: Mapping[str, Handler] | None = None) -> None:
        files = page_files()
        # Preloading lets the browser fetch all modules in parallel, instead of discovering them import by
        # import.
        modules = ", ".join(f"<{name}>; rel=modulepreload" for name in modules_of(files))
        pages: dict[str, Handler] = {
            "/contents.json": _compute,
            "/exercises.json": _compute,
            "/advance": _play,
            "/save": _play,
            **{f"/{name}": file_handler(name, content) for name, content in files.items()},
            "/index.html": file_handler("index.html", files["index.html"], ("link", modules)),
            **(more or {}),
        }
        super().__init__(port, {**pages, "/": pages["/index.html"]})

    def _handler_of(self, path: str) -> Handler | None:
        return _compute if path.startswith("/lessons/") else super()._handler_of(path)


def live_pages(live: Live) -> dict[str, Handler]:
    """Return the additional pages with which a `Site` shows a running cluster."""
    page = page_files()["index.html"].replace('<html lang="en">', '<html lang="en" data-source="live">', 1)
    return {"/index.html": file_handler("index.html", page), **live.pages}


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
