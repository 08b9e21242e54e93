"""The programs that the guides show for comparison work with PySyncObj, python-etcd3 and kazoo."""

import asyncio
import os
import re
import socket
import subprocess
import sys
from collections.abc import Iterator
from contextlib import closing, suppress
from pathlib import Path

import pytest

from oarlock.server.processes import HOST, PortReservation, ProcessCluster
from tests.polling import PATIENCE, insist
from tests.settings import download_failed
from tests.test_docs import ROOT, blocks

pytestmark = pytest.mark.peers

GUIDE = ROOT / "docs/guide"
ETCD3 = [
    "etcd3==0.12.0",
    "grpcio==1.86.1",
    "protobuf==3.20.3",
    "six==1.17.0",
    "tenacity==9.2.1",
    "typing-extensions==4.16.0",
]
ZOOKEEPER = Path("/usr/share/java/zookeeper.jar")


def install(directory: Path, *pins: str) -> None:
    """Install packages beside a program, because etcd3's protobuf conflicts with ours."""
    command = [sys.executable, "-m", "pip", "install", "-q", "--no-deps", "--no-compile", "--target"]
    try:
        subprocess.run(
            [*command, directory / "packages", *pins], capture_output=True, check=True, timeout=200
        )
    except subprocess.SubprocessError as error:
        download_failed(f"{pins[0]} cannot be installed: {error} {getattr(error, 'stderr', '')}")


def output_of(program: str, directory: Path, *arguments: str, lines: str = "") -> str:
    done = subprocess.run(
        [sys.executable, "-c", program, *arguments],
        input=lines,
        capture_output=True,
        text=True,
        cwd=directory,
        env={**os.environ, "PYTHONPATH": str(directory / "packages")},
        timeout=PATIENCE,
    )
    assert done.returncode == 0, done.stderr
    return done.stdout


def test_the_programs_with_pysyncobj(tmp_path: Path) -> None:
    """Each has one member, because PySyncObj fails a call during which the leader changes."""
    install(tmp_path, "pysyncobj==0.3.17")
    programs = blocks(GUIDE / "library/from-pysyncobj.md", "python")[:6:2]
    dialogues = [("ann 2\nann 3\n", "2\n5\n"), ("oar 5\nsail 9\n", "1\n2\n"), ("door\n", "True\n")]
    for name, program, (lines, expected) in zip("abc", programs, dialogues, strict=True):
        with closing(PortReservation()) as ports:
            hosts = {name: f"{HOST}:{ports.take()}"}
            alone, count = re.subn(r"(?m)^HOSTS = .*", f"HOSTS = {hosts}", program)
            assert count == 1
            assert output_of(alone, tmp_path, name, lines=lines) == expected


async def test_the_program_with_etcd3(tmp_path: Path) -> None:
    await asyncio.to_thread(install, tmp_path, *ETCD3)
    program, _ = blocks(GUIDE / "server/from-etcd3.md", "python")
    async with ProcessCluster(tmp_path / "cluster", 1) as cluster:
        program, count = re.subn("port=2379", f"port={cluster.endpoints[0].rpartition(':')[2]}", program)
        assert count == 1
        program = program.replace("timeout=5", "timeout=60").replace("ttl=10", "ttl=60")  # for a busy machine
        printed = await asyncio.to_thread(output_of, program, tmp_path)
    assert (
        printed == "config/color red\nconfig/size 12\nworking: True\nregistered: None\nchanged: config/size\n"
    )


@pytest.fixture
def zookeeper(tmp_path: Path) -> Iterator[str]:
    """Run one server, and yield its address."""
    if not ZOOKEEPER.exists():
        pytest.skip("needs Debian's zookeeper")

    def is_serving() -> None:
        answer = b""
        with suppress(OSError), socket.create_connection((HOST, port), timeout=1) as connection:
            connection.sendall(b"srvr")
            answer = connection.recv(1000)
        assert b"Zookeeper version" in answer

    with closing(PortReservation()) as ports:
        port, settings = ports.take(), tmp_path / "zoo.cfg"
        settings.write_text(
            f"dataDir={tmp_path}\nclientPort={port}\nclientPortAddress={HOST}\nadmin.enableServer=false\n"
        )
        path = f"{ZOOKEEPER}:{ZOOKEEPER.with_name('slf4j-nop.jar')}"
        main_class = "org.apache.zookeeper.server.ZooKeeperServerMain"
        with subprocess.Popen(["java", "-Xmx128m", "-cp", path, main_class, settings]) as server:
            try:
                insist(is_serving)
                yield f"{HOST}:{port}"
            finally:
                server.kill()


def test_the_program_with_kazoo(zookeeper: str, tmp_path: Path) -> None:
    install(tmp_path, "kazoo==2.11.0")
    program, _ = blocks(GUIDE / "library/from-kazoo.md", "python")
    program, count = re.subn("127.0.0.1:2181", zookeeper, program)
    assert count == 1
    assert output_of(program, tmp_path) == "locked\nb'oar'\n"
