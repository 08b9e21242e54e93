"""`oarlock make-mirror`: copies the keys of one cluster to another one, and then every change.

First all keys are copied as they were at one revision, then the changes since then. Each change of the source
is one transaction at the destination, in the same order. All of this may be repeated without harm. So if a
cluster does not answer, the mirror tries again until it does.
"""

from __future__ import annotations

import asyncio
from collections.abc import AsyncIterator, Awaitable, Callable
from functools import partial
from itertools import groupby
from typing import TYPE_CHECKING, Any, NamedTuple, TypeVar

import click

from oarlock.cli.connection import make_client
from oarlock.cli.failure import BAD_ARGUMENTS, Failure, explained
from oarlock.cli.flags import INT64, command
from oarlock.cli.options import client_options
from oarlock.cli.running import run_async
from oarlock.cli.standard_input import read_password
from oarlock.client import ClusterRestored, Compacted, txn
from oarlock.client.keys import key_range
from oarlock.errors import OutcomeUnknown, RequestTimeout
from oarlock.rpc.grpc import RpcError, StatusCode

if TYPE_CHECKING:
    from oarlock.client import Client
    from oarlock.client.txn import Operation

PAGE_KEYS = 128
"""Keys that are read together: the client accepts 257 MiB at once, and each key may have 1.5 MiB."""
BATCH_BYTES = 512 << 10
"""Keys that are copied together have at most this size: servers accept requests of up to 1.5 MiB."""
REPORT_SECONDS = 30.0
_BEGIN_AGAIN = "delete the copies at the destination, and start the mirror again"

Result = TypeVar("Result")


class Route(NamedTuple):
    """The prefix of the keys to copy, and the prefix that they have at the destination."""

    prefix: bytes
    destination: bytes

    def of(self, key: bytes) -> bytes:
        """Return the name of a key at the destination."""
        return self.destination + key[len(self.prefix) :]


