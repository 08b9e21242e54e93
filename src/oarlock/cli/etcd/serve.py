"""`oarlock serve`: runs one member of a cluster.

The command accepts etcd's flags in Go's syntax. The flags are parsed by `oarlock.server.settings`, not by
click.
"""

import os

import click

from oarlock.cli.failure import Failure, explained
from oarlock.errors import OarlockError
from oarlock.host.unix import require_unix

_HELP = frozenset({"-h", "-help", "--help"})
_VERSION = frozenset({"-version", "--version"})


class _ServeCommand(click.Command):
    """A click command that leaves flag parsing to `oarlock.server.settings`."""

    def parse_args(self, ctx: click.Context, args: list[str]) -> list[str]:
        if _HELP.intersection(args):
            click.echo(ctx.get_help())
            ctx.exit()
        if _VERSION.intersection(args):
            from oarlock.cli.tools.version import version_command

            ctx.invoke(version_command)
            ctx.exit()
        ctx.params["flags"] = tuple(args)
        return []

    def format_help(self, ctx: click.Context, formatter: click.HelpFormatter) -> None:
        from oarlock.server.flag_table import CONFIG_FILE, SUPPORTED
        from oarlock.server.unsupported_flags import RENAMED

        formatter.write_text("Usage: oarlock serve [FLAGS]")
        formatter.write_paragraph()
        formatter.write_text("Run one member of a cluster, until SIGTERM or Ctrl-C.")
        formatter.write_paragraph()
        formatter.write_text("Write flags as --flag value or --flag=value.")
        with formatter.section("Flags"):
            rows = []
            for option in (*SUPPORTED, CONFIG_FILE):
                default = f" [{option.default}]" if option.default else ""
                rows.append((f"--{option.flag} {option.metavar}".rstrip(), option.help + default))
            rows += [(f"--{old}", f"Former name of --{new}.") for old, new in RENAMED.items()]
            formatter.write_dl(rows)
        formatter.write_paragraph()
        formatter.write_text(
            "Every flag can also be set by an environment variable (--data-dir by OARLOCK_DATA_DIR, or by "
            "etcd's ETCD_DATA_DIR) or by a key in the TOML file given by --config-file. etcd's other flags "
            "are ignored with a warning if that is harmless, and rejected otherwise."
        )


@click.command("serve", cls=_ServeCommand)
def serve_command(flags: tuple[str, ...]) -> int:
    """Run one member of a cluster until SIGTERM or Ctrl-C."""
    require_unix("the etcd server", "use WSL, or `oarlock replica serve`, which has locks and queues")
    from oarlock.server.serve import run
    from oarlock.server.settings import load_settings
    from oarlock.server.transient_errors import is_transient

    try:
        return run(load_settings(flags, os.environ))
    except OarlockError as error:
        if is_transient(error):
            raise Failure(explained(error), 1) from None
        raise
