"""`oarlock endpoint status`, `health` and `hashkv`: queries each server separately, as etcdctl does."""

import asyncio
import time
from collections.abc import Awaitable, Callable
from typing import TYPE_CHECKING, Any, NamedTuple

import click

from oarlock.cli import output
from oarlock.cli.etcd.connection import call, endpoints_of, make_client
from oarlock.cli.failure import current_hints
from oarlock.cli.flags import INT64, group
from oarlock.cli.options import client_options
from oarlock.cli.quoting import quoted
from oarlock.cli.runners import run_async
from oarlock.errors import OarlockError, RequestTimeout
from oarlock.rpc.etcd_pb import rpc_pb2
from oarlock.rpc.grpc import RpcError, StatusCode

if TYPE_CHECKING:
    from oarlock.client import Client


STATUS_HEADING = (
    *("endpoint", "ID", "version", "db size", "is leader", "is learner", "raft term"),
    *("raft index", "raft applied index", "errors"),
)
HEALTH_HEADING = ("endpoint", "health", "took", "error")

cluster_option = click.option(
    "--cluster", is_flag=True, help="Include all members of the cluster, not only the --endpoints."
)


@group("endpoint")
def endpoint_command() -> None:
    """Show the status, health or data hash of each endpoint."""


@endpoint_command.command("status", short_help="Show each member's version, size, term and log position.")
@cluster_option
@client_options(default=None)
def status_command(cluster: bool, **options: Any) -> int:
    """Show each member's version, database size, role, Raft term, commit index and applied index.

    The exit code is 1 if an endpoint did not respond.
    """
    found, code = _query_endpoints("status", "Maintenance/Status", cluster, options)
    rows = [_status_row(endpoint, status) for endpoint, status in found]
    output.show_as(
        options,
        simple=output.comma_rows(rows),
        table=lambda: output.table(STATUS_HEADING, rows),
        json=lambda: output.json_line(
            [{"Endpoint": name, "Status": output.as_json(status)} for name, status in found]
        ),
        fields=lambda: output.lines(_status_fields(endpoint, status) for endpoint, status in found),
    )
    return code


@endpoint_command.command("hashkv", short_help="Show the hash of each member's data.")
@cluster_option
@click.option("--rev", type=INT64, default=0, help="Last revision to include, or 0 for the latest.")
@client_options()
def hashkv_command(cluster: bool, rev: int, **options: Any) -> int:
    """Show the hash of each member's keys and history. At the same revision, all members have the same hash.

    The exit code is 1 if an endpoint did not respond.
    """
    found, code = _query_endpoints("hash", "Maintenance/HashKV", cluster, options, revision=rev)
    rows = [[endpoint, str(answer.hash)] for endpoint, answer in found]
    output.show_as(
        options,
        simple=output.comma_rows(rows),
        table=lambda: output.table(("endpoint", "hash"), rows),
        json=lambda: output.json_line(
            [{"Endpoint": name, "HashKV": output.as_json(answer)} for name, answer in found]
        ),
        fields=lambda: output.lines(
            output.lines(
                [*output.header_fields(answer.header), f'"Endpoint" : "{name}"', f'"Hash" : {answer.hash}']
            )
            for name, answer in found
        ),
    )
    return code


class EndpointHealth(NamedTuple):
    took: str
    """The duration of the health check's read, as text such as `1.532100ms`."""
    error: str


@endpoint_command.command("health", short_help="Check that each member can serve requests.")
@cluster_option
@client_options()
def health_command(cluster: bool, **options: Any) -> None:
    """Check that each member can serve a linearizable read, which needs a leader and a quorum.

    The exit code is 1 if any member fails the read or has an alarm.
    """

    async def ask(client: Client) -> EndpointHealth:
        began = time.monotonic()
        try:
            await client.get("health")
        except RpcError as error:
            if error.code is not StatusCode.PERMISSION_DENIED:  # a denial also needs a quorum
                raise
        took = f"{(time.monotonic() - began) * 1000:.6f}ms"
        kinds = "".join(f"{kind} " for _, kind in (await client.alarms()).alarms)
        return EndpointHealth(took, f"Active Alarm(s): {kinds}" if kinds else "")

    answers = query_all(ask, cluster, options)
    found = [
        (name, got if isinstance(got, EndpointHealth) else EndpointHealth("0s", str(got)))
        for name, got in answers
    ]
    _print_health(found, options)
    if any(health.error for _, health in found):
        raise click.ClickException("unhealthy cluster")


