"""Random sequences of operations are answered as by etcd 3.5, and so are requests at its limits.

`ETCD` names a directory with another etcd than 3.5.1. `OARLOCK_SEQUENCES` sets the number of sequences,
`OARLOCK_FIRST_SEQUENCE` the first seed.
"""

import os
from collections.abc import AsyncIterator
from contextlib import AsyncExitStack, asynccontextmanager

import pytest

from oarlock.rpc.etcd_pb import rpc_pb2
from oarlock.rpc.grpc import Channel
from oarlock.server.demo_certificates import DemoCertificates
from oarlock.server.processes import ProcessCluster
from tests.compat.conftest import OURS, in_memory
from tests.compat.sequences import kv
from tests.compat.sequences.every import draw
from tests.compat.sequences.kinds import Step
from tests.compat.sequences.running import Pair
from tests.compat.sequences.server import Server
from tests.settings import scaled, seed_or

SEQUENCES = int(os.environ.get("OARLOCK_SEQUENCES", scaled(100, nightly=2000)))
FIRST = int(os.environ.get("OARLOCK_FIRST_SEQUENCE", seed_or(0)))
PARTS = 2
"""Number of tests among which the sequences are divided, for parallel runs."""

SECURE_SHARE = 10
"""One further sequence runs over TLS for this many without."""
CHEAP_PASSWORDS = ("--bcrypt-cost", "4")

pytestmark = pytest.mark.processes


@asynccontextmanager
async def running(etcd_binary: str, release: tuple[int, ...], secure: bool = False) -> AsyncIterator[Pair]:
    """One member of etcd and one of Oarlock.

    Args:
        secure: whether the servers and the client use certificates; the client's names the user root.
    """
    async with AsyncExitStack() as stack:
        directory = stack.enter_context(in_memory())
        tls = DemoCertificates(directory) if secure else None
        root = tls.context(tls.authority.issue("root", hosts=())) if tls else None
        servers = []
        for name, program in (
            ("etcd", (etcd_binary, "--log-level", "error", "--unsafe-no-fsync")),
            ("oarlock", OURS),
        ):
            cluster = ProcessCluster(
                directory / name, size=1, program=program, flags=CHEAP_PASSWORDS, tls=tls
            )
            await stack.enter_async_context(cluster)
            channel = Channel("127.0.0.1", cluster.members[0].client_port, ssl=root)
            stack.push_async_callback(channel.close)
            await channel.connect()
            servers.append(Server(name, channel))
        yield Pair(*servers, release)


@pytest.fixture
async def pair(etcd_binary: str, etcd_release: tuple[int, ...]) -> AsyncIterator[Pair]:
    async with running(etcd_binary, etcd_release) as servers:
        yield servers


@pytest.mark.sampled(1)
@pytest.mark.timeout(60 + SEQUENCES)
@pytest.mark.parametrize("part", range(PARTS))
async def test_random_sequences_are_answered_as_by_a_real_etcd(pair: Pair, part: int) -> None:
    for seed in range(FIRST + part, FIRST + SEQUENCES, PARTS):
        await pair.check(draw(seed), f"OARLOCK_FIRST_SEQUENCE={seed}")
    await pair.check_history()


async def test_sequences_over_tls_are_answered_as_by_a_real_etcd(
    etcd_binary: str, etcd_release: tuple[int, ...]
) -> None:
    """These sequences also enable access control; without a login, the certificate makes the client root."""
    async with running(etcd_binary, etcd_release, secure=True) as pair:
        for seed in range(FIRST + SEQUENCES, FIRST + SEQUENCES + SEQUENCES // SECURE_SHARE):
            await pair.check(draw(seed), f"OARLOCK_FIRST_SEQUENCE={seed}, over TLS")


async def test_what_is_too_large_is_refused_as_by_a_real_etcd(pair: Pair) -> None:
    put, txn, operation = rpc_pb2.PutRequest, rpc_pb2.TxnRequest, rpc_pb2.RequestOp
    limit = 3 << 19
    for size in (limit - 100, limit + 1, (2 << 20) + 1):
        large = put(key=b"large", value=bytes(size))
        await pair.check([Step(kv.PUT, large), Step(kv.RANGE, rpc_pb2.RangeRequest(key=b"large"))])
        await pair.check([Step(kv.TXN, txn(success=[operation(request_put=large)]))])
    puts = [operation(request_put=put(key=b"%d" % number)) for number in range(129)]
    nested = operation(request_txn=txn(success=puts[:64]))
    for success in (puts, puts[:128], [*puts[64:127], nested], [*puts[64:128], nested]):
        await pair.check([Step(kv.TXN, txn(success=success))])
        await pair.check([Step(kv.TXN, txn(failure=success))])
    compares = [rpc_pb2.Compare(key=b"a")] * 129
    await pair.check([Step(kv.TXN, txn(compare=compares[count:])) for count in (0, 1)])


async def test_a_deletion_without_an_end_and_a_put_go_together_as_in_a_real_etcd(pair: Pair) -> None:
    """Random sequences have no such transactions, because some of them crash etcd 3.5.1."""
    deletion = rpc_pb2.DeleteRangeRequest(key=b"a", range_end=b"\0", prev_kv=True)
    put = rpc_pb2.PutRequest(key=b"b", value=b"new", prev_kv=True)
    operations = [rpc_pb2.RequestOp(request_put=put), rpc_pb2.RequestOp(request_delete_range=deletion)]
    for success in (operations, operations[::-1]):
        await pair.check(
            [
                Step(kv.PUT, rpc_pb2.PutRequest(key=b"b", value=b"old")),
                Step(kv.TXN, rpc_pb2.TxnRequest(success=success)),
                Step(kv.RANGE, rpc_pb2.RangeRequest(key=b"b")),
            ]
        )
