"""Leases that the leader renews without the log, at one member. Time passes only when a test changes it.

The simulator judges the same rules in whole clusters, under faults (`oarlock.sim.workloads.etcd.renewals`).
"""

import asyncio
from collections.abc import Iterator, Sequence
from pathlib import Path

import msgspec
import pytest

from oarlock.errors import NotLeader, RequestTimeout
from oarlock.rpc.etcd_pb import rpc_pb2
from oarlock.server.api import unlogged_renewals
from oarlock.server.api.unlogged_renewals import UnloggedRenewals
from oarlock.server.kv import LEASE_GRANT, LEASE_KEEP_ALIVE, LEASE_REVOKE, KeepAlive, Store
from oarlock.server.kv.lease_table import Lease
from tests.server.api.single import LocalReplica


class Leader:
    """A member that leads."""

    def __init__(self, path: Path) -> None:
        self.store = Store.open(path)
        self.replica = LocalReplica(self.store)
        self.leases = UnloggedRenewals(self.store, self.replica, 5.0)

    async def grant(self, lease_id: int, ttl: int) -> None:
        request = rpc_pb2.LeaseGrantRequest(ID=lease_id, TTL=ttl)
        await self.replica.submit(LEASE_GRANT + request.SerializeToString())

    def renew(self, *lease_ids: int) -> Sequence[int | None]:
        answers: list[Sequence[int | None]] = []
        self.leases.renew(lease_ids, lambda ttls, error: answers.append(ttls), 1.0)
        return answers[0]

    async def left_at(self, time: int) -> list[int]:
        """The leases that exist after the leader has looked for expired ones at `time`."""
        self.replica.cluster_time = time
        await self.leases._poll(self.replica.term)
        return sorted(lease.id for lease in self.store.leases.all())


@pytest.fixture
def leader(tmp_path: Path) -> Iterator[Leader]:
    leader = Leader(tmp_path)
    yield leader
    leader.store.close()


async def test_a_renewed_lease_has_its_full_time_without_a_command_in_the_log(leader: Leader) -> None:
    await leader.grant(7, 10)
    await leader.grant(8, 10)
    assert await leader.left_at(0) == [7, 8]
    for time in (4_000, 8_000, 12_000):
        assert await leader.left_at(time) == ([7, 8] if time < 10_000 else [7])
        logged = len(leader.replica.proposed)
        assert leader.renew(7, 9) == [10, 0]
        assert len(leader.replica.proposed) == logged
    lease = leader.store.leases.get(7)
    assert lease is not None
    assert (lease.deadline, leader.leases.deadline(lease)) == (10_000, 22_000)
    assert await leader.left_at(21_999) == [7]
    assert await leader.left_at(22_000) == []


async def test_a_new_leader_gives_each_lease_its_full_time(leader: Leader) -> None:
    await leader.grant(7, 10)
    await leader.left_at(0)
    leader.replica.term += 1
    assert leader.renew(7) == [None]  # it has not logged the time yet
    assert await leader.left_at(9_000) == [7]
    assert await leader.left_at(18_999) == [7]
    assert await leader.left_at(19_000) == []


async def test_all_deadlines_are_logged_while_a_member_does_not_know_these_rules(
    leader: Leader, monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setattr(unlogged_renewals, "BATCH_MAX", 2)
    for lease_id in (1, 2, 3, 4, 5):
        await leader.grant(lease_id, 10)
    await leader.left_at(0)
    leader.replica.cluster_time = 5_000
    assert leader.renew(1, 2, 3) == [10, 10, 10]
    leader.replica.all_renew_unlogged = False
    await leader.left_at(6_000)
    assert [lease.deadline for lease in leader.store.leases.all()] == [10_000, 10_000, 16_000, 16_000, 16_000]
    assert leader.renew(1) == [None]
    logged = len(leader.replica.proposed)
    await leader.left_at(6_500)
    assert len(leader.replica.proposed) == logged


@pytest.mark.parametrize("peers_agree", [True, False])
async def test_many_leases_are_looked_at_in_steps(
    leader: Leader, peers_agree: bool, monkeypatch: pytest.MonkeyPatch
) -> None:
    for lease_id in range(1, 101):
        await leader.grant(lease_id, 10)
    await leader.left_at(0)
    if peers_agree:
        leader.replica.cluster_time = 5_000
        leader.renew(*range(1, 101))
        await leader.left_at(10_000)
        leader.renew(*range(1, 100))
    leader.replica.all_renew_unlogged = peers_agree
    looked_at, deadline = [0], leader.leases._deadline

    def count(lease: Lease) -> int:
        looked_at[-1] += 1
        return deadline(lease)

    monkeypatch.setattr(unlogged_renewals, "BATCH_MAX", 10)
    monkeypatch.setattr(leader.leases, "_deadline", count)
    polling = asyncio.create_task(leader.left_at(15_000 if peers_agree else 1_000))
    while not polling.done():
        await asyncio.sleep(0)
        looked_at.append(0)
    assert len(polling.result()) == 100 - peers_agree
    assert max(looked_at) < 30 < sum(looked_at)


async def test_while_a_command_may_end_a_lease_its_renewals_are_logged(leader: Leader) -> None:
    await leader.grant(7, 10)
    await leader.left_at(0)
    original = leader.replica.submit

    async def submit(data: bytes, *others: object) -> object:
        if data.startswith(LEASE_KEEP_ALIVE):
            return await original(data, *others)
        raise RequestTimeout(5.0, outcome_unknown=True)

    leader.replica.submit = submit
    with pytest.raises(RequestTimeout):
        await leader.left_at(10_000)
    assert leader.renew(7) == [None]
    command = LEASE_KEEP_ALIVE + msgspec.msgpack.encode(KeepAlive((7,)))
    assert (await original(command)).ttls == [10]
    leader.replica.submit = original
    assert await leader.left_at(19_999) == [7]
    assert await leader.left_at(20_000) == []


async def test_a_lease_that_was_revoked_and_granted_again_is_a_new_one(leader: Leader) -> None:
    await leader.grant(7, 100)
    await leader.left_at(0)
    leader.replica.cluster_time = 1_000
    leader.renew(7)
    await leader.replica.submit(LEASE_REVOKE + rpc_pb2.LeaseRevokeRequest(ID=7).SerializeToString())
    assert leader.renew(7) == [0]
    await leader.grant(7, 5)
    assert await leader.left_at(5_999) == [7]
    assert await leader.left_at(6_000) == []


async def test_a_renewal_fails_if_no_quorum_confirms_the_leader(leader: Leader) -> None:
    await leader.grant(7, 10)
    await leader.left_at(0)
    leader.replica.failure = NotLeader()
    errors: list[BaseException | None] = []
    leader.leases.renew((7,), lambda ttls, error: errors.append(error), 1.0)
    assert errors == [leader.replica.failure]
