"""Disk space: what is in use, and how compaction, defragmentation and restarts free the rest."""

import os
import random
import signal
import subprocess
import sys
import textwrap
from pathlib import Path

import pytest

from oarlock.rpc.etcd_pb import rpc_pb2
from oarlock.server.kv import AlarmResult, CompactResult, Corrupt, NoSpace, PutResult, Store
from oarlock.server.kv.file import shrinking
from oarlock.server.kv.file.defragmentation import ResumePoint
from tests.server.kv.conftest import Feeder, pairs, put_command


def fill(kv: Feeder, *, keys: int, batches: int, size: int = 200) -> None:
    """Put random keys out of `keys`, a hundred per batch."""
    chance = random.Random(keys)
    for _ in range(batches):
        kv.apply(*(put_command(b"%d" % chance.randrange(keys), bytes(size)) for _ in range(100)))


def test_the_size_in_use_excludes_free_pages(kv: Feeder) -> None:
    fill(kv, keys=100, batches=20)
    with kv.store._env.begin() as txn:
        tables = [txn.stat(table) for table in (kv.store._tables.revisions, kv.store._tables.index, None)]
    pages = sum(stat["branch_pages"] + stat["leaf_pages"] + stat["overflow_pages"] for stat in tables)
    assert 0 <= kv.store.in_use // 4096 - pages < 10
    assert kv.store.in_use < kv.store.size


@pytest.mark.slow
def test_compaction_frees_space_so_the_file_does_not_grow(kv: Feeder) -> None:
    sizes = []
    for _ in range(5):
        fill(kv, keys=500, batches=100)
        used = kv.store.in_use
        assert isinstance(kv.compact(kv.store.revision), CompactResult)
        kv.remove_all()
        assert kv.store.in_use < used / 2
        sizes.append(kv.store.size)
    assert max(sizes[1:]) < 1.2 * sizes[1]


@pytest.mark.slow
def test_defragmentation_frees_pages_that_compaction_left_half_empty(kv: Feeder) -> None:
    """Otherwise the index alone would keep a page for each of these keys."""
    fill(kv, keys=200, batches=200)
    kv.compact(kv.store.revision)
    kv.remove_all()
    before, digest = kv.store.in_use, kv.store.hash()
    place: ResumePoint | None = ResumePoint()
    while place is not None:
        place = kv.store.defragment(place, 50)
    assert kv.store.in_use < before / 3
    assert kv.store.hash() == digest


def test_nothing_is_removed_while_a_snapshot_is_copied(kv: Feeder) -> None:
    fill(kv, keys=10, batches=2)
    kv.compact(kv.store.revision)
    capture = kv.store.capture()
    for _ in range(5):
        assert kv.store.remove_compacted()
    assert kv.store.defragment(ResumePoint()) == ResumePoint()
    capture.close()
    kv.remove_all()
    assert not kv.store.removal_due


def test_a_store_installed_from_a_snapshot_continues_an_unfinished_removal(
    kv: Feeder, tmp_path: Path
) -> None:
    fill(kv, keys=50, batches=5)
    kv.compact(kv.store.revision - 10)
    assert kv.store.remove_compacted(100)
    other = Store.open(tmp_path / "other")
    capture = kv.store.capture()
    other.install(other.prepare(capture.chunks()), kv.store.applied_index)
    capture.close()
    assert other.removal_due
    kv.remove_all()
    assert other.hash() == kv.store.hash()
    while other.remove_compacted():
        pass
    assert other.hash() == kv.store.hash()
    assert [len(pairs(Feeder(store).range(b"0", b"\0"))) for store in (other, kv.store)] == [50, 50]
    other.close()


