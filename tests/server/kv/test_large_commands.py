"""Commands that visit many keys: they run in a worker thread, with space reserved for them in advance."""

import asyncio
import threading
from collections.abc import Callable
from pathlib import Path
from typing import Any

import pytest

from oarlock.errors import DiskFull
from oarlock.machine import CaptureFailed, TakesLong
from oarlock.rpc.etcd_pb import kv_pb2, rpc_pb2
from oarlock.server.kv import DELETE_RANGE, TXN, DeleteResult, LeaseResult, Store, TxnResult
from oarlock.server.kv.apply.writer import Writer
from oarlock.server.kv.file import lmdb_env
from oarlock.server.kv.file.defragmentation import ResumePoint
from oarlock.server.kv.history import ChangeRecords
from oarlock.server.kv.records import SHORT_KEY
from tests.server.kv.conftest import Feeder, put_command

KEYS = [b"k%04d" % number for number in range(300)]


def fill(kv: Feeder, lease: int = 0) -> None:
    kv.apply(*(put_command(key, b"v", lease=lease) for key in KEYS))


def comparing() -> rpc_pb2.TxnRequest:
    """A transaction that puts a key if all others are older than revision 1000."""
    compare = rpc_pb2.Compare(
        key=b"k", range_end=b"l", target=rpc_pb2.Compare.MOD, result=rpc_pb2.Compare.LESS, mod_revision=1000
    )
    put = rpc_pb2.RequestOp(request_put=rpc_pb2.PutRequest(key=b"z"))
    return rpc_pb2.TxnRequest(compare=[compare], success=[put])


async def beside(work: Callable[[], Any], meanwhile: Callable[[], None] = lambda: None) -> Any:
    """Run `work`, which is a large command, and call `meanwhile` when its thread is done but the loop does
    not know."""
    with pytest.raises(TakesLong) as raised:
        work()

    async def in_thread(function: Callable[..., Any], *arguments: Any) -> Any:
        result = await asyncio.to_thread(function, *arguments)
        meanwhile()
        return result

    [result] = await raised.value.beside(in_thread)
    return result


async def test_the_event_loop_sees_the_old_state_until_a_large_command_is_done(kv: Feeder) -> None:
    fill(kv)
    kv.compact(100)
    kv.store.inline_keys_max = len(KEYS) - 1
    before = kv.store.revision

    def meanwhile() -> None:
        assert kv.keys(b"k", b"l") == KEYS
        assert kv.range(b"k").revision == kv.store.revision == before
        assert kv.store.get(KEYS[0]) is not None
        with pytest.raises(CaptureFailed):
            kv.store.capture()
        assert kv.store.remove_compacted(), "there is more to remove, but later"
        assert kv.store.defragment(ResumePoint()) == ResumePoint()
        assert kv.store.try_to_grow()

    result = await beside(lambda: kv.delete(b"k", b"l"), meanwhile)
    assert result == DeleteResult(before + 1, len(KEYS))
    assert kv.keys(b"k", b"l") == []
    assert kv.store.revision == before + 1
    kv.store.capture().close()
    kv.remove_all()


async def test_a_large_command_has_the_same_result_as_on_the_event_loop(kv: Feeder, tmp_path: Path) -> None:
    other = Feeder(Store.open(tmp_path / "other"))
    large: list[tuple[Callable[[Feeder], Any], type]] = [
        (lambda feeder: feeder.delete(b"k", b"k01", prev_kv=True), DeleteResult),
        (lambda feeder: feeder.apply(TXN + comparing().SerializeToString())[0], TxnResult),
        (lambda feeder: feeder.revoke(7), DeleteResult),
    ]
    kv.store.inline_keys_max = 50
    for feeder in (kv, other):
        assert isinstance(feeder.grant(7, 60), LeaseResult)
        fill(feeder, lease=7)
    for work, kind in large:
        expected = work(other)
        assert isinstance(expected, kind)
        assert await beside(lambda work=work: work(kv)) == expected  # type: ignore[misc]
        assert kv.store.hash() == other.store.hash()
    other.store.close()


@pytest.mark.parametrize("time", [0, 60_000], ids=["renewed", "expired"])
def test_leases_without_keys_count_towards_the_key_limit(kv: Feeder, time: int) -> None:
    for lease_id in range(1, 101):
        kv.grant(lease_id, 60)
    kv.store.inline_keys_max, kv.time = 50, time
    with pytest.raises(TakesLong):
        kv.expire(*range(1, 101))


