"""What the commands of `oarlock replica` that act as a client share: options, JSON arguments, questions."""

import json
import os
import sys
from typing import TYPE_CHECKING, Any

import click

from oarlock.cli.failure import Failure
from oarlock.cli.options import split_list, together
from oarlock.cli.output import json_line
from oarlock.cli.replica.cluster import FILE, note_target, timeout_option
from oarlock.cli.standard_input import input_lines
from oarlock.errors import UsageError
from oarlock.host.escaping import one_line

if TYPE_CHECKING:
    from oarlock.library.remote.endpoints import Endpoints

client_options = together(
    click.option("--config", type=FILE, help="client.toml or admin.toml. [OARLOCK_CLUSTER]"),
    click.option(
        "--endpoints", help="The members' serve URLs, separated by commas. [OARLOCK_REPLICA_ENDPOINTS]"
    ),
    click.option("--token-file", help="A file with the token. [OARLOCK_REPLICA_TOKEN_FILE]"),
    click.option("--cacert", default="", help="The certificate authorities that verify the members."),
    click.option("--cert", default="", help="The client certificate, for mutual TLS."),
    click.option("--key", default="", help="The client certificate's private key."),
    timeout_option(5),
)
yes_option = click.option("-y", "--yes", is_flag=True, help="Do not ask.")


def endpoints_of(options: dict[str, Any]) -> Endpoints:
    """Return the cluster that `client_options` select. Raises `UsageError`."""
    from oarlock.library.remote.settings import find_endpoints
    from oarlock.tls import Certificates

    target, token_file = options["config"], options["token_file"]
    if options["endpoints"] is not None:
        if target is not None:
            raise UsageError("give either --config or --endpoints")
        target = split_list(options["endpoints"])
        token_file = token_file or os.environ.get("OARLOCK_REPLICA_TOKEN_FILE") or None
    tls = Certificates(trusted_ca_file=options["cacert"], cert_file=options["cert"], key_file=options["key"])
    note_target(target)
    return find_endpoints(target, tls if tls.files else None, token_file)


def as_json(text: str) -> bytes:
    """Return an argument as JSON. Plain text that is not JSON counts as a string."""
    try:
        json.loads(text)
    except (ValueError, RecursionError) as error:
        if text.lstrip().startswith(("{", "[", '"')):
            raise UsageError(f"the argument {text!r:.100} is not valid JSON: {error}") from None
        text = json.dumps(text)
    return text.encode(errors="replace")


def confirm(options: dict[str, Any], *consequences: str) -> None:
    """Say what a command is about to destroy, and raise `Failure` unless the user agrees."""
    for line in consequences:
        click.echo(one_line(line), err=True)
    if options["yes"]:
        return
    click.echo("Continue? [y/N] ", err=True, nl=False)
    answer = next(input_lines(), None)
    if answer is None or not sys.stdin.isatty():
        click.echo(err=True)
    if answer is None:
        raise Failure("nothing was changed, because there was no answer: in a script, pass --yes")
    if answer.strip().lower() not in ("y", "yes"):
        raise Failure("nothing was changed")


def report(options: dict[str, Any], text: str, **result: Any) -> None:
    """Print the outcome of a command: a sentence for people, or an object for scripts."""
    click.echo(json_line(result) if options["write_out"] == "json" else f"{one_line(text)}\n", nl=False)
