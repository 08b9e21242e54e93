"""A copy is the state at one index, whatever is written meanwhile, and never blocks a write."""

import os
import random
import signal
import subprocess
import sys
import textwrap
import threading
from collections.abc import Iterator
from pathlib import Path

import lmdb
import pytest

from oarlock.errors import DataDirError, DiskFailure, DiskFull, StorageError
from oarlock.machine import CaptureFailed
from oarlock.rpc.etcd_pb import rpc_pb2
from oarlock.server.kv import DELETE_RANGE, Store, state
from oarlock.server.kv.file import lmdb_env, snapshot
from oarlock.server.kv.file.snapshot import staging_directory
from tests.server.kv.conftest import Feeder, put_command


@pytest.fixture
def kv(tmp_path: Path) -> Iterator[Feeder]:
    """A store with room for what the tests write during a copy, which growing the file would abort."""
    opened = Store.open(tmp_path / "kv", map_bytes=16 << 20)
    yield Feeder(opened)
    opened.close()


@pytest.fixture
def other(tmp_path: Path) -> Iterator[Store]:
    """A second member's store, with different content."""
    opened = Store.open(tmp_path / "other")
    Feeder(opened).put(b"old", b"old")
    yield opened
    opened.close()


def copy_of(source: Store) -> list[bytes]:
    capture = source.capture()
    try:
        return list(capture.chunks())
    finally:
        capture.close()


def churn(feeder: Feeder, dice: random.Random, batches: int) -> None:
    """Put, overwrite and delete pairs of all sizes, so that pages are freed and reused."""
    for _ in range(batches):
        commands = [
            put_command(b"k%d" % dice.randrange(300), bytes(dice.choice((0, 100, 1000, 9000))))
            for _ in range(dice.randrange(1, 8))
        ]
        request = rpc_pb2.DeleteRangeRequest(key=b"k%d" % dice.randrange(30), range_end=b"k5")
        feeder.apply(*commands, DELETE_RANGE + request.SerializeToString())


