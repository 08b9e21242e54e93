"""`oarlock demo`: runs three members as real processes in a temporary directory.

Without options, the command prints the members' addresses and some example commands, and runs until Ctrl-C.
With `--check`, the demo kills the members under load, verifies that no write was lost, and exits: see
`oarlock.cli.etcd.demo_check`. With `--lab`, a page in the browser shows the members: see
`oarlock.cli.etcd.demo_lab`.
"""

import asyncio
import signal
from contextlib import AsyncExitStack
from pathlib import Path

import click

from oarlock.cli.flags import command
from oarlock.cli.runners import run_async
from oarlock.host.temporary import temporary_directory
from oarlock.host.unix import require_unix


@command("demo")
@click.option(
    "--check", is_flag=True, help="Kill members under load, verify that no write was lost, and exit."
)
@click.option("--lab", is_flag=True, help="Show the members in the browser, with buttons that kill them.")
@click.option("--no-browser", is_flag=True, help="With --lab, only print the address.")
def demo_command(check: bool, lab: bool, no_browser: bool) -> int:
    """Run a cluster of three members on this machine, until Ctrl-C.

    The members' data is kept in a temporary directory, which is removed on exit.
    """
    require_unix("the demo of the etcd server", "use WSL, or try `oarlock lab`")
    with temporary_directory("demo") as name:
        if check:
            from oarlock.cli.etcd.demo_check import check_cluster

            return run_async(check_cluster(Path(name)))
        return run_async(_run_until_signal(Path(name), lab, not no_browser))


async def _run_until_signal(directory: Path, lab: bool, browser: bool) -> int:
    from oarlock.server.processes import ProcessCluster

    stop = asyncio.Event()
    loop = asyncio.get_running_loop()
    for number in (signal.SIGINT, signal.SIGTERM, signal.SIGHUP):
        loop.add_signal_handler(number, stop.set)
    async with ProcessCluster(directory) as cluster, AsyncExitStack() as stack:
        endpoints = ",".join(cluster.endpoints)
        click.echo(f"Three members are running on this machine, with their data in {directory}:\n")
        for member in cluster.members:
            click.echo(f"  {member.name}  {member.endpoint}  process {member.pid}")
        click.echo("\nTry, in another terminal:\n")
        click.echo(f"  export OARLOCK_ENDPOINTS={endpoints} ETCDCTL_ENDPOINTS={endpoints}")
        click.echo("  oarlock put greeting hello")
        click.echo("  oarlock get greeting")
        click.echo("  etcdctl get --prefix ''            # any etcd client works")
        click.echo(f"  kill -9 {cluster.members[0].pid}".ljust(37) + "# the other two continue")
        click.echo("  oarlock endpoint status".ljust(37) + "# who is the leader?")
        click.echo("  oarlock doctor".ljust(37) + "# what is wrong?")
        click.echo("  oarlock bench put")
        if lab:
            from oarlock.cli.etcd.demo_lab import show

            address = await stack.enter_async_context(show(cluster, browser))
            click.echo(f"\nWatch, kill, pause and restart them at {address}")
        click.echo("\nCtrl-C stops all three and removes their data.")
        await stop.wait()
        click.echo("\nstopping")
        for member in cluster.members:
            if member.running:
                member.signal(signal.SIGTERM)
        for member in cluster.members:
            member.terminate()
    return 0
