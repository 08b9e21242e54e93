"""`oarlock make-mirror`: continuously mirrors one cluster's keys to another cluster.

The mirror copies all keys at one revision, then watches the source and copies every later change. Each source
revision becomes one transaction at the destination, in order. Every step is idempotent, so the mirror retries
indefinitely while a cluster is unavailable.
"""

import asyncio
from collections.abc import AsyncIterator, Awaitable, Callable
from functools import partial
from itertools import groupby
from typing import Any, NamedTuple

import click

from oarlock.cli.etcd.connection import make_client
from oarlock.cli.failure import BAD_ARGUMENTS, Failure, explained
from oarlock.cli.flags import INT64, command
from oarlock.cli.options import client_options
from oarlock.cli.runners import run_async
from oarlock.cli.standard_input import read_password
from oarlock.client import Client, ClusterRestored, Compacted, txn
from oarlock.client.keys import key_range
from oarlock.client.txn import Operation
from oarlock.errors import OutcomeUnknown, RequestTimeout
from oarlock.rpc.grpc import RpcError, StatusCode

PAGE_KEYS = 128
"""Number of keys per read. Even with values of 1.5 MiB, a response stays below 200 MiB."""
BATCH_BYTES = 512 << 10
"""Maximum size of one batch of copied keys. Servers accept requests of up to 1.5 MiB."""
REPORT_SECONDS = 30.0
_START_OVER = "delete the copies at the destination, and start the mirror again"


class PrefixMapping(NamedTuple):
    """The prefix of the keys to copy, and the prefix that they have at the destination."""

    prefix: bytes
    destination: bytes

    def of(self, key: bytes) -> bytes:
        """Return the name that a source key has in the destination cluster."""
        return self.destination + key[len(self.prefix) :]


@command("make-mirror")
@click.argument("destination")
@click.option("--prefix", default="", help="Copy only keys with this prefix.")
@click.option("--dest-prefix", default="", help="Replace --prefix with this at the destination.")
@click.option(
    "--no-dest-prefix",
    is_flag=True,
    help="Remove --prefix at the destination. A key equal to the prefix is skipped.",
)
@click.option(
    "--rev",
    type=INT64,
    default=0,
    help="Copy only changes from this revision on, for example to resume a stopped mirror.",
)
@click.option(
    "--max-txn-ops",
    type=click.IntRange(1),
    default=128,
    show_default=True,
    help="Maximum number of operations per transaction at the destination.",
)
@click.option("--dest-cacert", metavar="FILE", help="CA certificates for verifying the destination.")
@click.option("--dest-cert", metavar="FILE", help="Client certificate for the destination.")
@click.option("--dest-key", metavar="FILE", help="Private key of --dest-cert.")
@click.option(
    "--dest-insecure-transport",
    is_flag=True,
    default=True,
    help="Set to false to use TLS for a destination without a scheme.",
)
@click.option("--dest-user", metavar="NAME[:PASSWORD]", help="User to log in as at the destination.")
@click.option("--dest-password", help="Password of --dest-user.")
@client_options()
def make_mirror_command(
    prefix: str, dest_prefix: str, no_dest_prefix: bool, rev: int, max_txn_ops: int, **options: Any
) -> None:
    """Copy all keys from the --endpoints to the cluster at DESTINATION, and keep copying changes.

    Runs until it is stopped, and prints the number of copied changes every 30 seconds. Leases are not copied,
    but when a lease ends at the source, its keys are also deleted at the destination.
    """
    if dest_prefix and no_dest_prefix:
        raise Failure("--dest-prefix and --no-dest-prefix are mutually exclusive", BAD_ARGUMENTS)
    source = prefix.encode(errors="surrogateescape")
    new = dest_prefix.encode(errors="surrogateescape") or (b"" if no_dest_prefix else source)
    clients = make_client(options), make_client(_for_destination(options))
    run_async(_run(*clients, PrefixMapping(source, new), rev, max_txn_ops))


def _for_destination(options: dict[str, Any]) -> dict[str, Any]:
    """Return the client options for connecting to the destination cluster."""
    user, password = options["dest_user"], options["dest_password"]
    if user and not password and ":" not in user:
        password = read_password("Destination password")
    return {
        **options,
        "endpoints": tuple(options["destination"].split(",")),
        "discovery_srv": None,
        "cacert": options["dest_cacert"],
        "cert": options["dest_cert"],
        "key_file": options["dest_key"],
        "insecure_transport": options["dest_insecure_transport"],
        "insecure_skip_tls_verify": False,
        "user": user,
        "password": password,
        "auth_jwt_token": None,
    }


async def _run(
    source: Client, destination: Client, route: PrefixMapping, revision: int, max_txn_ops: int
) -> None:
    async with source, destination:
        await check_disjoint(source, destination, route)
        mirror = Mirror(source, destination, route, max_txn_ops)
        reports = asyncio.create_task(mirror.report())
        try:
            await mirror.run(revision)
        finally:
            reports.cancel()


