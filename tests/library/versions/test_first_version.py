"""A new cluster runs its first command at the version of its class."""

import asyncio
from typing import Any

import pytest

import oarlock
from oarlock.library.versions.rollout import Rollout, VersionReport
from tests.harness.members import Members
from tests.library import test_replica

pytestmark = pytest.mark.slow

_skip_disk_syncs, team = test_replica._skip_disk_syncs, test_replica.team


class First(oarlock.StateMachine):
    """Tells at which version a command runs."""

    @oarlock.command
    def version(self) -> int:
        return oarlock.machine_version()


class Second(First, version=2):
    """The same at version 2."""


class Third(First, version=3):
    """The same at version 3."""


async def first_versions(team: Members, classes: dict[str, Any], **options: Any) -> set[int]:
    """Start members, and return the versions of the commands that all of them submit at once."""
    for name, machine in classes.items():
        team.machine = machine
        team.running[name] = team.make(name, **options)
    members: list[Any] = list(team.running.values())
    await asyncio.gather(*(each.start() for each in members))
    return set(await asyncio.gather(*(each.submit(First.version) for each in members)))


async def test_the_first_commands_run_at_the_version_of_the_class(team: Members) -> None:
    assert await first_versions(team, dict.fromkeys("abc", Second)) == {2}


async def test_a_founding_member_that_is_down_does_not_hold_the_version_back(team: Members) -> None:
    assert await first_versions(team, dict.fromkeys("ab", Second), unsafe_skip_bootstrap_check=True) == {2}


async def test_a_running_member_with_older_code_does(team: Members) -> None:
    assert await first_versions(team, {"a": Third, "b": Third, "c": Second}) == {2}


async def test_a_member_that_hears_no_majority_follows_the_decision_of_the_others(
    team: Members, monkeypatch: pytest.MonkeyPatch
) -> None:
    hear = Rollout._on_announcement

    def hear_unless_third(self: Rollout, sender: int, report: VersionReport) -> None:
        if self._machine is not team.running["c"]._adapter:
            hear(self, sender, report)

    monkeypatch.setattr(Rollout, "_on_announcement", hear_unless_third)
    assert await first_versions(team, dict.fromkeys("abc", Second)) == {2}


async def test_a_cluster_that_has_run_commands_waits_for_a_member_that_is_down(team: Members) -> None:
    assert await first_versions(team, dict.fromkeys("abc", First)) == {1}
    await team.close()
    assert await first_versions(team, dict.fromkeys("ab", Second)) == {1}


async def test_an_operator_who_has_reserved_the_switch_is_reminded(
    team: Members, caplog: pytest.LogCaptureFixture
) -> None:
    team.peers = {"a": team.peers["a"]}
    assert await first_versions(team, {"a": Second}, auto_upgrade=False) == {1}
    assert "runs Second at version 1 instead of 2, because of auto_upgrade=False" in caplog.text
