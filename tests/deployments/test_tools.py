"""Snapshots on demand, backups, restores and the listing of a log, from a program and the command line."""

import subprocess
import sys
from pathlib import Path

import pytest

import oarlock
from tests.deployments import banks
from tests.deployments.banks import Accounts, Bank
from tests.deployments.processes import Deployment, Refusal

pytestmark = pytest.mark.processes


def cli(*words: object, code: int = 0) -> str:
    done = subprocess.run(
        [sys.executable, "-m", "oarlock.cli", *map(str, words)], capture_output=True, text=True
    )
    assert done.returncode == code, done.stderr
    return done.stdout + done.stderr


@pytest.mark.promise
def test_a_backup_begins_a_new_cluster(tmp_path: Path) -> None:
    first, second = tmp_path / "first.backup", tmp_path / "second.backup"
    with Deployment(tmp_path / "old", kill=False) as old:
        old.start("abc", banks.NewCommand2)
        old.submit("a", banks.NewCommand2.bonus, "ann")
        assert old.call("b", "snapshot") <= old.call("b", "backup", first)
        old.submit("a", Bank.deposit, "ann", 1)
        assert "later commands" not in cli("replica", "backup", old.directory / "c", second)
        with pytest.raises(Refusal, match="cannot write the backup"):
            old.call("a", "backup", tmp_path / "missing/backup")
        with pytest.raises(Refusal, match="into the data directory"):
            old.call("a", "backup", old.directory / "a/IDENTITY")
    oarlock.replay(machine := banks.NewCommand2(), second)
    assert machine.money == {"ann": 1001}
    assert "backup of a Replica" in cli("inspect", first)
    with Deployment(tmp_path / "new", kill=False) as new:
        peers = new.options["initial_cluster"]
        for name in "ab":
            oarlock.restore(first, new.directory / name, name=name, initial_cluster=peers)
        listed = ",".join(map("=".join, peers.items()))
        restore = "replica", "restore", first, "--name", "c", "--initial-cluster"
        assert "Restore the others" in cli(*restore, listed, new.directory / "c")
        assert "Do not restore them" in cli(*restore, f"c={peers['c']}", tmp_path / "alone")
        with pytest.raises(oarlock.UsageError, match="not empty"):
            oarlock.restore(second, new.directory / "a", name="a", initial_cluster=peers)
        new.start("abc", banks.NewCommand2)
        assert new.submit("c", banks.NewCommand2.bonus, "ann") == 2000
        assert new.ask_all(Accounts.balances) == [{"ann": 2000}] * 3
        new.stop("c")
        assert "may have later commands" in cli("replica", "backup", new.directory / "c", second)
    damaged = bytearray(second.read_bytes())
    damaged[3] ^= 1
    for content in (damaged, damaged[:-1], b""):
        second.write_bytes(content)
        with pytest.raises(oarlock.StorageError, match="backup"):
            oarlock.restore(second, tmp_path / "none", name="a", initial_cluster=peers)
        assert not (tmp_path / "none").exists()


def test_an_operator_switches_the_version_and_reads_the_log(tmp_path: Path) -> None:
    with Deployment(tmp_path, kill=True, auto_upgrade=False) as cluster:
        cluster.start("ab", banks.Limited2)
        cluster.start("c", Bank)
        cluster.submit("a", banks.Limited2.deposit, "ann\x1b", 70)
        assert "have not announced version 2: c" in cli("replica", "upgrade", tmp_path / "a", code=1)
        cluster.deploy("c", banks.Limited2)
        assert "at version 2" in cli("replica", "upgrade", tmp_path / "a")
        cluster.submit("a", banks.Limited2.deposit, "bob", 1)  # A snapshot may cover the switch.
    listing = cli("inspect", tmp_path / "a")
    assert r"deposit('ann\x1b', 70)" in listing
    assert "machine/switch(2)" in listing
    assert "start the member" in cli("replica", "backup", tmp_path / "a", tmp_path / "backup", code=2)
