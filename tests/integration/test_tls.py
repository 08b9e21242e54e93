"""Three members whose connections all use TLS, with certificates on both sides."""

import asyncio
import contextlib
import os
import random
import shutil
import ssl
import sys
from collections.abc import AsyncIterator, Callable, Iterator
from contextlib import asynccontextmanager
from pathlib import Path

import grpc
import msgspec
import pytest

from oarlock.client import Client
from oarlock.errors import OutcomeUnknown
from oarlock.rpc.etcd_pb import rpc_pb2
from oarlock.rpc.grpc import RpcError, StatusCode
from oarlock.server.demo_certificates import DemoCertificates
from oarlock.server.processes import HOST, MemberProcess, ProcessCluster
from oarlock.tls import Certificates, common_name
from oarlock.tls.authority import Authority
from tests.integration.conftest import UNSYNCED, _running, run_program
from tests.integration.test_hostile import peer_port, send, serving
from tests.pace import Pace
from tests.polling import PATIENCE, comes_true, eventually
from tests.slow_writes import outweigh_slow_writes

pytestmark = pytest.mark.processes


@pytest.fixture(scope="module")
def certificates(tmp_path_factory: pytest.TempPathFactory) -> DemoCertificates:
    return DemoCertificates(tmp_path_factory.mktemp("certificates"))


@pytest.fixture(scope="module")
def secure(
    tmp_path_factory: pytest.TempPathFactory, certificates: DemoCertificates
) -> Iterator[ProcessCluster]:
    yield from _running(ProcessCluster(tmp_path_factory.mktemp("secure"), tls=certificates, flags=UNSYNCED))


async def test_the_python_client_works_with_tls(secure: ProcessCluster) -> None:
    async with Client(secure.endpoints, ssl=secure.ssl, timeout=PATIENCE) as client:
        await client.put("ours", "1")
        assert (await client.get("ours")).kvs[0].value == b"1"


def test_etcdctl_works_with_tls(
    secure: ProcessCluster, certificates: DemoCertificates, etcdctl_binary: str
) -> None:
    etcdctl = (etcdctl_binary, "--endpoints", ",".join(secure.endpoints), *certificates.client_flags)
    assert run_program(*etcdctl, "put", "etcdctl", "1").stdout == "OK\n"
    assert run_program(*etcdctl, "get", "etcdctl").stdout == "etcdctl\n1\n"
    assert "is healthy" in run_program(*etcdctl, "endpoint", "health").stdout


async def test_keys_are_mirrored_to_a_cluster_with_tls(
    secure: ProcessCluster, certificates: DemoCertificates
) -> None:
    flags = certificates.client_flags
    command = (sys.executable, "-m", "oarlock.cli", "make-mirror", "--endpoints", secure.endpoints[0], *flags)
    to = (secure.endpoints[1], *(word.replace("--", "--dest-", 1) for word in flags))
    async with Client(secure.endpoints, ssl=secure.ssl, timeout=PATIENCE) as client:
        await client.put("from/k", "v")
        mirror = await asyncio.create_subprocess_exec(*command, "--prefix=from/", "--dest-prefix=to/", *to)
        try:
            async with client.watch("to/", prefix=True, revision=1) as copies:
                assert (await anext(copies)).kv.key == b"to/k"
        finally:
            mirror.kill()
            await mirror.wait()


def test_grpcio_works_with_tls(secure: ProcessCluster, certificates: DemoCertificates) -> None:
    mine = certificates.client
    files = (mine.trusted_ca_file, mine.key_file, mine.cert_file)
    credentials = grpc.ssl_channel_credentials(*(Path(file).read_bytes() for file in files))
    with grpc.secure_channel(secure.endpoints[0], credentials) as channel:
        put = channel.unary_unary(
            "/etcdserverpb.KV/Put",
            request_serializer=rpc_pb2.PutRequest.SerializeToString,
            response_deserializer=rpc_pb2.PutResponse.FromString,
        )
        assert put(rpc_pb2.PutRequest(key=b"grpcio", value=b"1"), timeout=PATIENCE).header.revision > 1


@pytest.mark.peers
def test_the_command_line_and_curl_accept_the_same_certificates(
    secure: ProcessCluster, certificates: DemoCertificates
) -> None:
    endpoint = secure.endpoints[0]
    curl = ("curl", "-sS", *certificates.client_flags, f"https://{endpoint}/health")

    async def healthy() -> None:
        """Check the health repeatedly: the cluster may be changing its leader."""
        await outweigh_slow_writes(secure)
        for command, output in (
            (("get", "nothing"), ""),
            (("doctor",), "Nothing is wrong."),
            (
                ("bench", "range", "--total", "50", "--keys", "9", "--clients", "2"),
                "  failed                 0",
            ),
        ):
            ours = (sys.executable, "-m", "oarlock.cli", *command, "--endpoints", endpoint)
            assert output in run_program(*ours, *certificates.client_flags, check=False).stdout
        assert run_program(*curl).stdout == '{"health":"true","reason":""}'

    asyncio.run(comes_true(healthy))


