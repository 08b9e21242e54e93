"""`oarlock check FILE`: checks whether a recorded history of requests and responses is linearizable.

Exit codes: 0 linearizable, 1 not linearizable, 2 usage error or invalid history, 3 undecided within the
timeout. `check perf` and `check datascale`, which measure a cluster, are in `oarlock.cli.etcd.check_cluster`.
"""

import io
import json
import time
from collections.abc import Callable, Generator
from contextlib import closing
from pathlib import Path
from typing import TYPE_CHECKING, Any

import click

from oarlock.cli.etcd.check_cluster import datascale_command, perf_command
from oarlock.cli.failure import file_errors
from oarlock.cli.flags import Group, group
from oarlock.cli.options import duration_option, json_option
from oarlock.cli.streams import status_line
from oarlock.errors import UsageError
from oarlock.host.escaping import one_line
from oarlock.host.text_files import undecodable
from oarlock.ready.wording import json_text

if TYPE_CHECKING:
    from oarlock.linearizability import History, Partition, Result

MODELS = ("kv", "kv-whole", "lock", "register")
SECONDS_BETWEEN_LINES = 0.2


class _CheckGroup(Group):
    """The group `oarlock check`, in which `check FILE` is short for `check history FILE`."""

    def parse_args(self, ctx: click.Context, args: list[str]) -> list[str]:
        named = args and args[0] in (*self.commands, "-h", "--help")
        return super().parse_args(ctx, args if named else ["history", *args])


@group("check", cls=_CheckGroup)
def check_command() -> None:
    """Check whether a history is linearizable (`oarlock check FILE`), or measure a cluster's performance."""


check_command.add_command(perf_command)
check_command.add_command(datascale_command)


@check_command.command("history")
@click.argument("file", type=click.Path(path_type=Path))
@click.option("--model", type=click.Choice(MODELS), help="Model to check against. [named in FILE]")
@duration_option("--timeout", "60s", "Timeout, after which the result is undecided.")
@click.option(
    "--html",
    type=click.Path(path_type=Path),
    metavar="PAGE",
    help="Write an HTML page that shows the result.",
)
@json_option
def history_command(file: Path, model: str | None, timeout: float, html: Path | None, write_out: str) -> int:
    """Check whether the history in FILE is linearizable.

    FILE has one JSON object per line. If FILE is -, the history is read from standard input.

    Exit codes: 0 linearizable, 1 not linearizable, 2 invalid history, 3 undecided within the timeout.
    """
    from oarlock.linearizability import MODELS, HistoryError, Verdict, check, render_page

    history = _read(file)
    name = model or history.model
    if name not in MODELS:
        known = ", ".join(MODELS)
        raise UsageError(f"{file}: unknown model {name!r}; choose one of {known} with --model")
    with status_line() as show:
        clock = _clock(timeout, len(history.operations), show)
        try:
            result = check(history.operations, MODELS[name], steps_max=1 << 60, stop=clock)
        except HistoryError as error:
            where = HistoryError(error.message, history.lines[error.line - 1])
            raise UsageError(f"{file}: {where}") from None
    if html is not None:
        with file_errors(html):
            html.write_text(render_page(result, file.name), encoding="utf-8")
    if write_out == "json":
        click.echo(json_text(_as_json(result)))
    else:
        _show(result, html)
    return {Verdict.LINEARIZABLE: 0, Verdict.VIOLATION: 1, Verdict.UNDECIDED: 3}[result.verdict]


def _read(path: Path) -> History:
    from oarlock.linearizability import HistoryError, parse_history

    try:
        with (
            file_errors(path),
            click.open_file(str(path), "rb") as file,
            closing(_lines(file, path)) as lines,
        ):
            return parse_history(lines)
    except HistoryError as error:
        raise UsageError(f"{path}: {error}") from None


def _lines(file: Any, path: Path) -> Generator[str]:
    """Yield the lines of a history file, limiting each read to the parser's maximum line length."""
    from oarlock.linearizability.history import LINE_BYTES_MAX

    text = io.TextIOWrapper(file, json.detect_encoding(file.peek(4)))
    count = 0
    try:
        while line := text.readline(LINE_BYTES_MAX + 2):
            count += 1
            yield line
    except UnicodeDecodeError as error:
        raise undecodable(str(path), error, count) from None
    finally:
        text.detach()


def _clock(timeout: float, operations: int, show: Callable[[str], None]) -> Callable[[], bool]:
    """Return a callback that updates the progress display and checks whether time is up."""

    started = time.monotonic()
    shown = -SECONDS_BETWEEN_LINES

    def time_is_up() -> bool:
        nonlocal shown
        seconds = time.monotonic() - started
        if seconds - shown > SECONDS_BETWEEN_LINES:
            shown = seconds
            show(f"{operations:,} operations, {seconds:.0f} s of {timeout:g} s")
        return seconds >= timeout

    return time_is_up


def _show(result: Result, html: Path | None) -> None:
    click.echo(one_line(result.explain()))
    broken = [part for part in result.partitions if part.verdict.value == "violation"]
    for partition in broken[1:]:
        click.echo(
            one_line(f"also broken: {'all keys' if partition.key is None else f'key {partition.key}'}")
        )
    if html is not None:
        click.echo(f"page: {html}")
    elif broken:
        click.echo("to see where it breaks, add --html page.html")


def _as_json(result: Result) -> dict[str, Any]:
    return {
        "verdict": result.verdict.value,
        "model": result.model,
        "operations": result.operations,
        "steps": result.steps,
        "explanation": result.explain(),
        "partitions": [_partition(partition) for partition in result.partitions],
    }


def _partition(partition: Partition) -> dict[str, Any]:
    from oarlock.linearizability import describe

    value: dict[str, Any] = {
        "key": partition.key,
        "verdict": partition.verdict.value,
        "operations": len(partition.operations),
        "steps": partition.steps,
    }
    if partition.conflict:
        value["conflict"] = partition.conflict
        value["between"] = [describe(operation) for operation in partition.operations]
    elif partition.blocked is not None:
        value["ordered"] = len(partition.order)
        value["blocked"] = describe(partition.operations[partition.blocked])
        value["states"] = [end.states[-1] for end in partition.dead_ends if end.states]
    return value
