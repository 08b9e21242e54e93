"""`oarlock doctor`: fetches the status of every member and prints a diagnosis.

This module fetches `/status` from the members' client ports; `oarlock.monitoring.doctor` makes the diagnosis.
A member serves `/status` even without a leader or a quorum. The status lists all other members, so one
reachable endpoint is enough to find them.
"""

import asyncio
from pathlib import Path
from typing import TYPE_CHECKING, Any

import click

from oarlock.cli.etcd.connection import HTTP1, tls_context
from oarlock.cli.failure import current_hints, set_hints
from oarlock.cli.flags import command
from oarlock.cli.options import duration_option, endpoints_option, json_option, tls_options
from oarlock.cli.output import json_line
from oarlock.cli.runners import run_async

if TYPE_CHECKING:
    from ssl import SSLContext

    from oarlock.monitoring.doctor import Finding
    from oarlock.runtime.status import Status

TIMEOUT_MIN = 0.001
"""The minimum timeout in seconds. A timeout of 0 would make the sockets non-blocking."""
_NEEDS_MONITOR = "a Replica in your own program answers only at the port that it gets as `monitor=`"


@command("doctor")
@endpoints_option
@click.option("--config", type=click.Path(path_type=Path), help="admin.toml, for ready members.")
@tls_options
@duration_option("--timeout", "2s", "Timeout for each member.")
@json_option
def doctor_command(
    endpoints: tuple[str, ...], config: Path | None, timeout: float, write_out: str, **options: Any
) -> int:
    """Diagnose why a cluster has no leader or makes no progress, and suggest a fix.

    Contacts the --endpoints, and every other member that those endpoints list. Reports unreachable members,
    rejected votes with their reasons, followers that hold back commits, slow disks and stuck membership
    changes. Works without a leader and changes nothing.

    The --endpoints are etcd servers, or the ports that Replicas get as `monitor=`. For ready members, give
    --config, or run `oarlock replica status`.

    The exit code is 0 if nothing is wrong, and 1 otherwise.
    """
    timeout = max(timeout, TIMEOUT_MIN)
    if config is None:
        statuses = run_async(gather(endpoints, timeout, tls_context(options, HTTP1)))
        is_named = any(isinstance(each, str) and "monitor=" in each for each in statuses.values())
        return report(statuses, write_out, if_all_silent="" if is_named else _NEEDS_MONITOR)
    from oarlock.ready.statuses import gather_statuses

    set_hints(None)
    return report(run_async(gather_statuses(config, timeout)), write_out)


def report(statuses: dict[str, Status | str], write_out: str, if_all_silent: str = "") -> int:
    """Print the statuses and their diagnosis, and return the exit code.

    Args:
        if_all_silent: Further advice, for the case that none of the user's endpoints has answered.
    """
    from oarlock.monitoring.doctor import diagnose

    if write_out != "json":
        for endpoint, status in statuses.items():
            print_line(f"{endpoint}: {status if isinstance(status, str) else summary(status)}")
        click.echo()
    if not all(isinstance(status, str) for status in statuses.values()):
        return print_findings(diagnose(statuses), write_out)
    findings, hints = diagnose(statuses), current_hints()
    code = print_findings(findings, write_out, with_advice=not hints)
    if write_out != "json" and (advice := hints.for_diagnosis if hints else if_all_silent):
        print_line(f"{'':8}  → {advice}")
    return code


def print_findings(findings: list[Finding], write_out: str, *, with_advice: bool = True) -> int:
    """Print a diagnosis, and return the exit code."""
    from oarlock.monitoring.doctor import Severity

    if write_out == "json":
        click.echo(json_line([_plain(finding) for finding in findings]), nl=False)
    else:
        for finding in findings:
            print_line(f"{finding.severity.name:<8}  {finding.text}")
            if finding.advice and with_advice:
                print_line(f"{'':8}  → {finding.advice}")
        if not findings:
            click.echo("Nothing is wrong.")
    return 1 if any(finding.severity >= Severity.WARNING for finding in findings) else 0


def print_line(text: str) -> None:
    """Print untrusted text from a member, escaping control characters."""
    click.echo(text if text.isprintable() else repr(text)[1:-1])


def summary(status: Status) -> str:
    if status.waiting:
        return f"{status.name or 'no name yet'} ({status.id or 'no ID yet'}), {status.state}"
    role = "learner" if status.learner else status.role
    return (
        f"{status.name or 'no name yet'} ({status.id}), {role}, term {status.term}, "
        f"log to {status.last_index}, committed {status.commit_index}, applied {status.applied_index}"
    )


def _plain(finding: Finding) -> dict[str, str]:
    known = {"text": finding.text, "advice": finding.advice, "member": finding.member}
    return {"severity": finding.severity.name.lower(), **{name: text for name, text in known.items() if text}}


async def gather(
    endpoints: tuple[str, ...], timeout: float, ssl: SSLContext | None = None
) -> dict[str, Status | str]:
    """Fetch the status of each endpoint, and of every other member that appears in those statuses.

    Returns:
        The status of each endpoint, or an error message.

    Raises:
        UsageError: An endpoint cannot be parsed.
    """
    from oarlock.host.lookups import SECOND_SERVER_SECONDS, look_up
    from oarlock.monitoring.status_pages import fetch_page
    from oarlock.rpc.grpc.address import Address
    from oarlock.runtime.status import Status

    async def fetch(endpoint: str) -> Status | str:
        address = Address(endpoint, ssl is not None)
        try:
            if address.port:  # a Unix socket has none
                await look_up(address.host, address.port, max(timeout, SECOND_SERVER_SECONDS))
        except OSError as error:
            return error.strerror or str(error)
        return await asyncio.to_thread(fetch_page, f"{address.url}/status", Status, timeout, ssl)

    async def fetch_all(wanted: list[str]) -> dict[str, Status | str]:
        return dict(zip(wanted, await asyncio.gather(*map(fetch, wanted)), strict=True))

    statuses = await fetch_all(list(dict.fromkeys(endpoints)))
    asked = {_bare(endpoint) for endpoint in statuses}
    for urls in _others(statuses):
        for url in urls:
            if _bare(url) in asked:
                continue
            statuses.update(await fetch_all([url]))
            if not isinstance(statuses[url], str):
                break
    return statuses


def _bare(endpoint: str) -> str:
    return endpoint.partition("://")[2].rstrip("/") or endpoint


def _others(statuses: dict[str, Status | str]) -> list[tuple[str, ...]]:
    """Return the client URLs of each known member that has not responded."""
    answers = [status for status in statuses.values() if not isinstance(status, str)]
    if not answers:
        return []
    newest = max(answers, key=lambda status: status.configuration.index)
    answered = {status.id for status in answers}
    return [member.client_urls for member in newest.configuration.members if member.id not in answered]