@pytest.mark.processes
@pytest.mark.usefixtures("fork_programs")
def test_a_removal_continues_after_a_kill(tmp_path: Path) -> None:
    """A child process puts, compacts and removes in small steps, and is killed somewhere in between."""
    code = textwrap.dedent(
        """
        import sys
        from tests.server.kv.conftest import Feeder, put_command
        from oarlock.server.kv import Store
        kv = Feeder(Store.open(sys.argv[1]))
        while True:
            kv.apply(*(put_command(b"%d" % (n % 37), bytes(300)) for n in range(100)))
            kv.delete(b"%d" % (kv.store.revision % 37))
            if not kv.store.removal_due:
                kv.compact(kv.store.revision - 5)
            kv.store.remove_compacted(70)
            print(kv.store.compact_revision, flush=True)
        """
    )
    for _ in range(3):
        child = subprocess.Popen(
            [sys.executable, "-c", code, str(tmp_path)], stdout=subprocess.PIPE, text=True
        )
        assert child.stdout is not None
        for _ in range(50):
            child.stdout.readline()
        os.kill(child.pid, signal.SIGKILL)
        child.wait()
        child.stdout.close()
        kv = Feeder(Store.open(tmp_path))
        digest = kv.store.hash()
        kv.remove_all()
        assert kv.store.hash() == digest
        with kv.store._env.begin() as txn:
            records = txn.stat(kv.store._tables.revisions)["entries"]
            assert records == txn.stat(kv.store._tables.index)["entries"]
        assert records <= 37 + kv.store.revision - kv.store.compact_revision + 1
        kv.store.close()


def test_alarms_restrict_every_member_and_survive_a_restart(tmp_path: Path) -> None:
    kv = Feeder(Store.open(tmp_path))
    kv.put(b"k", b"1")
    assert kv.alarm("ACTIVATE", 7, "NOSPACE") == AlarmResult(((1, 7),))
    kv.store.close()
    kv = Feeder(Store.open(tmp_path))
    assert kv.store.alarms == ((1, 7),)
    assert isinstance(kv.put(b"k", b"2"), NoSpace)
    assert kv.delete(b"k").deleted == 1
    assert isinstance(kv.compact(2), CompactResult)
    assert kv.alarm("ACTIVATE", 3, "CORRUPT") == AlarmResult(((2, 3),))
    assert isinstance(kv.delete(b"k"), Corrupt)
    assert isinstance(kv.compact(3), Corrupt)
    assert kv.alarm("GET", kind="CORRUPT") == AlarmResult([(2, 3)])
    assert kv.alarm("DEACTIVATE", 7, "CORRUPT") == AlarmResult(())
    assert kv.alarm("DEACTIVATE", 3, "CORRUPT") == AlarmResult(((2, 3),))
    assert kv.alarm("DEACTIVATE", 7, "NOSPACE") == AlarmResult(((1, 7),))
    assert kv.alarm("GET") == AlarmResult([])
    assert isinstance(kv.put(b"k", b"2"), PutResult)
    kv.store.close()


@pytest.mark.parametrize("branch", ["success", "failure"])
def test_a_transaction_that_might_put_something_is_refused_without_space(kv: Feeder, branch: str) -> None:
    put = rpc_pb2.RequestOp(request_put=rpc_pb2.PutRequest(key=b"k"))
    read = rpc_pb2.RequestOp(request_range=rpc_pb2.RangeRequest(key=b"k"))
    nested = rpc_pb2.RequestOp(request_txn=rpc_pb2.TxnRequest(**{branch: [put]}))
    kv.alarm("ACTIVATE", 7, "NOSPACE")

    def carry_out(operation: rpc_pb2.RequestOp) -> object:
        request = rpc_pb2.TxnRequest(**{branch: [read, operation]})
        return kv.apply(b"\x03" + request.SerializeToString())[0]

    assert isinstance(carry_out(put), NoSpace)
    assert isinstance(carry_out(nested), NoSpace)
    assert not isinstance(carry_out(read), NoSpace)


@pytest.mark.slow
def test_a_restart_returns_free_space_to_the_disk(tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(shrinking, "SHRINK_BYTES", 1 << 20)
    kv = Feeder(Store.open(tmp_path / "kv", map_bytes=1 << 20))
    fill(kv, keys=100, batches=100)
    full, digest = kv.store.size, kv.store.hash()
    kv.store.close()
    kv = Feeder(Store.open(tmp_path / "kv", map_bytes=1 << 20))
    assert (kv.store.size, kv.store.hash()) == (full, digest), "the file was rewritten without need"
    kv.compact(kv.store.revision)
    kv.remove_all()
    digest = kv.store.hash()
    kv.store.close()
    kv = Feeder(Store.open(tmp_path / "kv", map_bytes=1 << 20))
    assert kv.store.size < full / 2
    assert (tmp_path / "kv" / "data.mdb").stat().st_size < full
    assert kv.store.hash() == digest
    fill(kv, keys=100, batches=10)
    kv.store.close()
    assert [path.name for path in tmp_path.iterdir()] == ["kv"]
