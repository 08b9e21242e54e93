"""`oarlock auth …`: enables and disables authentication."""

from typing import TYPE_CHECKING, Any

import click

from oarlock.cli.etcd.connection import ask, run_client
from oarlock.cli.flags import group
from oarlock.cli.options import client_options
from oarlock.cli.output import show
from oarlock.rpc.grpc import RpcError

if TYPE_CHECKING:
    from oarlock.client import Client

_NO_ROOT_ROLE = "etcdserver: root user does not have root role"


@group("auth")
def auth_command() -> None:
    """Enable or disable authentication. See also `oarlock user` and `oarlock role`."""


@auth_command.command("enable")
@client_options()
def enable_command(**options: Any) -> None:
    """Enable authentication.

    Once authentication is enabled, every request must come from a user with the required permission. A user
    named root must already exist. That user is granted the root role, which has every permission.
    """

    async def enable(client: Client) -> None:
        try:
            await client.auth_enable()
        except RpcError as error:
            if error.message != _NO_ROOT_ROLE:
                raise
            if "root" not in await client.roles():
                await client.role_add("root")
            await client.user_grant_role("root", "root")
            await client.auth_enable()

    run_client(enable, options)
    click.echo("Authentication Enabled")


@auth_command.command("disable")
@client_options()
def disable_command(**options: Any) -> None:
    """Disable authentication. Without authentication, anyone can read and write all keys."""
    run_client(lambda client: client.auth_disable(), options)
    click.echo("Authentication Disabled")


@auth_command.command("status")
@client_options()
def status_command(**options: Any) -> None:
    """Show whether authentication is enabled."""
    response = ask(options, "Auth/AuthStatus")
    enabled = "true" if response.enabled else "false"
    text = f"Authentication Status: {enabled}\nAuthRevision: {response.authRevision}\n"
    show(options, response, text, fields=None)
