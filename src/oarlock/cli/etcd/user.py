"""`oarlock user …`: manages users, their passwords and their roles."""

from typing import Any

import click

from oarlock.cli.etcd.connection import ask, change
from oarlock.cli.etcd.role import print_permissions
from oarlock.cli.flags import group
from oarlock.cli.options import client_options
from oarlock.cli.output import lines, show
from oarlock.cli.standard_input import input_lines, read_password
from oarlock.host.escaping import one_line

_interactive_option = click.option(
    "--interactive", is_flag=True, default=True, help="Set to false to read the password from standard input."
)


@group("user")
def user_command() -> None:
    """Manage users and their roles."""


@user_command.command("add")
@click.argument("name", metavar="NAME[:PASSWORD]")
@click.option(
    "--new-user-password", metavar="PASSWORD", help="Password of the new user, instead of a prompt."
)
@click.option(
    "--no-password", is_flag=True, help="Create a user that can log in only with a client certificate."
)
@_interactive_option
@client_options()
def add_command(
    name: str, new_user_password: str | None, no_password: bool, interactive: bool, **options: Any
) -> None:
    """Add a user. Prompts for the password if it is not given."""
    password = new_user_password or ""
    if not no_password and not password:
        name, colon, password = name.partition(":")
        if not name:
            raise click.UsageError("the user name is empty")
        if not colon:
            password = _read_password(name, interactive)
    settings = {"no_password": no_password}
    change(options, "Auth/UserAdd", f"User {name} created\n", name=name, password=password, options=settings)


@user_command.command("delete")
@click.argument("name")
@client_options()
def delete_command(name: str, **options: Any) -> None:
    """Delete a user."""
    change(options, "Auth/UserDelete", f"User {name} deleted\n", name=name)


@user_command.command("get")
@click.argument("name")
@click.option("--detail", is_flag=True, help="Also print the permissions of these roles.")
@client_options()
def get_command(name: str, detail: bool, **options: Any) -> None:
    """Print the roles of a user."""
    response = ask(options, "Auth/UserGet", name=name)
    if not detail:
        roles = "".join(f" {one_line(role)}" for role in response.roles)
        show(options, response, f"User: {name}\nRoles:{roles}\n", fields=None)
        return
    click.echo(f"User: {name}")
    for role in response.roles:
        click.echo()
        print_permissions(role, options)


@user_command.command("list")
@client_options()
def list_command(**options: Any) -> None:
    """List all users."""
    response = ask(options, "Auth/UserList")
    show(options, response, lines(map(one_line, response.users)), fields=None)


@user_command.command("passwd")
@click.argument("name")
@_interactive_option
@client_options()
def passwd_command(name: str, interactive: bool, **options: Any) -> None:
    """Change a user's password."""
    password = _read_password(name, interactive)
    change(options, "Auth/UserChangePassword", "Password updated\n", name=name, password=password)


@user_command.command("grant-role")
@click.argument("name")
@click.argument("role")
@client_options()
def grant_role_command(name: str, role: str, **options: Any) -> None:
    """Grant a role to a user."""
    change(options, "Auth/UserGrantRole", f"Role {role} is granted to user {name}\n", user=name, role=role)


@user_command.command("revoke-role")
@click.argument("name")
@click.argument("role")
@client_options()
def revoke_role_command(name: str, role: str, **options: Any) -> None:
    """Revoke a role from a user."""
    done = f"Role {role} is revoked from user {name}\n"
    change(options, "Auth/UserRevokeRole", done, name=name, role=role)


def _read_password(name: str, interactive: bool) -> str:
    if not interactive:
        return next(input_lines(), "").strip()
    return read_password(f"Password of {name}", confirm=True)
