"""Each change in docs/guide/library/deploy-objects.md, on three processes, stopped cleanly and killed.

The result is right or a clear refusal, never a silent difference.
"""

from collections.abc import Callable
from concurrent.futures import ThreadPoolExecutor
from pathlib import Path
from typing import Any

import pytest

from tests.deployments import banks
from tests.deployments.banks import Accounts, Bank, Club, User, UserWithEmail
from tests.deployments.processes import Deployment, Refusal

pytestmark = pytest.mark.processes

Scenario = Callable[[Deployment], None]


def run(directory: Path, *scenarios: Scenario) -> None:
    """Run each scenario with both kinds of stop. They mostly wait, so they run at the same time."""

    def one(scenario: Scenario, kill: bool) -> None:
        with Deployment(directory / f"{scenario.__name__}-{kill}", kill=kill, build=False) as cluster:
            scenario(cluster)

    with ThreadPoolExecutor(2 * len(scenarios)) as pool:
        for future in [pool.submit(one, each, kill) for each in scenarios for kill in (False, True)]:
            future.result()


def open_bank(cluster: Deployment) -> None:
    cluster.start("abc", Bank)
    cluster.submit("a", Bank.deposit, "ann", 100)
    cluster.submit("a", Bank.deposit, "ann", 0)  # now a has stored that the first one is committed
    has(cluster, ann=100)


def open_club(cluster: Deployment) -> None:
    cluster.start("abc", Club)
    cluster.submit("a", Club.join, User("ann"))


def has(cluster: Deployment, **balances: int) -> None:
    assert cluster.ask_all(Accounts.balances) == [balances] * 3
    assert all(cluster.call(name, "health") for name in "abc")


def rejects(cluster: Deployment, name: str, reason: str, *call: Any) -> None:
    with pytest.raises(Refusal, match=rf"WrongVersion: .* was not executed, because the code of {reason}"):
        cluster.submit(name, *call)


def refuses(cluster: Deployment, name: str, make: type, reason: str) -> None:
    with pytest.raises(Refusal, match=reason):
        cluster.deploy(name, make)


def switched(cluster: Deployment) -> None:
    for name in "abc":
        cluster.until(name, lambda status: status.machine.version == 2)


def test_a_new_command(tmp_path: Path) -> None:
    def undeclared(cluster: Deployment) -> None:
        open_bank(cluster)
        cluster.deploy("a", banks.NewCommand)
        rejects(cluster, "a", ".*no command 'bonus'", banks.NewCommand.bonus, "ann")
        assert cluster.submit("a", Bank.deposit, "ann", 1) == 101
        cluster.deploy("b", banks.NewCommand)
        rejects(cluster, "a", "c cannot", banks.NewCommand.bonus, "ann")
        cluster.deploy("c", banks.NewCommand)
        cluster.submit("c", banks.NewCommand.bonus, "ann")
        has(cluster, ann=1101)

    def declared(cluster: Deployment) -> None:
        open_bank(cluster)
        cluster.deploy("ab", banks.NewCommand2)
        with pytest.raises(Refusal, match=r"WrongVersion: .*bonus needs version 2.* version 2: .*c"):
            cluster.submit("a", banks.NewCommand2.bonus, "ann")
        cluster.until("a", lambda status: status.machine.held_back_by == ("c",))
        has(cluster, ann=100)
        cluster.deploy("c", banks.NewCommand2)
        switched(cluster)
        cluster.submit("a", banks.NewCommand2.bonus, "ann")
        has(cluster, ann=1100)

    run(tmp_path, undeclared, declared)


