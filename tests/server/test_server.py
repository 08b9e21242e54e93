"""A member in this process starts, serves, shuts down cleanly, and keeps its data."""

import asyncio
import errno
import json
import os
import struct
from collections.abc import Iterator
from contextlib import suppress
from pathlib import Path
from typing import Any
from urllib.request import urlopen

import msgspec
import pytest
from msgspec.structs import replace

from oarlock.client import Client
from oarlock.errors import DataDirError, DiskFailure, DiskFull, OarlockError, UsageError
from oarlock.raft import Configuration
from oarlock.runtime.cluster_events import EventHistory
from oarlock.runtime.runtime import Runtime
from oarlock.runtime.status import AlarmStatus, Status
from oarlock.server.identity import initial_configuration
from oarlock.server.kv.errors import StoreDamaged
from oarlock.server.processes import HOST, PortReservation, http_get
from oarlock.server.server import Server
from oarlock.server.settings import Settings, load_settings
from oarlock.server.value_parsers import Address
from oarlock.storage import write_back
from tests.polling import PATIENCE, comes_true, eventually


@pytest.fixture
def settings(tmp_path: Path) -> Iterator[Settings]:
    ports = PortReservation()
    flags = [
        *("--name", "a", "--data-dir", str(tmp_path / "data")),
        *("--listen-client-urls", f"http://{HOST}:{ports.take()}"),
        *("--listen-peer-urls", f"http://{HOST}:{ports.take()}"),
        *("--heartbeat-interval", "20", "--election-timeout", "100", "--unsafe-no-fsync"),
    ]
    yield load_settings(flags, {})
    ports.close()


def endpoint(settings: Settings) -> str:
    return f"{HOST}:{settings.listen_client[0].port}"


async def test_data_is_kept_across_clean_restarts(settings: Settings) -> None:
    for expected in ([], [b"1"], [b"2"]):
        server = Server(settings)
        await server.start()
        try:
            async with Client(endpoint(settings), timeout=PATIENCE) as client:
                assert [kv.value for kv in (await client.get("a")).kvs] == expected
                await client.put("a", str(int((expected or [b"0"])[0]) + 1))
        finally:
            await server.close()
        last_use = json.loads((settings.data_dir / "LAST_USE").read_text())
        assert last_use["closed"] is True


async def compared(doubts: list[bool]) -> None:
    assert doubts[-1] is False


async def test_only_data_from_before_the_start_are_in_doubt(
    settings: Settings, monkeypatch: pytest.MonkeyPatch
) -> None:
    doubts: list[bool] = []
    doubt = Runtime.set_unverified

    def noted(replica: Runtime, in_doubt: bool) -> None:
        doubts.append(in_doubt)
        doubt(replica, in_doubt)

    monkeypatch.setattr(Runtime, "set_unverified", noted)
    for expected in (False, True):
        doubts.clear()
        server = Server(settings)
        await server.start()
        try:
            assert doubts[0] is expected
            await comes_true(lambda: compared(doubts))
        finally:
            await server.close()


async def test_clients_are_told_the_maximum_number_of_streams(settings: Settings) -> None:
    server = Server(replace(settings, max_concurrent_streams=10))
    await server.start()
    try:
        reader, writer = await asyncio.open_connection(HOST, settings.listen_client[0].port)
        writer.write(b"PRI * HTTP/2.0\r\n\r\nSM\r\n\r\n" + bytes([0, 0, 0, 4, 0, 0, 0, 0, 0]))
        size = int.from_bytes((await reader.readexactly(9))[:3], "big")
        assert (3, 10) in struct.iter_unpack(">HI", await reader.readexactly(size))  # RFC 9113, 6.5.2
        writer.close()
        await writer.wait_closed()
    finally:
        await server.close()


