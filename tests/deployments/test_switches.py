"""Migrations and edits under gunicorn, with calls on every member. No call to a healthy member may fail."""

from collections.abc import Iterator
from pathlib import Path

import pytest

from tests.deployments.containers import Containers, Ledger, Release, containers_in
from tests.polling import insist

pytestmark = [pytest.mark.processes, pytest.mark.peers, pytest.mark.timeout(300)]

OBJECTS = """
import oarlock

class Shop(oarlock.StateMachine, version={version}):
    payments: list[tuple[str, int]]

    def __init__(self) -> None:
        self.payments = []

    @oarlock.command
    def pay(self, key: str) -> float:
        self.payments.append((key, {price} * {unit}))
        return sum(amount for _, amount in self.payments) / {unit}

    @oarlock.query
    def paid(self) -> list[tuple[str, float]]:
        return [(key, amount / {unit}) for key, amount in self.payments]

    if {version} == 2:
        @oarlock.upgrade(to=2)
        def to_cents(self) -> None:
            self.payments = [(key, 100 * amount) for key, amount in self.payments]
            if {fails} and len(self.payments) > 1:
                raise ValueError("UNIQUE constraint failed")
"""
TABLES = """
import oarlock

class Shop(oarlock.SqliteMachine, version={version}):
    schema = "create table payments (key text, amount1 integer)"

    @oarlock.command
    def pay(self, key: str) -> float:
        self.db.execute("insert into payments (key, amount{unit}) values (?, {price} * {unit})", (key,))
        return self.db.execute("select total(amount{unit}) / {unit} from payments").fetchone()[0]

    @oarlock.query
    def paid(self) -> list[tuple[str, float]]:
        return self.db.execute("select key, amount{unit} / {unit}.0 from payments order by rowid").fetchall()

    if {version} == 2:
        @oarlock.upgrade(to=2)
        def to_cents(self) -> None:
            self.db.execute("alter table payments add column amount100 integer")
            self.db.execute("update payments set amount100 = 100 * amount1")
            if {fails}:
                self.db.execute("create unique index by_amount on payments (amount100)")
"""


class Till:
    """Three containers under load. Each release has its own price, and each answer is the total in euros."""

    def __init__(self, containers: Containers, source: str) -> None:
        def release(build: str, price: int, version: int = 1, *, fails: bool = False) -> Release:
            unit = 1 if version == 1 else 100
            return Release(source.format(version=version, price=price, unit=unit, fails=fails), build)

        self.containers, self.ledger = containers, Ledger()
        self.old, self.edited = release("old", 1), release("old", 2)
        self.cents, self.broken = release("cents", 3, 2), release("broken", 4, 2, fails=True)

    def deploy(self, release: Release, names: str, problem: str = "", *, kill: bool = False) -> None:
        """Restart members one at a time. Each has to become healthy, or to have the given problem."""
        for name in names:
            (self.containers.kill if kill else self.containers.stop)(name)
            self.containers.start(release, name)
            if problem:
                self.containers.until_problem(name, problem)
            else:
                self.containers.until_healthy(name)
            self.ledger.until_answered("abc")

    def prices(self) -> list[float]:
        """Check all answers on each member, and return the prices in the order in which they were paid."""
        self.ledger.until_answered("abc")
        assert not self.ledger.errors
        answers = self.ledger.answers.copy()
        for container in self.containers.values():
            rows, total, totals = container.query("paid"), 0, {}
            for key, euros in rows:
                totals[key] = total = total + euros
            assert len(totals) == len(rows)
            assert answers.items() <= totals.items()
        return [*dict.fromkeys(euros for _, euros in rows)]


@pytest.fixture(params=[OBJECTS, TABLES], ids=["objects", "sqlite"])
def till(request: pytest.FixtureRequest, tmp_path: Path) -> Iterator[Till]:
    with containers_in(tmp_path, "abc", ["--workers=1", "--threads=3"], request_timeout=25) as containers:
        till = Till(containers, request.param)
        containers.start(till.old)
        containers.until_healthy()
        with containers.load("pay") as till.ledger:
            till.ledger.until_answered("abc")
            yield till


@pytest.mark.lengthy
def test_a_migration_precedes_its_commands_and_the_old_build_cannot_return(till: Till) -> None:
    till.deploy(till.cents, "ab")
    assert till.prices() == [1, 3]
    till.containers.until_healthy("c")
    till.deploy(till.cents, "c")
    for name in "ab":
        till.containers.kill(name)
        till.containers.start(till.old, name)
        till.ledger.until_answered("abc")
    till.containers.until_problem("b", "its class has version 1, and the state was migrated to version 2")
    assert till.prices() == [1, 3]


@pytest.mark.lengthy
def test_a_failed_migration_changes_nothing_and_is_rolled_back_or_corrected(till: Till) -> None:
    till.deploy(till.broken, "a")
    till.deploy(till.broken, "b", "UNIQUE constraint failed")
    assert till.prices() == [1]
    till.containers.until_healthy("ac")
    assert "UNIQUE constraint failed" in till.containers["b"].log()
    till.deploy(till.old, "b", kill=True)
    assert till.prices() == [1]
    till.deploy(till.cents, "ab")
    assert till.prices() == [1, 3]


@pytest.mark.sampled(1)
def test_edited_code_under_the_same_name_takes_no_answer_back(till: Till) -> None:
    till.containers.reload(till.edited, "a")
    assert till.prices() == [1]
    for name in "bc":
        till.containers.until_healthy()
        till.containers.reload(till.edited, name)

    def has_switched() -> None:
        assert till.containers["a"].query("paid")[-1][1] == 2

    insist(has_switched)
    assert till.prices() == [1, 2]
    assert not till.ledger.unanswered
