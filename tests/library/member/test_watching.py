"""A `Replica` is as easy to watch as a server: health, metrics, pages, `oarlock doctor` and `oarlock lab`."""

import asyncio
import os
import signal
import sys
from collections.abc import Iterator
from concurrent.futures import ThreadPoolExecutor
from contextlib import ExitStack, closing
from pathlib import Path
from urllib.request import urlopen

import msgspec
import pytest
from prometheus_client import CollectorRegistry, Metric, generate_latest
from prometheus_client.parser import text_string_to_metric_families

import oarlock
from oarlock.batteries import Counter
from oarlock.cli import run
from oarlock.host.addresses import advertised_urls
from oarlock.library.member.monitoring import page_address
from oarlock.library.shared import access as shared_access
from oarlock.runtime.cluster_events import EventHistory
from oarlock.server.processes import HOST, PortReservation, http_get
from oarlock.sync import Replica
from oarlock.tls.authority import Authority
from oarlock.web.live import Live
from tests.polling import PATIENCE, comes_true, eventually, insist
from tests.server.test_monitoring import DASHBOARDS, DOCUMENTED
from tests.shared_member import has_ended, member_in

Team = dict[str, tuple[Replica[Counter[str]], int]]


@pytest.fixture
def ports() -> Iterator[PortReservation]:
    with closing(PortReservation()) as ports:
        yield ports


@pytest.fixture
def team(ports: PortReservation) -> Iterator[Team]:
    """Three members in this process, in a background thread, each with the port of its pages."""
    peers = {name: f"http://{HOST}:{ports.take()}" for name in ("m1", "m2", "m3")}
    team: Team = {}
    with ExitStack() as stack, ThreadPoolExecutor(len(peers)) as threads:
        for name in peers:
            port = ports.take()
            replica = Replica(Counter[str](), name=name, data_dir=None, initial_cluster=peers, monitor=port)
            stack.callback(replica.close)
            team[name] = replica, port
        list(threads.map(lambda member: member[0].start(), team.values()))
        yield team


def all_are_healthy(team: Team) -> None:
    for replica, _ in team.values():
        assert replica.health() == ({"health": "true", "reason": ""}, 200)


def scrape(port: int) -> dict[str, Metric]:
    with urlopen(f"http://{HOST}:{port}/metrics", timeout=PATIENCE) as page:
        return {family.name: family for family in text_string_to_metric_families(page.read().decode())}


@pytest.mark.slow
def test_the_metrics_have_the_names_and_labels_of_a_servers(team: Team) -> None:
    insist(lambda: all_are_healthy(team))
    replica, port = team["m1"]
    replica.submit(Counter.add, "oar")
    registry = CollectorRegistry()
    registry.register(replica.collector())
    collected = {
        family.name: family for family in text_string_to_metric_families(generate_latest(registry).decode())
    }
    served = scrape(port)
    assert served.keys() > collected.keys()
    for families in (served, collected):
        shown = {
            sample.name: (family.type, set(sample.labels))
            for family in families.values()
            for sample in family.samples
        }
        known = {name: fact for name, fact in (DASHBOARDS | DOCUMENTED).items() if name in shown}
        assert {name: shown[name] for name in known} == known
        assert {
            "etcd_server_has_leader",
            "etcd_server_leader_changes_seen_total",
            "etcd_server_proposals_applied_total",
            "etcd_disk_wal_fsync_duration_seconds_bucket",
            "etcd_disk_backend_commit_duration_seconds_bucket",
            "etcd_network_peer_sent_bytes_total",
        } <= known.keys()

    def one_leads() -> None:
        families = [scrape(port) for _, port in team.values()]
        assert sum(page["etcd_server_is_leader"].samples[0].value for page in families) == 1
        assert all(page["etcd_server_has_leader"].samples[0].value == 1 for page in families)

    insist(one_leads)
    replica.close()
    assert generate_latest(registry).count(b"\netcd_server_has_leader 0.0\n") == 1


