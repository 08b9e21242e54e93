"""`oarlock replica dashboard`: serves the page of `oarlock.ready.dashboard`."""

from contextlib import AsyncExitStack
from typing import Any

import click

from oarlock.cli.flags import command
from oarlock.cli.replica.client import client_options, endpoints_of
from oarlock.cli.runners import run_async

PORT = 2391


@command("dashboard", short_help="Show the members, queues and locks in the browser.")
@click.option(
    "--port", type=click.IntRange(0, 65535), help=f"Port; 0 selects a free one. [{PORT}, if that is free]"
)
@click.option("--no-browser", is_flag=True, help="Only print the address.")
@click.option("--read-only", is_flag=True, help="Offer no retry, delete or unlock.")
@client_options
def dashboard_command(port: int | None, no_browser: bool, read_only: bool, **options: Any) -> int:
    """Show the queues, jobs, locks, sizes, certificates and members in the browser, until Ctrl-C.

    The page is served on 127.0.0.1 only, and works without a quorum. Its address contains a secret: whoever
    on this machine has it can do what the page can. With client.toml, the page lacks the members' details.

    \b
      oarlock replica dashboard --config admin.toml
    """
    return run_async(serve([PORT, 0] if port is None else [port], not no_browser, read_only, options))


async def serve(ports: list[int], browser: bool, read_only: bool, options: dict[str, Any]) -> int:
    """Serve the page on the first free one of some ports, until the process is told to stop."""
    import asyncio
    import webbrowser

    from oarlock.cli.tools.lab import _has_display, until_stopped
    from oarlock.ready.dashboard.links import Links
    from oarlock.ready.dashboard.members import Members
    from oarlock.ready.dashboard.reader import Reader
    from oarlock.ready.dashboard.site import DashboardSite, listen
    from oarlock.ready.inspection import new_cluster

    async with AsyncExitStack() as parts:
        links = await parts.enter_async_context(Links(endpoints_of(options)))
        # The client gets endpoints of its own, because it updates them in another thread.
        cluster = new_cluster(endpoints_of(options), options["timeout"])
        parts.push_async_callback(cluster.close)
        reader = Reader(links, options["timeout"])
        await parts.enter_async_context(members := Members(links, reader))
        site = await listen(
            ports, lambda port: DashboardSite(port, members, reader, None if read_only else cluster)
        )
        parts.push_async_callback(site.close)
        async with asyncio.TaskGroup() as tasks:  # If the reader fails, the page must not keep its old data.
            reading, stopped = tasks.create_task(reader.run()), tasks.create_task(until_stopped())
            click.echo(f"The cluster is shown at {site.address}\nCtrl-C closes it.")
            if browser and _has_display():
                await asyncio.to_thread(webbrowser.open, site.invite())
            await stopped
            reading.cancel()
    return 0
