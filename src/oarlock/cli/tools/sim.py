"""`oarlock sim`: runs, replays and minimizes simulations, and reproduces figures of the Raft dissertation."""

import os
import re
import sys
import time
from collections.abc import Iterable, Iterator
from itertools import count, islice
from pathlib import Path
from typing import TYPE_CHECKING, Any

import click

from oarlock.cli.failure import file_errors
from oarlock.cli.flags import group
from oarlock.cli.options import duration_option
from oarlock.cli.runners import run_async
from oarlock.cli.tools.sim_figures import figures_command
from oarlock.errors import UsageError

if TYPE_CHECKING:
    from oarlock.sim.campaigns.worker import Outcome
    from oarlock.sim.plan import Plan

FAILED, UNDECIDED, INTERRUPTED = 1, 3, 130
FAILURES_MAX = 100
"""With --keep-going, `oarlock sim run` stops after this many failures."""
_WHY_UNDECIDED = "its history could not be checked within the limits"


_jobs_option = click.option("--jobs", type=click.IntRange(1, 256), help="Parallel runs. [one per core]")


@group("sim")
def sim_command() -> None:
    """Run the simulator: production code in simulated time, with faults determined by a seed.

    \b
    oarlock sim run                                run 100 new seeds
    oarlock sim run --seconds 10m --keep-going     run new seeds for ten minutes
    oarlock sim replay 17 --log                    run one seed, with its log
    oarlock sim shrink sim-failures/seed-17.json   simplify a failure
    """


sim_command.add_command(figures_command)


# ---- Run


def _read_seeds(ctx: click.Context, parameter: click.Parameter, text: str | None) -> Iterable[int] | None:
    """Parse a range of seeds: `17` is one seed, `17:20` is 17 to 19, and `17:` is all seeds from 17 on."""
    if text is None:
        return None
    match = re.fullmatch(r"(\d{1,18})(:)?(\d{1,18})?", text)
    if match is None or (match[3] and not match[2]):
        raise click.BadParameter(f"{text!r} is not a range of seeds; write it like 17, 17:117 or 17:")
    first = int(match[1])
    if match[2] is None:
        return range(first, first + 1)
    if match[3] is None:
        return count(first)
    if int(match[3]) <= first:
        raise click.BadParameter(f"{text!r} contains no seeds: the range ends before {match[3]}")
    return range(first, int(match[3]))


@sim_command.command("run")
@click.option(
    "--seeds",
    callback=_read_seeds,
    metavar="A:B",
    help="Seeds from A up to, but not including, B; 'A:' has no end, 'A' is one seed. [random start]",
)
@click.option("--count", "number", type=click.IntRange(min=1), help="Number of seeds to run.")
@duration_option("--seconds", "0", "Stop starting new seeds after this time, or 0 for no limit.")
@_jobs_option
@click.option("--workload", help="Run only seeds that select this workload.")
@click.option(
    "--members",
    type=click.IntRange(1),
    multiple=True,
    help="Run only seeds with this number of members; can be repeated.",
)
@click.option("--short", is_flag=True, help="Run only seeds with the shortest fault phase.")
@click.option(
    "--failures",
    type=click.Path(path_type=Path, file_okay=False),
    default=Path("sim-failures"),
    show_default=True,
    help="Directory to store failures in; created if needed.",
)
@click.option("--keep-going", is_flag=True, help=f"Continue after a failure, until there are {FAILURES_MAX}.")
@duration_option("--limit", "180s", "Wall-clock time allowed for one seed; a longer run counts as a failure.")
def run(
    seeds: Iterable[int] | None,
    number: int | None,
    seconds: float,
    jobs: int | None,
    workload: str | None,
    members: tuple[int, ...],
    short: bool,
    failures: Path,
    keep_going: bool,
    limit: float,
) -> int:
    """Run many seeds in parallel.

    Without --seeds, --count or --seconds, run 100 seeds. Each failure is saved to a file, with the last lines
    of its event log in a second file. The output shows the command that replays the failure.

    The exit code is 0 if all seeds passed, 1 if a seed failed, and 130 after Ctrl-C. The exit code is 3 if no
    seed failed but a linearizability check reached its limits.

    \b
    oarlock sim run --seeds 1:1001 --jobs 8
    oarlock sim run --seconds 1h --keep-going --failures /tmp/failures
    oarlock sim run --count 50 --workload sessions --members 3 --members 5
    """
    from oarlock.cli.tools.sim_progress import Progress
    from oarlock.sim.campaigns.pool import fresh_seed

    if seeds is None:
        seeds = count(fresh_seed())
        if number is None and not seconds:
            number = 100
    elif not isinstance(seeds, range) and number is None and not seconds:
        raise UsageError("the seed range is unbounded: add --count or --seconds")
    plans, total = _plans(seeds, number, workload, members, short)
    jobs = min(jobs or os.cpu_count() or 1, total or 256)
    with Progress(total, seconds, jobs) as progress:
        campaign = _SimulationBatch(progress, failures, FAILURES_MAX if keep_going else 1)
        try:
            run_async(campaign.run(plans, jobs, limit, seconds))
        except KeyboardInterrupt:
            campaign.interrupted = True
    return campaign.summary()


