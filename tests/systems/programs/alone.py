"""What works on macOS and Windows without a cluster."""

import json
import os
import signal
import subprocess
import sys
import threading
import webbrowser
from urllib.request import Request, urlopen

import pytest

import oarlock.sync
from oarlock.batteries import Counter
from oarlock.cli import run
from oarlock.lab.examples import EXAMPLES
from oarlock.server.processes import PortReservation

on_unix = pytest.mark.skipif(os.name == "nt", reason="checks the calls of macOS, or needs the etcd server")


def replica(data_dir, port, **options):
    options |= {"initial_cluster": {"a": f"http://127.0.0.1:{port}"}, "request_timeout": 60}
    return oarlock.sync.Replica(Counter[str](), name="a", data_dir=data_dir, **options)


@pytest.fixture
def port():
    ports = PortReservation()
    yield ports.take()
    ports.close()


def test_the_fixture_serves_structures_and_commands(oarlock_member, capsys):
    with oarlock.sync.connect(request_timeout=60) as cluster:
        assert cluster.counter("hits").add("ann", ttl=600) == 1
        oarlock_member.advance(600)
        assert cluster.counter("hits").get("ann") == 0
        with pytest.raises(oarlock.LockLost), cluster.lock("report"):
            oarlock_member.revoke("report")
    assert run(["replica", "list", "--endpoints", oarlock_member.url]) == 0
    assert "hits" in capsys.readouterr().out


def test_ctrl_c_interrupts_a_blocking_call(oarlock_member):
    def interrupt():
        signal.raise_signal(signal.SIGINT) if os.name == "nt" else os.kill(os.getpid(), signal.SIGINT)

    def wait_for_ever():
        threading.Timer(0.5, interrupt).start()
        cluster.queue("empty", str).take().run(print)

    with oarlock.sync.connect(request_timeout=60) as cluster, pytest.raises(KeyboardInterrupt):
        wait_for_ever()


def test_the_files_of_a_cluster_can_be_written_and_renewed(tmp_path):
    assert run(["replica", "init", str(tmp_path), f"a=127.0.0.1:{PortReservation().take()}"]) == 0
    assert run(["replica", "renew", str(tmp_path)]) == 0


def test_a_member_runs_in_memory(port):
    with replica(None, port) as member:
        assert member.submit(Counter.add, "oars") == 1
        assert member.snapshot()


@pytest.mark.processes
def test_the_lab_opens_a_browser_plays_and_ends_with_ctrl_c(monkeypatch):
    pages = []

    def browse(url):
        example = EXAMPLES["vote_granted_twice"]
        commands = [example.commands[0], (0, "without vote_granted_twice"), *example.commands[1:]]
        body = json.dumps({"commands": commands, "until": example.until, "code_since": 0}).encode()
        try:
            for path, data in (
                ("", None),
                ("lessons/election.json", None),
                ("advance", body),
                ("save", body),
            ):
                with urlopen(Request(url + path, data, {"content-type": "application/json"})) as page:
                    pages.append(page.read().decode())
        finally:
            signal.raise_signal(signal.SIGINT)

    monkeypatch.setattr(webbrowser, "open", lambda url: threading.Thread(target=browse, args=[url]).start())
    if sys.platform == "linux":
        monkeypatch.setattr("oarlock.cli.tools.lab.sys", type("sys", (), {"platform": "darwin"}))
    assert run(["lab", "--port=0"]) in (0, 130)
    assert len(pages) == 4
    assert json.loads(pages[2])["events"]
    assert "â€" not in "".join(pages)  # UTF-8 that was read in Windows' default encoding


@on_unix
def test_a_durable_member_flushes_the_disks_cache(tmp_path, port, monkeypatch):
    import fcntl

    commands, real = [], fcntl.fcntl
    monkeypatch.setattr(fcntl, "fcntl", lambda fd, *rest: commands.append(rest[0]) or real(fd, *rest))
    for starts in (1, 2):
        with replica(tmp_path, port) as member:
            commands.clear()
            assert member.submit(Counter.add, "starts") == starts
            assert fcntl.F_FULLFSYNC in commands


@on_unix
def test_a_clusters_files_and_their_names_flush_the_disks_cache(tmp_path, monkeypatch):
    import fcntl

    flushed, real = set(), fcntl.fcntl
    monkeypatch.setattr(fcntl, "fcntl", lambda fd, *rest: flushed.add(os.fstat(fd).st_ino) or real(fd, *rest))
    directory = tmp_path / "cluster"
    assert run(["replica", "init", str(directory), "a=127.0.0.1"]) == 0
    assert flushed == {each.stat().st_ino for each in (tmp_path, directory, *directory.iterdir())}
    flushed.clear()
    assert run(["replica", "renew", str(directory), "--force"]) == 0
    assert flushed == {each.stat().st_ino for each in (directory, directory / "a.toml")}


@on_unix
def test_the_demo_starts_and_can_pause_a_member(tmp_path):
    command = [sys.executable, "-m", "oarlock.cli", "demo", "--lab", "--no-browser"]
    environment = {**os.environ, "TMPDIR": str(tmp_path)}
    with subprocess.Popen(command, stdout=subprocess.PIPE, text=True, env=environment) as demo:
        try:
            url = next(line for line in demo.stdout if line.startswith("Watch")).split()[-1]
            body = b'{"name": "m1", "act": "pause"}'
            urlopen(Request(f"{url}process", body, {"content-type": "application/json"})).close()
        finally:
            demo.terminate()
            demo.communicate()
    assert demo.returncode == 0
