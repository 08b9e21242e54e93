"""`oarlock lab`: serves a page that shows Raft at work, and checks the rules that a learner has written."""

import asyncio
import os
import signal
import sys
from collections.abc import AsyncIterator, Mapping
from contextlib import asynccontextmanager, suppress
from pathlib import Path
from typing import TYPE_CHECKING, Any

import click

from oarlock.cli.flags import Command, command
from oarlock.cli.options import tls_options
from oarlock.cli.runners import run_async
from oarlock.errors import UsageError

if TYPE_CHECKING:
    from ssl import SSLContext

    from oarlock.rpc.http2.exchange import Handler

PORT = 2390
"""The default port. Shared links contain it."""


class _LabCommand(Command):
    """A command with subcommands. In a `click.Group`, its options would be taken for a subcommand's."""

    def make_context(
        self, info_name: str | None, args: list[str], parent: click.Context | None = None, **extra: Any
    ) -> click.Context:
        for subcommand in (exercises_command, check_command):
            if args[:1] == [subcommand.name]:
                return subcommand.make_context(f"{info_name} {args[0]}", args[1:], parent, **extra)
        return super().make_context(info_name, args, parent, **extra)


@command("lab", _LabCommand)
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

    \b
    To write the rules of Raft yourself:
      oarlock lab exercises my_raft.py   writes a file with functions to fill in
      oarlock lab check my_raft.py       runs them, and shows what goes wrong
    """
    if endpoints:
        from oarlock.cli.etcd.connection import HTTP1, tls_context

        named = [part.strip() for part in ",".join(endpoints).split(",") if part.strip()]
        return run_async(_watch(port, not no_browser, named, tls_context(options, HTTP1)))
    return run_async(_play(port, not no_browser, _lesson_fragment(lesson) if lesson else ""))


@command("exercises")
@click.argument("file", type=click.Path(path_type=Path))
def exercises_command(file: Path) -> int:
    """Write a Python file with the rules of Raft as empty functions. An existing file is left alone."""
    from oarlock.lab.exercises.report import template_source

    try:
        with file.open("x", encoding="utf-8") as output:
            output.write(template_source())
    except FileExistsError:
        raise UsageError(f"{file} already exists, and was not changed: choose another name") from None
    click.echo(f"Wrote {file}. Fill in its first function, and then run: oarlock lab check {file}")
    return 0


@command("check")
@click.argument("file", type=click.Path(path_type=Path))
@click.option(
    "--lab/--no-lab",
    default=None,
    help="Whether to play failures in the lab, until Ctrl-C. By default, only if the output is a terminal.",
)
@click.option(
    "--port", type=click.IntRange(0, 65535), default=0, help="The lab's port; by default a free one."
)
@click.option("--no-browser", is_flag=True, help="Only print the lab's address.")
def check_command(file: Path, lab: bool | None, port: int, no_browser: bool) -> int:
    """Run the functions in a file from `oarlock lab exercises` in simulated clusters, and judge each.

    This executes the file. The exit code is 1 if a function fails. Empty functions do not fail.
    """
    from oarlock.host.text_files import read_text
    from oarlock.lab.exercises import report
    from oarlock.lab.exercises.process import verdicts_on

    source, verdicts = read_text(file), []
    for verdict in verdicts_on(source):
        verdicts.append(verdict)
        if line := report.summary(verdict):
            click.echo(line)
    click.echo(report.details(verdicts, str(file), source))
    failures = [verdict for verdict in verdicts if verdict.status == "failed"]
    if (sys.stdout.isatty() if lab is None else lab) and any(failure.run for failure in failures):
        run_async(_show_failures(port, not no_browser, report.for_page(verdicts)))
    return 1 if failures else 0


async def _show_failures(port: int, browser: bool, report: bytes) -> None:
    """Serve the recorded runs. The learner's code has ended, and the server knows nothing of it."""
    headers = [("content-type", "application/json")]
    pages: dict[str, Handler] = {"/exercises.json": lambda exchange: exchange.respond(200, headers, report)}
    async with open_lab(port, browser, pages, "#exercises") as address:
        click.echo(f"\nThe lab plays the failure at {address}\nCtrl-C closes it.")
        await until_stopped()


def _lesson_fragment(lesson: str) -> str:
    from oarlock.lab.lessons import LESSONS

    names = [each.name for each in LESSONS]
    if lesson not in names:
        raise UsageError(f"there is no lesson {lesson!r}; there are: {', '.join(names)}")
    return f"#lesson={lesson}"


async def _play(port: int, browser: bool, fragment: str) -> int:
    async with open_lab(port, browser, fragment=fragment) as address:
        click.echo(f"The lab is open at {address}\nCtrl-C closes it.")
        await until_stopped()
    return 0


async def _watch(port: int, browser: bool, endpoints: list[str], ssl: SSLContext | None) -> int:
    from oarlock.lab.site import live_pages
    from oarlock.web.live import Live

    async with Live(endpoints, ssl) as live, open_lab(port, browser, live_pages(live)) as address:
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