@pytest.mark.parametrize("seed", range(5))
def test_a_copy_is_the_state_when_it_was_captured_whatever_is_written_meanwhile(
    kv: Feeder, other: Store, seed: int, monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setattr(snapshot, "PIECE_BYTES", 1 << 15)
    dice = random.Random(seed)
    churn(kv, dice, 40)
    capture = kv.store.capture()
    index, revision, digest = kv.store.applied_index, kv.store.revision, kv.store.hash()
    pieces = []
    for piece in capture.chunks():
        pieces.append(piece)
        churn(kv, dice, 2)
    capture.close()
    assert len(pieces) > 5
    other.install(other.prepare(iter(pieces)), index)
    assert (other.applied_index, other.revision, other.hash()) == (index, revision, digest)
    assert other.get(b"old") is None
    assert kv.store.hash(revision) == digest


@pytest.mark.slow
@pytest.mark.parametrize("rescued_pages", [0, 30, 10_000])
@pytest.mark.parametrize("seed", range(4))
def test_writes_during_a_copy_change_none_of_its_bytes(
    kv: Feeder, seed: int, rescued_pages: int, monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setattr(snapshot, "PIECE_BYTES", 1 << 14)
    monkeypatch.setattr(snapshot, "RESCUED_BYTES_MAX", rescued_pages * 4096)
    dice = random.Random(seed)
    kv.apply(*[put_command(b"k%d" % number) for number in range(3000)])
    churn(kv, dice, 20)
    undisturbed = copy_of(kv.store)
    capture = kv.store.capture()
    for piece, expected in zip(capture.chunks(), undisturbed, strict=True):
        assert piece == expected
        for _ in range(dice.randrange(4)):
            kv.apply(*[put_command(b"k%d" % dice.randrange(3000)) for _ in range(3)])
    capture.close()


@pytest.mark.parametrize(("rescued_pages", "growth"), [(10_000, 1.3), (50, 3.5)])
def test_a_busy_store_reuses_its_pages_during_a_copy(
    kv: Feeder, rescued_pages: int, growth: float, monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setattr(snapshot, "RESCUED_BYTES_MAX", rescued_pages * 4096)
    monkeypatch.setattr(snapshot, "PIECE_BYTES", 1 << 14)
    dice = random.Random(1)
    kv.apply(*[put_command(b"k%d" % number, bytes(300)) for number in range(5000)])
    before = kv.store.size
    capture = kv.store.capture()
    for _ in capture.chunks():
        kv.apply(*[put_command(b"k%d" % dice.randrange(5000)) for _ in range(10)])
    capture.close()
    assert kv.store.size < growth * before  # with a pin that stays, it is more than four times as large


@pytest.mark.slow
def test_an_installed_store_continues_after_the_copy_and_survives_reopening(
    kv: Feeder, other: Store, tmp_path: Path
) -> None:
    kv.put(b"k", b"1")
    other.install(other.prepare(copy_of(kv.store)), 1)
    for member in (kv.store, other):
        Feeder(member).put(b"k", b"2")
        Feeder(member).apply(*(put_command(b"k%d" % n, bytes(100_000)) for n in range(300)))
    assert other.hash() == kv.store.hash()
    other.close()
    again = Store.open(tmp_path / "other")
    assert (again.applied_index, again.hash()) == (302, kv.store.hash())
    assert not staging_directory(again.path).exists()
    again.install(again.prepare(copy_of(kv.store)), 302)
    assert again.hash() == kv.store.hash()
    again.close()


def test_pieces_are_small_and_all_of_the_pages_in_use(kv: Feeder) -> None:
    kv.apply(*(put_command(b"k%d" % n, bytes(100_000)) for n in range(50)))
    pieces = copy_of(kv.store)
    assert max(map(len, pieces)) == snapshot.PIECE_BYTES
    assert sum(map(len, pieces)) == kv.store.size < kv.store._map_size


def test_a_write_that_needs_room_ends_the_capture_and_does_not_wait_for_it(
    kv: Feeder, monkeypatch: pytest.MonkeyPatch
) -> None:
    """The copying thread never continues, so a write that waited for it would never return."""
    kv.apply(*(put_command(b"k%d" % n, bytes(10_000)) for n in range(200)))
    capture = kv.store.capture()
    chunks = capture.chunks()
    next(chunks)
    before = kv.store._map_size
    while kv.store._map_size == before:
        kv.put(b"k", bytes(100_000))
    assert not capture.open
    with pytest.raises(CaptureFailed, match="needed the space"):
        list(chunks)
    capture.close()
    assert sum(map(len, copy_of(kv.store))) == kv.store.size


@pytest.mark.slow
def test_after_an_abandoned_capture_the_next_one_gets_more_space(
    kv: Feeder, monkeypatch: pytest.MonkeyPatch
) -> None:
    kv.apply(*(put_command(b"k%d" % n, bytes(10_000)) for n in range(200)))
    survived = []
    for _ in range(6):
        capture = kv.store.capture()
        left = kv.store._map_size - kv.store.size
        count = 0
        while capture.open and count < 300:
            kv.put(b"k", bytes(100_000))
            count += 1
        survived.append(capture.open)
        capture.close()
        assert left >= kv.store._headroom() // 2
    assert survived == sorted(survived)
    assert survived[0] is False
    assert survived[-1] is True


def test_the_file_grows_before_a_capture_and_not_ahead_of_need_during_it(kv: Feeder) -> None:
    while not kv.store._is_tight():
        kv.store._headroom = lambda: 0  # type: ignore[method-assign]
        kv.put(b"k", bytes(100_000))
        del kv.store._headroom  # type: ignore[method-assign]
    before = kv.store._map_size
    capture = kv.store.capture()
    assert kv.store._map_size > before
    before = kv.store._map_size
    while capture.open and kv.store._map_size - kv.store.size > kv.store._headroom() - 200_000:
        kv.put(b"k", bytes(100_000))
    assert capture.open
    assert kv.store._map_size == before
    capture.close()
    kv.put(b"k")
    assert kv.store._map_size > before


def test_a_closed_capture_yields_nothing_more_and_frees_its_pages(kv: Feeder) -> None:
    capture = kv.store.capture()
    chunks = capture.chunks()
    capture.close()
    capture.close()
    with pytest.raises(CaptureFailed, match="closed"):
        next(chunks)
    sizes = []
    for _ in range(3):
        for _ in range(50):
            kv.store.apply([], kv.store.applied_index + 1)
        sizes.append(kv.store.size)
    assert sizes[1] == sizes[2], "freed pages were not reused"


def test_closing_the_store_ends_captures_and_drops_a_prepared_store(tmp_path: Path) -> None:
    opened = Store.open(tmp_path / "kv")
    Feeder(opened).put(b"k")
    capture = opened.capture()
    chunks = capture.chunks()
    opened.prepare(copy_of(opened))
    opened.close()
    with pytest.raises(CaptureFailed):
        list(chunks)
    assert sorted(path.name for path in tmp_path.iterdir()) == ["kv"]


def test_copying_in_a_thread_while_batches_are_applied(
    kv: Feeder, other: Store, monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setattr(snapshot, "PIECE_BYTES", 1 << 16)
    kv.apply(*(put_command(b"k%d" % n, bytes(1000)) for n in range(3000)))
    digest, index = kv.store.hash(), kv.store.applied_index
    capture = kv.store.capture()
    pieces = capture.size // snapshot.PIECE_BYTES
    written = threading.Semaphore(0)

    def between_batches() -> Iterator[bytes]:
        for piece in capture.chunks():
            written.acquire()
            yield piece

    prepared: list[snapshot.StagedStore] = []
    thread = threading.Thread(target=lambda: prepared.append(other.prepare(between_batches())))
    thread.start()
    # As many batches as pieces, even on a slow disk: a store that outgrows its space ends the copy.
    for _ in range(pieces + 2):
        kv.put(b"k", bytes(500))
        Feeder(other).put(b"meanwhile")
        written.release()
    thread.join()
    capture.close()
    other.install(prepared[0], index)
    assert other.hash() == digest


def whole(pieces: list[bytes]) -> bytes:
    return b"".join(pieces)


@pytest.mark.parametrize("damage", ["nothing", "garbage", "zeros", "cut", "long", "half a page", "format"])
def test_invalid_snapshots_are_refused_and_change_nothing(kv: Feeder, other: Store, damage: str) -> None:
    kv.apply(*(put_command(b"k%d" % n, bytes(1000)) for n in range(100)))
    if damage == "format":
        with kv.store._env.begin(write=True) as txn:
            txn.put(b"state", state._layout.pack(state.FORMAT + 1, 1, 1, 1), db=kv.store._tables.meta)
    good = whole(copy_of(kv.store))
    bad = {
        "nothing": b"",
        "garbage": random.Random(1).randbytes(100_000),
        "zeros": bytes(100_000),
        "cut": good[:-4096],
        "long": good + bytes(4096),
        "half a page": good[:2000],
        "format": good,
    }[damage]
    before = other.hash()
    with pytest.raises(StorageError) as caught:
        other.prepare([bad[:3000], bad[3000:]])
    assert "\n" not in str(caught.value)
    assert not staging_directory(other.path).exists()
    assert (other.hash(), other.applied_index) == (before, 1)


def test_an_interrupted_copy_leaves_nothing_behind(kv: Feeder, other: Store) -> None:
    def broken() -> Iterator[bytes]:
        yield whole(copy_of(kv.store))
        raise StorageError("the disk it comes from")

    with pytest.raises(StorageError, match="comes from"):
        other.prepare(broken())
    assert not staging_directory(other.path).exists()


def test_a_copy_of_another_index_is_not_installed(kv: Feeder, other: Store) -> None:
    kv.put(b"k")
    prepared = other.prepare(copy_of(kv.store))
    with pytest.raises(StorageError, match="of index 7 holds a store of 1"):
        other.install(prepared, 7)
    assert other.get(b"old") is not None
    other.install(prepared, 1)
    with pytest.raises(StorageError, match="already installed"):
        other.install(prepared, 1)


def test_preparing_again_drops_the_earlier_prepared_store(kv: Feeder, other: Store) -> None:
    kv.put(b"k")
    first = other.prepare(copy_of(kv.store))
    kv.put(b"l")
    second = other.prepare(copy_of(kv.store))
    with pytest.raises(StorageError, match="dropped"):
        other.install(first, 1)
    other.install(second, 2)
    assert other.get(b"l") is not None


@pytest.mark.slow
def test_reading_threads_see_either_the_old_store_or_the_new_one(kv: Feeder, other: Store) -> None:
    kv.apply(*(put_command(b"k%d" % n, bytes(100)) for n in range(500)))
    Feeder(other).apply(*(put_command(b"k%d" % n, bytes(100)) for n in range(100)))
    counts: list[int] = []
    stop = threading.Event()

    def read() -> None:
        last = False
        while not last:
            last = stop.is_set()  # each thread reads once more after everything is installed
            counts.append(other.range_in_thread(rpc_pb2.RangeRequest(key=b"k", range_end=b"l")).count)

    threads = [threading.Thread(target=read) for _ in range(3)]
    for thread in threads:
        thread.start()
    for _ in range(5):
        other.install(other.prepare(copy_of(kv.store)), kv.store.applied_index)
        kv.put(b"k1")
    stop.set()
    for thread in threads:
        thread.join()
    assert set(counts) <= {100, 500}
    assert counts[-1] == 500


@pytest.mark.parametrize("survives", [0, 1])
def test_a_failure_between_the_renames_keeps_the_old_store(
    kv: Feeder, tmp_path: Path, monkeypatch: pytest.MonkeyPatch, survives: int
) -> None:
    victim = Store.open(tmp_path / "victim")
    Feeder(victim).put(b"old")
    prepared = victim.prepare(copy_of(kv.store))
    replace, calls = os.replace, []

    def failing(source: Path, target: Path) -> None:
        calls.append(target)
        if len(calls) > survives:
            raise OSError(5, "Input/output error")
        replace(source, target)

    monkeypatch.setattr(os, "replace", failing)
    with pytest.raises(DiskFailure, match="cannot install"):
        victim.install(prepared, 0)
    monkeypatch.undo()
    victim.close()
    again = Store.open(tmp_path / "victim")
    assert again.get(b"old") is not None
    assert not staging_directory(again.path).exists()
    again.close()


@pytest.mark.processes
def test_a_kill_at_any_moment_of_an_installation_leaves_the_old_store_or_the_new_one(tmp_path: Path) -> None:
    code = textwrap.dedent(
        """
        import sys
        from oarlock.server.kv import PUT, Store
        from oarlock.machine.ports import Command
        from oarlock.rpc.etcd_pb import rpc_pb2
        root = sys.argv[1]
        def put(store, index):
            put = rpc_pb2.PutRequest(key=b"k", value=bytes(3000))
            store.apply([Command(index, 1, PUT + put.SerializeToString())], index)
        source, target = Store.open(root + "/source"), Store.open(root + "/target")
        index = target.applied_index
        put(source, max(source.applied_index, index) + 1)
        while True:
            put(source, source.applied_index + 1)
            capture = source.capture()
            target.install(target.prepare(capture.chunks()), source.applied_index)
            capture.close()
            print(source.applied_index, target.revision, flush=True)
        """
    )
    for _ in range(3):
        child = subprocess.Popen(
            [sys.executable, "-c", code, str(tmp_path)], stdout=subprocess.PIPE, text=True
        )
        assert child.stdout is not None
        lines = [child.stdout.readline() for _ in range(10)]
        child.send_signal(signal.SIGKILL)
        last = (lines + child.stdout.readlines())[-1]
        child.wait()
        child.stdout.close()
        index, revision = map(int, last.split())
        found = Store.open(tmp_path / "target")
        assert index <= found.applied_index <= index + 1
        assert revision <= found.revision <= revision + 1
        found.hash()
        found.close()


def test_closing_makes_the_name_of_an_installed_store_durable(
    kv: Feeder, tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    """Otherwise the file that it replaced, which was never synced, could return after a power cut and be
    trusted."""
    kv.put(b"key", b"value")
    other = Store.open(tmp_path / "other")
    other.install(other.prepare(copy_of(kv.store)), kv.store.applied_index)
    synced = []
    really = os.fsync
    monkeypatch.setattr(os, "fsync", lambda fd: (synced.append(os.fstat(fd).st_ino), really(fd)))
    other.close()
    assert synced == [(tmp_path / "other").stat().st_ino]


def test_leftovers_of_a_preparation_are_removed_with_the_store_and_when_it_opens(tmp_path: Path) -> None:
    staging = staging_directory(tmp_path / "kv")
    for act in (lambda: Store.open(tmp_path / "kv").close(), lambda: Store.destroy(tmp_path / "kv")):
        staging.mkdir(parents=True)
        (staging / "data.mdb").write_bytes(b"half")
        act()
        assert not staging.exists()


def test_a_directory_that_cannot_be_created_is_reported_in_one_line(tmp_path: Path) -> None:
    (tmp_path / "file").write_text("")
    with pytest.raises(DataDirError, match="cannot open"):
        Store.open(tmp_path / "file" / "kv")


@pytest.mark.processes
def test_a_full_disk_while_preparing_is_an_error_that_leaves_nothing_behind(tmp_path: Path) -> None:
    """The real write or the real allocation fails, because of the process's limit on file sizes."""
    code = textwrap.dedent(
        """
        import os, resource, signal, sys
        from oarlock.errors import StorageError
        from oarlock.rpc.etcd_pb import rpc_pb2
        from oarlock.server.kv import PUT, Store
        from oarlock.machine.ports import Command
        signal.signal(signal.SIGXFSZ, signal.SIG_IGN)
        root = sys.argv[1]
        source, target = Store.open(root + "/source"), Store.open(root + "/target")
        put = PUT + rpc_pb2.PutRequest(key=b"k", value=bytes(1 << 20)).SerializeToString()
        for index in range(1, 21):
            source.apply([Command(index, 1, put)], index)
        pieces = list(source.capture().chunks())
        for limit in (5 << 20, source.size + 4096):
            resource.setrlimit(resource.RLIMIT_FSIZE, (limit, resource.RLIM_INFINITY))
            try:
                target.prepare(pieces)
                raise SystemExit("it was prepared without room")
            except StorageError as error:
                assert "\\n" not in str(error), error
            assert sorted(os.listdir(root)) == ["source", "target"]
        resource.setrlimit(resource.RLIMIT_FSIZE, (resource.RLIM_INFINITY, resource.RLIM_INFINITY))
        target.apply([Command(1, 1, PUT + rpc_pb2.PutRequest(key=b"l").SerializeToString())], 1)
        target.install(target.prepare(pieces), 20)
        assert target.hash() == source.hash()
        """
    )
    run = subprocess.run([sys.executable, "-c", code, str(tmp_path)], capture_output=True, text=True)
    assert run.returncode == 0, run.stderr


def test_a_copy_has_zeros_for_free_pages_and_can_still_be_installed(kv: Feeder, tmp_path: Path) -> None:
    for number in range(200):
        kv.put(b"%d" % (number % 10), b"\xff" * 20_000)
    kv.compact(kv.store.revision)
    kv.remove_all()
    capture = kv.store.capture()
    data = b"".join(capture.chunks())
    capture.close()
    filled = sum(1 for at in range(0, len(data), 4096) if data[at : at + 4096].strip(b"\0"))
    assert len(data) == kv.store.size
    assert filled * 4096 <= capture.disk_bytes < len(data) / 4
    other = Store.open(tmp_path / "other")
    other.install(other.prepare([data]), kv.store.applied_index)
    assert other.hash() == kv.store.hash()
    copy = Feeder(other)
    for number in range(100):
        copy.put(b"%d" % number, bytes(20_000))
    assert other.size <= kv.store.size, "free pages were not reused"
    other.close()


@pytest.mark.parametrize("kind", ["zfs", "nfs4"])
def test_the_file_is_not_written_through_the_map_where_allocation_guarantees_nothing(
    kind: str, tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setattr(lmdb_env, "kind_of", lambda path: kind)
    kv = Feeder(Store.open(tmp_path / "kv", map_bytes=1 << 20))
    assert not kv.store._env.flags()["writemap"]
    for number in range(300):
        kv.put(b"%d" % number, bytes(10_000))
    other = Store.open(tmp_path / "other")
    capture = kv.store.capture()
    other.install(other.prepare(capture.chunks()), kv.store.applied_index)
    capture.close()
    assert other.hash() == kv.store.hash()
    other.close()

    def full(*arguments: object) -> object:
        raise lmdb.DiskError("No space left on device")

    monkeypatch.setattr(kv.store, "_write", full)
    with pytest.raises(DiskFull):
        kv.put(b"k", b"v")
    kv.store.close()
