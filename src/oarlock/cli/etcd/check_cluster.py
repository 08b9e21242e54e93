"""`oarlock check perf` and `check datascale`: measure performance and memory use, as etcdctl does."""

import re
from collections.abc import Callable
from typing import TYPE_CHECKING, Any

import click

from oarlock.cli.etcd.connection import HTTP1, tls_context
from oarlock.cli.failure import INVALID_INPUT, Failure
from oarlock.cli.flags import command
from oarlock.cli.options import duration_option, endpoints_option, tls_options, together
from oarlock.cli.runners import run_async
from oarlock.host.extras import require_etcd

if TYPE_CHECKING:
    from oarlock.cli.loadgen import Load, Report


CLIENTS = {"s": 50, "m": 200, "l": 500, "xl": 1_000}
WRITES_PER_SECOND = {"s": 150, "m": 1_000, "l": 8_000, "xl": 15_000}
KEYS = {"s": 10_000, "m": 100_000, "l": 1_000_000, "xl": 3_000_000}
"""The size of the workload for each value of `--load`, as in etcdctl."""
KEY_BYTES = 256
CONNECTIONS_MAX = 50
SHARE_MIN = 0.9
"""Fraction of the target write rate that a cluster must reach."""
SLOWEST_MAX = 0.5
"""Maximum acceptable latency, in seconds."""
DEVIATION_MAX = 0.1
"""Maximum acceptable standard deviation of the latency, in seconds."""


def _load_options[Command: Callable[..., Any]](prefix: str) -> Callable[[Command], Command]:
    return together(
        tls_options,
        click.option(
            "--load", type=click.Choice(list(CLIENTS)), default="s", help="Size of the workload; see above."
        ),
        click.option(
            "--prefix",
            default=prefix,
            show_default=True,
            help="Prefix of the keys, which are deleted at the end.",
        ),
        click.option("--auto-compact", is_flag=True, help="Compact the history afterwards."),
        click.option("--auto-defrag", is_flag=True, help="Defragment the endpoints afterwards."),
        endpoints_option,
    )


@command("perf")
@duration_option("--duration", "60s", "How long to write.")
@_load_options("/etcdctl-check-perf/")
def perf_command(load: str, duration: float, **options: Any) -> int:
    """Check whether a cluster keeps up with a steady rate of writes.

    \b
    --load s   150 writes per second
           m   1,000
           l   8,000
           xl  15,000
    """
    require_etcd("`oarlock check perf`")
    rate = WRITES_PER_SECOND[load]
    report = _run(options, CLIENTS[load], 1024, rate=rate, seconds=duration)
    latency = report.latency
    verdicts = [
        (not report.failed, f"{report.failed} errors"),
        (report.per_second > SHARE_MIN * rate, f"Throughput is {report.per_second:.0f} writes/s"),
        (latency.max <= SLOWEST_MAX, f"Slowest request took {latency.max:f}s"),
        (latency.deviation <= DEVIATION_MAX, f"Stddev is {latency.deviation:f}s"),
    ]
    for passed, text in verdicts:
        click.echo(f"{'PASS' if passed else 'FAIL'}: {text}")
    passed = all(passed for passed, _ in verdicts)
    click.echo("PASS" if passed else "FAIL")
    return 0 if passed else 1


@command("datascale")
@_load_options("/etcdctl-check-datascale/")
def datascale_command(load: str, **options: Any) -> int:
    """Measure the memory used to store keys.

    Writes keys, and reports how much the first endpoint's memory usage grows.

    \b
    --load s   10,000 keys of 1 kB
           m   100,000
           l   1,000,000
           xl  3,000,000
    """
    require_etcd("`oarlock check datascale`")
    before = _resident_bytes(options)
    report = _run(options, CLIENTS[load], 1024 - KEY_BYTES, total=KEYS[load], cleanup=False)
    used = _resident_bytes(options) - before
    run_async(_clean_up(options))
    if report.failed:
        raise click.ClickException(f"FAIL: {report.failed} errors: {next(iter(report.errors))}")
    click.echo(f"PASS: Approximate system memory used : {used / 2**20:.2f} MB.")
    return 0


def _run(
    options: dict[str, Any], clients: int, value_bytes: int, *, cleanup: bool = True, **bounds: float
) -> Report:
    from oarlock.cli.loadgen import Load, Operation

    load = Load(
        operation=Operation.PUT,
        endpoints=options["endpoints"],
        ssl=tls_context(options),
        clients=clients,
        connections=min(clients, CONNECTIONS_MAX),
        key_prefix=options["prefix"],
        key_size=KEY_BYTES,
        value_size=value_bytes,
        keys=1 << 60,
        **bounds,  # type: ignore[arg-type]
    )
    return run_async(_measure(load, options, cleanup))


async def _measure(load: Load, options: dict[str, Any], cleanup: bool) -> Report:
    from oarlock.cli.loadgen import run_load
    from oarlock.client import Client

    prefix = options["prefix"]
    async with Client(options["endpoints"], ssl=load.ssl) as client:
        if (await client.get(prefix, prefix=True, count_only=True)).count:
            text = f"keys with the prefix {prefix!r} exist: run `oarlock del --prefix {prefix}` first"
            raise Failure(text, INVALID_INPUT)
    try:
        return await run_load(load)
    finally:
        if cleanup:
            await _clean_up(options)


async def _clean_up(options: dict[str, Any]) -> None:
    """Delete the test keys, then compact and defragment if requested."""
    from oarlock.client import Client

    ssl = tls_context(options)
    async with Client(options["endpoints"], timeout=30, ssl=ssl) as client:
        deleted = await client.delete(options["prefix"], prefix=True)
        if options["auto_compact"]:
            await client.compact(deleted.header.revision, physical=True)
    for endpoint in options["endpoints"] if options["auto_defrag"] else ():
        async with Client(endpoint, timeout=30, ssl=ssl) as client:
            await client.defragment()


def _resident_bytes(options: dict[str, Any]) -> float:
    """Return the resident memory of the first endpoint, from its `/metrics`."""
    from http.client import HTTPException

    from oarlock.monitoring.status_pages import open_page
    from oarlock.rpc.grpc.address import Address

    ssl = tls_context(options, HTTP1)
    url = f"{Address(options['endpoints'][0], ssl is not None).url}/metrics"
    try:
        with open_page(url, 10, ssl) as response:
            found = re.search(rb"^process_resident_memory_bytes (\S+)", response.read(), re.MULTILINE)
    except (OSError, HTTPException) as error:
        raise Failure(f"{url}: {error}") from None
    if found is None:
        raise Failure(f"{url} has no process_resident_memory_bytes")
    return float(found[1])
