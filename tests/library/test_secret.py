"""`Replica(…, secret=…)`: one string authenticates and encrypts the traffic between members."""

import asyncio
import contextlib
import logging
import os
import signal
import ssl
import subprocess
import sys
from collections.abc import Iterator
from pathlib import Path
from typing import Any

import pytest

import oarlock
from oarlock.host.addresses import parse_peer_url
from oarlock.library.identity import cluster_id, member_id
from oarlock.node.ports import GROUP
from oarlock.raft.messages import TimeoutNow
from oarlock.tls import Certificates, client_context
from oarlock.tls.authority import Authority
from oarlock.tls.secret import NO_SECRET, Secrets
from oarlock.wire.framing import FRAME_HEADER_BYTES, PROTOCOL_VERSION, FrameKind, encode_frame
from oarlock.wire.handshake import (
    Fetch,
    Hello,
    HelloRejected,
    History,
    Join,
    Origin,
    RejectionCode,
    decode_handshake,
    encode_handshake,
)
from oarlock.wire.messages import encode_messages
from tests.harness.members import Members
from tests.library import test_replica
from tests.library.test_replica import Counter
from tests.polling import eventually, until
from tests.shared_member import command_of, has_ended, member_in

_skip_disk_syncs = test_replica._skip_disk_syncs
team = test_replica.team
port = test_replica.port

OLD, NEW = "3f9c1e7ab2d84c60-old", "b71d04e9c5a3f826-new"
ALONE = {"name": "a", "data_dir": None, "initial_cluster": "a=http://127.0.0.1:7001"}


class Book(oarlock.StateMachine):
    """A state machine with snapshots."""

    lines: list[str]

    def __init__(self) -> None:
        self.lines = []

    @oarlock.command
    def write(self, line: str) -> int:
        self.lines.append(line)
        return len(self.lines)

    @oarlock.query
    def read(self) -> list[str]:
        return self.lines


def alone(team: Members, **options: Any) -> oarlock.Replica[Book]:
    peers = {"a": team.peers["a"]}
    return oarlock.Replica(Book(), name="a", data_dir=team.directory / "a", initial_cluster=peers, **options)


def warnings_in(caplog: pytest.LogCaptureFixture, logger: str = "") -> list[str]:
    records = [each for each in caplog.records if each.levelno >= logging.WARNING]
    return [each.getMessage() for each in records if each.name.startswith(logger)]


def files_with(text: str, directory: Path) -> list[Path]:
    return [path for path in directory.rglob("*") if path.is_file() and text.encode() in path.read_bytes()]


# ---- Members with the secret


@pytest.mark.slow
async def test_a_member_joins_and_gets_a_snapshot_at_http_and_https_urls(team: Members) -> None:
    url = team.peers["b"].replace("http:", "https:")
    policy = oarlock.SnapshotPolicy(trailing_entries=0, trailing_bytes=0)
    async with alone(team, secret=OLD, snapshots=policy) as first:
        await first.submit(Book.write, "one")
        await first.snapshot()
        await first.submit(Book.write, "two")  # The log is trimmed when the next entry is applied.
        await first.add_member("b", url)
        joining = {"join": team.peers["a"], "peer_url": url, "secret": OLD}
        async with oarlock.Replica(Book(), name="b", data_dir=team.directory / "b", **joining) as second:
            assert await second.within(60).query(Book.read) == ["one", "two"]
            assert second.status().snapshot.index > 0


@pytest.mark.slow
async def test_a_rolling_rotation_under_load_fails_no_call(team: Members) -> None:
    await team.start("abc", secret=OLD)
    totals: list[int] = []

    async def write(replica: oarlock.Replica[Counter], done: asyncio.Event) -> None:
        session = await replica.session()
        while not done.is_set():
            totals.append(await session.submit(Counter.add, 1))
            assert await replica.query(Counter.read) >= 1
            await asyncio.sleep(0.005)

    for secret in ([OLD, NEW], [NEW, OLD], NEW):
        for name in "abc":
            done = asyncio.Event()
            async with asyncio.TaskGroup() as load:
                for other in "abc".replace(name, ""):
                    load.create_task(write(team.running[other], done))
                before = len(totals)
                await until(lambda before=before: len(totals) > before)
                await team.running.pop(name).close()
                await team.start(name, secret=secret)
                done.set()
    assert sorted(totals) == list(range(1, len(totals) + 1))
    assert await team.running["c"].query(Counter.read) == len(totals)


