"""`oarlock replica serve`, started as its systemd unit starts it."""

import json
import os
import shutil
import socket
import ssl
import subprocess
from collections.abc import Iterator
from contextlib import closing, contextmanager
from pathlib import Path

import msgspec
import pytest

import oarlock.sync
from oarlock.cli import run
from oarlock.library.config_files import ClientFile, MemberFile, read_file
from oarlock.library.remote.messages import HEARTBEAT_SECONDS
from oarlock.monitoring.status_pages import open_page
from oarlock.ready.member import _check
from oarlock.runtime.status import Status
from oarlock.server.processes import HOST, PortReservation
from tests.polling import PATIENCE, have_started, insist
from tests.server.test_unit_files import our_unit, start
from tests.test_docs import ROOT

pytestmark = pytest.mark.processes

STATE = Path("var/lib/oarlock-replica")
MEMBER, CLIENT, ADMIN = (STATE / f"{name}.toml" for name in ("member", "client", "admin"))


class Host:
    def __init__(self, ports: PortReservation, capsys: pytest.CaptureFixture[str]) -> None:
        self._ports, self._capsys = ports, capsys

    def init(self, more: str = "") -> None:
        self.cli(f"replica init {STATE} member={HOST} {more}")
        self.ports = {usual: self._ports.take() for usual in (7001, 7002, 7101, 7102, 7201)}
        for path in (MEMBER, CLIENT, ADMIN):
            for usual, port in self.ports.items():
                edit(path, f":{usual}", f":{port}")

    def cli(self, line: str, code: int = 0) -> str:
        result, output = run(line.split()), "".join(self._capsys.readouterr())
        assert result == code, output
        return output

    def status(self) -> Status:
        with open_page(f"http://{HOST}:{self.ports[7201]}/status", PATIENCE, None) as page:
            return msgspec.json.decode(page.read(), type=Status)

    @contextmanager
    def serving(self, until: bytes = b"READY=1") -> Iterator[subprocess.Popen[str]]:
        notify = Path("notify").absolute()
        notify.unlink(missing_ok=True)
        with socket.socket(socket.AF_UNIX, socket.SOCK_DGRAM) as systemd:
            systemd.bind(str(notify))
            systemd.settimeout(PATIENCE)
            with start(
                our_unit("oarlock-replica"), Path.cwd(), str(notify), f"PYTHONPATH={ROOT}:{ROOT}/src"
            ) as process:
                try:
                    while not systemd.recv(100).startswith(until):
                        pass
                    if until == b"READY=1":
                        insist(lambda: have_started([self.status()]))
                    yield process
                    if process.returncode is None:
                        process.terminate()
                        assert process.wait(PATIENCE) == 0
                finally:
                    process.kill()


def edit(path: Path, old: str, new: str) -> None:
    path.write_text(path.read_text().replace(old, new))


@pytest.fixture
def host(
    tmp_path: Path, monkeypatch: pytest.MonkeyPatch, capsys: pytest.CaptureFixture[str]
) -> Iterator[Host]:
    monkeypatch.chdir(tmp_path)
    with closing(PortReservation()) as ports:
        yield Host(ports, capsys)


def test_queues_and_lock_holders_are_shown(host: Host) -> None:
    host.init()
    with host.serving(), oarlock.sync.connect(CLIENT, request_timeout=PATIENCE) as cluster:
        mail = cluster.queue("mail", int)
        for number in range(4):
            mail.put(number)
        with pytest.raises(KeyError), mail.take(attempts=1):
            raise KeyError
        with cluster.lock("report"), mail.take():
            holder = f"{socket.gethostname()}/{os.getpid()}"
            assert f"report | {holder}/" in host.cli(f"replica locks --timeout 60 --config {CLIENT}")
            [row] = json.loads(host.cli(f"replica list --timeout 60 --config {CLIENT} -w json"))
            with open_page(f"http://{HOST}:{host.ports[7201]}/metrics", PATIENCE, None) as page:
                metrics = dict(line.rsplit(" ", 1) for line in page.read().decode().splitlines())
        assert "report" not in host.cli(f"replica locks --timeout 60 --config {CLIENT}")
    for name, count in {"waiting": 2, "in_progress": 1, "dead_letters": 1}.items():
        assert row[name] == float(metrics[f'oarlock_queue_{name}{{queue="mail"}}']) == count
    assert float(metrics['oarlock_queue_oldest_seconds{queue="mail"}']) > 0
    assert f'oarlock_lock_holder{{holder="{holder}",lock="report"}}' in metrics
    assert round(float(metrics["oarlock_certificate_remaining_seconds"]) / 86400) == 825


def test_the_file_schedules_backups_from_which_the_member_comes_back(host: Host) -> None:
    host.init()
    edit(MEMBER, "data_dir =", 'backups = {location = "../saved", every = 1, restore = true}\ndata_dir =')
    shutil.copytree(STATE, "files")

    def is_saved() -> None:
        assert list(STATE.parent.glob("saved/*.backup"))

    with host.serving(), oarlock.sync.connect(CLIENT, request_timeout=PATIENCE) as cluster:
        cluster.dict("stock", int).set("oar", 5)
        insist(is_saved)
    shutil.rmtree(STATE)
    shutil.copytree("files", STATE)
    host.cli(f"replica renew {STATE}")
    with host.serving(), oarlock.sync.connect(CLIENT, request_timeout=PATIENCE) as cluster:
        assert cluster.dict("stock", int).get("oar") == 5


