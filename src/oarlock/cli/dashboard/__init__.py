"""`oarlock replica dashboard`: serves a page with the queues, locks, sizes and members of a cluster.

`links` keeps a connection to each member, `members` turns their statuses into the lab's live view, and
`reader` follows the structures and locks. `views` shapes those for the page in `page/`, `actions` carries out
its buttons, and `site` serves it all.
"""

from __future__ import annotations

from typing import Any

import click

from oarlock.cli.flags import command
from oarlock.cli.replica_client import client_options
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
    from oarlock.cli.dashboard.site import serve

    return run_async(serve([PORT, 0] if port is None else [port], not no_browser, read_only, options))
