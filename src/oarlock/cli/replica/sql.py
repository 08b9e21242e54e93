"""`oarlock replica sql`: reads and corrects the tables of a member that is running on this machine."""

import sys
from pathlib import Path

import click

from oarlock.cli.failure import Failure
from oarlock.cli.flags import command
from oarlock.cli.replica.cluster import timeout_option
from oarlock.errors import DECODE_ERRORS, DataDirError, OarlockError, UsageError
from oarlock.host.text_files import decode_text

_ACCEPT_SECONDS = 30.0
"""How long the member may take to accept the request, and to find a leader."""


@command("sql", short_help="Read or correct the tables of a SqliteMachine.")
@click.argument("data_dir", type=click.Path(exists=True, file_okay=False, path_type=Path))
@click.argument("statement", required=False)
@click.option(
    "-w",
    "--write-out",
    type=click.Choice(["table", "csv", "json"]),
    default="table",
    help="Output format of a read. Only JSON is exact.",
)
@click.option("--write", is_flag=True, help="Run INSERT, UPDATE and DELETE statements, as one command.")
@click.option("--yes", is_flag=True, help="Commit the write. Without this flag, only count its rows.")
@timeout_option(60)
def sql_command(
    data_dir: Path, statement: str | None, write_out: str, write: bool, yes: bool, timeout: float
) -> None:
    """Run SQL on the member that is running in DATA_DIR, which may be a follower.

    Without STATEMENT, the statements are read from standard input. A read sees every acknowledged command.

    \b
      oarlock replica sql data "select * from accounts where name = 'ann'"
      oarlock replica sql data -w csv < report.sql > report.csv
      oarlock replica sql data --write "update accounts set cents = 970 where name = 'ann'"
    """
    from oarlock.cli.replica.sql_formats import render
    from oarlock.library.member.admin_requests import is_running
    from oarlock.library.member.sql_file import (
        GRACE_SECONDS,
        SCRIPT_BYTES_MAX,
        SECONDS_MAX,
        SqlRequest,
        offered,
        results_in,
    )

    if yes and not write:
        raise UsageError("--yes commits a write: add --write, or leave it out")
    if not is_running(data_dir):
        raise DataDirError(
            f"{data_dir}: the member is not running: start it, or export its tables with `oarlock replica "
            "backup DATA_DIR FILE --sqlite`"
        )
    request = SqlRequest(_script(statement, SCRIPT_BYTES_MAX), min(timeout, SECONDS_MAX), write, yes)
    with offered(data_dir, request) as (key, file):
        changes = _ask(data_dir, key, request.timeout + GRACE_SECONDS + _ACCEPT_SECONDS, commits=yes)
        if not write:
            for text in render(results_in(file), write_out):
                sys.stdout.write(text)
            return
    click.echo(f"{changes}.")
    if not yes:
        raise Failure("nothing was changed: add --yes to commit the statements")


def _script(statement: str | None, bytes_max: int) -> str:
    if statement is None and sys.stdin.isatty():
        click.echo(f"Type the statements, and then Ctrl-{'Z' if sys.platform == 'win32' else 'D'}.", err=True)
    data = sys.stdin.buffer.read(bytes_max + 1) if statement is None else statement.encode()
    if len(data) > bytes_max:
        raise UsageError(f"the statements exceed {bytes_max >> 20} MiB: run them in several parts")
    return decode_text(data, "standard input") if statement is None else statement


def _ask(data_dir: Path, key: str, timeout: float, *, commits: bool) -> str:
    """Have the member execute the request in a file. Return what it says about the changed rows."""
    from oarlock.decoders import json_decoder
    from oarlock.library.member.admin_requests import response_to
    from oarlock.library.member.sql_file import MAY_HAVE_WRITTEN, SqlResponse

    try:
        response = response_to(data_dir, f"sql-{key}", timeout)
    except OarlockError as error:
        if error.code == "unsupported_request":  # compat-peer: 0.11
            raise Failure("the member's release of Oarlock has no `replica sql`: upgrade it") from None
        if commits:
            error.add_note(MAY_HAVE_WRITTEN)
        raise
    except KeyboardInterrupt:
        if commits:
            click.echo(f"Warning: {MAY_HAVE_WRITTEN}", err=True)
        raise
    try:
        return json_decoder(SqlResponse).decode(response).changes
    except DECODE_ERRORS:
        raise Failure(response[:1000]) from None