@pytest.mark.slow
async def test_no_log_status_or_file_has_the_secret_or_a_key(
    team: Members, caplog: pytest.LogCaptureFixture
) -> None:
    caplog.set_level(logging.DEBUG)
    async with alone(team, secret=OLD) as replica:
        await replica.submit(Book.write, "a line of the book")
        await replica.backup(team.directory / "backup")
        shown = repr((replica, replica.status(), replica.members, vars(replica._access)))
    assert "Assembly(" in shown
    assert OLD not in shown + caplog.text
    assert files_with("a line of the book", team.directory)
    assert files_with(OLD, team.directory) == files_with("PRIVATE KEY", team.directory) == []


@pytest.mark.processes
async def test_a_shared_member_has_the_secret_but_its_process_does_not_show_it(team: Members) -> None:
    directory = team.directory / "a"
    try:
        async with alone(team, secret=OLD, shared=True, request_timeout=60) as replica:
            await replica.submit(Book.write, "one")
            assert await send(team.peers["a"], None, b"GET / HTTP/1.0\r\n\r\n") == REFUSAL
            assert await send(team.peers["a"], context_with(OLD), (await routes(team, 0))["probe"])
            process = member_in(directory)
            assert process is not None
            assert OLD.encode() not in command_of(process) + replica._access.link._greeting
            async with alone(team, secret=f"{OLD}\n", shared=True) as same:
                assert await same.query(Book.read) == ["one"]
            for secret, complaint in ((NEW, "with another value of secret"), (None, "with a secret")):
                with pytest.raises(oarlock.UsageError, match=complaint):
                    async with alone(team, secret=secret, shared=True):
                        pass
    finally:
        if process := member_in(directory):
            os.kill(process, signal.SIGTERM)  # so that it does not wait for other workers
        await eventually(lambda: has_ended(directory))
    assert files_with(OLD, directory) == []


@pytest.mark.processes
def test_cryptography_is_not_imported_without_a_secret(port: int) -> None:
    program = (
        "import sys, oarlock, oarlock.sync\n"
        f"peers = 'a=http://127.0.0.1:{port}'\n"
        "with oarlock.sync.Replica(oarlock.StateMachine(), name='a', data_dir=None, initial_cluster=peers):\n"
        "    assert 'cryptography' not in sys.modules"
    )
    subprocess.run([sys.executable, "-c", program], check=True, timeout=60)


# ---- Callers without the secret

REFUSAL = encode_handshake(HelloRejected(NO_SECRET, RejectionCode.SECRET))


def context_with(*secrets: str) -> ssl.SSLContext:
    return Secrets.of(secrets).contexts()[1]


async def routes(team: Members, snapshot_index: int) -> dict[str, bytes]:
    """Return what a caller sends on each route of the peer port of the cluster that only has "a"."""
    versions, own, caller = (PROTOCOL_VERSION, PROTOCOL_VERSION), member_id("oarlock", "a"), 7
    cluster = cluster_id("oarlock", "a")
    probe = encode_handshake(
        Hello(*versions, cluster, caller, 0, history=History(cluster, origin=Origin.BOOTSTRAP))
    )
    reply = await send(team.peers["a"], context_with(OLD), probe)
    history = decode_handshake(reply[FRAME_HEADER_BYTES:]).history
    hello = Hello(*versions, cluster, caller, own, history=history, overtaking=True)
    messages = encode_messages([TimeoutNow(term=1000, sender=caller, to=own)])
    return {
        "snapshot": encode_handshake(Fetch(hello, GROUP, snapshot_index, 0)),
        "join": encode_handshake(Join(*versions, (team.peers["b"],), "b", successor=own)),
        "probe": encode_handshake(Join(*versions, (), "")),
        "history": probe,
        "echo": encode_handshake(hello) + encode_frame(FrameKind.ECHO, 0, b""),
        "messages": encode_handshake(hello) + encode_frame(FrameKind.MESSAGES, GROUP, messages),
    }


