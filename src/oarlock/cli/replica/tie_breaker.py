"""`oarlock replica tie-breaker`: runs a member that only helps a program's members to form a majority."""

import os
from pathlib import Path
from typing import Any

import click

from oarlock.cli.flags import command
from oarlock.cli.replica.build_options import build_argument, build_options
from oarlock.cli.replica.cluster import DIRECTORY, FILE, skip_authentication_option
from oarlock.errors import IncompatibleCode
from oarlock.host.text_files import read_text


@command("tie-breaker")
@click.argument("machine", required=False, metavar="[MODULE:CLASS]")
@click.option("--name", required=True, help="The name of this member.")
@click.option("--data-dir", type=DIRECTORY, required=True, help="The directory for this member's data.")
@click.option("--initial-cluster", metavar="NAME=URL,...", help="The initial members, including this one.")
@click.option("--join", metavar="URL", multiple=True, help="Instead: the peer URL of a running member.")
@click.option("--peer-url", metavar="URL", help="With --join: where the others reach this member.")
@click.option("--add-self", is_flag=True, help="With --join: add this member to the cluster.")
@click.option("--listen", metavar="URL", help="Where to listen for peers. [the peer URL]")
@click.option(
    "--secret-file",
    type=FILE,
    multiple=True,
    help="A file with the secret. Repeat it during a rotation. [OARLOCK_SECRET, the secret itself]",
)
@skip_authentication_option
@build_options
@click.option("--cluster-token", help="As on the other members.")
@click.option("--election-timeout", type=float, metavar="SECONDS", help="As on the other members.")
@click.option("--heartbeat-interval", type=float, metavar="SECONDS", help="As on the other members.")
@click.option("--lease-reads", is_flag=True, help="As on the other members.")
@click.option("--monitor", metavar="PORT|URL", help="Where to serve probes and metrics.")
@click.option("--log-level", type=click.Choice(["debug", "info", "warning", "error"]), default="info")
def tie_breaker_command(
    machine: str | None, secret_file: tuple[Path, ...], log_level: str, **options: Any
) -> int:
    """Run a member that votes, but does not stay the leader.

    It gives a program that runs on two hosts the third member that a majority needs. If the program has a
    state machine, name its class, because a tie-breaker stores the state, too. The options are the arguments
    of Replica.

    \b
      oarlock replica tie-breaker --name c --data-dir data --secret-file secret.txt \\
        --initial-cluster a=http://10.0.0.1:7001,b=http://10.0.0.2:7001,c=http://10.0.0.3:7001
    """
    from oarlock.ready.tie_breaker import run

    secret = [read_text(path) for path in secret_file] or os.environ.get("OARLOCK_SECRET")
    options["build"] = build_argument(options["build"], no_build=options.pop("no_build"))
    given = {name: value for name, value in options.items() if value not in (None, ())}
    try:
        return run(machine, log_level.upper(), secret=secret, **given)
    except IncompatibleCode as error:
        error.add_note("check that MODULE:CLASS is the state machine of the other members")
        raise
