"""`oarlock replica`: calls, backs up, restores and upgrades a member that runs as an `oarlock.Replica`."""

import json
import os
import re
from itertools import islice
from pathlib import Path
from typing import TYPE_CHECKING, Any

import click

from oarlock.cli.failure import Failure
from oarlock.cli.flags import Command, group
from oarlock.cli.options import json_option
from oarlock.cli.output import table
from oarlock.cli.replica import backups, changes, dashboard, jobs, values
from oarlock.cli.replica.client import as_json, client_options, endpoints_of
from oarlock.cli.replica.cluster import COMMANDS, FILE, timeout_option, with_cluster
from oarlock.cli.replica.sql import sql_command
from oarlock.cli.replica.tie_breaker import tie_breaker_command
from oarlock.errors import CommandFailed, OarlockError, UsageError
from oarlock.host.escaping import printable_json

if TYPE_CHECKING:
    from oarlock.library.remote.client import RemoteAccess

_CONNECT_SECONDS = 30.0
_HEADINGS = {"size": "items", "budget": "budget (bytes)", "oldest": "oldest (seconds)"}
"""The headings of the columns whose names in JSON do not tell their units."""
_EXISTING = click.Path(exists=True, file_okay=False, path_type=Path)
_data_dir = click.argument("data_dir", type=_EXISTING)
_timeout = timeout_option(3600)


@group("replica")
def replica_command() -> None:
    """Run and operate the library's members: ready ones, or Replicas in your own program.

    \b
      oarlock replica serve        # one member, for this machine
      oarlock replica init cluster a=10.0.0.1 b=10.0.0.2 c=10.0.0.3
      oarlock replica serve --config cluster/a.toml

    A command with a DATA_DIR must run on the member's machine, as a user who may write to that directory.
    """


for _each in (*COMMANDS, *values.COMMANDS, *jobs.COMMANDS, *changes.COMMANDS, *backups.COMMANDS):
    replica_command.add_command(_each)
replica_command.add_command(dashboard.dashboard_command)
replica_command.add_command(tie_breaker_command)
replica_command.add_command(sql_command)
replica_command.sections = {
    "Start a cluster": ("serve", "init", "tie-breaker"),
    "See what is going on": ("status", "dashboard", "list", "jobs", "locks"),
    "Read and change the data": ("get", "set", "call", "sql", "delete", "retry", "unlock", "limit"),
    "Change and maintain the members": ("add", "remove", "renew", "upgrade", "accept-build"),
    "Back up and restore": ("backup", "restore", "snapshot"),
}


class _CallCommand(Command):
    """Takes words such as -1 and -x7h as arguments, where click would look for short options in them."""

    def parse_args(self, ctx: click.Context, args: list[str]) -> list[str]:
        options: list[str] = []
        arguments: list[str] = []
        for word in (words := iter(args)):
            if word == "--":
                arguments += words
            elif word in ctx.help_option_names:
                options.append(word)
            elif word.startswith("--"):
                value = [] if "=" in word else list(islice(words, 1))
                if not value and "=" not in word:
                    return super().parse_args(ctx, [word])  # reports the mistake
                options += [word, *value]
            else:
                arguments.append(word)
        if "-h" in options and len(arguments) > 1:
            ctx.fail("-h is ambiguous here: write --help, or put -- before the arguments")
        return super().parse_args(ctx, [*options, "--", *arguments])


@replica_command.command("call", cls=_CallCommand)
@click.argument("method")
@click.argument("arguments", nargs=-1)
@client_options
def _call(method: str, arguments: tuple[str, ...], **options: Any) -> None:
    """Call a command or query, and print the result as JSON.

    METHOD is a method name such as "add", or a dotted name such as "stock.set" for a nested state machine.
    Each argument is JSON, or NAME=JSON. Plain text that is not JSON counts as a string, and so does a number
    where only a string fits. Options end at --. A command runs exactly once, even across a failover.

    \b
      oarlock replica call stock.set oar 5 ttl=60 --endpoints http://127.0.0.1:7101

    The methods of named structures take and return their values in base64. `get` and `set` use JSON.
    """
    args, kwargs = [], {}
    for argument in arguments:
        if named := re.fullmatch(r"([^\W\d]\w*)=(.*)", argument, re.DOTALL):
            kwargs[named[1]] = as_json(named[2])
        else:
            args.append(as_json(argument))
    click.echo(_call_with_json(method, args, kwargs, options))