@pytest.mark.slow
def test_doctor_finds_all_members_from_one_and_the_one_that_is_down(
    team: Team, capsys: pytest.CaptureFixture[str]
) -> None:
    down = "m3"
    endpoint = f"{HOST}:{team['m1'][1]}"

    def doctor() -> tuple[int, str]:
        capsys.readouterr()
        return run(["doctor", "--endpoints", endpoint]), capsys.readouterr().out

    def nothing_is_wrong() -> None:
        code, out = doctor()
        assert (code, "Nothing is wrong." in out) == (0, True), out
        for name, (_, port) in team.items():
            assert f"{HOST}:{port}: {name} (" in out

    def one_is_down() -> None:
        code, out = doctor()
        assert code == 1
        assert f"member {down} (" in out
        assert f"at http://{HOST}:{team[down][1]} does not answer: Connection refused" in out

    insist(nothing_is_wrong)
    team[down][0].close()
    insist(one_is_down)


def test_a_name_with_a_line_break_stays_on_one_line_in_the_log_and_in_doctor(
    ports: PortReservation, capsys: pytest.CaptureFixture[str], caplog: pytest.LogCaptureFixture
) -> None:
    caplog.set_level("INFO", "oarlock")
    peers = {name: f"http://{HOST}:{ports.take()}" for name in ("m1\nCRITICAL  m1", "m2\x1b[31m")}
    port = ports.take()
    with ExitStack() as stack, ThreadPoolExecutor(len(peers)) as threads:
        replicas = [
            Replica(Counter[str](), name=name, data_dir=None, initial_cluster=peers, monitor=monitor)
            for name, monitor in zip(peers, (port, None), strict=True)
        ]
        for replica in replicas:
            stack.callback(replica.close)
        list(threads.map(Replica.start, replicas))
        replicas[0].submit(Counter.add, "oar")
        run(["doctor", "--endpoints", f"{HOST}:{port}"])
    assert any("was elected leader" in message for message in caplog.messages)
    assert [message for message in caplog.messages if not message.isprintable()] == []
    assert r"m1\nCRITICAL  m1 (" in capsys.readouterr().out


@pytest.mark.slow
def test_the_lab_shows_the_members_and_their_turning_points(team: Team) -> None:
    async def look() -> None:
        async with Live([f"{HOST}:{team['m2'][1]}"]) as live:

            async def shown() -> None:
                view = live.view()
                assert view["severity"] == "fine", view
                assert [row["name"] for row in view["members"]] == list(team)
                assert any("was elected leader" in point["text"] for point in view["story"])

            await comes_true(shown)

    asyncio.run(look())


def test_health_says_why_a_member_cannot_serve_requests(ports: PortReservation) -> None:
    peers = {name: f"http://{HOST}:{ports.take()}" for name in "ab"}
    lonely = Replica(Counter[str](), name="a", data_dir=None, initial_cluster=peers)
    assert not lonely.health()
    assert "was not started" in lonely.health().reason
    with lonely:
        page, status = lonely.health()
        assert (page["health"], status) == ("false", 503)
        assert "It waits for b at" in page["reason"]
    assert lonely.health().reason == "this member has stopped: it was closed"


async def test_the_pages_need_no_thread_and_end_with_the_replica(ports: PortReservation) -> None:
    peers, port = {"a": f"http://{HOST}:{ports.take()}"}, ports.take()
    async with oarlock.Replica(
        Counter[str](), name="a", data_dir=None, initial_cluster=peers, monitor=f"http://{HOST}:{port}"
    ) as replica:
        await replica.submit(Counter.add, "secret")

        async def ready() -> None:
            assert replica.health(), replica.health().reason
            assert await http_get(port, "/readyz") == (200, b"ok\n")
            assert (await http_get(port, "/health"))[0] == 200

        await comes_true(ready)
        for page, kind in (("/status", oarlock.Status), ("/events", EventHistory)):
            status, body = await http_get(port, page)
            assert (status, msgspec.json.decode(body, type=kind).id) == (200, replica.status().id)
            assert b"secret" not in body
        assert (await http_get(port, "/v3/kv/range"))[0] == 404
        other_peer = {"b": f"http://{HOST}:{ports.take()}"}
        other = oarlock.Replica(
            Counter[str](), name="b", data_dir=None, initial_cluster=other_peer, monitor=port
        )
        with pytest.raises(oarlock.UsageError, match=rf"^monitor: cannot listen on http://{HOST}:{port}: "):
            await other.start()
    assert await http_get(port, "/livez") == (0, b"")


