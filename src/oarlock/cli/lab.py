"""`oarlock lab`: serves a page that shows Raft at work, and opens it in the browser."""

from __future__ import annotations

import asyncio
import os
import signal
import sys
from collections.abc import AsyncIterator, Mapping
from contextlib import asynccontextmanager, suppress
from typing import TYPE_CHECKING, Any

import click

from oarlock.cli.flags import command
from oarlock.cli.options import tls_options
from oarlock.cli.runners import run_async
from oarlock.errors import UsageError

if TYPE_CHECKING:
    from ssl import SSLContext

    from oarlock.rpc.http2.exchange import Handler

PORT = 2390
"""The default port. Shared links contain it."""


@command("lab")
@click.option(
    "--port",
    type=click.IntRange(0, 65535),
    default=PORT,
    show_default=True,
    help="Port; 0 selects a free one.",
)
@click.option("--no-browser", is_flag=True, help="Only print the address.")
@click.option("--lesson", metavar="NAME", help="Start with this lesson, for example partition.")
@click.option(
    "--endpoints",
    multiple=True,
    metavar="HOST:PORT,…",
    help="Show the running cluster of these servers instead. One is enough.",
)
@tls_options
def lab_command(
    port: int, no_browser: bool, lesson: str | None, endpoints: tuple[str, ...], **options: Any
) -> int:
    """Watch a simulated Raft cluster in the browser and inject faults, until Ctrl-C.

    The members run the production Raft core in virtual time. Nothing is written to disk.

    With --endpoints, the page shows a running cluster: problems, the leader, replication lag and recent
    events. The page is read-only, and shows no keys or values.
    """
    if endpoints:
        from oarlock.cli.connection import HTTP1, tls_context

        named = [part.strip() for part in ",".join(endpoints).split(",") if part.strip()]
        return run_async(_watch(port, not no_browser, named, tls_context(options, HTTP1)))
    return run_async(_play(port, not no_browser, _lesson_fragment(lesson) if lesson else ""))


def _lesson_fragment(lesson: str) -> str:
    from oarlock.lab.lessons import LESSONS, NUMBERED

    names = [each.name for each in LESSONS]
    numbers = [str(number + 1) for number in range(len(NUMBERED))]  # compat: 0.1
    if lesson not in names + numbers:
        raise UsageError(f"there is no lesson {lesson!r}; there are: {', '.join(names)}")
    return f"#lesson={lesson}"


async def _play(port: int, browser: bool, fragment: str) -> int:
    async with open_lab(port, browser, fragment=fragment) as address:
        click.echo(f"The lab is open at {address}\nCtrl-C closes it.")
        await until_stopped()
    return 0


async def _watch(port: int, browser: bool, endpoints: list[str], ssl: SSLContext | None) -> int:
    from oarlock.lab.live import Live

    async with Live(endpoints, ssl) as live, open_lab(port, browser, live.pages) as address:
        click.echo(f"The cluster is shown at {address}\nCtrl-C closes it.")
        await until_stopped()
    return 0


async def until_stopped() -> None:
    """Wait for Ctrl-C, SIGTERM or SIGHUP."""
    stop = asyncio.Event()
    with suppress(NotImplementedError):  # on Windows, Ctrl-C cancels this task instead
        for name in ("SIGINT", "SIGTERM", "SIGHUP"):
            asyncio.get_running_loop().add_signal_handler(signal.Signals[name], stop.set)
    with suppress(asyncio.CancelledError):
        await stop.wait()


def _has_display() -> bool:
    return sys.platform in ("darwin", "win32") or any(map(os.environ.get, ("DISPLAY", "WAYLAND_DISPLAY")))


@asynccontextmanager
async def open_lab(
    port: int, browser: bool, pages: Mapping[str, Handler] | None = None, fragment: str = ""
) -> AsyncIterator[str]:
    """Serve the lab's page, open it in the browser if there is a display, and yield its address.

    Args:
        pages: request handlers for additional pages, by URL path. See `oarlock.lab.site.Site`.
    """
    from oarlock.lab.site import Site, load_simulator

    site = Site(port, pages)
    try:
        await site.start()
    except OSError as error:
        raise UsageError(
            f"port {port} cannot be used: {error.strerror}; choose another with --port"
        ) from None
    try:
        if pages is None:
            load_simulator()
        # Without a display, `webbrowser` would start a text-mode browser in this terminal.
        if browser and _has_display():
            import webbrowser

            await asyncio.to_thread(webbrowser.open, site.url + fragment)
        yield site.url + fragment
    finally:
        await site.close()
