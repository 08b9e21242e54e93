"""Databases of etcd as other releases write them, and damaged ones.

`tests/integration/test_exchange.py` has those of a real etcd.
"""

import hashlib
import struct
from pathlib import Path

import pytest

from oarlock.errors import StorageError
from oarlock.rpc.etcd_pb import kv_pb2, rpc_pb2
from oarlock.server.kv.bbolt import Database, write_database
from oarlock.server.kv.file import from_etcd, to_etcd
from oarlock.server.kv.file.from_backup import create_store

REVISION = struct.pack(">QcQ", 2, b"_", 0)


@pytest.mark.parametrize(
    "change",
    [
        (REVISION, b"\xff damaged"),
        (REVISION, b"\x20\1\n\1k"),  # the key is not first
        (REVISION, b"\n\1k"),
        (REVISION + b"t", b"\n"),
        (b"short", b"\n\1k"),
    ],
)
def test_a_damaged_change_is_reported_with_the_file(tmp_path: Path, change: tuple[bytes, bytes]) -> None:
    with (tmp_path / "db").open("w+b") as file:
        write_database(file, [(b"key", [change])])
    with pytest.raises(StorageError, match="db: this etcd database is damaged"):
        create_store(tmp_path / "db", tmp_path)


def test_a_database_that_was_cut_off_is_reported_with_the_file(tmp_path: Path) -> None:
    with (tmp_path / "db").open("w+b") as file:
        write_database(file, [(b"key", [(REVISION, bytes(10_000))])])
        file.truncate(16 << 10)
    with pytest.raises(StorageError, match="db: the file is damaged or truncated"):
        create_store(tmp_path / "db", tmp_path)


def test_the_revision_of_a_cluster_that_was_restored_with_a_higher_one_is_kept(tmp_path: Path) -> None:
    """`etcdutl snapshot restore --bump-revision 1000 --mark-compacted` adds the last, empty change."""
    pair = kv_pb2.KeyValue(key=b"k", value=b"v", create_revision=2, mod_revision=2, version=1)
    raised = struct.pack(">QcQ", 1002, b"_", 0)
    with (tmp_path / "db").open("w+b") as file:
        changes = [(REVISION, pair.SerializeToString()), (raised, b"")]
        write_database(file, [(b"key", changes), (b"meta", [(b"scheduledCompactRev", raised)])])
    store = create_store(tmp_path / "db", tmp_path)
    try:
        assert (store.revision, store.compact_revision) == (1002, 1002)
        assert store.range(rpc_pb2.RangeRequest(key=b"k")).kvs == [pair.SerializeToString()]
    finally:
        store.close()


def test_a_large_database_is_copied_in_pieces(tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> None:
    for module in (from_etcd, to_etcd):
        monkeypatch.setattr(module, "_PIECE_BYTES", 10_000)
    monkeypatch.setattr(from_etcd, "_GROWTH", 0)
    monkeypatch.setattr(from_etcd, "_HEADROOM_BYTES", 64 << 10)  # too small: the store has to grow
    changes = []
    for revision in range(2, 1000):
        key, version = b"%03d" % (revision * 7 % 300), 1 + (revision - 2) // 300
        created = revision - 300 * (version - 1)
        pair = kv_pb2.KeyValue(
            key=key, value=b"v", create_revision=created, mod_revision=revision, version=version
        )
        changes.append((struct.pack(">QcQ", revision, b"_", 0), pair.SerializeToString()))
    with (tmp_path / "db").open("w+b") as file:
        write_database(file, [(b"key", changes)])
    store = create_store(tmp_path / "db", tmp_path)
    assert store.range(rpc_pb2.RangeRequest(key=b"\0", range_end=b"\0", count_only=True)).count == 300
    for revision, record in ((2, []), (3, [changes[1][1]]), (302, [changes[1][1]]), (303, [changes[301][1]])):
        assert store.range(rpc_pb2.RangeRequest(key=b"021", revision=revision)).kvs == record
    store.close()
    with (tmp_path / "again").open("w+b") as file:
        to_etcd.export_store(tmp_path, file)
    assert list(Database((tmp_path / "again").read_bytes()).items(b"key")) == changes


@pytest.mark.parametrize("change", [1, 2, 479, -1, -10, -31, -33])
def test_a_snapshot_of_another_length_is_refused(tmp_path: Path, change: int) -> None:
    with (tmp_path / "db").open("w+b") as file:
        write_database(file, [(b"key", [])])
    data = (tmp_path / "db").read_bytes() + bytes(4096)
    data += hashlib.sha256(data).digest()
    (tmp_path / "db").write_bytes(data + b"\n" * change if change > 0 else data[:change])
    with pytest.raises(StorageError, match="bytes were added or removed"):
        create_store(tmp_path / "db", tmp_path)
    create_store(tmp_path / "db", tmp_path, verify=False).close()


def test_a_file_without_checksum_and_log_is_used_with_a_warning(
    tmp_path: Path, caplog: pytest.LogCaptureFixture
) -> None:
    with (tmp_path / "db").open("w+b") as file:
        write_database(file, [(b"key", [])])
    create_store(tmp_path / "db", tmp_path).close()
    assert "db: has no checksum" in caplog.text