def _call_with_json(method: str, args: list[bytes], kwargs: dict[str, bytes], options: dict[str, Any]) -> str:
    from oarlock.library.remote.json_calls import call_with_json

    async def call(access: RemoteAccess) -> str:
        try:
            return await call_with_json(access, method, args, kwargs, options["timeout"])
        except OarlockError:
            raise
        except Exception as error:  # raised by a query
            raise CommandFailed(f"{type(error).__name__}: {error}") from None

    return printable_json(with_cluster(endpoints_of(options), options["timeout"], call))


@replica_command.command("list")
@client_options
@json_option
def _list(**options: Any) -> None:
    """List the named structures, with each queue's backlog.

    OLDEST is the age of the oldest waiting item. `oarlock replica jobs NAME` says
    why a queue is stuck.
    """
    _show("structures", "name kind size bytes budget waiting in_progress dead_letters oldest", options)


@replica_command.command("locks", short_help="List who holds which lock, and who is next.")
@client_options
@json_option
def _locks(**options: Any) -> None:
    """List who holds which lock, as HOST/PID/ID: up to 10,000 holders."""
    _show("oarlock/locks.held", "name owner token waiters next_waiter", options)


def _show(query: str, columns: str, options: dict[str, Any]) -> None:
    def cell(value: object) -> str:
        return "" if value is None else f"{value:.1f}" if isinstance(value, float) else str(value)

    text = _call_with_json(query, [], {}, options)
    if options["write_out"] != "json":
        rows = [[cell(row.get(column)) for column in columns.split()] for row in json.loads(text)]
        heading = [_HEADINGS.get(column, column.replace("_", " ")) for column in columns.split()]
        text = table(heading, sorted(rows)).rstrip()
    click.echo(text)


@replica_command.command("snapshot", short_help="Make a running member write a snapshot.")
@_data_dir
@_timeout
def _snapshot(data_dir: Path, timeout: float) -> None:
    """Make the member that is running in DATA_DIR write a snapshot."""
    from oarlock.library.member.admin_requests import send_request

    click.echo(f"The member has a snapshot up to index {send_request(data_dir, 'snapshot', timeout)}.")


@replica_command.command("upgrade", short_help="Switch to the version of the class that the members run.")
@click.argument("data_dir", required=False, type=_EXISTING)
@click.option("--config", type=FILE, help="admin.toml, instead of DATA_DIR. [OARLOCK_CLUSTER]")
def _upgrade(data_dir: Path | None, config: Path | None) -> None:
    """Switch the cluster to the state machine version that the member runs. That cannot be undone.

    Only a cluster with auto_upgrade = false needs this command.
    """
    from oarlock.library.member.admin_requests import send_request
    from oarlock.library.remote.settings import find_endpoints

    if (data_dir and config) or not (data_dir or config or os.environ.get("OARLOCK_CLUSTER")):
        raise UsageError("give either DATA_DIR or --config admin.toml")
    if data_dir is None:
        return with_cluster(find_endpoints(config), _CONNECT_SECONDS, _upgrade_cluster)
    click.echo(f"The cluster is at version {send_request(data_dir, 'upgrade', 60.0)}.")
    backups.warn_of(data_dir, "level", 60.0)


async def _upgrade_cluster(access: RemoteAccess) -> None:
    click.echo(f"The cluster is at version {await access.upgrade(_CONNECT_SECONDS)}.")


@replica_command.command("accept-build", short_help="Go on without a build that cannot run once more.")
@click.argument("data_dir", type=_EXISTING)
@click.option("--yes", is_flag=True, help="Do it. Without this flag, only say what may change.")
def _accept_build(data_dir: Path, yes: bool) -> None:
    """Let the majority's build execute the commands that only an earlier build has executed.

    This is for a cluster whose health says that a build has to run once more, if that build is lost or
    crashes. DATA_DIR belongs to any running member. Answers that callers have got may no longer hold.
    """
    from oarlock.library.member.admin_requests import send_request

    first = send_request(data_dir, "accept" if yes else "unaccepted", 60.0)
    click.echo(
        f"The new build {'executes' if yes else 'would execute'} the commands from index {first} on again. "
        "Where it behaves differently, the state will contradict answers that callers have already got. "
        f"`oarlock inspect DATA_DIR --from {first}` lists these commands."
    )
    if not yes:
        raise Failure("nothing was changed. If any member is down, first try to start it; else add --yes")
