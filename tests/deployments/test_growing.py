"""A follower is not sent entries that a snapshot covers, if they ran with other code than the leader's."""

from collections.abc import Iterator
from contextlib import closing
from pathlib import Path
from typing import Any

import pytest

import oarlock
from oarlock.library.member import snapshot_timing
from oarlock.server.processes import HOST, PortReservation
from tests.deployments.banks import Accounts, Bank, Limited
from tests.polling import PATIENCE, comes_true, until

pytestmark = pytest.mark.slow


class Members:
    """Creates the members of a cluster that `a` has founded."""

    def __init__(self, directory: Path, ports: PortReservation) -> None:
        self._directory = directory
        self.urls = {name: f"http://{HOST}:{ports.take()}" for name in "abc"}

    def __call__(self, name: str, machine: Accounts) -> oarlock.Replica[Any]:
        founder = self.urls["a"]
        origin: dict[str, Any] = {"join": founder, "peer_url": self.urls[name]}
        return oarlock.Replica(
            machine,
            name=name,
            data_dir=self._directory / name,
            election_timeout=0.2,
            heartbeat_interval=0.04,
            request_timeout=PATIENCE,
            build=False,
            **({"initial_cluster": {"a": founder}} if name == "a" else origin),
        )


@pytest.fixture
def member(tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> Iterator[Members]:
    monkeypatch.setattr(snapshot_timing, "PAUSE_SECONDS", 3600)  # Only a clean stop writes a snapshot.
    with closing(PortReservation()) as ports:
        yield Members(tmp_path, ports)


@pytest.mark.parametrize("restarts", [0, 1])
@pytest.mark.parametrize("is_empty", [True, False])
async def test_a_follower_does_not_replay_old_commands_with_new_code(
    member: Members, restarts: int, is_empty: bool
) -> None:
    async with member("a", Bank()) as a:
        await a.add_member("b", member.urls["b"], learner=True)
        if not is_empty:
            async with member("b", Bank()) as b:
                await b.submit(Bank.deposit, "bob", 1)
        await a.submit(Bank.deposit, "ann", 100)  # `Limited` would refuse this.
    for _ in range(restarts):
        async with member("a", Limited()) as a:
            await a.submit(Limited.deposit, "bob", 1)
    async with member("a", Limited()) as a, member("b", machine := Limited()):
        await a.submit(Limited.deposit, "eve", 1)
        await until(lambda: "eve" in machine.money)
        assert machine.money.get("ann") == 100


async def test_with_unchanged_code_a_follower_catches_up_without_a_snapshot(
    member: Members, caplog: pytest.LogCaptureFixture
) -> None:
    caplog.set_level("INFO", "oarlock.runtime")
    async with member("a", Bank()) as a:
        await a.add_member("b", member.urls["b"], learner=True)
        async with member("b", Bank()) as b:
            await b.submit(Bank.deposit, "bob", 1)
        await a.submit(Bank.deposit, "ann", 100)
    async with member("a", Bank()), member("b", machine := Bank()):
        await until(lambda: "ann" in machine.money)
    assert "installed a snapshot" not in caplog.text
    assert "wrote a snapshot" in caplog.text


async def test_a_member_that_took_a_peers_state_does_not_send_the_entries_before_it(member: Members) -> None:
    async def let_b_lead() -> None:
        """A pause of one election timeout aborts a transfer, or causes an election."""
        if not b.is_leader:
            await a.transfer_leadership("b")

    async with member("a", Bank()) as a:
        await a.submit(Bank.deposit, "ann", 100)
        await a.add_member("b", member.urls["b"], learner=True)
        async with member("b", repaired := Limited()) as b:
            await until(lambda: "ann" in repaired.money)
            # The leader may not have the acknowledgement of the snapshot yet.
            await comes_true(lambda: a.promote("b"), oarlock.ChangeRefused)
            await comes_true(let_b_lead, oarlock.ChangeRefused, oarlock.NotLeader)
            await b.add_member("c", member.urls["c"], learner=True)
            async with member("c", machine := Limited()):
                await b.submit(Limited.deposit, "eve", 1)
                await until(lambda: "eve" in machine.money)
                assert machine.money.get("ann") == 100