async def send(url: str, context: ssl.SSLContext | None, request: bytes) -> bytes:
    """Return the first bytes of the reply; none if the connection fails."""
    address = parse_peer_url(url)
    with contextlib.suppress(ssl.SSLError, ConnectionResetError):
        reader, writer = await asyncio.open_connection(address.host, address.port, ssl=context)
        try:
            writer.write(request)
            return await reader.read(1 << 16)
        finally:
            writer.transport.abort()
    return b""


def strangers(directory: Path) -> Iterator[ssl.SSLContext]:
    """Yield the contexts of callers without the secret. They all accept the member, so it has to refuse."""
    yield context_with(NEW, OLD)
    yield client_context(Certificates(verify=False))
    issued = Authority(directory).issue("b")
    yield client_context(Certificates(cert_file=issued.cert_file, key_file=issued.key_file, verify=False))
    yield client_context(Certificates(verify=False, max_version="TLS1.2"))


@pytest.mark.slow
async def test_a_caller_without_the_secret_reads_and_changes_nothing_on_any_route(team: Members) -> None:
    url = team.peers["a"]
    async with alone(team, secret=OLD) as replica:
        await replica.submit(Book.write, "one")
        requests = await routes(team, await replica.snapshot())
        before = replica.status().term, replica.members
        for request in (*requests.values(), b"GET /metrics HTTP/1.0\r\n\r\n"):
            assert await send(url, None, request) == REFUSAL
            for context in strangers(team.directory / "authority"):
                assert await send(url, context, request) == b""
        assert await replica.query(Book.read) == ["one"]
        assert (replica.status().term, replica.members) == before

        # The same requests have an effect if the caller has the secret.
        for route, request in requests.items():
            assert await send(url, context_with(OLD), request) not in (b"", REFUSAL), route
        await until(lambda: replica.status().term >= 1000)


async def test_a_member_sends_nothing_to_a_listener_with_another_secret(team: Members) -> None:
    received: list[bytes] = []
    attempts = 0

    class Listener(asyncio.Protocol):
        def __init__(self) -> None:
            nonlocal attempts
            attempts += 1

        def data_received(self, data: bytes) -> None:
            received.append(data)

    context, address = Secrets.of([NEW, OLD]).contexts()[0], parse_peer_url(team.peers["b"])
    server = await asyncio.get_running_loop().create_server(Listener, *address[:2], ssl=context)
    async with server, team.make("a", secret=OLD):
        await until(lambda: attempts > 1)
    assert received == []


@pytest.mark.slow
@pytest.mark.parametrize(
    ("ours", "theirs", "complaint"),
    [
        (NEW, OLD, "it has another secret"),
        ([NEW, OLD], OLD, "it does not accept this member's secret"),
        (None, OLD, "only one of the two members has a secret"),
        (OLD, None, "only one of the two members has a secret"),
    ],
)
async def test_a_join_with_the_wrong_secret_says_so_on_both_sides(
    team: Members,
    caplog: pytest.LogCaptureFixture,
    ours: Any,
    theirs: str | None,
    complaint: str,
) -> None:
    async with alone(team, secret=theirs):
        joining = team.make(
            "b", initial_cluster=None, join=team.peers["a"], peer_url=team.peers["b"], secret=ours
        )
        with pytest.raises(oarlock.UsageError, match=complaint) as raised:
            await joining.start()
        assert "that is running" not in str(raised.value)
        await until(lambda: any("the same secret" in line for line in warnings_in(caplog)))
    assert not any(secret in caplog.text + str(raised.value) for secret in (OLD, NEW))


