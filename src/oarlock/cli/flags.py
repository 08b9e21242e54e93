"""Makes click parse options as etcdctl does, following Go's `pflag` library.

Boolean options and short options accept a value after `=`, as in `--prefix=false` and `-w=json`. If an option
is repeated, the last value wins. Numbers may have Go's syntax (`0x1f`), and IDs are hexadecimal.

With `--debug`, a command first prints the settings in effect.
"""

import re
import sys
from collections.abc import Callable, Mapping, Sequence
from itertools import islice
from typing import Any

import click
from click.core import ParameterSource

from oarlock.errors import UsageError
from oarlock.host.redaction import without_secrets


class _Int64(click.types.IntParamType):
    """A 64-bit integer in Go's syntax, for example 31, 0x1f, 0o17 or 0b11."""

    def convert(self, value: Any, param: click.Parameter | None, ctx: click.Context | None) -> Any:
        if isinstance(value, str) and re.fullmatch("[-+]?0[xob][0-9a-fA-F]{1,64}", value):
            try:
                value = int(value, 0)
            except ValueError:
                self.fail(f"{value!r} is not a number", param, ctx)
        number: int = super().convert(value, param, ctx)
        if not -(2**63) <= number < 2**63:
            self.fail(f"{number} does not fit in 64 bits", param, ctx)
        return number


INT64 = _Int64()


class HexId(click.ParamType):  # type: ignore[type-arg]
    """The ID of a member or lease in hexadecimal, as `member list` and `lease list` print it."""

    name = "ID"

    def __init__(self, kind: str, largest: int) -> None:
        self._kind = kind
        self._largest = largest

    def convert(self, value: Any, param: click.Parameter | None, ctx: click.Context | None) -> int:
        if isinstance(value, int):
            return value
        if not re.fullmatch("[0-9a-fA-F]{1,16}", value) or int(value, 16) > self._largest:
            where = f"`oarlock {self._kind} list` shows them"
            self.fail(f"bad {self._kind} ID arg ({value!r}), expecting ID in Hex: {where}")
        return int(value, 16)


MEMBER_ID = HexId("member", 2**64 - 1)
LEASE_ID = HexId("lease", 2**63 - 1)


class Command(click.Command):
    """A command that accepts options in the forms that etcdctl accepts, such as `--prefix=false`."""

    def parse_args(self, ctx: click.Context, args: list[str]) -> list[str]:
        try:
            switched, rest = self._split(args)
            remaining = super().parse_args(ctx, rest)
        except click.UsageError as error:
            error.ctx = error.ctx or ctx  # `failure.code_of` derives the exit code from the context
            raise
        for name, value in switched.items():
            ctx.params[name] = value
            ctx.set_parameter_source(name, ParameterSource.COMMANDLINE)
        return remaining

    def invoke(self, ctx: click.Context) -> Any:
        if ctx.params.pop("debug", False):
            self._print_settings(ctx)
        return super().invoke(ctx)

    def format_options(self, ctx: click.Context, formatter: click.HelpFormatter) -> None:
        """List the command's own options first, and then the global options, as etcdctl does."""
        sections: dict[str, list[tuple[str, str]]] = {"Options": [], "Global options": []}
        for parameter in self.get_params(ctx):
            record = parameter.get_help_record(ctx) if isinstance(parameter, click.Option) else None
            if record is not None:
                is_global = getattr(parameter, "is_global", False)
                sections["Global options" if is_global else "Options"].append(record)
        for heading, records in sections.items():
            if records:
                with formatter.section(heading):
                    formatter.write_dl(records)

    def _split(self, args: list[str]) -> tuple[dict[str, bool], list[str]]:
        """Extract the values of boolean options, and rewrite the other arguments in click's syntax."""
        options = {
            name: option for option in self.params if isinstance(option, click.Option) for name in option.opts
        }
        switched: dict[str, bool] = {}
        rest: list[str] = []
        words = iter(args)
        for word in words:
            name, equals, value = word.partition("=")
            option = options.get(name)
            if word == "--":
                rest += [word, *words]
            elif option is None:
                rest.append(word)
            elif option.is_flag:
                is_on = _boolean(name, value, option) if equals else True
                if option.expose_value and option.name:
                    switched[option.name] = is_on
            elif equals:
                rest += [name, value]
            else:
                rest += [name, *islice(words, 1)]
        return switched, rest

    def _print_settings(self, ctx: click.Context) -> None:
        """Print the settings on standard error, as etcdctl does, and enable debug logging."""
        import logging

        logging.basicConfig(level=logging.DEBUG)
        for option in self.params:
            value = ctx.params.get(option.name or "")
            if isinstance(option, click.Option) and value is not None:
                shown = "…" if option.name in _SECRETS and value else value
                if isinstance(shown, tuple):
                    shown = ",".join(map(without_secrets, shown) if option.name == "endpoints" else shown)
                click.echo(f"{option.opts[-1]}={shown}", err=True)


_SECRETS = ("password", "user", "auth_jwt_token", "new_user_password", "dest_user", "dest_password")


class Group(click.Group):
    """A group of commands that accept options in the forms that etcdctl accepts."""

    command_class = Command
    sections: Mapping[str, Sequence[str]] | None = None
    """The headings of `--help`, each with its commands. Without them, the commands are in one sorted list."""

    def format_commands(self, ctx: click.Context, formatter: click.HelpFormatter) -> None:
        """List the commands by section. A long description is wrapped, where click would cut it off."""
        width = max(map(len, self.commands))
        summaries = {name: each.get_short_help_str(sys.maxsize) for name, each in self.commands.items()}
        for heading, names in (self.sections or {"Commands": self.list_commands(ctx)}).items():
            with formatter.section(heading):
                formatter.write_dl([(name.ljust(width), summaries[name]) for name in names])


def command(
    name: str, cls: type[Command] = Command, short_help: str | None = None
) -> Callable[[Callable[..., Any]], Command]:
    """Declare a command. Its group's help shows `short_help`, or else the first sentence of its docstring."""
    return click.command(name, cls=cls, short_help=short_help)


def group(name: str, cls: type[Group] = Group) -> Callable[[Callable[..., Any]], Group]:
    """Declare a group of commands."""
    return click.group(name, cls=cls, context_settings={"help_option_names": ["-h", "--help"]})


def _boolean(name: str, text: str, option: click.Option) -> bool:
    from oarlock.server.flag_syntax import parse_bool

    try:
        return parse_bool(name.lstrip("-"), text)
    except UsageError as error:
        raise click.BadOptionUsage(name, str(error)) from None


class PathOrUrl(click.Path):
    """A path, or a URL, which stays a string."""

    def convert(self, value: Any, param: click.Parameter | None, ctx: click.Context | None) -> Any:
        return value if "://" in str(value) else super().convert(value, param, ctx)