async def test_a_change_of_directory_does_not_move_the_data_directory(
    settings: Settings, tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    (tmp_path / "home").mkdir()
    (tmp_path / "elsewhere").mkdir()
    monkeypatch.chdir(tmp_path / "home")
    server = Server(replace(settings, data_dir=Path("data")))
    monkeypatch.chdir(tmp_path / "elsewhere")
    await server.start()
    await server.close()
    assert (tmp_path / "home" / "data").is_dir()
    assert list((tmp_path / "elsewhere").iterdir()) == []


async def test_with_unsafe_no_fsync_nothing_waits_for_the_disk(
    settings: Settings, monkeypatch: pytest.MonkeyPatch
) -> None:
    def sync(*_: object) -> None:
        raise AssertionError("it waits for the disk")

    server = Server(settings)
    with monkeypatch.context() as patch:
        for name in ("fsync", "fdatasync", "pwritev"):
            patch.setattr(os, name, sync)
        with pytest.raises(AssertionError, match="it waits for the disk"):
            await Server(replace(settings, unsafe_no_fsync=False)).start()
        await server.start()
        async with Client(endpoint(settings), timeout=PATIENCE) as client:
            await client.put("a", "1")
    await server.close()


async def test_a_command_that_is_too_large_is_refused_through_the_callback(settings: Settings) -> None:
    """The caller counts pending commands, so it has to learn of each result."""
    server = Server(settings)
    await server.start()
    outcomes: list[tuple[Any, BaseException | None]] = []
    try:
        server.replica.propose(bytes(3 << 20), lambda *outcome: outcomes.append(outcome))
    finally:
        await server.close()
    assert [type(error) for _, error in outcomes] == [UsageError]


async def test_addresses_that_the_machine_lacks_are_skipped(
    settings: Settings, monkeypatch: pytest.MonkeyPatch
) -> None:
    """In most containers, localhost is 127.0.0.1 and ::1, but there is no IPv6."""
    loop = asyncio.get_running_loop()
    look_up = loop.getaddrinfo

    async def ambiguous(host: str, port: int, **options: Any) -> list[Any]:
        found = await look_up(HOST, port, **options)
        # No machine has an address that is reserved for documentation.
        elsewhere = [(*entry, ("192.0.2.1", port)) for *entry, _ in found]
        return elsewhere + found if host == "localhost" else await look_up(host, port, **options)

    monkeypatch.setattr(loop, "getaddrinfo", ambiguous)
    places = [
        Address(f"http://localhost:{place.port}", "localhost", place.port)
        for place in (*settings.listen_client, *settings.listen_peer)
    ]
    server = Server(replace(settings, listen_client=(places[0],), listen_peer=(places[1],)))
    await server.start()
    try:
        async with Client(endpoint(settings), timeout=PATIENCE) as client:
            await client.put("a", "1")
    finally:
        await server.close()


@pytest.mark.slow
async def test_a_fatal_error_other_than_a_full_disk_causes_a_rebuild_of_the_store(
    settings: Settings, caplog: pytest.LogCaptureFixture
) -> None:
    """A damaged page may make the member fail, and would do so after every start."""
    for error, rebuilt in (
        (DiskFull("no space left"), False),
        (DiskFailure("I/O error"), True),
        (struct.error("unpack requires a buffer of 28 bytes"), True),
    ):
        server = Server(settings)
        await server.start()
        async with Client(endpoint(settings), timeout=PATIENCE) as client:
            await client.put("a", "1")
        server.replica._on_failure(error)
        await asyncio.wait([server.replica.failed])
        await server.diagnose(error)
        await server.node._close(error)  # as if the process had ended immediately
        await server.close()
        caplog.clear()
        server = Server(settings)
        await server.start()
        try:
            async with Client(endpoint(settings), timeout=PATIENCE) as client:
                assert (await client.get("a")).kvs[0].value == b"1"
        finally:
            await server.close()
        assert ("the store is rebuilt" in caplog.text) == rebuilt


async def test_a_page_that_the_disk_did_not_store_causes_a_rebuild_of_the_store(
    settings: Settings, monkeypatch: pytest.MonkeyPatch
) -> None:
    def fail(file: Path, offset: int, size: int) -> None:
        raise write_back.WritebackError(errno.EIO, "Input/output error")

    monkeypatch.setattr(write_back, "write_range", fail)
    monkeypatch.setattr(write_back, "changed_bytes", lambda thread: 2 * write_back.FEW_BYTES)
    monkeypatch.setattr(write_back, "ENTRY_BYTES_MAX", 1 << 30)
    monkeypatch.setattr(write_back, "REST_SECONDS", 0.0)
    server = Server(replace(settings, unsafe_no_fsync=False))
    await server.start()
    try:
        async with Client(endpoint(settings), timeout=PATIENCE) as client:
            with suppress(OarlockError):  # the member may leave first
                await client.put("a", "1")
        error = await asyncio.wait_for(server.replica.failed, PATIENCE)
    finally:
        await server.close()
    assert isinstance(error, StoreDamaged)
    assert "Input/output error" in str(error)
    assert not json.loads((settings.data_dir / "LAST_USE").read_text())["closed"]


async def test_an_address_of_another_machine_is_refused(settings: Settings) -> None:
    foreign = Address("http://192.0.2.1:1", "192.0.2.1", 1)
    with pytest.raises(UsageError, match=r"192\.0\.2\.1:1"):
        await Server(replace(settings, listen_client=(foreign,))).start()


async def test_a_new_member_takes_at_most_16_mb(settings: Settings) -> None:
    server = Server(settings)
    await server.start()
    try:
        async with Client(endpoint(settings), timeout=PATIENCE) as client:
            for key in "abc":
                await client.put(key, "x")
    finally:
        await server.close()
    assert sum(path.stat().st_size for path in settings.data_dir.rglob("*")) <= 16_000_000


@pytest.mark.slow
async def test_after_a_power_failure_the_store_is_rebuilt_from_the_log(settings: Settings) -> None:
    server = Server(settings)
    await server.start()
    async with Client(endpoint(settings), timeout=PATIENCE) as client:
        for number in range(20):
            await client.put(f"{number:02}", "x")
        before = await client.get("", prefix=True)
    await server.close()
    # A power failure leaves another boot ID, no clean mark, and a store with any contents.
    (settings.data_dir / "LAST_USE").write_text('{"boot_id":"another","closed":false}')
    store = settings.data_dir / "kv" / "data.mdb"
    with store.open("r+b") as file:
        file.seek(8192)
        file.write(b"garbage" * 1000)
    server = Server(settings)
    await server.start()
    try:
        async with Client(endpoint(settings), timeout=PATIENCE) as client:
            after = await client.get("", prefix=True)
            assert after.kvs == before.kvs
            assert after.header.revision == before.header.revision
    finally:
        await server.close()


async def test_health_and_version_have_etcds_format(settings: Settings) -> None:
    server = Server(settings)
    await server.start()
    try:
        port = settings.listen_client[0].port
        async with Client(endpoint(settings), timeout=PATIENCE) as client:
            await client.get("a")  # the answer needs a leader, so there is one now
        assert json.loads((await http_get(port, "/health"))[1]) == {"health": "true", "reason": ""}
        version = json.loads((await http_get(port, "/version"))[1])
        assert version == {"etcdserver": "3.5.33", "etcdcluster": "3.5.0", "storage": "3.5.0"}
        assert (await http_get(port, "/nothing"))[0] == 404
    finally:
        await server.close()


async def test_the_metrics_addresses_do_not_serve_the_api(settings: Settings) -> None:
    ports = PortReservation()
    port = ports.take()
    server = Server(replace(settings, listen_metrics=(Address(f"http://{HOST}:{port}", HOST, port),)))
    await server.start()
    try:
        await server.replica.barrier()  # /health needs a leader
        for page, status in (("/metrics", 200), ("/health", 200), ("/v3/kv/range", 404)):
            assert (await http_get(port, page))[0] == status
        assert (await http_get(settings.listen_client[0].port, "/v3/kv/range"))[0] == 405  # it needs a POST
    finally:
        await server.close()
        ports.close()


async def test_a_member_without_a_quorum_is_alive_but_not_healthy(settings: Settings, tmp_path: Path) -> None:
    ports = PortReservation()
    peer = settings.listen_peer[0].url
    flags = [
        *("--name", "a", "--data-dir", str(tmp_path / "lonely"), "--listen-peer-urls", peer),
        *("--listen-client-urls", settings.listen_client[0].url),
        *("--initial-cluster", f"a={peer},b=http://{HOST}:{ports.take()}"),
    ]
    server = Server(load_settings(flags, {}))
    await server.start()
    try:
        port = settings.listen_client[0].port
        status, body = await http_get(port, "/health")
        assert (status, json.loads(body)) == (503, {"health": "false", "reason": "RAFT NO LEADER"})
        assert (await http_get(port, "/health?serializable=true"))[0] == 200
        assert (await http_get(port, "/livez"))[0] == 200
        assert (await http_get(port, "/readyz"))[0] == 503
    finally:
        await server.close()
        ports.close()


async def test_a_page_has_the_cluster_events_without_keys_and_values(settings: Settings) -> None:
    server = Server(settings)
    await server.start()
    try:
        port = settings.listen_client[0].port
        put = b'{"key": "c2VjcmV0", "value": "c2VjcmV0"}'
        await asyncio.to_thread(urlopen, f"http://{HOST}:{port}/v3/kv/put", put, 60)
        status, body = await http_get(port, "/events")
        history = msgspec.json.decode(body, type=EventHistory)
        assert (status, history.id) == (200, f"{server.node_id:x}")
        assert any("was elected leader" in point.text for point in history.points)
        assert b"secret" not in body
        assert b"c2VjcmV0" not in body
        body = (await http_get(port, f"/events?since={history.mark}"))[1]
        newest = max(point.changed for point in history.points)
        assert all(point.changed > newest for point in msgspec.json.decode(body, type=EventHistory).points)
    finally:
        await server.close()


async def test_the_status_page_has_what_doctor_reads(settings: Settings) -> None:
    server = Server(settings)
    await server.start()
    try:
        body = (await http_get(settings.listen_client[0].port, "/status"))[1]
        status = msgspec.json.decode(body, type=Status)
        assert (status.id, status.cluster_id) == (f"{server.node_id:x}", f"{server.cluster_id:x}")
        assert status.configuration.voters == (status.id,)
        assert status.version
        assert status.alarms == ()
        raised = b'{"action": "ACTIVATE", "alarm": "NOSPACE", "memberID": 7}'
        port = settings.listen_client[0].port
        await asyncio.to_thread(urlopen, f"http://{HOST}:{port}/v3/maintenance/alarm", raised, 60)
        status = msgspec.json.decode((await http_get(port, "/status"))[1], type=Status)
        assert status.alarms == (AlarmStatus("NOSPACE", "7"),)
    finally:
        await server.close()


def test_the_initial_configuration_does_not_depend_on_the_order_of_the_flags() -> None:
    """It is the first log entry of every member."""

    def made(name: str, cluster: str) -> Configuration:
        client = f"http://127.0.0.1:{4000 + ord(name)}"
        flags = ["--name", name, "--initial-cluster", cluster, "--listen-client-urls", client]
        return initial_configuration(load_settings(flags, {}))

    assert made("a", "a=http://h:1,b=http://h:2,b=http://h:3") == made(
        "b", "b=http://h:3,a=http://h:1,b=http://h:2"
    )


async def test_a_member_publishes_its_client_urls_through_the_log(settings: Settings) -> None:
    server = Server(settings)
    await server.start()
    try:
        async with Client(endpoint(settings), timeout=PATIENCE) as client:

            async def published() -> bool:
                urls = [member.client_urls for member in (await client.members()).members]
                return urls == [[f"http://{endpoint(settings)}"]]

            await eventually(published)
    finally:
        await server.close()


async def test_a_failed_start_leaves_nothing_open(settings: Settings) -> None:
    async with await asyncio.start_server(lambda r, w: None, HOST, settings.listen_client[0].port):
        with pytest.raises(UsageError, match="--listen-client-urls: cannot listen on"):
            await Server(settings).start()
    server = Server(settings)
    await server.start()  # the data directory and the peer port are free again
    await server.close()


async def test_a_failed_first_start_does_not_found_a_cluster(settings: Settings) -> None:
    """Otherwise the next start, with corrected flags, would find an unintended cluster in the directory."""
    async with await asyncio.start_server(lambda r, w: None, HOST, settings.listen_client[0].port):
        with pytest.raises(
            UsageError, match=r"--listen-client-urls: cannot listen on .*: Address already in use$"
        ):
            await Server(settings).start()
    assert not settings.data_dir.exists()


async def test_a_second_server_on_the_same_directory_is_refused(settings: Settings) -> None:
    server = Server(settings)
    await server.start()
    try:
        with pytest.raises(DataDirError, match="in use"):
            await Server(settings).start()
    finally:
        await server.close()


async def test_closing_twice_is_harmless(settings: Settings) -> None:
    server = Server(settings)
    await server.start()
    await server.close()
    await server.close()
