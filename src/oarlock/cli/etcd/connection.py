"""Creates the client for a CLI command from options such as `--endpoints`, and sends the command's RPCs."""

from collections.abc import Awaitable, Callable, Sequence
from typing import TYPE_CHECKING, Any

import click

from oarlock.cli.failure import set_hints
from oarlock.cli.output import Text, show
from oarlock.cli.runners import run_async
from oarlock.cli.standard_input import read_password
from oarlock.errors import UsageError

if TYPE_CHECKING:
    from ssl import SSLContext

    from google.protobuf.message import Message

    from oarlock.client import Client


HTTP1 = ("http/1.1",)
"""The ALPN protocol list for plain HTTP requests, such as `/metrics`."""


def tls_context(options: dict[str, Any], protocols: Sequence[str] = ("h2",)) -> SSLContext | None:
    """Return the TLS context for https endpoints and for endpoints without a scheme.

    Returns None if no TLS option was given, in which case https endpoints use the system's CA certificates.

    Raises:
        UsageError: A certificate or key file is unreadable or invalid.
    """
    files = options["cacert"], options["cert"], options["key_file"]
    skip = options["insecure_skip_tls_verify"]
    # Verify the domain: forged DNS records could name other servers with valid certificates.
    domain = "" if options.get("insecure_discovery") else options.get("discovery_srv") or ""
    if not (any(files) or skip or domain or not options["insecure_transport"]):
        return None
    from oarlock.tls import Certificates, client_context

    ca, cert, key = (file or "" for file in files)
    given = Certificates(
        cert_file=cert, key_file=key, trusted_ca_file=ca, verify=not skip, server_name=domain
    )
    return client_context(given, protocols)


def endpoints_of(options: dict[str, Any]) -> tuple[str, ...]:
    """Return the endpoints from `--discovery-srv` or `--endpoints`."""
    if domain := options["discovery_srv"]:
        from oarlock.cli.etcd.discovery import discover

        set_hints(None)
        return discover(domain, options["discovery_srv_name"] or "", options["insecure_discovery"])
    endpoints: tuple[str, ...] = options["endpoints"]
    return endpoints


def make_client(options: dict[str, Any], endpoint: str = "") -> Client:
    """Build a client from the global options.

    If `endpoint` is given, the client uses only that endpoint, without retries.
    """
    from oarlock.client import Client

    token = options["auth_jwt_token"] or ""
    user, password = ("", "") if token else (options["user"] or "", options["password"] or "")
    if user and not password:
        user, colon, password = user.partition(":")
        if not colon:
            password = options["password"] = read_password("Password")
    try:
        return Client(
            endpoint or endpoints_of(options),
            timeout=options["command_timeout"],
            dial_timeout=options["dial_timeout"],
            ssl=tls_context(options),
            retry=not endpoint,
            user=user,
            password=password,
            token=token,
        )
    except UsageError as error:
        raise click.UsageError(str(error)) from None


def run_client[Result](call: Callable[[Client], Awaitable[Result]], options: dict[str, Any]) -> Result:
    """Run `call` with a connected client, and close the client afterwards."""

    async def main() -> Result:
        async with make_client(options) as client:
            return await call(client)

    return run_async(main())


async def call(
    client: Client, method: str, request: Message | None = None, /, *, write: bool = False, **fields: Any
) -> Any:
    """Make one API call and return its response message, which `output.show` can print.

    Args:
        method: A method such as `KV/Range`.
        request: The request message. If `request` is omitted, the message is built from `fields`.
        write: Whether the call modifies state and must not be executed twice.
    """
    from oarlock.client.calls import messages_of

    kind, response = messages_of(method)
    return await client.call(method, kind(**fields) if request is None else request, response, write=write)


def ask(options: dict[str, Any], method: str, request: Message | None = None, /, **settings: Any) -> Any:
    """Make one call with a temporary client. `settings` are passed to `call`."""
    return run_client(lambda client: call(client, method, request, **settings), options)


def change(options: dict[str, Any], method: str, done: Text, /, **fields: Any) -> None:
    """Send one write request and print its response.

    The `simple` output format prints the argument `done`.
    """
    show(options, ask(options, method, write=True, **fields), done)
