"""The command line: `oarlock serve`, `put`, `get`, `watch`, `member`, `doctor` and others.

`_COMMANDS` lists all commands, which are in the packages `replica`, `etcd` and `tools`. A command's module is
imported only when the command runs, which keeps `oarlock --help` fast. Errors are reported in one line on
standard error.

Exit codes: 0 success, 1 the request failed, 2 usage error. Commands that also exist in etcdctl use etcdctl's
exit codes instead: see `oarlock.cli.failure`.
"""

# ruff: noqa: E402

from oarlock.cli.first_process import end_on_sigterm

end_on_sigterm()  # This cannot wait for `main`, because the imports below take a while.

import importlib
import sys
from typing import TYPE_CHECKING, Any

import click

from oarlock.cli.failure import BROKEN_PIPE, code_of, explained, hint_on_timeout
from oarlock.cli.streams import OutputError, replace_streams
from oarlock.errors import DataDirError, OarlockError, UsageError
from oarlock.host.extras import MissingExtra, require_etcd
from oarlock.host.redaction import without_passwords
from oarlock.host.standard_streams import fill_standard_streams

if TYPE_CHECKING:
    from click.shell_completion import CompletionItem

_COMMANDS = {
    "alarm": ("oarlock.cli.etcd.maintenance", "List and clear alarms."),
    "auth": ("oarlock.cli.etcd.auth", "Enable or disable authentication."),
    "bench": ("oarlock.cli.etcd.bench", "Measure the throughput and latency of a cluster."),
    "check": ("oarlock.cli.tools.check", "Check a history's linearizability, or a cluster's speed."),
    "compaction": ("oarlock.cli.etcd.kv", "Compact the history before a revision."),
    "completion": ("oarlock.cli.tools.completion", "Print a shell completion script."),
    "defrag": ("oarlock.cli.etcd.maintenance", "Release unused disk space."),
    "del": ("oarlock.cli.etcd.kv", "Delete a key or a range of keys."),
    "demo": ("oarlock.cli.etcd.demo", "Try out a cluster of three members on this machine."),
    "doctor": ("oarlock.cli.tools.doctor", "Diagnose why a cluster has no leader, or is stuck."),
    "elect": ("oarlock.cli.etcd.lock", "Participate in an election, or observe its leader."),
    "endpoint": ("oarlock.cli.etcd.endpoint", "Show the status, health or data hash of each server."),
    "get": ("oarlock.cli.etcd.kv", "Read a key or a range of keys."),
    "hashkv": ("oarlock.cli.etcd.maintenance", "Show the hash of the data in a snapshot file."),
    "inspect": ("oarlock.cli.tools.inspect", "Show what a data directory or a backup contains."),
    "lab": ("oarlock.cli.tools.lab", "Watch Raft run in the browser, and break it."),
    "lease": ("oarlock.cli.etcd.lease", "Grant, renew and revoke leases."),
    "lock": ("oarlock.cli.etcd.lock", "Hold a lock while a command runs."),
    "make-mirror": ("oarlock.cli.etcd.mirror", "Copy all keys and changes to another cluster."),
    "member": ("oarlock.cli.etcd.member", "List, add, remove and change the members of a cluster."),
    "move-leader": ("oarlock.cli.etcd.leader", "Transfer leadership to another member."),
    "put": ("oarlock.cli.etcd.kv", "Write a key."),
    "replica": ("oarlock.cli.replica.commands", "List all commands for members, data, jobs and backups."),
    "role": ("oarlock.cli.etcd.role", "Manage roles and their permissions."),
    "serve": ("oarlock.cli.etcd.serve", "Run one member of a cluster; accepts etcd's flags."),
    "sim": ("oarlock.cli.tools.sim", "Run the simulator, replay a run, shrink a failure."),
    "snapshot": ("oarlock.cli.etcd.maintenance", "Save a snapshot, and restore a cluster from it."),
    "txn": ("oarlock.cli.etcd.txn", "Run several operations atomically, if comparisons hold."),
    "user": ("oarlock.cli.etcd.user", "Manage users and their roles."),
    "version": ("oarlock.cli.tools.version", "Print version information."),
    "watch": ("oarlock.cli.etcd.watch", "Print changes to keys, or run a command for each."),
}
"""Maps each command name to the module that implements it, and to its `--help` summary."""
_REPLICA_COMMANDS = {
    "replica serve": "Run a member with locks and queues, or with your class.",
    "replica init": "Write the files of a new cluster, with TLS and tokens.",
    "replica status": "Show the members, and diagnose what is wrong.",
    "replica dashboard": "Show the members, queues and locks in the browser.",
    "replica call": "Call a command or query of the state machine.",
    "replica backup": "Write the state of a cluster to a file.",
}
"""The commands of `oarlock replica` that `oarlock --help` shows, with their summaries."""
_SECTIONS = {
    "The library: run and operate its members": (*_REPLICA_COMMANDS, "replica"),
    "Learn Raft, and verify it": ("lab", "sim", "check"),
    "The library and the etcd server: find a fault": ("doctor", "inspect"),
    "The etcd server: run a cluster": ("serve", "demo", "member", "move-leader", "endpoint", "bench"),
    "The etcd server: read and write": ("get", "put", "del", "txn", "watch", "lease", "lock", "elect"),
    "The etcd server: back up and maintain": (
        *("snapshot", "hashkv", "make-mirror"),
        *("compaction", "defrag", "alarm"),
    ),
    "The etcd server: control access": ("auth", "user", "role"),
    "Other": ("completion", "version"),
}
"""The headings of `oarlock --help`, by product and by task. Every command belongs under one of them."""
_BARE_FLAGS = frozenset(
    {"--debug", "--hex", "--insecure-discovery", "--insecure-skip-tls-verify", "--insecure-transport"}
)
"""Boolean options that may precede the command."""


