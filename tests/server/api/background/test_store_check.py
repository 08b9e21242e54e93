"""What members do when their stores differ. Stores, hashes, notes and alarms are real; the log is shared."""

import asyncio
from collections.abc import AsyncIterator, Iterator, Sequence
from contextlib import asynccontextmanager
from pathlib import Path

import pytest

from oarlock.errors import StorageError
from oarlock.rpc.etcd_pb import rpc_pb2
from oarlock.runtime.out_of_band import OutOfBandChannel, out_of_band_group
from oarlock.server.api import CorruptionHandler, StoreCheck
from oarlock.server.api.background import store_check
from oarlock.server.api.background.corruption_handler import set_alarm
from oarlock.server.kv.commands import COMPACT, PUT
from oarlock.server.kv.errors import StoreDamaged
from oarlock.server.kv.slices import Table
from oarlock.transport import ChannelNetwork
from tests.polling import until
from tests.server.api.background.test_corruption_check import Group, Replica

GROUP = 1


@pytest.fixture(autouse=True)
def hurry(monkeypatch: pytest.MonkeyPatch) -> None:
    for name in ("PAUSE_SECONDS", "RETRY_SECONDS", "ROUND_SECONDS"):
        monkeypatch.setattr(store_check, name, 0.01)


class Members(Group):
    """Members whose stores are compared, and why each of them has left."""

    def __init__(self, path: Path, size: int) -> None:
        super().__init__(path, size, silent=tuple(range(1, size + 1)))
        self.left: dict[int, StorageError] = {}
        self.handler: dict[int, CorruptionHandler] = {}
        self.network = ChannelNetwork()

    async def start(self, member: int, after: StorageError | None = None) -> StoreCheck:
        replica = Replica(self, member)
        transport = self.network.transport(1, member)
        transport.set_members(out_of_band_group(GROUP), self.configuration.members)
        await transport.start()
        replica.out_of_band = OutOfBandChannel(transport, GROUP, member)  # type: ignore[attr-defined]
        replica.out_of_band.open()  # type: ignore[attr-defined]

        def leave(error: StorageError) -> None:
            self.left[member] = error

        store = self.stores[member]
        self.handler[member] = CorruptionHandler(store, replica, leave, after=after, timeout=1)  # type: ignore[arg-type]
        check = StoreCheck(store, replica, replica, self.handler[member])  # type: ignore[arg-type]
        check._checks.timeout = 0.2
        return check


@asynccontextmanager
async def comparing(
    members: Members, running: Sequence[int], after: StorageError | None = None
) -> AsyncIterator[None]:
    checks = [await members.start(member, after) for member in running]
    chores = [asyncio.create_task(check.run()) for check in checks]
    yield
    for chore in chores:
        assert not chore.done()
        chore.cancel()
    await asyncio.gather(*chores, return_exceptions=True)


@pytest.fixture
def members(tmp_path: Path, request: pytest.FixtureRequest) -> Iterator[Members]:
    made = Members(tmp_path, request.param)
    yield made
    for store in made.stores.values():
        store.close()


def of(size: int) -> pytest.MarkDecorator:
    return pytest.mark.parametrize("members", [size], indirect=True)


@of(3)
@pytest.mark.parametrize("wrong", [1, 3])
async def test_a_member_that_a_majority_contradicts_rebuilds_its_store(members: Members, wrong: int) -> None:
    members.damage(wrong)
    async with comparing(members, (1, 2, 3)):
        await until(lambda: wrong in members.left)
        assert list(members.left) == [wrong]
        assert isinstance(members.left[wrong], StoreDamaged)
        assert not members.alarms


@of(3)
async def test_if_the_rebuilt_store_differs_again_the_member_leaves_again(members: Members) -> None:
    members.damage(2)
    async with comparing(members, (1, 3)), comparing(members, (2,), StoreDamaged("it differed")):
        await until(lambda: 2 in members.left)
        assert isinstance(members.left[2], StoreDamaged)
        assert not members.alarms


@of(2)
async def test_of_two_members_none_leaves_and_the_alarm_is_raised(members: Members) -> None:
    members.damage(2)
    async with comparing(members, (1, 2)):
        await until(lambda: members.alarms == (0,))
        assert not members.left