def _print_health(found: list[tuple[str, EndpointHealth]], options: dict[str, Any]) -> None:
    rows = [[name, "false" if error else "true", took, error] for name, (took, error) in found]

    def simple() -> str:
        healthy = []
        for name, (took, error) in found:
            if error:
                click.echo(f"{name} is unhealthy: failed to commit proposal: {error}", err=True)
            else:
                healthy.append(f"{name} is healthy: successfully committed proposal: took = {took}")
        return output.lines(healthy)

    as_etcdctl = [
        {"endpoint": name, "health": not error, "took": took, **({"error": error} if error else {})}
        for name, (took, error) in found
    ]
    output.show_as(
        options,
        simple=simple,
        table=lambda: output.table(HEALTH_HEADING, rows),
        json=lambda: output.json_line(as_etcdctl),
        fields=lambda: output.lines(
            f'"Endpoint" : "{name}"\n"Health" : {healthy}\n"Took" : {took}\n"Error" : {error}\n'
            for name, healthy, took, error in rows
        ),
    )


def _query_endpoints(
    what: str, method: str, cluster: bool, options: dict[str, Any], **fields: Any
) -> tuple[list[tuple[str, Any]], int]:
    """Query all endpoints, print failures on standard error, and return the responses and exit code."""
    found, code = [], 0
    for endpoint, answer in query_all(lambda client: call(client, method, **fields), cluster, options):
        if isinstance(answer, OarlockError):
            click.echo(f"Failed to get the {what} of endpoint {endpoint} ({answer})", err=True)
            code = 1
        else:
            found.append((endpoint, answer))
    return found, code


def query_all[Result](
    ask: Callable[[Client], Awaitable[Result]],
    cluster: bool,
    options: dict[str, Any],
    *,
    concurrently: bool = True,
) -> list[tuple[str, Result | OarlockError]]:
    """Return each endpoint's response or error.

    Args:
        cluster: Query all members, not only the endpoints given.
        concurrently: Query the endpoints concurrently instead of sequentially.
    """

    async def one(endpoint: str) -> Result | OarlockError:
        async with make_client(options, endpoint) as client:
            try:
                return await ask(client)
            except OarlockError as error:
                return error

    async def every() -> list[tuple[str, Result | OarlockError]]:
        endpoints: list[str] = list(endpoints_of(options))
        if cluster:
            async with make_client(options) as client:
                # A serializable read works without a leader, when it is needed most.
                found = await client.members(serializable=True)
            endpoints = [url for member in found.members for url in member.client_urls]
        if concurrently:
            return list(zip(endpoints, await asyncio.gather(*map(one, endpoints)), strict=True))
        return [(endpoint, await one(endpoint)) for endpoint in endpoints]

    answers = run_async(every())
    if (hints := current_hints()) and all(_is_unreachable(answer) for _, answer in answers):
        # The hint follows the errors, which the caller prints.
        click.get_current_context().call_on_close(
            lambda: click.echo(f"oarlock: {hints.for_request}", err=True)
        )
    return answers


def _is_unreachable(answer: object) -> bool:
    refused = isinstance(answer, RpcError) and answer.code is StatusCode.UNAVAILABLE
    return refused or isinstance(answer, RequestTimeout)


def _status_row(endpoint: str, status: rpc_pb2.StatusResponse) -> list[str]:
    return [
        endpoint,
        f"{status.header.member_id:x}",
        status.version,
        output.human_bytes(status.dbSize),
        "true" if status.leader == status.header.member_id else "false",
        "true" if status.isLearner else "false",
        str(status.raftTerm),
        str(status.raftIndex),
        str(status.raftAppliedIndex),
        ", ".join(status.errors),
    ]


def _status_fields(endpoint: str, status: rpc_pb2.StatusResponse) -> str:
    return output.lines(
        [
            *output.header_fields(status.header),
            f'"Version" : {quoted(status.version.encode())}',
            f'"DBSize" : {status.dbSize}',
            f'"Leader" : {status.leader}',
            f'"IsLearner" : {"true" if status.isLearner else "false"}',
            f'"RaftIndex" : {status.raftIndex}',
            f'"RaftTerm" : {status.raftTerm}',
            f'"RaftAppliedIndex" : {status.raftAppliedIndex}',
            f'"Errors" : [{" ".join(status.errors)}]',
            f'"Endpoint" : {quoted(endpoint.encode())}',
        ]
    )