@pytest.mark.lengthy
def test_a_new_parameter(tmp_path: Path) -> None:
    def undeclared(cluster: Deployment) -> None:
        open_bank(cluster)
        cluster.deploy("a", banks.NewParameter)
        cluster.submit("a", banks.NewParameter.deposit, "ann", 10)
        has(cluster, ann=110)
        rejects(cluster, "a", ".*deposit has no 'fee'", banks.NewParameter.deposit, "ann", 10, 3)
        cluster.deploy("bc", banks.NewParameter)
        cluster.submit("c", banks.NewParameter.deposit, "ann", 10, 3)
        has(cluster, ann=117)

    def declared(cluster: Deployment) -> None:
        open_bank(cluster)
        cluster.deploy("a", banks.NewParameter2)
        cluster.submit("a", banks.NewParameter2.deposit, "ann", 10)
        with pytest.raises(Refusal, match="WrongVersion"):
            cluster.submit("a", banks.NewParameter2.deposit, "ann", 10, 3)
        cluster.deploy("bc", banks.NewParameter2)
        switched(cluster)
        cluster.submit("a", banks.NewParameter2.deposit, "ann", 10, 3)
        has(cluster, ann=117)

    run(tmp_path, undeclared, declared)


@pytest.mark.lengthy
def test_changed_logic(tmp_path: Path) -> None:
    def undeclared(cluster: Deployment) -> None:
        open_bank(cluster)
        cluster.deploy("a", banks.Limited)
        has(cluster, ann=100)
        assert cluster.submit("b", Bank.deposit, "ann", 70) == 170
        cluster.until("a", lambda status: status.difference and status.difference.settled)
        assert cluster.call("a", "status").difference.command == "deposit"
        assert len(list(cluster.directory.glob("*/contradicted/*.backup"))) == 1
        has(cluster, ann=170)
        cluster.deploy("a", banks.Limited)
        cluster.deploy("bc", banks.Limited, kill=False)
        has(cluster, ann=170)

    def declared(cluster: Deployment) -> None:
        open_bank(cluster)
        cluster.deploy("a", banks.Limited2)
        assert cluster.submit("a", banks.Limited2.deposit, "ann", 70) == 170
        cluster.deploy("bc", banks.Limited2)
        switched(cluster)
        with pytest.raises(Refusal, match="too much"):
            cluster.submit("a", banks.Limited2.deposit, "ann", 70)
        cluster.deploy("a", banks.Limited2)
        has(cluster, ann=170)

    run(tmp_path, undeclared, declared)


def lacks_deposit(make: type, reason: str) -> Scenario:
    def undeclared(cluster: Deployment) -> None:
        open_bank(cluster)
        cluster.deploy("a", make)
        has(cluster, ann=100)
        rejects(cluster, "b", f"a .*{reason}", Bank.deposit, "ann", 5)
        cluster.deploy("a", Bank)
        cluster.submit("a", Bank.deposit, "ann", 5)
        has(cluster, ann=105)

    return undeclared


@pytest.mark.lengthy
def test_a_changed_type(tmp_path: Path) -> None:
    def declared(cluster: Deployment) -> None:
        open_bank(cluster)
        cluster.deploy("a", banks.Numbered2)
        cluster.submit("a", Bank.deposit, "ann", 5)
        cluster.deploy("bc", banks.Numbered2)
        switched(cluster)
        cluster.submit("a", banks.Numbered2.deposit_to, 7, 1)
        has(cluster, **{"ann": 105, "7": 1})

    run(tmp_path, lacks_deposit(banks.Numbered, "not of the type int"), declared)


@pytest.mark.lengthy
def test_a_rename(tmp_path: Path) -> None:
    def declared(cluster: Deployment) -> None:
        open_bank(cluster)
        cluster.deploy("a", banks.Renamed2)
        cluster.submit("a", banks.Renamed2.pay_in, "ann", 5)
        cluster.submit("b", Bank.deposit, "ann", 5)
        has(cluster, ann=110)
        cluster.deploy("bc", banks.Renamed2)
        has(cluster, ann=110)

    run(tmp_path, lacks_deposit(banks.Renamed, "no command 'deposit'"), declared)


@pytest.mark.lengthy
def test_a_removal(tmp_path: Path) -> None:
    def declared(cluster: Deployment) -> None:
        open_bank(cluster)
        cluster.deploy("abc", banks.Retiring2)
        switched(cluster)
        with pytest.raises(Refusal, match=r"WrongVersion: .*deposit is retired"):
            cluster.submit("a", Bank.deposit, "ann", 5)
        cluster.deploy("abc", banks.Retired2)
        has(cluster, ann=100)

    run(tmp_path, lacks_deposit(Accounts, "no command 'deposit'"), declared)


