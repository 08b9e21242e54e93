"""`oarlock version`: prints the versions of Oarlock, the etcd API and Python."""

import platform
from importlib.metadata import version

import click

from oarlock.cli.flags import command
from oarlock.cli.options import client_options


@command("version")
@client_options()  # ignored, as in etcdctl
def version_command(**_: object) -> None:
    """Print the versions of Oarlock, the etcd API that it speaks, and Python."""
    click.echo(f"oarlock {version('oarlock')}")
    click.echo("etcd API 3.5")
    click.echo(f"Python {platform.python_version()}")