class Writers:
    """Clients that open a connection for each write, with a new handshake."""

    def __init__(self, cluster: ProcessCluster) -> None:
        self.cluster = cluster
        self.written: list[str] = []
        self.stopping = False
        self._pace = Pace(0.0)

    async def _write(self, number: int) -> None:
        count = 0
        while not self.stopping:
            count += 1
            async with Client(self.cluster.endpoints, ssl=self.cluster.ssl, timeout=PATIENCE) as client:
                try:
                    await client.put(key := f"{number}/{count}", "")
                except OutcomeUnknown:
                    continue  # the member was killed
                self.written.append(key)
            await self._pace.pause()

    async def progress(self, writes: int = 20) -> None:
        """Wait until this number of further writes were acknowledged."""
        enough = len(self.written) + writes

        async def done() -> bool:
            self._pace.burst()
            return len(self.written) >= enough

        await eventually(done)

    @asynccontextmanager
    async def running(self) -> AsyncIterator[None]:
        tasks = [asyncio.create_task(self._write(number)) for number in range(2)]
        try:
            yield
            await self.progress()
        finally:
            self.stopping = True
            await asyncio.gather(*tasks)
        async with Client(self.cluster.endpoints, ssl=self.cluster.ssl, timeout=PATIENCE) as client:
            found = {pair.key.decode() for pair in (await client.get("", prefix=True, keys_only=True)).kvs}
        assert found.issuperset(self.written)


async def name_shown_by(member: MemberProcess) -> str:
    _, writer = await asyncio.open_connection(HOST, member.client_port, ssl=member.ssl)
    try:
        return common_name(writer.get_extra_info("peercert"))
    finally:
        writer.transport.abort()


async def test_certificates_are_renewed_under_load_and_invalid_ones_are_ignored(
    secure: ProcessCluster, certificates: DemoCertificates
) -> None:
    writers = Writers(secure)
    async with writers.running():
        await writers.progress()
        for name in ("server", "peer", "client"):
            certificates.authority.issue(f"new {name}", file=name)
        await writers.progress()
        assert await name_shown_by(secure.members[0]) == "new server"
        good = certificates.server.cert_file
        shutil.copy(good, f"{good}.good")
        os.truncate(good, 100)
        await writers.progress()
        assert await name_shown_by(secure.members[0]) == "new server"
        assert "cannot load the renewed certificates" in secure.members[0].log_tail(1000)
        shutil.move(f"{good}.good", good)


@pytest.mark.lengthy
async def test_elections_and_snapshots_work_with_tls(tmp_path: Path, certificates: DemoCertificates) -> None:
    flags = (*UNSYNCED, "--snapshot-count", "50")
    async with ProcessCluster(tmp_path, tls=certificates, flags=flags) as cluster:
        writers = Writers(cluster)
        async with writers.running():
            await writers.progress(100)
            async with Client(cluster.endpoints, ssl=cluster.ssl, timeout=PATIENCE) as client:
                names = {member.id: member.name for member in (await client.members()).members}
                leader = ""

                async def led() -> bool:
                    nonlocal leader
                    leader = names.get((await client.status()).leader, "")
                    return bool(leader)

                await eventually(led)
                victim = next(member for member in cluster.members if member.name == leader)
                await writers.progress(2)
                victim.kill()
                await writers.progress(100)
                victim.start()
                await victim.wait_ready(page="/readyz")
                added = cluster.new_member()
                await client.member_add([added.peer_url])
                added.start()
                await added.wait_ready(page="/readyz")
        assert "installed a snapshot" in added.log_file.read_text()


@pytest.mark.parametrize(
    ("who", "problem"),
    [
        ("nobody", "the peer rejected the handshake: certificate required"),
        ("stranger", "the peer rejected the handshake: unknown ca"),
        ("expired", "the peer rejected the handshake: certificate expired"),
        ("plain", "it may require https://"),
    ],
)
async def test_clients_without_a_valid_certificate_are_refused_with_the_reason(
    secure: ProcessCluster, certificates: DemoCertificates, tmp_path: Path, who: str, problem: str
) -> None:
    trust = str(certificates.authority.file)
    shown = {
        "nobody": Certificates(trusted_ca_file=trust),
        "stranger": msgspec.structs.replace(Authority(tmp_path).issue("client"), trusted_ca_file=trust),
        "expired": certificates.authority.issue("late", days=-1),
    }.get(who)
    context = certificates.context(shown) if shown else None
    patient = {"timeout": PATIENCE, "dial_timeout": PATIENCE}
    async with Client(secure.endpoints[0], ssl=context, retry=False, **patient) as client:
        with pytest.raises(RpcError, match=problem) as caught:
            await client.get("x")
    assert caught.value.code is StatusCode.UNAVAILABLE


def first_message() -> bytes:
    """Return the first message of a handshake."""
    sent = ssl.MemoryBIO()
    with contextlib.suppress(ssl.SSLWantReadError):
        ssl.create_default_context().wrap_bio(ssl.MemoryBIO(), sent, server_hostname="x").do_handshake()
    return sent.read()


@pytest.mark.sampled(1)
@pytest.mark.parametrize("port_of", [lambda member: member.client_port, peer_port], ids=["client", "peer"])
async def test_many_incomplete_handshakes_do_not_block_others(
    secure: ProcessCluster, port_of: Callable[[MemberProcess], int]
) -> None:
    member = secure.members[0]
    port, chance, hello = port_of(member), random.Random(1), first_message()
    garbage = [b"\x16\x03\x01" + chance.randbytes(chance.randrange(2, 4000)) for _ in range(100)]
    async with serving(member):
        idle = [await asyncio.open_connection(HOST, port) for _ in range(800)]
        await asyncio.gather(*(send(port, hello[: chance.randrange(len(hello))], 0.5) for _ in range(200)))
        await asyncio.gather(*(send(port, hello + data, 0.5) for data in garbage))
        await asyncio.gather(*(send(port, data, 0.5) for data in garbage))
        for _, writer in idle:
            writer.transport.abort()