def _needs_etcd(name: str) -> bool:
    """Return whether a command needs the extra `etcd` for all that it does."""
    if name == "member":  # `member recover` and `member replace` also serve the library.
        return False
    return name == "sim" or _COMMANDS[name][0].startswith("oarlock.cli.etcd.")


class _LazyGroup(click.Group):
    """The root command group, which imports each command on first use."""

    def list_commands(self, ctx: click.Context) -> list[str]:
        return sorted(_COMMANDS)

    def get_command(self, ctx: click.Context, cmd_name: str) -> click.Command | None:
        if cmd_name not in _COMMANDS:
            return None
        if _needs_etcd(cmd_name):
            try:
                require_etcd(f"`oarlock {cmd_name}`")
            except MissingExtra:
                if ctx.resilient_parsing:  # A shell is completing the line.
                    return None
                raise
        module = importlib.import_module(_COMMANDS[cmd_name][0])
        command: click.Command = getattr(module, f"{cmd_name.replace('-', '_')}_command")
        return command

    def resolve_command(
        self, ctx: click.Context, args: list[str]
    ) -> tuple[str | None, click.Command | None, list[str]]:
        if args[0] not in _COMMANDS and not args[0].startswith("-"):
            from difflib import get_close_matches

            meant = "".join(f" Did you mean {name}?" for name in get_close_matches(args[0], _COMMANDS, n=1))
            ctx.fail(f"No such command {args[0]!r}.{meant or ' See `oarlock --help`.'}")
        return super().resolve_command(ctx, args)

    def parse_args(self, ctx: click.Context, args: list[str]) -> list[str]:
        if args == ["--version"]:
            args = ["version"]
        return super().parse_args(ctx, self._command_first(ctx, args))

    def _command_first(self, ctx: click.Context, args: list[str]) -> list[str]:
        """Move leading options behind the command name, because etcdctl accepts options in both positions."""
        options: list[str] = []
        words: list[str] = []
        command: click.Command | None = self
        while isinstance(command, click.Group):
            place = 0
            while args[place : place + 1] and args[place].startswith("-") and args[place] != "-":
                if args[place] in ("-h", "--help", "--"):
                    return [*words, *args[place:]]
                place += 1 if "=" in args[place] or args[place] in _BARE_FLAGS else 2
            options, args = [*options, *args[:place]], args[place:]
            if not args:
                return words or options
            if not words and args[0] == "help":
                return [*args[1:], "--help"]
            words.append(args[0])
            command, args = command.get_command(ctx, args[0]), args[1:]
        return [*words, *options, *args]

    def invoke(self, ctx: click.Context) -> Any:
        with hint_on_timeout():
            return super().invoke(ctx)

    def format_commands(self, ctx: click.Context, formatter: click.HelpFormatter) -> None:
        summaries = {name: line for name, (_, line) in _COMMANDS.items()} | _REPLICA_COMMANDS
        width = max(map(len, summaries))
        for heading, names in _SECTIONS.items():
            with formatter.section(heading):
                formatter.write_dl([(name.ljust(width), summaries[name]) for name in names])

    def shell_complete(self, ctx: click.Context, incomplete: str) -> list[CompletionItem]:
        from click.shell_completion import CompletionItem

        found = [(name, line) for name, (_, line) in _COMMANDS.items() if name.startswith(incomplete)]
        return [CompletionItem(name, help=line) for name, line in found]


