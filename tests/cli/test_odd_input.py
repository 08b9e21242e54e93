"""Odd files and input get the right result, or one line that names the cause."""

import subprocess
import sys
from pathlib import Path

import pytest

from oarlock.server.processes import ProcessCluster
from oarlock.server.settings import load_settings
from tests.cli.conftest import Oarlock

pytestmark = pytest.mark.processes


def test_the_version_has_an_option(oarlock: Oarlock) -> None:
    assert oarlock("--version") == oarlock("version")


@pytest.mark.parametrize(
    ("flag", "end"),
    [
        ("initial-election-tick-advance=false", "campaigns early, except with --lease-reads"),
        ("experimental-enable-lease-checkpoint", "the leader changes, except with --unlogged-renewals"),
        ("experimental-stop-grpc-service-on-defrag", "during defragmentation, and other requests wait"),
    ],
)
def test_the_warning_about_an_ignored_flag_says_what_the_member_does(flag: str, end: str) -> None:
    [warning] = load_settings([f"--{flag}"], {}).warnings
    assert warning.endswith(end)


def test_a_damaged_record_is_shown_as_such(oarlock: Oarlock, member: ProcessCluster, tmp_path: Path) -> None:
    backup = tmp_path / "backup.db"
    for arguments in (("put", "damaged", "v"), ("put", "intact", "v"), ("snapshot", "save", str(backup))):
        assert oarlock(*arguments, f"--endpoints={member.endpoints[0]}")[0] == 0
    backup.write_bytes(backup.read_bytes().replace(b"\x0a\x07damaged", b"\x0a\x7fdamaged"))
    code, out, err = oarlock("inspect", str(backup), "--bucket", "key")
    assert (code, " damaged: " in out, 'put "intact"' in out) == (1, True, True)
    assert err == f"oarlock: {backup} is damaged: 1 of these records cannot be decoded\n"


WITHOUT_PRIVILEGES = """
import ctypes, sys
from oarlock.cli import main

header, nothing = (ctypes.c_uint32 * 2)(0x20080522, 0), (ctypes.c_uint32 * 6)()
assert ctypes.CDLL(None).capset(header, nothing) == 0  # so that modes also apply to root
main()
"""


@pytest.mark.parametrize("command", [("serve", "--data-dir"), ("inspect",)])
def test_a_data_directory_without_permissions_gets_one_line(command: tuple[str, ...], tmp_path: Path) -> None:
    directory = tmp_path / "data"
    directory.mkdir(mode=0o400)
    done = subprocess.run(
        [sys.executable, "-c", WITHOUT_PRIVILEGES, *command, directory], capture_output=True, text=True
    )
    assert (done.returncode, done.stderr.count("\n")) == (2, 1), done.stderr
    assert str(directory) in done.stderr
    assert "Permission denied" in done.stderr
