"""The options `--build` and `--no-build` of the commands that run a member."""

from collections.abc import Callable
from typing import Literal

import click

from oarlock.errors import UsageError


def build_options(function: Callable[..., int]) -> Callable[..., int]:
    named = click.option("--build", metavar="NAME", help="The build of MODULE:CLASS. [automatic]")
    none = click.option("--no-build", is_flag=True, help="Deploy by declared versions, as with build=False.")
    return named(none(function))


def build_argument(name: str | None, *, no_build: bool) -> str | Literal[False] | None:
    """Return the argument `build` of `Replica`. Raises `UsageError`."""
    if no_build and name is not None:
        raise UsageError("give either --build or --no-build")
    return False if no_build else name
