"""`oarlock make-mirror` between Oarlock and etcd, in both directions."""

import asyncio
from collections.abc import AsyncIterator, Iterator
from contextlib import asynccontextmanager
from functools import partial
from typing import Any

import pytest

from oarlock.cli.etcd.mirror import PAGE_KEYS, Mirror, PrefixMapping, check_disjoint
from oarlock.cli.failure import Failure
from oarlock.client import Client, GetResponse, txn
from oarlock.rpc.grpc.channel import MAX_RESPONSE
from oarlock.server.processes import ProcessCluster
from oarlock.server.settings import load_settings
from tests.integration.conftest import UNSYNCED
from tests.polling import PATIENCE, eventually

pytestmark = pytest.mark.processes

Pairs = dict[bytes, bytes]


@pytest.fixture(scope="module")
def clusters(
    real_etcd: ProcessCluster, tmp_path_factory: pytest.TempPathFactory
) -> Iterator[list[ProcessCluster]]:
    """One member of etcd, and one of Oarlock."""
    ours = ProcessCluster(
        tmp_path_factory.mktemp("one"), size=1, flags=(*UNSYNCED, "--watch-progress-notify-interval=100ms")
    )
    try:
        ours.start()
        asyncio.run(ours.wait_ready())
        yield [real_etcd, ours]
    finally:
        ours.close()


async def pairs(client: Client, prefix: str) -> Pairs:
    return {pair.key: pair.value for pair in (await client.get(prefix, prefix=True)).kvs}


@asynccontextmanager
async def mirroring(
    source: Client, target: Client, route: PrefixMapping, revision: int = 0
) -> AsyncIterator[None]:
    mirror = asyncio.create_task(Mirror(source, target, route, max_txn_ops=3).run(revision))
    try:
        yield
    finally:
        mirror.cancel()
        await asyncio.wait([mirror])
        if not mirror.cancelled():
            mirror.result()


async def test_a_mirror_has_the_same_keys(clusters: list[ProcessCluster]) -> None:
    for source_cluster, target_cluster in (clusters, clusters[::-1]):
        async with (
            Client(source_cluster.endpoints, timeout=PATIENCE) as source,
            Client(target_cluster.endpoints, timeout=1) as impatient,
            Client(target_cluster.endpoints, timeout=PATIENCE) as target,
        ):
            large = "x" * 200_000
            for number in range(10):
                await source.put(f"from/{number}", large)
            await source.put("from/", "has no other name")
            await source.put("elsewhere", "stays")
            expected = {b"%d" % number: large.encode() for number in range(10)}

            async def is_equal(target: Client = target, expected: Pairs = expected) -> bool:
                return {
                    key: value for key, value in (await pairs(target, "")).items() if key.isdigit()
                } == expected

            async with mirroring(source, impatient, PrefixMapping(b"from/", b"")):
                await eventually(is_equal)
                target_cluster.kill()
                await source.txn(then=[txn.put(f"from/{number}", "new") for number in range(8)])
                continues = (await source.delete("from/9")).header.revision
                expected |= {b"%d" % number: b"new" for number in range(8)}
                del expected[b"9"]
                target_cluster.start()
                await eventually(is_equal)

            await target.put("9", "")
            await target.put("8", "changed")
            async with mirroring(source, impatient, PrefixMapping(b"from/", b""), continues):
                expected[b"8"] = b"changed"  # it did not change at the source
                await eventually(is_equal)

            await source.compact((await source.put("k", "v")).header.revision)
            with pytest.raises(Failure, match="the source compacted changes"):
                await Mirror(source, target, PrefixMapping(b"", b""), max_txn_ops=3).run(2)
            with pytest.raises(Failure, match="the source has only reached revision"):
                await Mirror(source, target, PrefixMapping(b"", b""), max_txn_ops=3).run(1 << 40)


async def test_a_cluster_is_not_copied_into_itself(clusters: list[ProcessCluster]) -> None:
    for cluster in clusters:
        async with Client(cluster.endpoints, timeout=PATIENCE) as client:
            await check_disjoint(client, client, PrefixMapping(b"a", b"b"))
            with pytest.raises(Failure, match="is the same cluster"):
                await check_disjoint(client, client, PrefixMapping(b"a", b"a/b"))
    async with (
        Client(clusters[0].endpoints, timeout=PATIENCE) as first,
        Client(clusters[1].endpoints, timeout=PATIENCE) as second,
    ):
        await check_disjoint(first, second, PrefixMapping(b"", b""))


def test_the_largest_keys_can_be_read_together() -> None:
    assert PAGE_KEYS * load_settings([], {}).max_request_bytes < MAX_RESPONSE


class Compacting(Client):
    """A client whose cluster compacts its whole history after each read."""

    async def get(self, *arguments: Any, **options: Any) -> GetResponse:
        found = await super().get(*arguments, **options)
        await self.compact((await self.put("compacted", "")).header.revision)
        return found


async def test_a_compaction_during_the_copy_is_reported(clusters: list[ProcessCluster]) -> None:
    for source_cluster, target_cluster in (clusters, clusters[::-1]):
        async with (
            Compacting(source_cluster.endpoints, timeout=PATIENCE) as source,
            Client(target_cluster.endpoints, timeout=PATIENCE) as target,
        ):
            with pytest.raises(Failure, match="the source compacted changes"):
                await Mirror(source, target, PrefixMapping(b"", b""), max_txn_ops=3).run(0)


async def test_a_stopped_mirror_can_continue_even_if_its_keys_rarely_change(
    clusters: list[ProcessCluster], capsys: pytest.CaptureFixture[str]
) -> None:
    async with (
        Client(clusters[1].endpoints, timeout=PATIENCE) as source,
        Client(clusters[0].endpoints, timeout=PATIENCE) as target,
    ):
        mirror = Mirror(source, target, PrefixMapping(b"rare/", b"copies/"), max_txn_ops=3)
        running = asyncio.create_task(mirror.run(0))

        async def reaches(revision: int) -> bool:
            return mirror.next_revision > revision

        await eventually(partial(reaches, 0))
        revision = (await source.put("other", "")).header.revision
        await eventually(partial(reaches, revision))  # so a compaction cannot stop it
        running.cancel()
        await asyncio.wait([running])
    assert f"start the mirror again with --rev {mirror.next_revision}" in capsys.readouterr().err