def test_the_pages_use_the_certificates_of_the_replica(
    ports: PortReservation, tmp_path: Path, capsys: pytest.CaptureFixture[str]
) -> None:
    peers, url = {"a": f"http://{HOST}:{ports.take()}"}, f"https://{HOST}:{ports.take()}"
    with pytest.raises(oarlock.UsageError, match=f"listening on {url} needs tls="):
        Replica(Counter[str](), name="a", data_dir=None, initial_cluster=peers, monitor=url)
    files = Authority(tmp_path).issue("a")
    with Replica(
        Counter[str](), name="a", data_dir=None, initial_cluster=peers, monitor=url, tls=files
    ) as replica:
        replica.wait_for_leader(PATIENCE)
        doctor = ["doctor", "--endpoints", url, "--cacert", files.trusted_ca_file]
        assert run(doctor) == 1  # a certificate is required
        assert "Nothing is wrong" not in capsys.readouterr().out

        def nothing_is_wrong() -> None:
            assert run([*doctor, "--cert", files.cert_file, "--key", files.key_file]) == 0
            assert "Nothing is wrong" in capsys.readouterr().out

        insist(nothing_is_wrong)


async def test_without_prometheus_only_the_metrics_are_missing(
    ports: PortReservation, monkeypatch: pytest.MonkeyPatch
) -> None:
    for name in [name for name in sys.modules if name.startswith("prometheus_client")]:
        monkeypatch.delitem(sys.modules, name)
    monkeypatch.delitem(sys.modules, "oarlock.monitoring.metrics", raising=False)
    monkeypatch.setitem(sys.modules, "prometheus_client", None)
    peers, port = {"a": f"http://{HOST}:{ports.take()}"}, ports.take()
    replica = oarlock.Replica(Counter[str](), name="a", data_dir=None, initial_cluster=peers, monitor=port)
    async with replica:
        status, body = await http_get(port, "/metrics")
        assert (status, b"need the Python package prometheus-client" in body) == (501, True)
        assert (await http_get(port, "/livez"))[0] == 200


@pytest.mark.parametrize(
    ("monitor", "peer", "urls"),
    [
        (None, "http://10.0.0.1:7001", ()),
        (7101, "http://127.0.0.1:7001", ("http://127.0.0.1:7101",)),
        ("7101", "http://10.0.0.1:7001", ()),
        ("http://localhost:7101", "http://10.0.0.1:7001", ()),
        ("http://0.0.0.0:7101", "http://10.0.0.1:7001", ("http://10.0.0.1:7101",)),
        ("https://[::]:7101", "https://a.example:7001", ("https://a.example:7101",)),
        ("http://10.0.0.1:7101", "http://10.0.0.1:7001", ("http://10.0.0.1:7101",)),
    ],
)
def test_others_get_only_an_address_that_they_can_use(
    monitor: int | str | None, peer: str, urls: tuple[str, ...]
) -> None:
    assert advertised_urls(page_address(monitor), peer) == urls


@pytest.mark.parametrize("monitor", [0, 65536, "http://127.0.0.1:0", "127.0.0.1", "http://127.0.0.1"])
def test_an_unusable_address_is_refused_before_anything_starts(monitor: int | str) -> None:
    with pytest.raises(oarlock.UsageError, match=r"^monitor "):
        page_address(monitor)


@pytest.mark.slow
async def test_a_shared_member_is_watched_from_its_workers_and_over_http(
    tmp_path: Path, ports: PortReservation, monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setattr(shared_access, "_SILENCE_SECONDS", 1.5)
    peers, port = {"a": f"http://{HOST}:{ports.take()}"}, ports.take()
    async with oarlock.Replica(
        Counter[str](), name="a", data_dir=tmp_path, initial_cluster=peers, monitor=port, shared=True
    ) as replica:
        registry = CollectorRegistry()
        registry.register(replica.collector())

        async def healthy() -> None:
            """Any pause of the member may make it seem silent, so the metric is part of the wait."""
            assert replica.health(), replica.health().reason
            assert b"\netcd_server_is_leader 1.0\n" in generate_latest(registry)

        async def unhealthy() -> None:
            assert replica.health().reason == "this member has stopped: its process does not answer"
            assert b"\netcd_server_has_leader 0.0\n" in generate_latest(registry)

        await comes_true(healthy)
        assert (await http_get(port, "/health"))[0] == 200
        process = member_in(tmp_path)
        assert process is not None
        os.kill(process, signal.SIGSTOP)
        try:
            await comes_true(unhealthy)
        finally:
            os.kill(process, signal.SIGCONT)
        await comes_true(healthy)
        os.kill(process, signal.SIGTERM)  # so that it does not wait for other workers

    async def ended() -> bool:
        return await has_ended(tmp_path)

    await eventually(ended)
