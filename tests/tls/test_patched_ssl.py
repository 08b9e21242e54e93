"""Only the configured authority is trusted, whatever has patched `ssl`, and whenever."""

import os
import socket
import ssl
import subprocess
import sys
from contextlib import closing, contextmanager
from functools import wraps
from pathlib import Path

import pytest
from msgspec.structs import replace

import oarlock
from oarlock.cli import run
from oarlock.server.processes import HOST, PortReservation
from oarlock.tls import Certificates, client_context
from oarlock.tls.authority import Authority
from oarlock.tls.trial import trial_handshake
from tests.polling import PATIENCE, insist

PATCHES = {
    "truststore": "import truststore; truststore.inject_into_ssl()",
    "gevent": "from gevent import monkey; monkey.patch_all()",
    "eventlet": "import eventlet; eventlet.monkey_patch(socket=True)",  # Its threads are not supported.
}


@pytest.fixture(scope="module")
def home(tmp_path_factory):
    """A directory with the authorities `ours` and `system`, and a certificate of each."""
    home = tmp_path_factory.mktemp("authorities")
    for name in ("ours", "system"):
        Authority(home / name, name).issue("host")
    with pytest.MonkeyPatch.context() as patch:
        patch.setenv("SSL_CERT_FILE", str(home / "system/ca.pem"))
        yield home


def issued_by(authority: Path) -> Certificates:
    return Certificates(
        cert_file=str(authority / "host.pem"),
        key_file=str(authority / "host.key"),
        trusted_ca_file=str(authority.parent / "ours/ca.pem"),
    )


def run_python(home, *arguments):
    command = [sys.executable, *map(str, arguments)]
    done = subprocess.run(command, cwd=home, capture_output=True, text=True, timeout=PATIENCE)
    assert done.returncode == 0, done.stderr
    return done.stdout.splitlines()


@pytest.mark.sampled(1)
@pytest.mark.processes
@pytest.mark.parametrize("moment", ["before import", "after import", "after start"])
@pytest.mark.parametrize("library", PATCHES)
def test_a_replica_trusts_only_its_authority(library, moment, home):
    patch = PATCHES[library]
    if moment == "after start":  # Threads that already run cannot become greenlets.
        patch = patch.replace("patch_all", "patch_ssl")
    run_python(home, Path(__file__).with_name("patched_program.py"), patch, moment)


@contextmanager
def command_with_truststore(arguments, ports):
    """Run `oarlock` as it runs where pip-system-certs is installed, and wait until it listens."""
    program = f"{PATCHES['truststore']}; import sys, oarlock.cli; oarlock.cli.run(sys.argv[1:])"

    def listens():
        for port in ports:
            with socket.socket() as probe:
                assert probe.connect_ex((HOST, port)) == 0

    with subprocess.Popen([sys.executable, "-c", program, *map(str, arguments)]) as process:
        try:
            insist(listens)
            yield
        finally:
            process.kill()


def assert_rejects_stranger(port, home):
    context = client_context(replace(issued_by(home / "system"), verify=False))

    with context.wrap_socket(socket.create_connection((HOST, port), PATIENCE)) as connection:
        connection.sendall(b"\xff" * 64)
        with pytest.raises(ssl.SSLError, match="UNKNOWN_CA"):
            connection.recv(1)


@pytest.fixture(scope="module")
def etcd_server(home):
    """The client port and the peer port of a server with our authority."""
    ours = issued_by(home / "ours")
    with closing(PortReservation()) as reservation:
        ports = reservation.take(), reservation.take()
        client_url, peer_url = (f"https://{HOST}:{port}" for port in ports)
        flags = [
            *("--data-dir", home / "etcd", "--name", "a", "--initial-cluster", f"a={peer_url}"),
            *("--listen-client-urls", client_url, "--advertise-client-urls", client_url),
            *("--listen-peer-urls", peer_url, "--initial-advertise-peer-urls", peer_url),
        ]
        for prefix in ("--", "--peer-"):
            flags += [f"{prefix}cert-file", ours.cert_file, f"{prefix}key-file", ours.key_file]
            flags += [f"{prefix}trusted-ca-file", ours.trusted_ca_file]
        with command_with_truststore(["serve", *flags], ports):
            yield ports


@pytest.mark.processes
def test_the_etcd_server_trusts_only_its_authority(etcd_server, home):
    for port in etcd_server:
        assert_rejects_stranger(port, home)


@pytest.fixture(scope="module")
def ready_member(home):
    """The peer port of a member whose files are in `ready`."""
    assert run(["replica", "init", str(home / "ready"), f"a={HOST}"]) == 0
    with closing(PortReservation()) as reservation:
        ports = {default: reservation.take() for default in (7001, 7101, 7201)}
        for path in home.glob("ready/*.toml"):
            for default, port in ports.items():
                path.write_text(path.read_text().replace(f":{default}", f":{port}"))
        with command_with_truststore(["replica", "serve", "--config", home / "ready/a.toml"], ports.values()):
            yield ports[7001]