@pytest.mark.lengthy
def test_a_new_field(tmp_path: Path) -> None:
    def undeclared(cluster: Deployment) -> None:
        open_club(cluster)
        cluster.deploy("a", banks.NewField)
        cluster.submit("a", banks.NewField.join, UserWithEmail("bob"))
        rejects(cluster, "a", ".*no 'email'", banks.NewField.join, UserWithEmail("bob", "b@example.org"))
        cluster.deploy("bc", banks.NewField)
        cluster.submit("c", banks.NewField.join, UserWithEmail("bob", "b@example.org"))
        bobs = [each["users"]["bob"] for each in cluster.ask_all(Club.everything)]
        assert bobs == [{"name": "bob", "email": "b@example.org"}] * 3
        refuses(cluster, "a", Club, "field.* 'email'")

    def declared(cluster: Deployment) -> None:
        open_club(cluster)
        cluster.deploy("a", banks.NewField2)
        cluster.submit("a", banks.NewField.join, UserWithEmail("bob"))
        cluster.deploy("a", Club)
        cluster.deploy("abc", banks.NewField2)
        switched(cluster)
        users = {name: {"name": name, "email": f"{name}@example.org"} for name in ("ann", "bob")}
        assert cluster.ask_all(Club.everything) == [{"users": users}] * 3

    run(tmp_path, undeclared, declared)


def visits(cluster: Deployment) -> list[Any]:
    try:
        return [each["visits"] for each in cluster.ask_all(Club.everything)]
    except Refusal as error:
        assert "Busy" in str(error)  # noqa: PT017 - during a repair
        return [None]


@pytest.mark.lengthy
def test_a_new_part(tmp_path: Path) -> None:
    def undeclared(cluster: Deployment) -> None:
        """Only the members that ran `join` with the new code have counted it."""
        open_club(cluster)
        cluster.ask_all(Club.everything)
        cluster.deploy("a", banks.NewPart)
        cluster.submit("a", Club.join, User("bob"))
        cluster.ask_all(Club.everything)
        cluster.deploy("bc", banks.NewPart)
        cluster.until("a", lambda _: visits(cluster) in ([{}] * 3, [{"bob": 1}] * 3))
        cluster.submit("a", Club.join, User("eve"))
        cluster.call("a", "close")
        cluster.kill = True
        refuses(cluster, "a", Club, "part 'visits'")

    def declared(cluster: Deployment) -> None:
        open_club(cluster)
        cluster.deploy("a", banks.NewPart2)
        cluster.deploy("a", Club)
        cluster.deploy("abc", banks.NewPart2)
        switched(cluster)
        cluster.submit("a", banks.NewPart2.join, User("bob"))
        assert [each["visits"] for each in cluster.ask_all(Club.everything)] == [{"bob": 1}] * 3

    run(tmp_path, undeclared, declared)


@pytest.mark.lengthy
def test_a_rollback(tmp_path: Path) -> None:
    def undeclared(cluster: Deployment) -> None:
        open_bank(cluster)
        cluster.deploy("abc", banks.NewCommand)
        cluster.submit("a", banks.NewCommand.bonus, "ann")
        cluster.deploy("a", Bank)
        has(cluster, ann=1100)

    def declared(cluster: Deployment) -> None:
        cluster.options["auto_upgrade"] = False
        open_bank(cluster)
        cluster.deploy("abc", banks.Limited2)
        cluster.until("a", lambda status: set(status.machine.members.values()) == {2})
        cluster.submit("a", banks.Limited2.deposit, "ann", 70)
        cluster.deploy("a", Bank)
        has(cluster, ann=170)
        cluster.deploy("a", banks.Limited2)
        assert cluster.call("b", "upgrade") == 2
        switched(cluster)
        refuses(cluster, "a", Bank, "version 2 of Bank.* but this code has version 1")

    run(tmp_path, undeclared, declared)