def _plans(
    seeds: Iterable[int], number: int | None, workload: str | None, members: tuple[int, ...], short: bool
) -> tuple[Iterator[Plan], int | None]:
    """Return the fault schedules to simulate, and their count if it is known in advance."""
    from oarlock.sim.campaigns.pool import plans_of
    from oarlock.sim.plan import DRAWN_WORKLOADS, describe

    if workload is not None and workload not in DRAWN_WORKLOADS:  # The search for a seed would never end.
        known = ", ".join(sorted(DRAWN_WORKLOADS))
        raise UsageError(f"unknown workload {workload!r}; use one of {known}")
    plans = plans_of(seeds, workload=workload, members=members, short=short)
    if number is not None:
        plans = islice(plans, number)
    if isinstance(seeds, range) and len(seeds) == 1:
        drawn = list(plans)
        for plan in drawn:
            click.echo("\n".join(describe(plan)))
        return iter(drawn), len(drawn)
    if not isinstance(seeds, range):
        return plans, number
    filtered = workload is not None or bool(members) or short
    return plans, None if filtered else min(len(seeds), number or len(seeds))


class _SimulationBatch:
    """One run of `oarlock sim run`: simulates many seeds, and saves the runs that fail."""

    def __init__(self, progress: Any, failures: Path, failures_max: int) -> None:
        self.interrupted = False
        self._progress = progress
        self._failures = failures
        self._failures_max = failures_max
        self._until = float("inf")

    async def run(self, plans: Iterable[Plan], jobs: int, limit: float, seconds: float) -> None:
        from oarlock.sim.campaigns.pool import Pool, run_all

        if seconds:
            self._until = time.monotonic() + seconds
        async with Pool(jobs, seconds_max=limit) as pool:
            await run_all(plans, pool.run, jobs, self._on_outcome)

    def _on_outcome(self, outcome: Outcome) -> bool:
        """Report the outcome of one seed, and return whether to continue."""
        from oarlock.sim.campaigns.failure import save

        self._progress.add(outcome)
        seed = outcome.plan.seed
        if outcome.undecided:
            self._progress.say(f"seed {seed} is undecided: {_WHY_UNDECIDED}")
        elif outcome.failure is not None:
            path = self._failures / f"seed-{seed}.json"
            save(outcome, path)
            self._progress.say(f"seed {seed} fails: {_place(outcome)}{outcome.failure}")
            self._progress.say(f"    oarlock sim replay {path} --log")
            self._progress.say(f"    oarlock sim shrink {path}")
        return self._progress.tally.failed < self._failures_max and time.monotonic() < self._until

    def summary(self) -> int:
        """Print the summary, and return the exit code."""
        tally = self._progress.tally
        if self.interrupted:
            click.echo("interrupted: unfinished seeds are not counted")
        for title, kinds in (
            ("accidents", tally.accidents),
            ("repairs", tally.repairs),
            ("fleets", tally.fleet),
            ("builds", tally.builds),
            ("statements", tally.statements),
        ):
            if counts := ", ".join(f"{kind} {number:,}" for kind, number in sorted(kinds.items())):
                click.echo(f"{title}: {counts}")
        click.echo(self._progress.account())
        if tally.failed:
            return FAILED
        if self.interrupted:
            return INTERRUPTED
        if not tally.done:
            raise UsageError("no seed matches --workload and --members")
        return UNDECIDED if tally.undecided else 0


