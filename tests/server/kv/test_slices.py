"""Slices of a store: members with equal history hash them equally, whenever they do it."""

from pathlib import Path

from oarlock.machine.ports import Command
from oarlock.rpc.etcd_pb import rpc_pb2
from oarlock.server.kv import COMPACT, DELETE_RANGE, LEASE_GRANT, PUT, Store
from oarlock.server.kv.slices import LACKS_REVISIONS, Slice

BEGINNING = Slice()


def put(store: Store, *keys: str, value: str = "v") -> None:
    for key in keys:
        request = rpc_pb2.PutRequest(key=key.encode(), value=value.encode())
        apply(store, PUT + request.SerializeToString())


def apply(store: Store, data: bytes) -> None:
    index = store.applied_index + 1
    store.apply([Command(index, 1, data)], index)


def hash_all(store: Store) -> list[tuple[Slice, bytes]]:
    """Hash the whole store, slice by slice."""
    found = []
    place: Slice | None = BEGINNING
    while place is not None:
        hashed = store.hash_slice(place)
        assert hashed is not None
        part, value, place = hashed
        found.append((part, value))
    return found


def test_later_changes_and_the_time_of_removal_do_not_matter(tmp_path: Path) -> None:
    first, second = Store.open(tmp_path / "1"), Store.open(tmp_path / "2")
    long = "long" * 200
    for store in (first, second):
        put(store, *(f"k{number % 70}" for number in range(2500)), long, long + "2")
        apply(store, DELETE_RANGE + rpc_pb2.DeleteRangeRequest(key=b"k3").SerializeToString())
        apply(store, COMPACT + rpc_pb2.CompactionRequest(revision=900).SerializeToString())
        assert store.hash_slice(BEGINNING) is None, "compacted history has yet to be removed"
    while first.remove_compacted():
        pass
    hashes = hash_all(first)
    assert len(hashes) > 2, "the history does not fit into one slice"
    while second.remove_compacted(at_most=7):
        pass
    put(second, "k3", "k5", "new", long, value="later")
    for part, value in hashes[:-3]:
        assert (second.hash_slice(part) or ())[1] == value
    assert not any(second.hash_slice(part) for part, _ in hashes[-3:]), (
        "there is no history of leases and users"
    )
    first.close()
    second.close()


def test_each_changed_record_changes_a_hash(tmp_path: Path) -> None:
    store = Store.open(tmp_path)
    put(store, *(f"k{number}" for number in range(2100)), value="right")
    apply(store, LEASE_GRANT + rpc_pb2.LeaseGrantRequest(ID=7, TTL=60).SerializeToString())
    hashes = hash_all(store)
    tables = store._tables
    for table, place in ((tables.revisions, 0), (tables.index, 1050), (tables.leases, 0)):
        with store._env.begin(write=True) as txn, txn.cursor(table) as cursor:
            assert cursor.first()
            for _ in range(place):
                assert cursor.next()
            key, record = cursor.item()
            cursor.delete()
            txn.put(key, record[:-1] + bytes([record[-1] ^ 1]), db=table)
        store._drop_reader()
        after = hash_all(store)
        assert sum(was != now for was, now in zip(hashes, after, strict=True)) == 1
        hashes = after
    store.close()


def test_only_members_that_have_applied_the_log_answer(tmp_path: Path) -> None:
    store = Store.open(tmp_path)
    put(store, "k")
    assert store.hash_slice(Slice(applied=2, revision=3, compacted=-1)) is None
    found = store.hash_slice(Slice(applied=1, revision=3, compacted=-1))
    assert found is not None
    assert found[1] == LACKS_REVISIONS
    store.close()
