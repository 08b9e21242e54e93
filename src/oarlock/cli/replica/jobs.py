"""`oarlock replica jobs` and `retry`: show why a queue is stuck, and run its jobs again."""

from itertools import islice
from typing import TYPE_CHECKING, Any

import click

from oarlock.cli.failure import Failure
from oarlock.cli.flags import command
from oarlock.cli.options import json_option
from oarlock.cli.output import json_line
from oarlock.cli.replica.client import client_options, report
from oarlock.errors import UsageError
from oarlock.host.escaping import one_line
from oarlock.ready.wording import counted, duration, json_text, shortened

if TYPE_CHECKING:
    from oarlock.cli.replica.inspector import Inspector
    from oarlock.library.named.state.job_queue import JobState
    from oarlock.library.named.state.summaries import Summary

STATES: tuple[JobState, ...] = ("dead", "running", "delayed", "waiting")
_SHOWN_OF_ONE, _SHOWN_OF_EACH = 100, 5
"""How many jobs a person is shown of a state that was asked for, and otherwise of each state."""
_LINE_MAX = 200


@command("jobs")
@click.argument("name")
@click.option("--waiting", is_flag=True, help="The jobs that wait for a worker.")
@click.option("--delayed", is_flag=True, help="The jobs that are not due yet, including retries.")
@click.option("--running", is_flag=True, help="The jobs that workers hold.")
@click.option("--dead", is_flag=True, help="The dead letters.")
@click.option(
    "--limit", type=click.IntRange(0), help="Jobs per state; 0 for all. [5; 100 with a state; all in JSON]"
)
@client_options
@json_option
def _jobs(name: str, limit: int | None, **options: Any) -> None:
    """Say why a queue is stuck, and list its jobs with their errors.

    `oarlock replica get NAME ID` prints one job with its whole item and traceback.

    \b
      oarlock replica jobs mail
      oarlock replica jobs mail --dead -w json
    """
    from oarlock.cli.replica.inspector import inspecting

    chosen = [state for state in STATES if options[state]]
    with inspecting(options) as inspector:
        queue = inspector.queue(name)
        if options["write_out"] == "json":
            rows = [
                row for each in chosen or STATES for row in islice(inspector.jobs(name, each), limit or None)
            ]
            click.echo(json_line(rows), nl=False)
            return
        _print_diagnosis(inspector, queue)
        if limit is None:
            limit = _SHOWN_OF_ONE if chosen else _SHOWN_OF_EACH
        for state in chosen or STATES:
            _print_jobs(inspector, queue, state, limit)


def _print_diagnosis(inspector: Inspector, queue: Summary) -> None:
    from oarlock.ready.stuck_queues import explain, explain_total

    counts = ", ".join(f"{getattr(queue, state):,} {state}" for state in reversed(STATES))
    click.echo(one_line(f"{queue.name}: {counts}"))
    totals = inspector.overview(queue.name)
    for reason in (*explain_total(totals.bytes, totals.limit), *explain(queue)):
        click.echo(one_line(f"{reason.severity.upper():<8}  {reason.text}"))
        click.echo(one_line(f"{'':<8}  -> {reason.advice}"))


def _print_jobs(inspector: Inspector, queue: Summary, state: JobState, limit: int) -> None:
    for number, job in enumerate(inspector.jobs(queue.name, state)):
        if limit and number == limit:
            click.echo(f"\nMore jobs are {state}: --{state} --limit 0 lists all.")
            return
        click.echo()
        click.echo(one_line(f"job {job['id']}: {_history(job)}"))
        click.echo(one_line(f"  item:  {shortened(json_text(job['item']), _LINE_MAX)}"))
        for place, line in enumerate((job["error"] or "").splitlines()[:2]):
            click.echo(one_line(f"  {'' if place else 'error:':<6} {shortened(line.strip(), _LINE_MAX)}"))


def _history(job: dict[str, Any]) -> str:
    parts = [job["state"], f"put {duration(job['age'])} ago"]
    if job["state"] == "running":
        parts[0] += f" for {duration(job['started_ago'] or 0)} on {job['worker'] or 'an unknown worker'}"
    elif job["state"] == "delayed":
        parts[0] += f" for another {duration(job['due_in'])}"
    if job["attempts"]:
        parts.append(counted(job["attempts"], "attempt"))
    if job["failed_ago"] is not None and job["state"] != "running":
        parts.append(f"failed {duration(job['failed_ago'])} ago on {job['worker']}")
    if job["key"] is not None:
        parts.append(f"key {job['key']!r}")
    return ", ".join(parts)


@command("retry", short_help="Run dead letters again, or delayed jobs now.")
@click.argument("name")
@click.argument("ids", metavar="[ID]...", nargs=-1)
@click.option("--dead", is_flag=True, help="Retry all dead letters.")
@client_options
@json_option
def _retry(name: str, ids: tuple[str, ...], dead: bool, **options: Any) -> None:
    """Give dead letters new attempts, or make delayed jobs available now.

    \b
      oarlock replica retry mail 17 18
      oarlock replica retry mail --dead
    """
    from oarlock.cli.replica.inspector import inspecting

    if bool(ids) == dead:
        raise UsageError("give either the IDs of jobs, or --dead for all dead letters")
    with inspecting(options) as inspector:
        queue = inspector.cluster.queue(inspector.queue(name).name)
        jobs = [inspector.job(name, each) for each in dict.fromkeys(ids)]
        for job in jobs:
            if job["state"] not in ("dead", "delayed"):
                raise Failure(f"nothing was retried, because job {job['id']} is {job['state']} already")
        if dead:
            count = inspector.run(queue.retry_dead())
        else:
            count = sum(inspector.run(queue.retry(job["id"])) for job in jobs)
    report(options, f"Retried {counted(count, 'job')} of {name!r}.", retried=count)


COMMANDS = (_jobs, _retry)
