"""The programs in the guide to SQLite work as shown."""

import runpy
import sqlite3
import subprocess
import sys
from contextlib import closing
from pathlib import Path

import pytest

from oarlock.server.processes import PortReservation
from oarlock.sim import storm
from tests.platforms import not_on_windows
from tests.polling import insist
from tests.test_docs import ROOT, blocks

LEDGER, PROGRAM, TESTS, UPGRADE, COPY = blocks(ROOT / "docs/guide/library/sqlite.md", "python")


@pytest.mark.slow
def test_the_tests_pass(tmp_path: Path) -> None:
    (path := tmp_path / "tests.py").write_text(LEDGER + TESTS.replace("from ledger import Ledger", ""))
    tests = runpy.run_path(str(path))
    tests["test_an_overdraft_leaves_no_trace"]()
    tests["test_the_members_agree"](lambda cls, seeds: storm(cls, seeds=[1], seconds=1, members=3))


def run_until_exported(directory: Path, number: int) -> None:
    def has_exported() -> None:
        assert (directory / f"transfers/{number}.txt").exists()

    def has_stopped() -> None:
        assert any(directory.glob("data/sqlite/*/KEPT"))
        assert not any(each.is_socket() for each in (directory / "data").iterdir())

    with subprocess.Popen([sys.executable, "program.py"], cwd=directory) as program:
        try:
            insist(has_exported)
        finally:
            program.kill()
    insist(has_stopped)


@pytest.mark.sampled(1)
@pytest.mark.processes
@pytest.mark.parametrize("builds", [(None, None), ("old", "new")], ids=["shared", "build+shared"])
@not_on_windows("shared=True is refused there")
def test_the_exporter_continues_after_a_kill_and_an_upgrade(
    tmp_path: Path, builds: tuple[str | None, ...]
) -> None:
    header, _, method = UPGRADE.split("\n", 2)
    upgraded = LEDGER.replace("class Ledger(oarlock.SqliteMachine):", header) + method
    with closing(PortReservation()) as ports:
        before, after = PROGRAM.replace("7001", str(ports.take())).split("shared=True")
        for number, code, build in zip((1, 2), (LEDGER, upgraded), builds, strict=True):
            (tmp_path / "program.py").write_text(f"{before}build={build!r}, shared=True{after}")
            (tmp_path / "ledger.py").write_text(code)
            run_until_exported(tmp_path, number)
    assert [each.read_text() for each in tmp_path.glob("transfers/*")] == ["ann paid bob 30\n"] * 2
    subprocess.run([sys.executable, "-c", f"from ledger import *\n{COPY}"], cwd=tmp_path, check=True)
    with closing(sqlite3.connect(tmp_path / "ledger.db")) as plain:
        assert plain.execute("select sum(cents) from audit indexed by by_source").fetchall() == [(60,)]