def test_a_file_with_backups_passes_the_check_of_a_reload(host: Host) -> None:
    host.init()
    edit(MEMBER, "data_dir =", 'backups = {location = "../saved"}\ndata_dir =')
    _check(str(MEMBER), {}, read_file(Path(MEMBER), MemberFile))


def test_the_doctor_needs_no_quorum_and_warns_until_certificates_are_renewed(host: Host) -> None:
    host.init(f"--days 10 b={HOST}")

    def warns() -> None:
        # The monitoring port opens early in the start, and the client port at its end.
        assert "expires in 10.0 days" in host.cli(f"doctor --endpoints {HOST}:{host.ports[7201]}", 1)
        assert "expires in 10.0 days" in host.cli(f"doctor --config {ADMIN} --timeout 60", 1)

    with host.serving(until=b"EXTEND"):
        insist(warns)
        assert "admin.toml" in host.cli(f"replica status --config {CLIENT} --timeout 60", 2)
        host.cli(f"replica renew {STATE}")
        status = host.cli(f"replica status --config {ADMIN} --timeout 60", 1)
        assert "bootstrapping" in status
        assert "expires" not in status


def test_a_client_is_no_peer_and_its_token_can_be_rotated(host: Host) -> None:
    host.init()
    with host.serving():
        context = ssl.create_default_context(cafile=CLIENT)
        peer = socket.create_connection((HOST, host.ports[7001]), PATIENCE)
        with (
            context.wrap_socket(peer, server_hostname=HOST) as tls,
            pytest.raises(ssl.SSLError, match="REQUIRED"),
        ):
            tls.recv(1)
        old = read_file(CLIENT, ClientFile).token
        edit(MEMBER, old, old[::-1])
        assert "token is wrong" in host.cli(f"replica list --timeout 60 --config {CLIENT}", 2)
        edit(CLIENT, old, old[::-1])
        host.cli(f"replica list --timeout 60 --config {CLIENT}")
        assert "admin.toml" in host.cli(f"replica add b={HOST} --config {CLIENT}", 2)
        assert not (STATE / "b.toml").exists()


def test_a_backup_of_many_pieces_is_fetched_and_restored(host: Host) -> None:
    host.init()
    values = {str(number): os.urandom(500_000) for number in range(8)}
    with host.serving(), oarlock.sync.connect(CLIENT, request_timeout=PATIENCE) as cluster:
        for key, value in values.items():
            cluster.dict("blobs", bytes).set(key, value)
        host.cli(f"replica backup saved --config {ADMIN}")
    (STATE / "member.data").rename("old")
    host.cli(f"replica restore saved --config {MEMBER}")
    with host.serving(), oarlock.sync.connect(CLIENT, request_timeout=PATIENCE) as cluster:
        assert {key: cluster.dict("blobs", bytes).get(key) for key in values} == values


@pytest.mark.lengthy
def test_the_data_of_a_class_survives_a_start_without_it(host: Host) -> None:
    host.init()
    edit(MEMBER, "data_dir =", 'machine = "tests.library.remote.office:Office"\ndata_dir =')
    call = f"replica call --config {CLIENT} --timeout 60 -- hits.add --help 5"
    with host.serving():
        assert host.cli(call) == "5\n"
    edit(MEMBER, "machine =", "# machine =")
    with host.serving(until=b"EXTEND") as process:
        assert process.wait(PATIENCE) != 0
        assert "MODULE:CLASS" in process.stderr.read()
    edit(MEMBER, "# machine =", "machine =")
    with host.serving():
        assert host.cli(call) == "10\n"


def test_deleting_a_token_closes_its_connections_and_no_others(host: Host) -> None:
    host.init()
    with (
        host.serving(),
        oarlock.sync.connect(CLIENT, request_timeout=PATIENCE) as client,
        oarlock.sync.connect(ADMIN, request_timeout=PATIENCE) as admin,
    ):
        assert (client.counter("n").add("a"), admin.counter("n").add("a")) == (1, 2)
        old = read_file(CLIENT, ClientFile).token
        edit(MEMBER, old, old[::-1])

        def is_rejected() -> None:
            try:
                client.counter("n").get("a")
            except oarlock.UsageError as error:
                assert "token is wrong" in str(error)  # noqa: PT017
            else:
                raise AssertionError("the token still works")

        insist(is_rejected)
        MEMBER.write_text("unfinished =")  # the member keeps the previous file
        for _ in range(2):
            assert admin.counter("n").add("b", ttl=HEARTBEAT_SECONDS) == 1
            assert 0 in admin.counter("n").watch("b")


def test_the_first_member_of_a_grown_cluster_does_not_bootstrap_again(host: Host) -> None:
    host.init()
    shutil.copytree(STATE, "laptop")

    def joins(path: Path) -> None:
        file = read_file(path, MemberFile)
        assert (file.initial_cluster, file.join) == (None, [read_file("laptop/b.toml", MemberFile).peer_url])

    with host.serving():
        host.cli(f"replica add b=127.0.0.77:{host.ports[7102]} --config laptop/admin.toml")
        joins(Path("laptop/member.toml"))
        insist(lambda: joins(MEMBER))
    with host.serving():  # with its data, it needs nobody
        host.cli(f"replica remove b --config {ADMIN}")
