"""Command-line options that several commands share, including etcdctl's global options."""

import os
import re
from collections.abc import Callable, Iterator
from typing import Any

import click

from oarlock.cli.failure import ETCD_SERVER, set_hints
from oarlock.errors import UsageError

Decorator = Callable[[Any], Any]

DEFAULT_ENDPOINT = "127.0.0.1:2379"
FORMATS = ("simple", "json", "table", "fields", "protobuf")


def together[Command: Callable[..., Any]](*options: Decorator) -> Callable[[Command], Command]:
    """Combine options into one decorator. `--help` lists the options in the given order."""

    def add(function: Command) -> Command:
        for option in reversed(options):
            function = option(function)
        return function

    return add


def _option(*names: str, **settings: Any) -> Decorator:
    """Declare an option that also has an environment variable, such as ETCDCTL_DIAL_TIMEOUT."""
    name = next(name for name in names if name.startswith("--"))
    variables = [prefix + name.upper().replace("-", "_")[1:] for prefix in ("OARLOCK", "ETCDCTL")]
    return click.option(*names, envvar=variables, **settings)


def split_list(text: str) -> tuple[str, ...]:
    """Split a comma-separated value, and drop empty items."""
    return tuple(part.strip() for part in text.split(",") if part.strip())


def _split_endpoints(ctx: click.Context, param: click.Parameter, texts: tuple[str, ...]) -> tuple[str, ...]:
    variable = os.environ.get("OARLOCK_ENDPOINTS") or os.environ.get("ETCDCTL_ENDPOINTS")
    given = ",".join(texts) or variable
    set_hints(None if given else ETCD_SERVER)
    return split_list(given or DEFAULT_ENDPOINT)


endpoints_option = click.option(
    "--endpoints",
    multiple=True,
    callback=_split_endpoints,
    metavar="HOST:PORT,…",
    help=f"Servers to contact. [OARLOCK_ENDPOINTS, ETCDCTL_ENDPOINTS, {DEFAULT_ENDPOINT}]",
)
json_option = click.option(
    "-w", "--write-out", type=click.Choice(["simple", "json"]), default="simple", help="Output format."
)


def range_arguments(verb: str) -> Decorator:
    """Declare the arguments and options that select a key or a range of keys."""
    return together(
        click.argument("key"),
        click.argument("range_end", required=False),
        click.option("--prefix", is_flag=True, help=f"{verb} all keys that begin with KEY."),
        click.option("--from-key", is_flag=True, help=f"{verb} all keys from KEY on."),
    )


def consistency_option(help: str) -> Decorator:
    """Declare `--consistency`, which selects linearizable or serializable reads."""
    return click.option("--consistency", type=click.Choice(["l", "s"]), default="l", help=help)


def _read_duration(ctx: click.Context, parameter: click.Parameter, text: str) -> float:
    from oarlock.server.flag_syntax import parse_duration

    if re.fullmatch(r"[0-9]{1,12}(\.[0-9]{1,12})?", text):
        return float(text)
    try:
        return parse_duration("", text)
    except UsageError:
        raise click.BadParameter(f"{text!r} is not a duration; write it like 5s, 500ms or 1m30s") from None


def duration_option(
    name: str, default: str, help: str, option: Callable[..., Decorator] = click.option
) -> Decorator:
    """Declare an option that takes a duration: seconds (`5`), or Go's syntax (`5s`, `500ms`, `1m30s`)."""
    return option(
        name, default=default, show_default=True, callback=_read_duration, metavar="TIME", help=help
    )


tls_options = together(
    _option("--cacert", metavar="FILE", help="CA certificates for verifying the server."),
    _option("--cert", metavar="FILE", help="Client certificate."),
    _option("--key", "key_file", metavar="FILE", help="Private key of --cert."),
    _option(
        "--insecure-skip-tls-verify", is_flag=True, help="Accept any server certificate; for testing only."
    ),
    _option(
        "--insecure-transport",
        is_flag=True,
        default=True,
        help="Set to false to use TLS for endpoints without a scheme.",
    ),
)
"""etcdctl's TLS options, which `connection.tls_context` reads."""


def _ignored_options() -> Iterator[Decorator]:
    """etcdctl's other options, accepted so that existing scripts keep working."""
    for name, why in {
        "--keepalive-time": "idle connections are probed every 10s.",
        "--keepalive-timeout": "a probe times out after 5s.",
        "--max-request-bytes": "the server sets the limit.",
        "--max-recv-bytes": "responses may be up to 2 GiB.",
    }.items():
        yield _option(name, expose_value=False, metavar="…", help=f"Ignored: {why}")


def client_options[Command: Callable[..., Any]](
    default: str | None = "simple",
) -> Callable[[Command], Command]:
    """etcdctl's global options, for every command that contacts servers.

    Args:
        default: The default output format. None selects the `table` format on a terminal, and the `simple`
            format otherwise.
    """
    options = together(
        endpoints_option,
        duration_option("--dial-timeout", "2s", "Timeout for connecting.", _option),
        duration_option("--command-timeout", "5s", "Timeout for the whole command.", _option),
        _option("--user", metavar="NAME[:PASSWORD]", help="User to log in as."),
        _option("--password", help="Password of --user."),
        _option("-w", "--write-out", type=click.Choice(FORMATS), default=default, help="Output format."),
        _option("--hex", is_flag=True, help="Print bytes in hexadecimal."),
        _option("--auth-jwt-token", help="Token to log in with, instead of --user."),
        _option("--debug", is_flag=True, help="Print the settings in effect, and log debug messages."),
        *_ignored_options(),
        _option(
            "-d",
            "--discovery-srv",
            metavar="DOMAIN",
            help="Domain whose SRV records list the servers, instead of --endpoints.",
        ),
        _option(
            "--discovery-srv-name", metavar="NAME", help="Suffix of the service name in the SRV records."
        ),
        _option(
            "--insecure-discovery",
            is_flag=True,
            default=True,
            help="Set to false to use only https servers, with certificates for the domain.",
        ),
        tls_options,
    )

    def add(function: Command) -> Command:
        own = len(getattr(function, "__click_params__", ()))
        function = options(function)
        for parameter in function.__click_params__[own:]:  # type: ignore[attr-defined]
            parameter.is_global = True  # listed separately in the help
        function.as_etcdctl = True  # type: ignore[attr-defined]
        return function

    return add