def _place(outcome: Outcome) -> str:
    """Return the phase and simulated time of a failure, as a prefix for its message."""
    report = outcome.report
    return "" if report is None else f"{report.phase} phase, {report.seconds:.3f} s: "


# ---- Replay


@sim_command.command("replay")
@click.argument("what", metavar="SEED|FILE")
@click.option("--log", is_flag=True, help="Print the event log, one line per event.")
@click.option("--chatty", is_flag=True, help="Log every message and log entry too; implies --log.")
@click.option(
    "--who",
    multiple=True,
    metavar="NAME",
    help="Log only events about this member (n2) or client (c1); implies --log.",
)
@click.option(
    "--from",
    "first",
    type=click.FloatRange(min=0),
    default=0.0,
    metavar="SECONDS",
    help="Skip events before this simulated time.",
)
@click.option(
    "--until", type=click.FloatRange(min=0), metavar="SECONDS", help="Skip events after this simulated time."
)
@click.option(
    "--html",
    type=click.Path(path_type=Path, dir_okay=False),
    help="Write a self-contained HTML page that replays the run.",
)
@click.option("--legend", "with_legend", is_flag=True, help="Print a legend before the log; implies --log.")
def replay(
    what: str,
    log: bool,
    chatty: bool,
    who: tuple[str, ...],
    first: float,
    until: float | None,
    html: Path | None,
    with_legend: bool,
) -> int:
    """Replay a simulation exactly, from its seed or its failure file.

    The exit code is 0 if the simulation passes, 1 if it fails, and 3 if the linearizability check reaches its
    limits.

    \b
    oarlock sim replay 17 --log --legend | less
    oarlock sim replay sim-failures/seed-17.json --chatty --who n2 --from 3.1 --until 3.4
    oarlock sim replay 17 --html run.html
    """
    import logging

    from oarlock.lab.export import write_page
    from oarlock.lab.recording import Recording
    from oarlock.sim.campaigns.worker import run_plan
    from oarlock.sim.engine.event_log import EventLine, EventLog, legend
    from oarlock.sim.plan import describe

    plan, digest = _plan_of(what)
    click.echo("\n".join(describe(plan)))
    click.echo()
    if with_legend:
        click.echo("\n".join(legend()) + "\n")
    end = float("inf") if until is None else until

    wanted = log or chatty or with_legend or bool(who)
    recording = None if html is None else Recording(plan)

    def sink(text: str) -> None:
        if recording is not None:
            recording.line(text)
        if wanted:
            line = EventLine.parse(text)
            if first <= line.time <= end and line.kind != "plan" and (not who or line.concerns(who)):
                click.echo(text)

    logging.disable(logging.CRITICAL)
    try:
        outcome = run_plan(
            plan, EventLog(chatty=chatty, sink=sink), None if recording is None else recording.observe
        )
    finally:
        logging.disable(logging.NOTSET)
    if recording is not None and html is not None:
        run = recording.run("" if outcome.report is None else outcome.report.digest, first, end)
        with file_errors(html):
            write_page(run, html)
        click.echo(f"page: {html}")
    return _verdict(outcome, digest)


