"""`oarlock sim figures`: reproduces the Raft dissertation's measurements and compares the results."""

import json
import os
import sys
from pathlib import Path
from typing import TYPE_CHECKING, Any

import click

from oarlock.cli.failure import file_errors
from oarlock.cli.flags import command
from oarlock.cli.options import json_option
from oarlock.cli.streams import for_drawing

if TYPE_CHECKING:
    from oarlock.sim.figures import Figure, MeasuredSeries

_NUMBERS = ("9.5", "9.7", "9.8a", "9.8b", "9.9")


@command("figures")
@click.option(
    "--figure",
    "numbers",
    multiple=True,
    type=click.Choice(_NUMBERS),
    help="Figure to reproduce; can be repeated. [all]",
)
@click.option("--runs", default=0, type=click.IntRange(0), help="Elections per table row. [as published]")
@click.option("--seed", default=1, show_default=True, help="Seed for all random choices.")
@click.option(
    "--plots",
    metavar="DIR",
    type=click.Path(file_okay=False, path_type=Path),
    help="Directory to write SVG plots to.",
)
@json_option
@click.option("--jobs", default=0, type=click.IntRange(0), help="Number of processes. [one per core]")
def figures_command(
    numbers: tuple[str, ...], runs: int, seed: int, plots: Path | None, write_out: str, jobs: int
) -> None:
    """Reproduce the Raft dissertation's figures on leader election.

    Oarlock's Raft code elects leaders in simulated time, in the configurations of chapter 9. The results are
    compared with the dissertation's formulas (9.5, 9.7), the measurements on a LAN (9.8) and the simulated
    WAN (9.9). The same seed gives the same results, with any number of processes.
    """
    from oarlock.sim.figures import FIGURES, play, table

    chosen = [FIGURES[number] for number in numbers or _NUMBERS]
    found = []
    if plots is not None:
        with file_errors(f"--plots {plots}"):
            plots.mkdir(parents=True, exist_ok=True)
    with _progress() as progress:
        task = progress.add_task("elections", total=None)
        played = play(
            chosen,
            seed=seed,
            runs=runs,
            jobs=jobs or os.cpu_count() or 1,
            progress=lambda done, total: progress.update(task, completed=done, total=total),
        )
        for figure, series in played:
            found.append((figure, series))
            if plots is not None:
                _draw(plots, figure, series)
    if write_out == "json":
        click.echo(json.dumps({"seed": seed, "figures": [table.as_json(*each) for each in found]}))
    else:
        click.echo("\n\n".join(table.text(*each) for each in found))


def _draw(directory: Path, figure: Figure, series: list[MeasuredSeries]) -> None:
    from oarlock.sim.figures.plots import plots

    for name, text in plots(figure, series).items():
        with file_errors(directory / name):
            (directory / name).write_text(text, encoding="utf-8")


def _progress() -> Any:
    """Return a progress bar that is drawn on standard error if standard error is a terminal."""
    from rich.console import Console
    from rich.progress import BarColumn, MofNCompleteColumn, Progress, TextColumn, TimeRemainingColumn

    console = Console(file=for_drawing(sys.stderr))
    return Progress(
        TextColumn("{task.description}"),
        BarColumn(),
        MofNCompleteColumn(),
        TimeRemainingColumn(),
        console=console,
        disable=not console.is_terminal,
        transient=True,
    )
