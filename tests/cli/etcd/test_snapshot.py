"""`oarlock snapshot save` and `snapshot status`."""

import errno
import json
import os
import subprocess
import sys
from pathlib import Path

import pytest

from oarlock.server.processes import ProcessCluster
from tests.cli.conftest import Oarlock

pytestmark = pytest.mark.processes


def test_the_status_of_a_saved_snapshot_matches_the_member(
    oarlock: Oarlock, member: ProcessCluster, tmp_path: Path
) -> None:
    file, endpoint = tmp_path / "backup.db", f"--endpoints={member.endpoints[0]}"
    for key in "aab":
        oarlock("put", key, "x", endpoint)
    assert oarlock("snapshot", "save", str(file), endpoint) == (0, f"Snapshot saved at {file}\n", "")
    _, hashes, _ = oarlock("endpoint", "hashkv", endpoint, "-w", "json")
    size = file.stat().st_size
    _, out, _ = oarlock("snapshot", "status", str(file), "-w", "json")
    digest = json.loads(hashes)[0]["HashKV"]["hash"]
    assert json.loads(out) == {"hash": digest, "revision": 4, "totalKey": 2, "totalSize": size}
    code, out, _ = oarlock("snapshot", "status", str(file))
    assert (code, out.split(", ")[:3]) == (0, [f"{digest:x}", "4", "2"])
    assert oarlock("hashkv", str(file)) == (0, f"{digest}, 4, -1\n", "")
    assert oarlock("hashkv", str(file), "--rev=9")[0] == 1
    assert "-1" in oarlock("hashkv", str(file), "--rev=-1")[2]


def test_a_snapshot_can_be_written_to_standard_output(member: ProcessCluster, tmp_path: Path) -> None:
    endpoint = f"--endpoints={member.endpoints[0]}"
    command = [sys.executable, "-m", "oarlock.cli", "snapshot", "save"]
    saved = subprocess.run([*command, "-", endpoint], capture_output=True, timeout=120, check=True)
    assert saved.stderr == b"Snapshot saved at -\n"
    file = tmp_path / "backup.db"
    file.write_bytes(saved.stdout)
    subprocess.run([*command[:-1], "status", str(file)], capture_output=True, timeout=120, check=True)


def test_saving_to_a_link_or_pipe_does_not_replace_it(
    oarlock: Oarlock, member: ProcessCluster, tmp_path: Path
) -> None:
    endpoint = f"--endpoints={member.endpoints[0]}"
    link, file, pipe = tmp_path / "newest.db", tmp_path / "monday.db", tmp_path / "pipe"
    link.symlink_to(file)
    os.mkfifo(pipe)
    for _ in range(2):
        assert oarlock("snapshot", "save", str(link), endpoint)[0] == 0
    with subprocess.Popen(["cat", pipe], stdout=subprocess.DEVNULL):
        assert oarlock("snapshot", "save", str(pipe), endpoint)[0] == 0
    assert link.is_symlink()
    assert file.is_file()
    assert pipe.is_fifo()


def test_an_unwritable_file_is_reported_in_one_line(
    oarlock: Oarlock, member: ProcessCluster, tmp_path: Path
) -> None:
    file = tmp_path / "no" / "backup.db"
    code, out, err = oarlock("snapshot", "save", str(file), f"--endpoints={member.endpoints[0]}")
    assert (code, out, err) == (1, "", f"oarlock: {file}: No such file or directory\n")


def test_a_damaged_snapshot_is_refused(oarlock: Oarlock, member: ProcessCluster, tmp_path: Path) -> None:
    file = tmp_path / "backup.db"
    oarlock("snapshot", "save", str(file), f"--endpoints={member.endpoints[0]}")
    data = bytearray(file.read_bytes())
    data[len(data) // 2] ^= 1
    file.write_bytes(data)
    code, out, err = oarlock("snapshot", "status", str(file))
    assert (code, out) == (1, "")
    assert "its checksum is wrong" in err


@pytest.mark.parametrize("command", [("snapshot", "status"), ("hashkv",)])
def test_checking_a_snapshot_on_a_read_only_root_asks_for_tmpdir(
    oarlock: Oarlock, member: ProcessCluster, tmp_path: Path, monkeypatch: pytest.MonkeyPatch, command
) -> None:
    file = str(tmp_path / "backup.db")
    oarlock("snapshot", "save", file, f"--endpoints={member.endpoints[0]}")

    def read_only(*arguments) -> None:
        raise OSError(errno.EROFS, os.strerror(errno.EROFS))

    monkeypatch.setattr(os, "mkdir", read_only)
    assert "set TMPDIR to a writable directory" in oarlock(*command, file)[2]