@command("make-mirror")
@click.argument("destination")
@click.option("--prefix", default="", help="Copy only keys that begin with this.")
@click.option("--dest-prefix", default="", help="Replace --prefix by this at the destination.")
@click.option(
    "--no-dest-prefix",
    is_flag=True,
    help="Remove --prefix at the destination. A key that equals it is left out.",
)
@click.option(
    "--rev",
    type=INT64,
    default=0,
    help="Copy only changes from this revision on, for example to continue a mirror that has ended.",
)
@click.option(
    "--max-txn-ops",
    type=click.IntRange(1),
    default=128,
    show_default=True,
    help="Most changes in one transaction at the destination.",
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
    """Copy all keys of the --endpoints to the cluster at DESTINATION, and then every change.

    Runs until it is stopped, and prints the number of copied changes every 30 seconds. Leases are not copied:
    their keys are deleted at the destination when they are deleted at the source.
    """
    if dest_prefix and no_dest_prefix:
        raise Failure("--dest-prefix and --no-dest-prefix exclude each other: choose one", BAD_ARGUMENTS)
    source = prefix.encode(errors="surrogateescape")
    new = dest_prefix.encode(errors="surrogateescape") or (b"" if no_dest_prefix else source)
    clients = make_client(options), make_client(_for_destination(options))
    run_async(_run(*clients, Route(source, new), rev, max_txn_ops))


def _for_destination(options: dict[str, Any]) -> dict[str, Any]:
    """Return the options of the destination's client."""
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


async def _run(source: Client, destination: Client, route: Route, revision: int, at_most: int) -> None:
    async with source, destination:
        await check_apart(source, destination, route)
        mirror = Mirror(source, destination, route, at_most)
        reports = asyncio.create_task(mirror.report())
        try:
            await mirror.run(revision)
        finally:
            reports.cancel()


async def check_apart(source: Client, destination: Client, route: Route) -> None:
    """Refuse to copy keys to where they would be copied again."""
    before = (await source.status()).header
    other = (await destination.status()).header
    after = (await source.status()).header
    # Clusters that were founded with the same flags have the same ID.
    is_same = before.cluster_id == other.cluster_id and before.revision <= other.revision <= after.revision
    if is_same and (route.destination.startswith(route.prefix) or route.prefix.startswith(route.destination)):
        raise Failure(
            "the destination is the same cluster, and the copies would be copied again: "
            "choose a --prefix and a --dest-prefix of which neither begins with the other",
            BAD_ARGUMENTS,
        )


class Mirror:
    """Copies keys and changes from one cluster to another."""

    def __init__(self, source: Client, destination: Client, route: Route, at_most: int) -> None:
        self._source = source
        self._destination = destination
        self._route = route
        self._at_most = at_most
        self._copied = 0
        self.next_revision = 0
        """The first change that is not copied yet; 0 while the keys themselves are copied."""

    async def report(self) -> None:
        """Print the number of copied changes from time to time."""
        while True:
            await asyncio.sleep(REPORT_SECONDS)
            click.echo(self._copied)

    async def run(self, revision: int) -> None:
        """Copy all keys, or only the changes from a revision on, and then everything that changes.

        Raises:
            Failure: the source has compacted or lost changes, or a cluster refuses a call.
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
            hint = self._way_on()
            if isinstance(error, ClusterRestored):
                hint = f"the source may have lost changes that were copied: {_BEGIN_AGAIN}"
            elif isinstance(error, Compacted) or getattr(error, "code", None) is StatusCode.OUT_OF_RANGE:
                hint = (
                    "the source compacted changes before they were copied, and they may be deletions: "
                    f"{_BEGIN_AGAIN}"
                )
            raise Failure(f"{explained(error)}; {hint}") from None
        except asyncio.CancelledError:
            click.echo(self._way_on(), err=True)
            raise

    def _way_on(self) -> str:
        """Return how to continue without missing a change."""
        if self.next_revision:
            return f"to continue, start the mirror again with --rev {self.next_revision}"
        if self._copied:
            return f"only some keys were copied, and the source may delete them meanwhile: {_BEGIN_AGAIN}"
        return "start the mirror again"

    async def _revision(self) -> int:
        """Return the source's revision."""
        start = self._route.prefix or b"\0"
        found = await self._patiently(partial(self._source.get, start, count_only=True))
        return found.header.revision

    async def _copy_all(self, revision: int) -> None:
        """Copy the keys as they are at a revision."""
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
        """Yield the keys to copy, with their new names, and their values at a revision."""
        start, end = key_range(self._route.prefix, {"prefix": True})
        read = partial(self._source.get, range_end=end, revision=revision, limit=PAGE_KEYS)
        more = True
        while more:
            page = await self._patiently(partial(read, start))
            for pair in page.kvs:
                if name := self._route.of(pair.key):
                    yield name, pair.value
                start = pair.key + b"\0"
            more = page.more

    async def _follow(self) -> None:
        """Copy every change from `next_revision` on."""
        # Progress notifications let the watch continue after a compaction, even if these keys rarely change.
        watch = self._source.watch(
            self._route.prefix, prefix=True, revision=self.next_revision, progress_notify=True
        )
        async with watch:
            reached = await self._revision()
            if self.next_revision > reached + 1:  # the watch would silently wait for it
                raise Failure(
                    f"the source has only reached revision {reached}, so it may have lost changes that were "
                    f"copied: {_BEGIN_AGAIN}"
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
        """Change the destination, in several transactions if there are too many changes for one."""
        for begin in range(0, len(operations), self._at_most):
            part = operations[begin : begin + self._at_most]
            await self._patiently(partial(self._destination.txn, then=part))
            self._copied += len(part)

    async def _patiently(self, call: Callable[[], Awaitable[Result]]) -> Result:
        """Repeat a call until there is an answer. Nobody else writes the copies, so this changes nothing."""
        told = False
        while True:
            try:
                return await call()
            except (RequestTimeout, OutcomeUnknown) as error:
                if not told:
                    click.echo(f"still trying: {error}", err=True)
                told = True