async def check_disjoint(source: Client, destination: Client, route: PrefixMapping) -> None:
    """Reject settings with which the mirror would copy its own writes in an endless loop."""
    before = (await source.status()).header
    other = (await destination.status()).header
    after = (await source.status()).header
    # Clusters bootstrapped with the same flags have the same ID.
    is_same = before.cluster_id == other.cluster_id and before.revision <= other.revision <= after.revision
    if is_same and (route.destination.startswith(route.prefix) or route.prefix.startswith(route.destination)):
        raise Failure(
            "the destination is the same cluster, and the copies would be copied again: "
            "choose a --prefix and a --dest-prefix that do not overlap",
            BAD_ARGUMENTS,
        )


class Mirror:
    """Copies keys and changes from one cluster to another."""

    def __init__(self, source: Client, destination: Client, route: PrefixMapping, max_txn_ops: int) -> None:
        self._source = source
        self._destination = destination
        self._route = route
        self._max_txn_ops = max_txn_ops
        self._copied = 0
        self.next_revision = 0
        """The first revision not yet copied; 0 during the initial copy."""

    async def report(self) -> None:
        """Periodically print the number of copied changes."""
        while True:
            await asyncio.sleep(REPORT_SECONDS)
            click.echo(self._copied)

    async def run(self, revision: int) -> None:
        """Copy all keys, and then keep copying the source's changes.

        If `revision` is greater than 1, the initial copy is skipped, and copying starts at that revision.

        Raises:
            Failure: the source has compacted or lost changes, or a cluster rejects a call.
        """
        if revision > 1:
            self.next_revision = revision
        try:
            if not self.next_revision:
                reached = await self._revision()
                await self._copy_all(reached)
                self.next_revision = reached + 1
            await self._follow()
        except (Compacted, RpcError, RequestTimeout) as error:
            hint = self._resume_hint()
            if isinstance(error, ClusterRestored):
                hint = f"the source may have lost changes that were copied: {_START_OVER}"
            elif isinstance(error, Compacted) or getattr(error, "code", None) is StatusCode.OUT_OF_RANGE:
                hint = (
                    "the source compacted changes before they were copied, and they may be deletions: "
                    f"{_START_OVER}"
                )
            raise Failure(f"{explained(error)}; {hint}") from None
        except asyncio.CancelledError:
            click.echo(self._resume_hint(), err=True)
            raise

    def _resume_hint(self) -> str:
        """Return advice on how to resume without missing a change."""
        if self.next_revision:
            return f"to continue, start the mirror again with --rev {self.next_revision}"
        if self._copied:
            return (
                f"only some keys were copied, and the source may delete them in the meantime: {_START_OVER}"
            )
        return "start the mirror again"

    async def _revision(self) -> int:
        """Return the source's revision."""
        start = self._route.prefix or b"\0"
        found = await self._retry(partial(self._source.get, start, count_only=True))
        return found.header.revision

    async def _copy_all(self, revision: int) -> None:
        """Copy the keys as of a revision."""
        operations: list[Operation] = []
        size = 0
        async for key, value in self._pairs(revision):
            if operations and size + len(key) + len(value) > BATCH_BYTES:
                await self._write(operations)
                operations, size = [], 0
            operations.append(txn.put(key, value))
            size += len(key) + len(value)
        await self._write(operations)

    async def _pairs(self, revision: int) -> AsyncIterator[tuple[bytes, bytes]]:
        """Yield the source's key-value pairs at a revision, with the destination's prefix on each key."""
        start, end = key_range(self._route.prefix, {"prefix": True})
        read = partial(self._source.get, range_end=end, revision=revision, limit=PAGE_KEYS)
        more = True
        while more:
            page = await self._retry(partial(read, start))
            for pair in page.kvs:
                if name := self._route.of(pair.key):
                    yield name, pair.value
                start = pair.key + b"\0"
            more = page.more

    async def _follow(self) -> None:
        """Copy every change from `next_revision` on."""
        # Progress notifications let the watch resume after a compaction, even if these keys rarely change.
        watch = self._source.watch(
            self._route.prefix, prefix=True, revision=self.next_revision, progress_notify=True
        )
        async with watch:
            reached = await self._revision()
            if self.next_revision > reached + 1:  # the watch would silently wait for it
                raise Failure(
                    f"the source has only reached revision {reached}, so it may have lost changes that were "
                    f"copied: {_START_OVER}"
                )
            async for batch in watch.batches():
                for changed, events in groupby(batch.events, lambda event: event.kv.mod_revision):
                    named = [(name, event) for event in events if (name := self._route.of(event.kv.key))]
                    await self._write(
                        [
                            txn.put(name, event.kv.value) if event.type == "PUT" else txn.delete(name)
                            for name, event in named
                        ]
                    )
                    self.next_revision = changed + 1
                self.next_revision = watch.next_revision

    async def _write(self, operations: list[Operation]) -> None:
        """Write to the destination cluster, using several transactions if necessary."""
        for begin in range(0, len(operations), self._max_txn_ops):
            part = operations[begin : begin + self._max_txn_ops]
            await self._retry(partial(self._destination.txn, then=part))
            self._copied += len(part)

    async def _retry[Result](self, call: Callable[[], Awaitable[Result]]) -> Result:
        """Retry a call until it gets a response. Retries are safe because the mirror is the only writer."""
        warned = False
        while True:
            try:
                return await call()
            except (RequestTimeout, OutcomeUnknown) as error:
                if not warned:
                    click.echo(f"still trying: {error}", err=True)
                warned = True
