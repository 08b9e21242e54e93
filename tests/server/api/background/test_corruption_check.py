"""The corruption check. The members' log is shared here; their stores, hashes and alarms are real."""

import asyncio
from collections.abc import AsyncIterator
from contextlib import asynccontextmanager
from pathlib import Path
from typing import Any

import msgspec
import pytest

from oarlock.errors import StorageError
from oarlock.machine.ports import Command
from oarlock.raft.types import Configuration, Member
from oarlock.rpc.etcd_pb import rpc_pb2
from oarlock.rpc.grpc import RpcError, StatusCode
from oarlock.server.api import CorruptionCheck
from oarlock.server.kv import ALARM, Store
from oarlock.server.kv.commands import COMPARE, PUT
from oarlock.server.kv.results import HashReport, HistoryHash
from tests.polling import until
from tests.server.api.single import SingleMember

LEADER = 1


class Replica:
    """One member's view of the shared log."""

    def __init__(self, group: Group, node_id: int) -> None:
        self._group = group
        self.node_id = node_id
        self.leader_id = LEADER
        self.cluster_time = 0
        self.configuration = group.configuration
        self.in_doubt = False

    def set_unverified(self, in_doubt: bool) -> None:
        self.in_doubt = in_doubt

    async def submit(self, data: bytes, request: Any = None, timeout: float | None = None) -> Any:
        return self._group.apply(data)

    async def barrier(self, timeout: float | None = None) -> None:
        pass


class Group:
    """A group of `size` members. Those in `silent` report nothing: they are down, or of version 0.1."""

    def __init__(self, path: Path, size: int, silent: tuple[int, ...] = (), timeout: float = 60) -> None:
        ids = tuple(range(1, size + 1))
        self.configuration = Configuration(voters=ids, members=tuple(Member(each, f"{each}") for each in ids))
        self.stores = {each: Store.open(path / f"{each}") for each in ids}
        self.index = 0
        self.comparisons = {
            each: CorruptionCheck(self.stores[each], Replica(self, each), 0.01, timeout)  # type: ignore[arg-type]
            for each in ids
            if each not in silent
        }
        for number in range(10):
            self.apply(PUT + rpc_pb2.PutRequest(key=b"%d" % number, value=b"right").SerializeToString())

    def apply(self, data: bytes) -> Any:
        self.index += 1
        results = [store.apply([Command(self.index, 1, data)], self.index) for store in self.stores.values()]
        return results[0][0]

    def damage(self, member: int, value: bytes = b"wrong") -> None:
        """Change a value in one member's store, as a lost page write would."""
        store = self.stores[member]
        with store._env.begin(write=True) as txn, txn.cursor(store._tables.revisions) as cursor:
            assert cursor.last()
            txn.put(cursor.key(), cursor.value().replace(b"right", value), db=store._tables.revisions)

    @property
    def alarms(self) -> tuple[int, ...]:
        """The members for which the alarm is raised."""
        assert all(kind == rpc_pb2.CORRUPT for kind, _ in self.stores[1].alarms)
        return tuple(member for _, member in self.stores[1].alarms)

    @property
    def corrupt(self) -> list[int]:
        return [each for each, comparison in self.comparisons.items() if comparison.corrupt]

    def disarm(self, member: int) -> None:
        request = rpc_pb2.AlarmRequest(action="DEACTIVATE", memberID=member, alarm="CORRUPT")  # type: ignore[arg-type]
        self.apply(ALARM + request.SerializeToString())


@asynccontextmanager
async def group(path: Path, size: int, leads: bool = True, **options: Any) -> AsyncIterator[Group]:
    made = Group(path, size, **options)
    chores = [asyncio.create_task(comparison.run()) for comparison in made.comparisons.values()]
    if leads:
        chores.append(asyncio.create_task(made.comparisons[LEADER].report_periodically()))
    yield made
    for chore in chores:
        assert not chore.done()
        chore.cancel()
    await asyncio.gather(*chores, return_exceptions=True)
    for store in made.stores.values():
        store.close()


async def some_rounds(members: Group) -> None:
    before = members.index
    await until(lambda: members.index > before + 5)


async def test_members_that_agree_report_nothing(tmp_path: Path) -> None:
    async with group(tmp_path, 3) as members:
        spoken = list[HashReport]()
        members.stores[2].on_compare.append(lambda said, time: spoken.append(said))
        await some_rounds(members)
        assert {said.member for said in spoken} == {LEADER}
        assert not members.alarms
        assert not members.corrupt


