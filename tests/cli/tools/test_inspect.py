"""`oarlock inspect` shows what is on the disk, and changes nothing."""

from pathlib import Path

import pytest

from oarlock.server.processes import ProcessCluster
from tests.cli.conftest import UNSYNCED, Oarlock, running

pytestmark = pytest.mark.processes


def test_a_backup_and_a_data_directory_are_shown(oarlock: Oarlock, tmp_path: Path) -> None:
    backup = tmp_path / "backup.db"
    for cluster in running(ProcessCluster(tmp_path, size=1, flags=UNSYNCED)):
        endpoint = f"--endpoints={cluster.endpoints[0]}"
        for arguments in (
            ("put", "k", "v\n"),
            ("put", "k", "w"),
            ("del", "k"),
            ("snapshot", "save", str(backup)),
        ):
            assert oarlock(*arguments, endpoint)[0] == 0
        cluster.members[0].terminate()
    assert oarlock("inspect", str(backup), "--bucket", "key") == (
        0,
        '2.0 put "k" "v\\n" (version 1)\n3.0 put "k" "w" (version 2)\n4.0 delete "k"\n',
        "",
    )
    code, out, _ = oarlock("inspect", str(backup))
    assert (code, "  key: 3 entries\n" in out) == (0, True)
    code, out, _ = oarlock("inspect", str(backup), "--bucket", "meta", "--limit", "1")
    assert (code, out.split()[0]) == (0, '"consistent_index"')
    assert "only alarm, auth, authRoles" in oarlock("inspect", str(backup), "--bucket", "x")[2]
    assert "-1 is not in the range" in oarlock("inspect", str(backup), "--limit", "-1")[2]

    directory = tmp_path / "m1"
    before = {
        path: path.read_bytes() for path in directory.rglob("*") if path.is_file() and path.name != "LOCK"
    }
    code, out, _ = oarlock("inspect", str(directory))
    assert (code, out.splitlines()[0].startswith("Member m1 (")) == (0, True)
    assert {path: path.read_bytes() for path in before} == before
