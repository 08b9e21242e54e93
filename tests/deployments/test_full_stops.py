"""Containers under gunicorn stop together, and start with the next build. ``ROUNDS=10`` does so ten times."""

import os
from pathlib import Path

import pytest

from tests.deployments.containers import Release, containers_in
from tests.settings import scaled

pytestmark = [pytest.mark.processes, pytest.mark.peers]

ROUNDS = int(os.environ.get("ROUNDS", scaled(1, nightly=10)))
SHOP = """
import oarlock

class Shop(oarlock.SqliteMachine):
    schema = "create table visits (id integer primary key, key text, build integer, page blob);"

    @oarlock.command
    def visit(self, key: str) -> tuple[int, int]:
        sql = "insert into visits (key, build, page) values (?, {build}, zeroblob(20000))"
        return self.db.execute(sql, (key,)).lastrowid, {build}

    @oarlock.query
    def visits(self) -> list[tuple[str, int, int]]:
        return self.db.execute("select key, id, build from visits order by id").fetchall()
"""


def release(build: int) -> Release:
    """Return a release whose rows name it, so that a replay by another build would show."""
    return Release(SHOP.format(build=build), str(build))


@pytest.mark.lengthy
@pytest.mark.timeout(120 + 60 * ROUNDS)
@pytest.mark.parametrize("names", ["a", "abc"])
def test_each_build_serves_after_a_full_stop_and_keeps_every_answer(tmp_path: Path, names: str) -> None:
    with containers_in(tmp_path, names) as containers:
        with containers.load("visit") as ledger:
            for build in range(ROUNDS + 1):
                containers.stop()
                # A killed member leaves its socket behind, even if it happens to have a recent snapshot.
                assert not any(os.path.lexists(each.data_dir / "SOCKET") for each in containers.values())
                containers.start(release(build))
                containers.until_healthy()
                ledger.until_answered(names, 20)
        assert {build for _, build in ledger.answers.values()} == set(range(ROUNDS + 1))
        for container in containers.values():
            rows = container.query("visits")
            stored = {key: answer for key, *answer in rows}
            assert len(stored) == len(rows)
            assert ledger.answers.items() <= stored.items()
        print(f"{names}: {ROUNDS} full stops, {len(ledger.answers)} answers, {len(ledger.errors)} errors")


def test_a_killed_sole_member_goes_on_with_the_next_build(tmp_path: Path) -> None:
    """The log holds statements, so the next build restores the rows that the killed one wrote."""
    with containers_in(tmp_path, "a", ["--preload"], join=None, bootstrap_expect=None) as containers:
        sole = containers["a"]
        sole.settings["initial_cluster"] = {"a": sole.settings.pop("peer_url")}
        containers.start(release(1))
        containers.until_healthy()
        sole.submit("visit", "first")
        containers.kill()
        containers.start(release(2))
        containers.until_healthy()
        sole.submit("visit", "later")
        assert sole.query("visits") == [["first", 1, 1], ["later", 2, 2]]


def test_a_reload_changes_the_build_without_a_failed_call(tmp_path: Path) -> None:
    with containers_in(tmp_path, "a", ["--workers=1"], request_timeout=25) as containers:
        containers.start(release(1))
        containers.until_healthy()
        with containers.load("visit") as ledger:
            ledger.until_answered("a")
            containers.reload(release(2))
            ledger.until_answered("a")
        assert not ledger.errors
        assert not ledger.unanswered
        assert {build for _, build in ledger.answers.values()} == {1, 2}
        assert {key: answer for key, *answer in containers["a"].query("visits")} == ledger.answers