def test_the_key_limit_applies_to_a_whole_batch(kv: Feeder) -> None:
    fill(kv)
    kv.store.inline_keys_max = 150
    deletions = [
        DELETE_RANGE + rpc_pb2.DeleteRangeRequest(key=key, range_end=end).SerializeToString()
        for key, end in ((b"k00", b"k01"), (b"k01", b"k02"))
    ]
    with pytest.raises(TakesLong):
        kv.apply(*deletions)
    assert kv.keys(b"k", b"l") == KEYS, "the refused batch left changes"
    for deletion in deletions:
        kv.apply(deletion)
    assert kv.keys(b"k", b"l") == KEYS[200:]


class Listener:
    def __init__(self) -> None:
        self.heard: list[str] = []

    def changed(self, news: ChangeRecords) -> None:
        self.heard.append(f"{len(news)} changes")

    def replaced(self) -> None:
        self.heard.append("look yourself")


@pytest.mark.parametrize(("late", "heard"), [(False, "300 changes"), (True, "look yourself")])
async def test_an_observer_added_during_a_large_command_is_told_to_read_history(
    kv: Feeder, late: bool, heard: str
) -> None:
    fill(kv)
    kv.store.inline_keys_max = 10
    listener = Listener()

    def listen() -> None:
        kv.store.observer = listener

    if not late:
        listen()
    await beside(lambda: kv.delete(b"k", b"l"), listen)
    assert listener.heard == [heard]


async def test_a_writing_thread_waits_for_a_reading_one(kv: Feeder) -> None:
    """Growing would move the map under both threads, so the event loop grows it between them."""
    fill(kv)
    kv.store.inline_keys_max = 10
    reading, may_end = threading.Event(), threading.Event()

    def read() -> None:
        with kv.store._reading():
            reading.set()
            assert may_end.wait(20)

    reader = asyncio.create_task(asyncio.to_thread(read))
    await asyncio.to_thread(reading.wait, 20)
    deletion = asyncio.create_task(beside(lambda: kv.delete(b"k", b"l")))
    await asyncio.sleep(0.01)
    assert not deletion.done()
    may_end.set()
    await reader
    assert (await deletion).deleted == len(KEYS)


@pytest.mark.slow
def test_space_for_a_large_deletion_is_reserved_before_it_begins(
    tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    """Deleting 400,000 keys took twice as long when the file turned out to be full at the end."""
    kv = Feeder(Store.open(tmp_path / "kv", map_bytes=1 << 20))
    keys = 9000
    for start in range(0, keys, 500):
        kv.apply(*(put_command(b"%05d" % number, bytes(20)) for number in range(start, start + 500)))
    deleted: list[int] = []
    delete = Writer._delete

    def noted_delete(writer: Writer, found: Any) -> None:
        deleted.append(len(found))
        delete(writer, found)

    monkeypatch.setattr(Writer, "_delete", noted_delete)
    before = kv.store._map_size
    assert kv.delete(b"0", b"\0").deleted == keys
    assert sum(deleted) == keys
    assert kv.store._map_size > before
    kv.store.close()


def test_a_deletion_is_attempted_even_if_its_estimated_space_is_not_available(
    tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    kv = Feeder(Store.open(tmp_path / "kv"))
    fill(kv)
    kv.store.full = True  # so it does not try to grow ahead of need
    kv.apply(*(put_command(b"%05d" % number) for number in range(2000)))

    def no_room(path: Path, size: int) -> int:
        raise DiskFull("no space left")

    monkeypatch.setattr(lmdb_env, "reserve", no_room)
    monkeypatch.setattr("oarlock.server.kv.apply.writer._DELETION_BYTES", 1 << 20)
    assert kv.delete(b"0", b"1").deleted == 2000
    kv.store.close()


@pytest.mark.parametrize("size", [1, 127, 128, SHORT_KEY, SHORT_KEY + 1, 20_000])
def test_the_record_of_a_deletion_equals_protobufs_encoding(kv: Feeder, size: int) -> None:
    key = b"k" * size
    kv.put(key, b"v")
    kv.delete(key)
    [(_, record)], _ = kv.store.history(kv.store.revision, kv.store.revision, 10, 1 << 20)
    assert record == kv_pb2.KeyValue(key=key, mod_revision=kv.store.revision).SerializeToString()
