"""The store's guarantees: it is always at exactly one point of the log, reports clear errors, and equals
others."""

import errno
import os
import signal
import subprocess
import sys
import textwrap
import threading
import time
from contextlib import closing
from pathlib import Path
from typing import Any

import pytest

from oarlock.errors import DataDirError, DiskFull, InvariantViolated, OutcomeUnknown
from oarlock.machine.ports import Command
from oarlock.rpc.etcd_pb import rpc_pb2
from oarlock.server.kv import (
    Compacted,
    FutureRevision,
    MalformedCommand,
    PutResult,
    RangeResult,
    Store,
    commands,
    ranges,
    state,
)
from oarlock.server.kv.file import lmdb_env, mapped_file
from oarlock.server.kv.requests import Put
from tests.server.kv.conftest import Feeder, pairs, put_command


def test_an_empty_store_is_at_revision_one_and_index_zero(kv: Feeder) -> None:
    assert (kv.store.revision, kv.store.applied_index) == (1, 0)


def test_state_and_applied_index_survive_reopening(tmp_path: Path) -> None:
    first = Store.open(tmp_path)
    Feeder(first).put(b"k", b"v")
    first.apply([], 9)
    digest = first.hash()
    first.close()
    second = Store.open(tmp_path)
    assert (second.applied_index, second.revision, second.hash()) == (9, 2, digest)
    assert pairs(Feeder(second).range(b"k"))[0].value == b"v"
    second.close()


def test_closing_twice_is_harmless(tmp_path: Path) -> None:
    opened = Store.open(tmp_path)
    opened.close()
    opened.close()


@pytest.mark.processes
def test_a_killed_process_leaves_exactly_a_prefix_of_its_batches(tmp_path: Path) -> None:
    """Every batch puts ten keys; the child process is killed in the middle of its work."""
    code = textwrap.dedent(
        """
        import sys
        from oarlock.server.kv import PUT, Store
        from oarlock.machine.ports import Command
        from oarlock.rpc.etcd_pb import rpc_pb2
        store, index = Store.open(sys.argv[1]), 0
        while True:
            batch = []
            for _ in range(10):
                index += 1
                put = rpc_pb2.PutRequest(key=b"%d" % index, value=bytes(300))
                batch.append(Command(index, 1, PUT + put.SerializeToString()))
            store.apply(batch, index)
            print(index, flush=True)
        """
    )
    child = subprocess.Popen(
        [sys.executable, "-c", code, str(tmp_path / "kv")], stdout=subprocess.PIPE, text=True
    )
    assert child.stdout is not None
    told = 0
    while told < 5000:
        told = int(child.stdout.readline())
    os.kill(child.pid, signal.SIGKILL)
    rest = child.stdout.read().split("\n")
    told = max([told, *(int(line) for line in rest[:-1] if line)])
    child.wait()
    child.stdout.close()
    opened = Store.open(tmp_path / "kv")
    assert opened.applied_index >= told
    assert opened.applied_index % 10 == 0
    assert opened.revision == 1 + opened.applied_index
    everything = rpc_pb2.RangeRequest(key=b"\0", range_end=b"\0", count_only=True)
    assert opened.range(everything).count == opened.applied_index
    opened.close()


def test_a_store_whose_creation_was_interrupted_by_a_kill_is_created_again(tmp_path: Path) -> None:
    (tmp_path / "data.mdb").write_bytes(bytes(1 << 20))
    opened = Store.open(tmp_path)
    assert opened.applied_index == 0
    opened.close()


def test_a_file_that_is_not_a_store_is_refused_in_one_line(tmp_path: Path) -> None:
    (tmp_path / "data.mdb").write_bytes(b"something else" * 10_000)
    with pytest.raises(DataDirError, match="cannot open the key-value store") as caught:
        Store.open(tmp_path)
    assert "\n" not in str(caught.value)


