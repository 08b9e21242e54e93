"""`oarlock replica status` and `remove` for a member that is running in a data directory on this machine."""

from collections.abc import Iterator
from pathlib import Path

import click
from msgspec.structs import replace

from oarlock.cli.tools.doctor import print_findings, print_line, summary
from oarlock.decoders import json_decoder
from oarlock.errors import DECODE_ERRORS, OarlockError, UsageError
from oarlock.library.member.admin_requests import response_to, send_request
from oarlock.monitoring.cluster_view import ClusterView
from oarlock.monitoring.doctor import Finding, diagnose
from oarlock.runtime.status import Status

_SECONDS = 60.0


def show_status(data_dir: Path, write_out: str) -> int:
    """Print the cluster as one member sees it, and return the exit code."""
    status = _status_of(data_dir)
    if write_out != "json":
        for line in _member_lines(status):
            print_line(line)
        click.echo()
    return print_findings(_findings(status), write_out)


def remove_member(data_dir: Path, name: str) -> None:
    """Remove the member with a name, or with an ID in hexadecimal."""
    configuration = _status_of(data_dir).configuration
    found = [each for each in configuration.members if name in (each.name, each.id)]
    if len(found) != 1:
        listed = ", ".join(f"{each.name} ({each.id})" for each in configuration.members)
        how_many = "more than one" if found else "no"
        raise UsageError(f"there is {how_many} member {name!r}: give a name or an ID from {listed}")
    send_request(data_dir, f"remove-{found[0].id}", _SECONDS)
    print_line(f"{name} was removed. Its data cannot rejoin the cluster.")
    if found[0].id in configuration.voters and len(configuration.voters) <= 3:
        click.echo("Warning: the cluster tolerates no failure until it has three voters again.", err=True)


def _status_of(data_dir: Path) -> Status:
    response = response_to(data_dir, "status", _SECONDS)
    try:
        return json_decoder(Status).decode(response)
    except DECODE_ERRORS:
        raise OarlockError(response[:1000]) from None


def _findings(status: Status) -> list[Finding]:
    """Diagnose the cluster from one status. A member without an address does not count as missing."""
    members = tuple(replace(each, client_urls=()) for each in status.configuration.members)
    alone = replace(status, configuration=replace(status.configuration, members=members))
    statuses = {status.name: alone}
    needless = ClusterView(statuses).words.how_to_query_all
    return [each for each in diagnose(statuses) if each.advice is not needless]


def _member_lines(status: Status) -> Iterator[str]:
    yield f"{summary(status)}; this is the member that was asked"
    connected = {each.id for each in status.peers if each.connection and each.connection.connected}
    for member in status.configuration.members:
        if member.id != status.id:
            role = "learner" if member.id in status.configuration.learners else "voter"
            yield (
                f"{member.name or 'no name yet'} ({member.id}), "
                f"{'leader' if member.id == status.leader else role}, at {', '.join(member.peer_urls)}, "
                f"{'connected' if member.id in connected else 'not connected'}"
            )