@pytest.mark.slow
async def test_initial_members_with_different_secrets_say_so_in_their_status(team: Members) -> None:
    async with team.make("a", secret=OLD) as a, team.make("b", secret=NEW) as b, team.make("c") as c:
        await until(lambda: all(repr(each.status().peers).count("same secret") == 2 for each in (a, b, c)))


@pytest.mark.slow
@pytest.mark.parametrize(("ours", "theirs"), [(NEW, OLD), ([NEW, OLD], OLD), (None, OLD), (OLD, None)])
async def test_the_timeouts_of_an_initial_member_name_the_peer_with_another_secret(
    team: Members, ours: Any, theirs: str | None
) -> None:
    async with team.make("a", secret=theirs), team.make("b", secret=ours) as b:
        await until(lambda: "same secret" in repr(b.status().peers))
        hasty = b.within(0.05)
        for call in (
            lambda: hasty.submit(Counter.add, 1),
            lambda: hasty.query(Counter.read),
            lambda: b.wait_for_leader(0.05),
        ):
            with pytest.raises(
                oarlock.RequestTimeout, match=f"a at {team.peers['a']}: [^;]*same secret"
            ) as raised:
                await call()
            for unwanted in ("has not started", "unsafe", "it has no secret", OLD, NEW):
                assert unwanted not in str(raised.value)


@pytest.mark.slow
async def test_a_join_with_the_wrong_secret_does_not_blame_an_address_that_is_down(
    team: Members, monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setattr("oarlock.node.replacement.RETRY_SECONDS", 0.0)
    addresses = [team.peers["a"], team.peers["c"]]
    async with alone(team, secret=OLD):
        joining = team.make("b", initial_cluster=None, join=addresses, peer_url=team.peers["b"], secret=NEW)
        with pytest.raises(oarlock.UsageError, match=f"{addresses[0]}: it has another secret") as raised:
            await joining.start()
    assert "that is running" not in str(raised.value)


# ---- Other arguments


def test_a_secret_and_unused_certificates_are_refused() -> None:
    tls = Certificates(cert_file="a.pem", key_file="a.key")
    with pytest.raises(oarlock.UsageError, match="either secret or tls"):
        oarlock.Replica(Book(), **ALONE, secret=OLD, tls=tls)
    oarlock.Replica(Book(), **ALONE, secret=OLD, tls=tls, monitor="https://127.0.0.1:7201")


@pytest.mark.parametrize(
    ("options", "complaint"),
    [
        ({"serve": "http://0.0.0.0:7101"}, "would be open to the network"),
        ({"serve": "https://127.0.0.1:7101"}, "needs tls="),
        ({"monitor": "https://127.0.0.1:7201"}, "needs tls="),
    ],
)
def test_a_secret_does_not_count_as_protection_of_other_ports(
    options: dict[str, str], complaint: str
) -> None:
    with pytest.raises(oarlock.UsageError, match=complaint):
        oarlock.Replica(Book(), **ALONE, secret=OLD, **options)


@pytest.mark.parametrize(
    ("options", "expected"),
    [
        ({}, False),
        ({"secret": OLD}, True),
        ({"tls": Certificates(cert_file="a", trusted_ca_file="ca")}, False),
        ({"tls": Certificates(cert_file="a"), "listen": "https://127.0.0.1:1"}, False),
        ({"tls": Certificates(cert_file="a", client_cert_auth=True), "listen": "https://127.0.0.1:1"}, False),
        ({"tls": Certificates(cert_file="a", trusted_ca_file="ca"), "listen": "https://127.0.0.1:1"}, True),
    ],
)
def test_only_a_secret_or_a_trusted_authority_authenticates_peers(
    options: dict[str, Any], expected: bool
) -> None:
    assert oarlock.Replica(Book(), **ALONE, **options)._access._assembly.authenticates_peers is expected