def test_a_store_of_another_format_is_refused(tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> None:
    opened = Store.open(tmp_path)
    with monkeypatch.context() as patch:
        patch.setattr(state, "FORMAT", 77)
        opened.apply([], 1)
        opened.close()
    with pytest.raises(DataDirError, match="format 77; this version knows format 1"):
        Store.open(tmp_path)


def test_a_path_that_cannot_be_created_is_refused_in_one_line(tmp_path: Path) -> None:
    (tmp_path / "file").write_text("")
    with pytest.raises(DataDirError, match="cannot open"):
        Store.open(tmp_path / "file" / "kv")


def test_destroy_removes_the_store_and_only_a_new_one_is_left(tmp_path: Path) -> None:
    first = Store.open(tmp_path / "kv")
    Feeder(first).put(b"k")
    first.close()
    Store.destroy(tmp_path / "kv")
    Store.destroy(tmp_path / "kv")
    second = Store.open(tmp_path / "kv")
    assert second.revision == 1
    second.close()


def test_the_log_is_never_applied_backwards_or_twice(kv: Feeder) -> None:
    kv.put(b"k")
    with pytest.raises(InvariantViolated, match="twice"):
        kv.store.apply([Command(1, 1, put_command(b"k"))], 5)
    with pytest.raises(InvariantViolated, match="backwards"):
        kv.store.apply([], 0)
    with pytest.raises(InvariantViolated, match="behind"):
        kv.store.apply([Command(3, 1, put_command(b"k"))], 2)
    assert kv.store.revision == 2


@pytest.mark.parametrize("data", [b"", b"\xff", b"\x01\xff\xff", commands.DELETE_RANGE + b"\x0a\x05k"])
def test_a_malformed_command_gets_an_error_and_the_batch_continues(kv: Feeder, data: bytes) -> None:
    results = kv.apply(put_command(b"a"), data, put_command(b"b"))
    assert [type(result) for result in results] == [PutResult, MalformedCommand, PutResult]
    assert kv.keys(b"a", b"\0") == [b"a", b"b"]


def test_a_decoded_request_is_used_instead_of_the_bytes(kv: Feeder) -> None:
    request = Put(key=b"k", value=b"v")
    kv.store.apply([Command(1, 1, b"", request)], 1)
    assert kv.keys(b"k") == [b"k"]


def test_a_batch_with_too_large_answers_is_still_applied(
    tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setattr("oarlock.server.kv.store.RESPONSE_BYTES_MAX", 2_500)
    txn = rpc_pb2.TxnRequest()
    txn.success.add().request_range.key = b"k"
    txn.success.add().request_put.key = b"other"
    puts = [put_command(b"k", bytes(1_000), prev_kv=True)] * 3
    batch = [*puts, commands.TXN + txn.SerializeToString(), put_command(b"last")]
    with closing(Store.open(tmp_path / "kv")) as opened:
        results = opened.apply([Command(number, 1, data) for number, data in enumerate(batch, 1)], 5)
        assert [type(result) for result in results] == [PutResult] * 3 + [OutcomeUnknown, PutResult]
        assert opened.revision == 6
        assert opened.get(b"other") is not None


def test_members_that_applied_the_same_log_in_different_batches_are_equal(tmp_path: Path) -> None:
    log = [put_command(b"k%d" % (n % 7), b"v%d" % n, prev_kv=True) for n in range(50)]
    log[10:10] = [
        commands.DELETE_RANGE + rpc_pb2.DeleteRangeRequest(key=b"k", range_end=b"l").SerializeToString()
    ]
    members = [Store.open(tmp_path / name) for name in ("a", "b")]
    one, other = map(Feeder, members)
    assert one.apply(*log) == [other.apply(data)[0] for data in log]
    assert members[0].hash() == members[1].hash()
    assert members[0].hash(20) == members[1].hash(20) != members[0].hash(21)
    other.put(b"k")
    assert members[0].hash() != members[1].hash()
    for member in members:
        member.close()


def test_reads_beyond_the_known_revisions_are_refused(kv: Feeder) -> None:
    kv.put(b"k")
    with pytest.raises(FutureRevision) as caught:
        kv.range(b"k", revision=3)
    assert (caught.value.revision, caught.value.current) == (3, 2)
    with pytest.raises(FutureRevision):
        kv.store.hash(3)
    kv.put(b"k")
    kv.store.compact_revision = 3
    with pytest.raises(Compacted):
        kv.range(b"k", revision=2)
    assert kv.keys(b"k", revision=3) == [b"k"]


def test_the_file_grows_as_much_as_necessary(tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(lmdb_env, "INITIAL_MAP_BYTES", 1 << 18)
    opened = Store.open(tmp_path)
    feeder = Feeder(opened)
    feeder.put(b"first", b"1")
    assert feeder.keys(b"first") == [b"first"]
    results = feeder.apply(*(put_command(b"k%d" % n, bytes(100_000)) for n in range(20)))
    assert [result.revision for result in results] == list(range(3, 23))
    assert feeder.keys(b"first") == [b"first"]
    assert len(feeder.keys(b"k", b"l")) == 20
    assert opened.size > 2_000_000
    opened.close()


@pytest.mark.processes
def test_a_full_disk_is_noticed_early_changes_nothing_and_can_be_recovered_from(tmp_path: Path) -> None:
    """The real allocation fails, because of the process's limit on file sizes."""
    code = textwrap.dedent(
        """
        import resource, signal, sys
        from oarlock.errors import DiskFull
        from oarlock.rpc.etcd_pb import rpc_pb2
        from oarlock.server.kv import PUT, Store
        from oarlock.server.kv.file import lmdb_env
        from oarlock.machine.ports import Command
        signal.signal(signal.SIGXFSZ, signal.SIG_IGN)
        lmdb_env.INITIAL_MAP_BYTES = 1 << 18
        store = Store.open(sys.argv[1])
        resource.setrlimit(resource.RLIMIT_FSIZE, (1 << 19, resource.RLIM_INFINITY))
        value = bytes(20_000)
        noticed_at = index = 0
        def put():
            global index
            request = rpc_pb2.PutRequest(key=b"%d" % (index + 1), value=value).SerializeToString()
            store.apply([Command(index + 1, 1, PUT + request)], index + 1)
            index += 1
        try:
            while index < 1000:
                put()
                if store.full and not noticed_at:
                    noticed_at = index
        except DiskFull as error:
            assert "\\n" not in str(error) and "no space" in str(error), error
        assert 0 < noticed_at < index < 1000, (noticed_at, index)
        assert (store.applied_index, store.revision) == (index, index + 1)
        everything = rpc_pb2.RangeRequest(key=b"\\0", range_end=b"\\0")
        assert store.range(everything).count == index
        assert not store.try_to_grow() and store.full
        resource.setrlimit(resource.RLIMIT_FSIZE, (resource.RLIM_INFINITY, resource.RLIM_INFINITY))
        assert store.try_to_grow() and not store.full
        put()
        assert store.range(everything).count == index
        """
    )
    run = subprocess.run([sys.executable, "-c", code, str(tmp_path)], capture_output=True, text=True)
    assert run.returncode == 0, run.stderr


def no_room(path: Path, size: int) -> int:
    raise DiskFull(f"{path}: no room for {size}")


def test_on_a_full_disk_compaction_frees_space_for_new_pairs(
    tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    opened = Store.open(tmp_path, map_bytes=1 << 20)
    feeder = Feeder(opened)

    def fill() -> int:
        """Put new keys until there is no space left; returns their number."""
        for number in range(1000):
            if opened.full:
                return number
            feeder.put(b"k%d" % number, bytes(5_000))
        raise AssertionError("it is never full")

    monkeypatch.setattr(lmdb_env, "reserve", no_room)
    first = fill()
    assert not opened.try_to_grow()
    feeder.delete(b"k", b"l")
    feeder.compact(opened.revision)
    feeder.remove_all()
    assert opened.try_to_grow()
    assert fill() > first // 2
    opened.close()


@pytest.mark.slow
def test_a_large_transaction_is_not_repeated_for_each_growth_step(
    tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setattr(mapped_file, "LARGEST_GROWTH_BYTES", 1 << 20)
    opened = Store.open(tmp_path, map_bytes=1 << 20)
    sizes: list[int] = []
    reserve = lmdb_env.reserve

    def noted(path: Path, size: int) -> int:
        sizes.append(size)
        return reserve(path, size)

    monkeypatch.setattr(lmdb_env, "reserve", noted)
    Feeder(opened).apply(*(put_command(b"k%d" % number, bytes(1_000_000)) for number in range(30)))
    assert len(sizes) <= 6
    opened.close()


def test_hashing_in_a_thread_does_not_disturb_growth(tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(lmdb_env, "INITIAL_MAP_BYTES", 1 << 18)
    opened = Store.open(tmp_path)
    feeder = Feeder(opened)
    feeder.apply(*(put_command(b"k%d" % n, bytes(100)) for n in range(500)))
    expected = opened.hash(501)
    hashes: list[int] = []
    stop = threading.Event()

    def work() -> None:
        while not stop.is_set() or not hashes:
            hashes.append(opened.hash(501))

    thread = threading.Thread(target=work)
    thread.start()
    for n in range(30):
        feeder.put(b"big%d" % n, bytes(100_000))
    stop.set()
    thread.join()
    assert set(hashes) == {expected}
    opened.close()


def test_growing_waits_for_one_reading_thread_and_not_for_all_in_the_queue(
    tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    """The event loop waits here: with six reading threads, it was blocked for three seconds."""
    opened = Store.open(tmp_path)
    order: list[str] = []
    begun, may_end = threading.Event(), threading.Event()
    read, grow = ranges.read, opened._cancel_captures

    def slow_read(*arguments: Any, **bounds: int) -> RangeResult:
        order.append("read")
        begun.set()
        assert may_end.wait(60)
        return read(*arguments, **bounds)

    def noted_grow() -> bool:
        """The first step that happens while no thread reads."""
        order.append("grow")
        return grow()

    monkeypatch.setattr(ranges, "read", slow_read)
    monkeypatch.setattr(opened, "_cancel_captures", noted_grow)
    monkeypatch.setattr(mapped_file, "BACKOFF_SECONDS", 20.0)
    request = rpc_pb2.RangeRequest(key=b"k")
    readers = [threading.Thread(target=opened.range_in_thread, args=(request,)) for _ in range(6)]
    for reader in readers:
        reader.start()
    assert begun.wait(60)
    grower = threading.Thread(target=opened._grow)
    grower.start()
    while opened._may_read.is_set():
        time.sleep(0.001)
    may_end.set()
    for thread in (*readers, grower):
        thread.join(60)
    assert order == ["read", "grow", *["read"] * 5]
    opened.close()


def test_growth_that_a_reader_prevents_holds_the_next_reader_off_for_a_moment(
    tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    opened = Store.open(tmp_path)
    monkeypatch.setattr(mapped_file, "BACKOFF_SECONDS", 0.01)
    monkeypatch.setattr(opened, "_is_tight", lambda: True)
    before = opened._map_size
    with opened._mapping:
        assert opened.try_to_grow()
        assert opened._map_size == before, "this runs on the event loop, so it must not wait"
    assert not opened._may_read.is_set()
    opened.range_in_thread(rpc_pb2.RangeRequest(key=b"k"))  # waits for a write, but only for a moment
    assert opened._may_read.is_set()
    assert opened.try_to_grow()
    assert opened._map_size > before
    opened.close()


@pytest.mark.parametrize("failure", [None, errno.EOPNOTSUPP])
def test_a_store_reserves_its_space_even_without_posix_fallocate(
    tmp_path: Path, monkeypatch: pytest.MonkeyPatch, failure: int | None
) -> None:
    """macOS has no posix_fallocate, and musl's fails on some file systems."""

    def refuse(*_: object) -> None:
        raise OSError(failure, "not supported")

    if failure is None:
        monkeypatch.delattr(os, "posix_fallocate")
    else:
        monkeypatch.setattr(os, "posix_fallocate", refuse)
    opened = Store.open(tmp_path / "kv")
    Feeder(opened).put(b"k", b"v")
    for _ in range(2):
        held = (tmp_path / "kv" / "data.mdb").stat()
        assert held.st_blocks * 512 >= held.st_size >= lmdb_env.INITIAL_MAP_BYTES
        opened._grow()
    assert opened.get(b"k") is not None
    opened.close()
    again = Store.open(tmp_path / "kv")
    assert again.get(b"k") is not None
    again.close()


def test_a_store_behind_a_link_can_install_snapshots_and_be_destroyed(tmp_path: Path) -> None:
    (tmp_path / "disk" / "lost+found").mkdir(parents=True)
    (tmp_path / "kv").symlink_to(tmp_path / "disk")
    opened = Store.open(tmp_path / "kv")
    Feeder(opened).put(b"k", b"v")
    capture = opened.capture()
    opened.install(opened.prepare(capture.chunks()), opened.applied_index)
    assert opened.get(b"k") is not None
    opened.close()
    assert {path.name for path in tmp_path.iterdir()} == {"disk", "kv"}
    Store.destroy(tmp_path / "kv")
    assert (tmp_path / "kv").is_symlink()
    assert [path.name for path in (tmp_path / "disk").iterdir()] == ["lost+found"]
