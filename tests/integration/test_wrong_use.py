"""Mistakes in the usage cause exit code 2, and what may pass exit code 1, each with one clear line."""

import json
import os
import socket
import subprocess
from collections.abc import Iterator
from pathlib import Path

import pytest

from oarlock.server.processes import HOST, OARLOCK, PortReservation, ProcessCluster

pytestmark = pytest.mark.processes


@pytest.fixture
def ports() -> Iterator[PortReservation]:
    reservation = PortReservation()
    yield reservation
    reservation.close()


def serve(directory: Path, *flags: str) -> subprocess.CompletedProcess[str]:
    """Run a server that is expected to refuse its settings."""
    environment = {key: value for key, value in os.environ.items() if not key.startswith("OARLOCK_")}
    return subprocess.run(
        [*OARLOCK, *flags], cwd=directory, capture_output=True, text=True, timeout=120, env=environment
    )


def refusal(done: subprocess.CompletedProcess[str], code: int = 2) -> str:
    """Return the only line of its output."""
    assert done.returncode == code, done.stderr
    assert "Traceback" not in done.stderr
    lines = [line for line in done.stderr.splitlines() if line.startswith("oarlock: ")]
    assert len(lines) == 1, done.stderr
    assert done.stdout == ""
    return lines[0]


def urls(client: int, peer: int) -> list[str]:
    return [
        *("--listen-client-urls", f"http://{HOST}:{client}", "--listen-peer-urls", f"http://{HOST}:{peer}"),
        *("--initial-advertise-peer-urls", f"http://{HOST}:{peer}"),
    ]


@pytest.mark.parametrize("which", ["client", "peer"])
def test_a_port_in_use_is_refused(tmp_path: Path, ports: PortReservation, which: str) -> None:
    taken = ports.take()
    with socket.create_server((HOST, taken)):
        flags = urls(taken, ports.take()) if which == "client" else urls(ports.take(), taken)
        line = refusal(serve(tmp_path, *flags), 1)
    assert f"{HOST}:{taken}" in line
    assert "in use" in line


async def test_a_data_directory_that_is_in_use_is_refused(tmp_path: Path, ports: PortReservation) -> None:
    async with ProcessCluster(tmp_path, size=1) as cluster:
        command = [flag for flag in cluster.members[0].command if flag not in OARLOCK]
        line = refusal(serve(tmp_path, *command), 1)
        assert f"in use by process {cluster.members[0].pid}" in line
        assert str(tmp_path / "m1") in line


async def test_another_token_is_ignored_with_a_warning_once_there_is_data(tmp_path: Path) -> None:
    """etcd's documentation restores with a new token, and leaves the old one in the unit file."""
    async with ProcessCluster(tmp_path, size=1) as cluster:
        member = cluster.members[0]
        identity = json.loads((tmp_path / "m1" / "IDENTITY").read_text())
        assert member.terminate() == 0
        member.command += ("--initial-cluster-token", "another")
        member.start()
        await member.wait_ready()
        log = member.log_tail()
        assert f"m1 belongs to member {identity['member_id']} of cluster {identity['cluster_id']}" in log
        assert "The token another is ignored" in log


def test_a_name_that_is_not_in_the_initial_cluster_is_refused(tmp_path: Path) -> None:
    line = refusal(serve(tmp_path, "--name", "x", "--initial-cluster", "a=http://h:1,b=http://h:2"))
    assert "no member 'x'" in line


def test_an_unwritable_data_directory_is_refused(tmp_path: Path, ports: PortReservation) -> None:
    (tmp_path / "file").write_text("not a directory")
    for path in (tmp_path / "file" / "below", Path("/proc/oarlock")):
        line = refusal(serve(tmp_path, "--data-dir", str(path), *urls(ports.take(), ports.take())))
        assert str(path) in line


def test_an_invalid_url_is_refused(tmp_path: Path) -> None:
    assert "cannot parse URL 'nonsense'" in refusal(serve(tmp_path, "--listen-client-urls", "nonsense"))


def test_contradictory_peer_urls_are_refused(tmp_path: Path) -> None:
    line = refusal(
        serve(
            tmp_path,
            *("--name", "a", "--initial-cluster", "a=http://h:1"),
            *("--initial-advertise-peer-urls", "http://h:2"),
        )
    )
    assert "differ" in line


@pytest.mark.parametrize("flags", [("--bogus",), ("--cert-file", "x"), ("--name",), ("surplus",)])
def test_invalid_flags_are_refused(tmp_path: Path, flags: tuple[str, ...]) -> None:
    refusal(serve(tmp_path, *flags))


def test_joining_without_an_address_is_refused(tmp_path: Path) -> None:
    line = refusal(serve(tmp_path, "--initial-cluster-state", "existing"))
    assert "--initial-cluster-state existing needs --join" in line


def test_joining_through_an_unreachable_member_fails(tmp_path: Path, ports: PortReservation) -> None:
    line = refusal(serve(tmp_path, *urls(ports.take(), ports.take()), "--join", "http://127.0.0.1:99999"))
    assert "--join: cannot parse URL" in line


async def test_a_damaged_log_is_reported_with_file_and_offset(tmp_path: Path) -> None:
    async with ProcessCluster(tmp_path, size=1) as cluster:
        member = cluster.members[0]
        assert member.terminate() == 0
        segment = sorted((tmp_path / "m1" / "wal").glob("*.log"))[0]
        with segment.open("r+b") as file:
            content = file.read(4096)
            position = content.index(b"m1")  # in the first record, which has the configuration
            file.seek(position)
            file.write(b"m2")
        command = [flag for flag in member.command if flag not in OARLOCK]
        line = refusal(serve(tmp_path, *command), code=1)
        assert f"{segment}: corrupt at offset" in line


async def test_etcds_flags_without_effect_are_accepted_with_a_warning(tmp_path: Path) -> None:
    flags = ("--max-wals", "5", "--logger=zap", "--enable-pprof")
    async with ProcessCluster(tmp_path, size=1, flags=flags) as cluster:
        printed = cluster.members[0].log_tail(100)
    for flag in ("max-wals", "logger", "enable-pprof"):
        assert f"--{flag} has no effect: " in printed
