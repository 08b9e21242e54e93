"""Calls from a member whose class has other parameters than the leader's."""

import asyncio
from typing import Any

import pytest

import oarlock
from oarlock.library.versions.peer_code import PeerCode
from tests.harness.members import Members
from tests.polling import until, until_started


class Old(oarlock.SqliteMachine):
    @oarlock.command
    def replaced(self, cents: int, discount: int = 0) -> int:
        return cents - discount

    @oarlock.command
    def swapped(self, cents: int, discount: int) -> int:
        return cents - discount

    @oarlock.command
    def renamed(self, cents: int, discount: int) -> int:
        return sum(cents - discount for _ in range(1))

    @oarlock.command
    def versioned(self, cents: int, discount: int) -> int:
        return cents - discount


class New(oarlock.SqliteMachine, version=2):
    @oarlock.command
    def replaced(self, cents: int, tip: int = 0) -> int:
        return cents + tip

    @oarlock.command
    def swapped(self, discount: int, cents: int) -> int:
        return cents - discount

    @oarlock.command
    def renamed(self, cents: int, allowance: int) -> int:
        return sum(cents - allowance for _ in range(1))

    @oarlock.command
    def versioned(self, cents: int, tip: int) -> int:
        return cents + tip if oarlock.machine_version() >= 2 else cents - tip


@pytest.mark.slow
async def test_the_leader_refuses_only_the_arguments_that_it_would_misread(
    cluster: Members, monkeypatch: pytest.MonkeyPatch
) -> None:
    # The caller's member may have checked a call before the leader was restarted.
    monkeypatch.setattr(PeerCode, "check", lambda peers, call: call)
    leader = await cluster.launch_one(New, "a", "ab", priority=9, build=False)
    caller = await cluster.launch_one(Old, "b", "ab", build=False)
    await until_started([leader, caller])

    async def outcome_of(*call: Any) -> Any:
        while True:
            await until(lambda: leader.is_leader)
            term = leader._access.running().term
            [outcome] = await asyncio.gather(caller.submit(*call), return_exceptions=True)
            if caller._access.running().term == term:
                return outcome

    assert "would take the argument 'discount' as 'tip'" in str(await outcome_of(Old.replaced, 100, 30))
    assert isinstance(await outcome_of(Old.swapped, 100, 30), oarlock.WrongVersion)
    assert await outcome_of(Old.replaced, 100) == 100
    assert await outcome_of(Old.renamed, 100, 30) == await outcome_of(Old.versioned, 100, 30) == 70