@pytest.mark.processes
def test_a_ready_member_trusts_only_its_authority(ready_member, home):
    assert_rejects_stranger(ready_member, home)


IMPORTS = """
import os, sys, tomllib, traceback
from pathlib import Path
from oarlock import Certificates, OarlockError
from oarlock.monitoring.status_pages import open_page
from oarlock.sync import Client, connect
from oarlock.tls import client_context
"""
CLIENTS = """
def trusting(authority, *protocols):
    files = Certificates(cert_file="ours/host.pem", key_file="ours/host.key", trusted_ca_file=authority)
    return client_context(files, protocols)

def etcd(authority, seconds):
    with Client(sys.argv[1], ssl=trusting(authority, "h2"), timeout=seconds) as client:
        client.put("k", "v")

def page(authority, seconds):
    open_page(f"{sys.argv[1]}/version", seconds, trusting(authority)).close()

def remote(authority, seconds):
    Path("changed.toml").write_text(client_file.replace(ready_authority, Path(authority).read_text()))
    with connect("changed.toml", request_timeout=seconds) as cluster:
        for _ in range(3):  # Later calls use a connection of the calling thread.
            cluster.counter("calls").add("k")

def verdict(call, authority, seconds):
    try:
        call(authority, seconds)
    except (OarlockError, OSError) as error:
        if "certificate" in "".join(traceback.format_exception_only(error)):
            return "rejects"
        if seconds > 20:
            raise
        return verdict(call, authority, 2 * seconds)
    return "accepts"

client_file = Path("ready/client.toml").read_text()
Path("ready/ca.pem").write_text(ready_authority := tomllib.loads(client_file)["tls"])
for call, authority in ((etcd, "ours/ca.pem"), (page, "ours/ca.pem"), (remote, "ready/ca.pem")):
    os.environ["SSL_CERT_FILE"] = authority  # The system trusts the server, even where the client does not.
    print(verdict(call, authority, 30), verdict(call, "system/ca.pem", 0.1))
"""


@pytest.mark.sampled(1)
@pytest.mark.processes
@pytest.mark.parametrize("is_late", [False, True])
@pytest.mark.parametrize("library", PATCHES)
def test_blocking_clients_trust_only_their_authority(library, is_late, etcd_server, ready_member, home):
    start = (IMPORTS, PATCHES[library]) if is_late else (PATCHES[library], IMPORTS)
    program = "\n".join((*start, CLIENTS))
    assert run_python(home, "-c", program, f"https://{HOST}:{etcd_server[0]}") == ["accepts rejects"] * 3


def add_the_systems_authorities(context):
    context.load_default_certs()
    context.load_verify_locations(os.environ["SSL_CERT_FILE"])
    return context


def disable_verification(context):
    context.check_hostname = False
    context.verify_mode = ssl.CERT_NONE
    return context


def use_another_context(context):
    return ssl.SSLContext(context.protocol)


def add_authorities_through_the_base_class(context):
    ssl.SSLContext.set_default_verify_paths(context)
    return context


def patch_method(monkeypatch, name, change):
    original = getattr(ssl.SSLContext, name)

    @wraps(original)
    def patched(context, *args, **kwargs):
        return original(change(context), *args, **kwargs)

    monkeypatch.setattr(ssl.SSLContext, name, patched)


@pytest.mark.parametrize("change", [add_the_systems_authorities, disable_verification])
@pytest.mark.parametrize("method", ["wrap_bio", "load_cert_chain"])
def test_a_patched_method_does_not_change_whom_a_context_trusts(method, change, home, monkeypatch):
    patch_method(monkeypatch, method, change)
    assert trial_handshake(issued_by(home / "ours"), [HOST]) == ""
    assert "Hostname mismatch" in trial_handshake(issued_by(home / "ours"), ["wiki.example"])
    assert "certificate is not accepted" in trial_handshake(issued_by(home / "system"), [HOST])


@pytest.mark.parametrize("change", [use_another_context, add_authorities_through_the_base_class])
async def test_a_patch_that_circumvents_the_context_is_refused_by_name(change, home, monkeypatch):
    ours = issued_by(home / "ours")
    earlier = client_context(ours)
    patch_method(monkeypatch, "wrap_bio", change)
    name = r"patched in .*test_patched_ssl\.py"
    with closing(PortReservation()) as ports:
        peers = f"a=https://{HOST}:{ports.take()}"
        with pytest.raises(oarlock.UsageError, match=name):
            await oarlock.Replica(name="a", data_dir=None, initial_cluster=peers, tls=ours).start()
    with pytest.raises(ssl.SSLError, match=name):
        earlier.wrap_bio(ssl.MemoryBIO(), ssl.MemoryBIO(), server_hostname=HOST)


def test_a_patch_cannot_add_authorities_before_the_context_is_sealed(home, monkeypatch):
    patch_method(monkeypatch, "load_cert_chain", add_authorities_through_the_base_class)
    assert "certificate is not accepted" in trial_handshake(issued_by(home / "system"), [HOST])