def _plan_of(what: str) -> tuple[Plan, str]:
    """Return the parameters and faults for a seed or a failure file, and the expected digest of the run.

    The digest comes from the failure file, and is "" for a seed.

    Raises:
        UsageError: `what` is neither a seed nor a readable file.
    """
    from oarlock.sim.campaigns.failure import load
    from oarlock.sim.plan import draw

    if re.fullmatch(r"\d{1,18}", what):
        return draw(int(what)), ""
    failure = load(Path(what))
    return failure.plan, failure.digest


def _verdict(outcome: Outcome, stored: str) -> int:
    report = outcome.report
    if report is None:
        click.echo(f"fails: {outcome.failure}")
        click.echo("\n".join(outcome.lines), err=True)
        return FAILED
    click.echo(
        f"{report.seconds:.3f} s simulated in {outcome.real_seconds:.2f} s, {report.events:,} events, "
        f"{report.committed:,} entries committed, {report.calls:,} requests, {report.answered:,} answered, "
        f"{report.unknown:,} with an unknown outcome"
    )
    same = "" if not stored else " (as stored)" if stored == report.digest else f" (not as stored: {stored})"
    click.echo(f"digest {report.digest}{same}")
    if outcome.failure is not None:
        click.echo(f"fails: {_place(outcome)}{outcome.failure}")
        return FAILED
    click.echo(
        "undecided: the history could not be checked within the limits" if outcome.undecided else "passes"
    )
    return UNDECIDED if outcome.undecided else 0


# ---- Shrink


@sim_command.command("shrink")
@click.argument("what", metavar="SEED|FILE")
@click.option(
    "--output",
    type=click.Path(path_type=Path, dir_okay=False),
    help="File for the result. [*-small.json, next to FILE]",
)
@duration_option("--seconds", "5m", "Timeout for the search.")
@_jobs_option
@duration_option("--limit", "60s", "Wall-clock time allowed for one run; a longer run counts as a failure.")
def shrink(what: str, output: Path | None, seconds: float, jobs: int | None, limit: float) -> int:
    """Simplify a failing run.

    Searches for fewer faults, members and clients that still cause the same failure. Ctrl-C stops the search
    and keeps the best result so far.

    \b
    oarlock sim shrink sim-failures/seed-17.json
    oarlock sim replay sim-failures/seed-17-small.json --log
    """
    from oarlock.sim.campaigns.failure import save
    from oarlock.sim.campaigns.pool import Pool
    from oarlock.sim.campaigns.shrink import Shrinker
    from oarlock.sim.plan import describe, in_short

    plan, _ = _plan_of(what)
    if output is None:
        stored = Path(f"seed-{what}" if what.isdecimal() else what)
        output = stored.with_name(f"{stored.stem}-small.json")
    started = time.monotonic()
    found: list[Outcome] = []

    def on_better(outcome: Outcome, runs: int) -> None:
        found.append(outcome)
        elapsed = time.monotonic() - started
        print(f"{elapsed:5.0f} s, {runs:4} runs: {in_short(outcome.plan)}", file=sys.stderr)

    def time_is_up() -> bool:
        return time.monotonic() - started > seconds

    async def search(jobs: int) -> None:
        async with Pool(jobs, seconds_max=limit) as pool:
            outcome = await pool.run(plan)
            if outcome.failure is not None:
                on_better(outcome, 1)
                await Shrinker(outcome, pool.run, jobs=jobs, on_better=on_better, stop=time_is_up).shrink()

    try:
        run_async(search(jobs or os.cpu_count() or 1))
    except KeyboardInterrupt:
        if not found:
            raise
    if not found:
        raise UsageError(f"seed {plan.seed} passes: there is nothing to shrink")
    best = found[-1]
    save(best, output)
    click.echo("\n".join(describe(best.plan)))
    click.echo(f"\nfails: {_place(best)}{best.failure}")
    click.echo(f"    oarlock sim replay {output} --log")
    return 0
