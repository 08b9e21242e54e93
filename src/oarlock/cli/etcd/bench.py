"""`oarlock bench`: measures throughput and latency of any etcd v3 endpoint."""

import json
from typing import TYPE_CHECKING, Any

import click

from oarlock.cli.etcd.connection import tls_context
from oarlock.cli.failure import current_hints
from oarlock.cli.flags import group
from oarlock.cli.options import (
    consistency_option,
    duration_option,
    endpoints_option,
    json_option,
    tls_options,
    together,
)
from oarlock.cli.runners import run_async
from oarlock.cli.streams import status_line

if TYPE_CHECKING:
    from oarlock.cli.loadgen import Load, Report

_load_options = together(
    tls_options,
    endpoints_option,
    click.option(
        "--clients",
        default=100,
        show_default=True,
        help="Number of clients, each with one request in flight.",
    ),
    click.option(
        "--connections", default=10, show_default=True, help="Number of connections that the clients share."
    ),
    click.option("--total", default=0, help="Number of requests, or 0 to run for --duration."),
    duration_option(
        "--duration", "0s", "How long to run. With 0, run until --total is reached, or else for 10s."
    ),
    click.option("--key-size", default=8, show_default=True, help="Size of a key in bytes."),
    click.option("--value-size", default=256, show_default=True, help="Size of a value in bytes."),
    click.option("--keys", default=10_000, show_default=True, help="Number of distinct keys."),
    click.option("--seed", default=1, show_default=True, help="Seed for the random choice of keys."),
    json_option,
)


@group("bench")
def bench_command() -> None:
    """Measure the throughput and latency of a running Oarlock or etcd cluster."""


@bench_command.command("range")
@consistency_option("l: linearizable; s: serializable.")
@_load_options
def range_(consistency: str, **options: Any) -> int:
    """Write a set of keys, then read single keys in random order."""
    return _run("range", options, consistency)


for _name, _help in {
    "put": "Write random keys.",
    "txn": "Compare, write and read random keys in transactions.",
    "txn-put": "Write random keys in transactions.",
    "stm": "Read random keys, and write each back with a compare-and-swap.",
    "keep-alive": "Renew leases continuously, one per client.",
    "watch": "Count the events that every client's watch gets during writes.",
}.items():
    bench_command.command(_name, help=_help)(_load_options(lambda name=_name, **options: _run(name, options)))


def _run(operation: str, options: dict[str, Any], consistency: str = "l") -> int:
    from oarlock.cli.loadgen import Load, Operation
    from oarlock.rpc.grpc import RpcError, StatusCode

    load = Load(
        operation=Operation(operation),
        endpoints=tuple(options["endpoints"]),
        ssl=tls_context(options),
        connections=min(options["connections"], options["clients"]),
        seconds=options["duration"] or (0.0 if options["total"] else 10.0),
        linearizable=consistency == "l",
        **{name: options[name] for name in ("clients", "total", "key_size", "value_size", "keys", "seed")},
    )
    try:
        report = run_async(_measure(load, options["write_out"] == "simple"))
    except RpcError as error:
        if error.code is StatusCode.UNAVAILABLE and (hints := current_hints()):
            error.add_note(hints.for_request)
        raise
    if options["write_out"] == "json":
        click.echo(json.dumps(_as_json(report)))
    else:
        _show(load, report)
    return 1 if report.failed or not report.answered else 0


async def _measure(load: Load, show_progress: bool) -> Report:

    from oarlock.cli.loadgen import Operation, fill, run_load

    if load.operation is Operation.RANGE:
        await fill(load.endpoints, load.keys, load.key_size, load.value_size, load.ssl)
    if not show_progress:
        return await run_load(load)
    with status_line() as show:
        show("connecting")
        return await run_load(load, lambda answered: show(f"{answered:,} answered"))


def _as_json(report: Report) -> dict[str, Any]:
    names = ("p50", "p90", "p99", "p999", "max", "mean")
    return {
        "answered": report.answered,
        "failed": report.failed,
        "seconds": round(report.seconds, 6),
        "per_second": round(report.per_second, 1),
        "latency_seconds": {name: round(getattr(report.latency, name), 6) for name in names},
        "errors": report.errors,
    }


def _show(load: Load, report: Report) -> None:
    click.echo(
        f"{load.operation.value}: {load.clients:,} clients on {load.connections:,} connections, "
        f"{report.seconds:.2f} s"
    )
    click.echo(f"  answered    {report.answered:>12,}")
    click.echo(f"  failed      {report.failed:>12,}")
    click.echo(f"  per second  {report.per_second:>12,.0f}")
    for label in ("p50", "p90", "p99", "p99.9", "max"):
        seconds = getattr(report.latency, label.replace(".", ""))
        click.echo(f"  {label:<10}  {seconds * 1000:>12.2f} ms")
    cpu = report.client_cpu_seconds / report.answered * 1e6 if report.answered else 0.0
    click.echo(f"  load generator: {cpu:.1f} µs of CPU per request")
    for message, count in list(report.errors.items())[:5]:
        click.echo(f"  {count:,} × {message}", err=True)
