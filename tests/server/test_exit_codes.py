"""`oarlock serve` ends with code 2, after which systemd gives up, only if a retry cannot help."""

import asyncio
import errno
import os
import socket
import subprocess
import sys
from functools import partial
from pathlib import Path

import pytest

from oarlock.errors import DataDirError, UsageError
from oarlock.node import replacement
from oarlock.server.processes import HOST, PortReservation
from oarlock.server.transient_errors import is_transient
from oarlock.storage import DataDir
from oarlock.transport.joining import ask_to_join
from tests.polling import PATIENCE

pytestmark = pytest.mark.processes

FAILING = """
import socket, sys
from oarlock.cli import main

event, part, number = sys.argv[1:4]
del sys.argv[1:4]

def fail(name, arguments):
    if name == event and part in str(arguments):
        raise (socket.gaierror if int(number) < 0 else OSError)(int(number), "injected")

sys.addaudithook(fail)
main()
"""


@pytest.mark.sampled(2)
@pytest.mark.parametrize(
    ("event", "part", "number", "code"),
    [
        ("socket.bind", HOST, errno.EADDRNOTAVAIL, 1),
        ("socket.bind", HOST, socket.EAI_AGAIN, 1),
        ("socket.bind", HOST, errno.EACCES, 2),
        ("open", "IDENTITY", errno.EIO, 1),
        ("open", "settings.toml", errno.EIO, 1),
        ("open", "settings.toml", errno.ENOENT, 2),
    ],
)
def test_the_exit_code_says_whether_a_retry_may_help(
    tmp_path: Path, event: str, part: str, number: int, code: int
) -> None:
    ports = PortReservation()
    (tmp_path / "settings.toml").write_text(
        "".join(f'listen-{kind}-urls = "http://{HOST}:{ports.take()}"\n' for kind in ("client", "peer"))
    )
    command = [
        sys.executable,
        "-c",
        FAILING,
        event,
        part,
        str(number),
        "serve",
        "--config-file=settings.toml",
    ]
    try:
        done = subprocess.run(command, cwd=tmp_path, capture_output=True, text=True, timeout=PATIENCE)
    finally:
        ports.close()
    assert done.returncode == code, done.stderr
    assert done.stderr.splitlines()[-1].startswith("oarlock: ")
    assert "injected" in done.stderr or os.strerror(number) in done.stderr


def test_a_cluster_that_cannot_be_reached_may_be_reached_later(monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(replacement, "RETRY_SECONDS", 0)
    ports = PortReservation()
    try:
        ask = partial(ask_to_join, [f"http://{HOST}:{ports.take()}"], [f"http://{HOST}:1"], "a")
        with pytest.raises(UsageError) as raised:
            asyncio.run(replacement.retry_join(ask, print, forever=False))
    finally:
        ports.close()
    assert is_transient(raised.value)


def test_a_disk_that_is_not_mounted_may_be_mounted_later(tmp_path: Path) -> None:
    (tmp_path / "data").symlink_to(tmp_path / "disk" / "data")
    with pytest.raises(DataDirError, match="is its disk mounted") as raised:
        DataDir.open(tmp_path / "data", cluster_id=1, member_id=1)
    assert is_transient(raised.value)