@pytest.mark.parametrize("wrong", [LEADER, 2])
async def test_a_member_that_differs_from_the_majority_is_blamed_even_if_it_leads(
    tmp_path: Path, wrong: int
) -> None:
    async with group(tmp_path, 3) as members:
        members.damage(wrong)
        await until(lambda: members.alarms == (wrong,))
        assert members.corrupt == [wrong]
        members.disarm(wrong)
        before = members.index
        members.apply(
            COMPARE + msgspec.msgpack.encode(HashReport.of_leader(members.stores[3].hash_history(), 3))
        )
        await until(lambda: members.index > before + 2)  # it has reported its hash again
        assert not members.alarms, "it serves no keys, so there is no reason to stop the cluster again"


async def test_without_a_majority_no_member_is_blamed(tmp_path: Path) -> None:
    async with group(tmp_path, 2) as members:
        members.damage(2)
        await until(lambda: members.alarms == (0,))
        assert not members.corrupt


async def test_members_that_do_not_answer_are_waited_for_but_not_forever(tmp_path: Path) -> None:
    async with group(tmp_path, 3, silent=(3,)) as members:
        members.damage(2)
        await some_rounds(members)
        assert not members.alarms
        for comparison in members.comparisons.values():
            comparison._timeout = 0
        members.apply(PUT + rpc_pb2.PutRequest(key=b"more").SerializeToString())  # begins another comparison
        await until(lambda: members.alarms == (0,))
        assert not members.corrupt


async def test_a_member_that_lacks_revisions_is_corrupt_too(tmp_path: Path) -> None:
    async with group(tmp_path, 3) as members:
        members.stores[3].revision -= 5  # as if a page with an older state had come back
        await until(lambda: members.alarms == (3,))


async def test_reports_of_a_leader_of_version_0_1_are_understood(tmp_path: Path) -> None:
    async with group(tmp_path, 3, silent=(LEADER,), leads=False) as members:
        members.damage(2)
        held = members.stores[LEADER].hash_history()
        members.apply(COMPARE + msgspec.msgpack.encode(held))
        await until(lambda: members.alarms == (2,))
        assert members.corrupt == [2]


async def test_old_reports_are_ignored(tmp_path: Path) -> None:
    """A starting member reads it again in the log, and its store may have been rebuilt since."""
    async with group(tmp_path, 2, leads=False, timeout=1) as members:
        for comparison in members.comparisons.values():
            comparison._replica.cluster_time = 5000  # type: ignore[misc]
        wrong = HashReport.of_member(HistoryHash(1, members.stores[1].revision, -1), 2)
        members.apply(COMPARE + msgspec.msgpack.encode(wrong))
        assert not members.comparisons[1]._rounds


async def test_a_member_is_compared_before_it_serves(tmp_path: Path) -> None:
    async with group(tmp_path, 3, leads=False) as members:
        await members.comparisons[2].check_initially()
        members.damage(3)
        with pytest.raises(StorageError, match="differs from the majority's"):
            await members.comparisons[3].check_initially()
        await members.comparisons[2].check_initially()
        assert not members.alarms, "a member that does not serve is no reason to stop the cluster"


async def test_a_member_without_any_answers_still_serves(
    tmp_path: Path, caplog: pytest.LogCaptureFixture
) -> None:
    async with group(tmp_path, 3, silent=(1, 2), leads=False, timeout=0.05) as members:
        await members.comparisons[3].check_initially()
        assert "skipping the initial corruption check" in caplog.text


async def test_a_corrupt_member_serves_no_keys_even_when_the_alarm_is_disarmed(tmp_path: Path) -> None:
    async with SingleMember(tmp_path / "kv") as member, member.client() as client:
        await client.put("k", "v")
        lease = await client.lease_grant(60)
        others = (8, 9)
        member.replica.configuration = Configuration(
            voters=tuple(sorted((member.replica.node_id, *others))),
            members=member.replica.configuration.members,
        )
        async with client.watch("k") as watch:
            held = HistoryHash(1, member.store.revision, member.store.compact_revision)
            for other in others:
                await member.replica.submit(
                    COMPARE + msgspec.msgpack.encode(HashReport.of_member(held, other))
                )
            with pytest.raises(RpcError, match="corrupt cluster"):
                await anext(aiter(watch))
        assert (await client.alarms()).alarms == [(member.replica.node_id, "CORRUPT")]
        await client.alarm_disarm(member.replica.node_id, "CORRUPT")
        for call in (client.get("k"), client.get("k", serializable=True), client.put("k", "w")):
            with pytest.raises(RpcError, match="etcdserver: corrupt cluster") as caught:
                await call
            assert caught.value.code == StatusCode.DATA_LOSS
        assert await client.lease_renew(lease.id) == 60