@click.group(cls=_LazyGroup, context_settings={"help_option_names": ["-h", "--help"]})
def oarlock() -> None:
    """Oarlock: Raft for Python.

    \b
    Replicate a class in your own program: `from oarlock.sync import Replica`.
    The README has a whole example, and docs/replicate.md is the tutorial.
    Watch Raft run in the browser, and write it yourself: `oarlock lab`.

    \b
    Locks and queues, without a class: `oarlock replica serve`.
    A key-value server that speaks the etcd v3 API: `oarlock demo`.
    That server and `oarlock sim` need the extra `etcd`.

    Run `oarlock COMMAND --help` for the options of a command.
    """


def main() -> None:
    """Entry point of the `oarlock` command."""
    fill_standard_streams()
    replace_streams()
    sys.exit(run(sys.argv[1:]))


def run(arguments: list[str]) -> int:
    """Run one command line.

    Returns:
        The exit code.
    """
    try:
        result = oarlock.main(arguments, prog_name="oarlock", standalone_mode=False)
        return result if isinstance(result, int) else 0
    except click.exceptions.Exit as stop:
        return stop.exit_code
    except click.ClickException as error:
        # click 8.1 lacks this class, and prints the help itself.
        if isinstance(error, getattr(click.exceptions, "NoArgsIsHelpError", ())):
            print(error.format_message())
            return 0
        return _fail(error.format_message(), code_of(error))
    except click.Abort, KeyboardInterrupt:
        return 130
    except OarlockError as error:
        return _fail(explained(error), 2 if isinstance(error, UsageError | DataDirError) else 1)
    except MissingExtra as error:
        return _fail(str(error), 2)
    except UnicodeEncodeError:  # Protobuf's strings and standard output must be valid UTF-8.
        return _fail(
            "a name, password, address or value is not valid UTF-8: it has an undecodable byte or a lone "
            "surrogate"
        )
    except OutputError as error:
        return BROKEN_PIPE if error.broken_pipe else _fail(str(error))
    except OSError as error:
        if error.filename is None:
            raise
        denied = isinstance(error, PermissionError)
        advice = ": run this as a user who has access to it, or change its owner or mode" if denied else ""
        return _fail(f"{error.filename}: {error.strerror}{advice}", 2 if denied else 1)


def _fail(message: str, code: int = 1) -> int:
    print(f"oarlock: {without_passwords(message)}", file=sys.stderr)
    return code
