"""A follower is not sent entries that a snapshot covers, if they ran with other code than the leader's."""

from collections.abc import AsyncIterator
from pathlib import Path
from typing import Any

import pytest

import oarlock
from oarlock.library.member import snapshot_timing
from tests.deployments.banks import Accounts, Bank, Limited
from tests.harness.members import Members
from tests.polling import comes_true, until

pytestmark = pytest.mark.slow


@pytest.fixture
async def members(tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> AsyncIterator[Members]:
    monkeypatch.setattr(snapshot_timing, "PAUSE_SECONDS", 3600)  # Only a clean stop writes a snapshot.
    options = {"election_timeout": 0.2, "heartbeat_interval": 0.04, "build": False}
    async with Members.at(tmp_path, names="a", **options) as members:
        yield members


def member(members: Members, name: str, machine: Accounts) -> oarlock.Replica[Any]:
    """Return a member of the cluster that `a` has founded."""
    joining = {"initial_cluster": None, "join": members.url("a"), "peer_url": members.url(name)}
    return members.make(name, lambda: machine, **({} if name == "a" else joining))


@pytest.mark.parametrize("restarts", [0, 1])
@pytest.mark.parametrize("is_empty", [True, False])
async def test_a_follower_does_not_replay_old_commands_with_new_code(
    members: Members, restarts: int, is_empty: bool
) -> None:
    async with member(members, "a", Bank()) as a:
        await a.add_member("b", members.url("b"), learner=True)
        if not is_empty:
            async with member(members, "b", Bank()) as b:
                await b.submit(Bank.deposit, "bob", 1)
        await a.submit(Bank.deposit, "ann", 100)  # `Limited` would refuse this.
    for _ in range(restarts):
        async with member(members, "a", Limited()) as a:
            await a.submit(Limited.deposit, "bob", 1)
    async with member(members, "a", Limited()) as a, member(members, "b", machine := Limited()):
        await a.submit(Limited.deposit, "eve", 1)
        await until(lambda: "eve" in machine.money)
        assert machine.money.get("ann") == 100


async def test_with_unchanged_code_a_follower_catches_up_without_a_snapshot(
    members: Members, caplog: pytest.LogCaptureFixture
) -> None:
    caplog.set_level("INFO", "oarlock.runtime")
    async with member(members, "a", Bank()) as a:
        await a.add_member("b", members.url("b"), learner=True)
        async with member(members, "b", Bank()) as b:
            await b.submit(Bank.deposit, "bob", 1)
        await a.submit(Bank.deposit, "ann", 100)
    async with member(members, "a", Bank()), member(members, "b", machine := Bank()):
        await until(lambda: "ann" in machine.money)
    assert "installed a snapshot" not in caplog.text
    assert "wrote a snapshot" in caplog.text


async def test_a_member_that_took_a_peers_state_does_not_send_the_entries_before_it(members: Members) -> None:
    async def let_b_lead() -> None:
        """A pause of one election timeout aborts a transfer, or causes an election."""
        if not b.is_leader:
            await a.transfer_leadership("b")

    async with member(members, "a", Bank()) as a:
        await a.submit(Bank.deposit, "ann", 100)
        await a.add_member("b", members.url("b"), learner=True)
        async with member(members, "b", repaired := Limited()) as b:
            await until(lambda: "ann" in repaired.money)
            # The leader may not have the acknowledgement of the snapshot yet.
            await comes_true(lambda: a.promote("b"), oarlock.ChangeRefused)
            await comes_true(let_b_lead, oarlock.ChangeRefused, oarlock.NotLeader)
            await b.add_member("c", members.url("c"), learner=True)
            async with member(members, "c", machine := Limited()):
                await b.submit(Limited.deposit, "eve", 1)
                await until(lambda: "eve" in machine.money)
                assert machine.money.get("ann") == 100
