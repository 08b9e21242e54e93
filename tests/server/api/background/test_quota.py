"""A member that runs out of space, and one that has space again."""

from collections.abc import AsyncIterator
from pathlib import Path

import pytest

from oarlock.client import Client
from oarlock.errors import NotLeader
from oarlock.raft.types import Configuration
from oarlock.rpc.etcd_pb import rpc_pb2
from oarlock.rpc.grpc import RpcError, StatusCode
from oarlock.server.api.background import quota
from oarlock.server.kv import ALARM
from oarlock.server.kv.alarm_table import DISK_FULL
from tests.polling import until
from tests.server.api.single import SingleMember, limits_with

NO_SPACE = "etcdserver: mvcc: database space exceeded"


@pytest.fixture(autouse=True)
def impatient(monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(quota, "POLL_SECONDS", 0.01)
    monkeypatch.setattr(quota, "PAUSE_SECONDS", 0.001)


@pytest.fixture
async def member(tmp_path: Path) -> AsyncIterator[SingleMember]:
    async with SingleMember(tmp_path / "kv", limits_with(quota_bytes=1_000_000)) as running:
        yield running


async def fill(client: Client) -> int:
    """Put one key until there is no space left; returns the last revision."""

    async def put_on() -> None:
        for _ in range(200):
            await client.put("k", bytes(9_000))

    with pytest.raises(RpcError, match=NO_SPACE) as caught:
        await put_on()
    assert caught.value.code is StatusCode.RESOURCE_EXHAUSTED
    revision = (await client.get("k")).header.revision
    assert revision > 50
    return revision


async def test_a_full_store_serves_reads_and_deletions_and_recovers_by_compaction_alone(
    member: SingleMember,
) -> None:
    async with member.client() as client:
        revision = await fill(client)
        await until(lambda: bool(member.store.alarms))
        assert (await client.alarms()).alarms == [(member.replica.node_id, "NOSPACE")]
        assert (await client.status()).errors == [f"memberID:{member.replica.node_id} alarm:NOSPACE "]
        assert (await client.get("k")).count == 1
        assert (await client.delete("k")).deleted == 1
        with pytest.raises(RpcError, match=NO_SPACE):
            await client.put("k", "")
        size = member.store.size
        await client.compact(revision + 1, physical=True)
        assert member.store.in_use < 100_000
        await until(lambda: not member.store.alarms)
        for number in range(60):
            await client.put(f"k{number}", bytes(9_000))
        assert member.store.size == size, "freed pages were not reused"


async def test_a_write_too_large_for_the_remaining_quota_is_refused_but_smaller_ones_are_not(
    member: SingleMember,
) -> None:
    """As in etcd, which also judges a write by its own size."""
    async with member.client() as client:
        for number in range(8):
            await client.put(f"k{number}", bytes(100_000))
        for _ in range(3):
            with pytest.raises(RpcError, match=NO_SPACE):
                await client.put("large", bytes(300_000))
            await client.put("small", bytes(1_000))
        assert member.store.in_use < 1_000_000
        assert not member.store.alarms


async def test_a_member_with_a_full_disk_neither_stops_puts_nor_leads(tmp_path: Path) -> None:
    disk = FullDisk()
    async with SingleMember(tmp_path, log=disk) as member, member.client() as client:
        replica = member.replica
        own, others = replica.node_id, (7, 8)
        replica.configuration = Configuration((own, *others), members=replica.configuration.members)
        handed_to: list[int] = []

        async def transfer_leadership(target: int, timeout: float | None = None) -> int:
            handed_to.append(target)
            replica.leader_id = target
            return target

        replica.transfer_leadership = transfer_leadership  # type: ignore[attr-defined]
        await until(lambda: bool(handed_to))
        assert handed_to == [7]
        await client.put("k", "1")
        assert not member.store.alarms
        notice = rpc_pb2.AlarmRequest(action="ACTIVATE", memberID=8, alarm=DISK_FULL)  # type: ignore[arg-type]
        await replica.submit(ALARM + notice.SerializeToString())
        await until(lambda: bool(member.store.alarms))
        with pytest.raises(RpcError, match=NO_SPACE):
            await client.put("k", "2")
        notice.action = rpc_pb2.AlarmRequest.DEACTIVATE
        await replica.submit(ALARM + notice.SerializeToString())
        await until(lambda: not member.store.alarms)
        await client.put("k", "3")


async def test_an_alarm_of_another_member_forbids_puts_here_until_it_is_disarmed(
    member: SingleMember,
) -> None:
    member.replica.leader_id = 7  # the member that raised the alarm
    async with member.client() as client:
        for kind in ("NOSPACE", "CORRUPT"):
            request = rpc_pb2.AlarmRequest(action="ACTIVATE", memberID=7, alarm=kind)  # type: ignore[arg-type]
            await client.call("Maintenance/Alarm", request, rpc_pb2.AlarmResponse)
            with pytest.raises(RpcError, match=NO_SPACE if kind == "NOSPACE" else "corrupt cluster"):
                await client.put("k", "v")
            assert (await client.get("k")).kvs == []
            assert (await client.alarm_disarm(7, kind)).alarms == [(7, kind)]
            assert (await client.alarm_disarm(7, kind)).alarms == []
            await client.put("k", "v")
            await client.delete("k")


class FullDisk:
    """The disk of a log."""

    full = True
    room = awaits_snapshot = False

    def try_to_grow(self) -> bool:
        self.full = not self.room
        return self.room

    def lacks(self, size: int) -> bool:
        return self.full


async def test_a_full_disk_for_the_log_refuses_puts_until_there_is_space_again(tmp_path: Path) -> None:
    disk = FullDisk()
    async with SingleMember(tmp_path, log=disk) as member, member.client() as client:
        with pytest.raises(RpcError, match=NO_SPACE):
            await client.put("k", "1")
        await until(lambda: bool(member.store.alarms))
        assert (await client.get("k")).kvs == []
        disk.room = True
        await until(lambda: not member.store.alarms)
        await client.put("k", "2")


async def test_a_full_disk_for_the_store_refuses_puts_until_there_is_space_again(
    member: SingleMember, monkeypatch: pytest.MonkeyPatch
) -> None:
    there_is = []

    def try_to_grow() -> bool:
        member.store.full = not there_is
        return bool(there_is)

    monkeypatch.setattr(member.store, "try_to_grow", try_to_grow)
    async with member.client() as client:
        await client.put("k", "1")
        member.store.full = True
        with pytest.raises(RpcError, match=NO_SPACE):
            await client.put("k", "2")
        assert (await client.get("k")).kvs[0].value == b"1"
        there_is.append("room")
        await until(lambda: not member.store.full and not member.store.alarms)
        await client.put("k", "3")


async def test_the_alarm_is_raised_as_soon_as_the_cluster_can_be_told(member: SingleMember) -> None:
    member.replica.failure = NotLeader()
    member.store.full = True
    member.store.try_to_grow = lambda: False  # type: ignore[method-assign]
    await until(lambda: len(member.replica.proposed) > 2)
    assert not member.store.alarms
    member.replica.failure = None
    await until(lambda: bool(member.store.alarms))
    assert member.replica.proposed[-1][0].startswith(ALARM)


async def test_the_alarm_of_a_member_that_was_removed_is_cleared_by_the_leader(member: SingleMember) -> None:
    member.replica.leader_id = 0
    async with member.client() as client:
        request = rpc_pb2.AlarmRequest(action="ACTIVATE", memberID=7, alarm="NOSPACE")  # type: ignore[arg-type]
        await client.call("Maintenance/Alarm", request, rpc_pb2.AlarmResponse)
        assert member.store.alarms
        member.replica.leader_id = member.replica.node_id
        await until(lambda: not member.store.alarms)


async def test_users_and_roles_count_towards_the_quota_and_can_be_removed_beyond_it(
    member: SingleMember,
) -> None:
    """Otherwise a user with the right to change them could fill the disk, which stops a member."""
    async with member.client() as client:

        async def grant_on(size: int) -> None:
            for number in range(200):
                await client.role_grant("r", "READ", b"%d" % number + bytes(size))

        await client.role_add("r")
        for size in (20_000, 1_000):
            with pytest.raises(RpcError, match=NO_SPACE):
                await grant_on(size)
        await until(lambda: bool(member.store.alarms))
        with pytest.raises(RpcError, match=NO_SPACE):
            await client.user_add("u", "secret")
        await client.role_delete("r")
        await until(lambda: not member.store.alarms)
        await client.role_add("r")