@of(3)
async def test_two_of_three_members_wait_for_the_third_one(
    members: Members, monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setattr(store_check, "ATTEMPTS_MAX", 1 << 60)
    members.damage(2)
    async with comparing(members, (1, 2)):
        await until(lambda: len(members.handler) == 2)
        async with comparing(members, (3,)):
            await until(lambda: 2 in members.left)
        assert list(members.left) == [2]
        assert not members.alarms


@of(3)
async def test_without_the_third_one_the_alarm_is_raised_in_the_end(
    members: Members, monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setattr(store_check, "ATTEMPTS_MAX", 2)
    members.damage(2)
    async with comparing(members, (1, 2)):
        await until(lambda: members.alarms == (0,))
        assert not members.left


@of(3)
async def test_the_alarm_ends_when_a_member_has_recovered(members: Members) -> None:
    async with comparing(members, (1, 2)):
        await set_alarm(Replica(members, 1), 0, True, 1)  # type: ignore[arg-type]
        assert members.alarms == (0,)
        async with comparing(members, (3,), StoreDamaged("it differed")):
            await until(lambda: not members.alarms)
        assert not members.left


@of(1)
async def test_a_damaged_record_is_found_without_other_members(members: Members) -> None:
    store = members.stores[1]
    with store._env.begin(write=True) as txn:
        txn.put(b"state", b"damaged", db=store._tables.meta)
    async with comparing(members, (1,)):
        await until(lambda: isinstance(members.left.get(1), StoreDamaged))


@of(3)
async def test_a_rebuilt_store_whose_history_cannot_be_removed_is_contradicted(members: Members) -> None:
    """Its snapshot was written when the store was damaged already."""
    store = members.stores[2]
    members.apply(PUT + rpc_pb2.PutRequest(key=b"0", value=b"again").SerializeToString())
    with store._env.begin(write=True) as txn:
        txn.delete(b"0", db=store._tables.index)
    request = rpc_pb2.CompactionRequest(revision=store.revision)
    members.apply(COMPACT + request.SerializeToString())
    for number in (1, 3):
        while members.stores[number].remove_compacted():
            pass
    with pytest.raises(StoreDamaged):
        store.remove_compacted()
    async with comparing(members, (1, 3)), comparing(members, (2,), StoreDamaged("it differed")):
        await until(lambda: isinstance(members.left.get(2), StoreDamaged))


@of(2)
async def test_a_member_that_rebuilds_its_damaged_store_is_no_reason_for_an_alarm(members: Members) -> None:
    """Nobody has to find out which of the two members is wrong."""
    with members.stores[2]._env.begin(write=True) as txn:
        txn.put(b"state", b"damaged", db=members.stores[2]._tables.meta)
    async with comparing(members, (1, 2)):
        await until(lambda: isinstance(members.left.get(2), StoreDamaged))
        await asyncio.sleep(0.5)
        assert not members.alarms


@pytest.mark.slow
@of(1)
async def test_a_store_that_stays_damaged_is_not_rebuilt_again_and_again(
    members: Members, caplog: pytest.LogCaptureFixture
) -> None:
    """The only member has nobody from which it could get other data."""
    with members.stores[1]._env.begin(write=True) as txn:
        txn.put(b"state", b"damaged", db=members.stores[1]._tables.meta)
    async with comparing(members, (1,), StoreDamaged("it was damaged")):
        await until(lambda: caplog.text.count("although it was just rebuilt") > 2 * len(Table))
        assert not members.left
        assert members.handler[1].after is not None


@of(3)
async def test_a_members_state_is_in_doubt_until_its_store_has_been_compared(members: Members) -> None:
    checks = [await members.start(member) for member in (1, 2, 3)]
    for check in checks:
        check._replica.set_unverified(True)
    chores = [asyncio.create_task(check.run()) for check in checks]
    await until(lambda: not any(check._replica.in_doubt for check in checks))
    for chore in chores:
        chore.cancel()
    await asyncio.gather(*chores, return_exceptions=True)
