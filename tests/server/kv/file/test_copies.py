"""A copy of a store has all of its records, or is not used.

`scripts/check_package.py` checks the same with the lowest allowed version of lmdb.
"""

import asyncio
import math
from contextlib import closing
from itertools import chain
from pathlib import Path

import pytest

from oarlock.errors import StorageError
from oarlock.rpc.etcd_pb import rpc_pb2
from oarlock.server.kv import Store
from oarlock.server.kv.read_budget import ReadBudget
from oarlock.server.kv.reads import PIECE_BYTES
from oarlock.server.kv.records import revision_key
from tests.server.kv.conftest import Feeder, pairs, put_command


async def test_a_rewritten_store_has_all_versions_and_all_keys_of_a_lease(kv: Feeder) -> None:
    kv.grant(7, 60)
    for value in (b"old", b"new"):
        kv.apply(put_command(b"a", value, lease=7), put_command(b"b", value, lease=7))
    await kv.store.rewrite()
    assert [pair.value for pair in pairs(kv.range(b"a", b"c", revision=3))] == [b"old", b"old"]
    kv.revoke(7)
    assert kv.keys(b"a", b"c") == []


async def test_a_flipped_bit_does_not_cost_all_later_records(tmp_path: Path) -> None:
    kv = Feeder(Store.open(tmp_path))
    kv.apply(*(put_command(b"%03d" % number, bytes(100)) for number in range(300)))
    kv.store.close()
    file, key = tmp_path / "data.mdb", revision_key(9, 0)
    file.write_bytes(file.read_bytes().replace(key + b"\n\x03007", b"\x01" + key[1:] + b"\n\x03007"))
    kv = Feeder(Store.open(tmp_path))
    reported: list[Exception] = []
    kv.store.on_damage.append(reported.append)
    try:
        with pytest.raises(StorageError, match="out of order"):
            await kv.store.rewrite()
        assert len(reported) == 1
        assert kv.keys(b"299") == [b"299"]
    finally:
        kv.store.close()


async def test_a_snapshot_that_is_installed_ends_a_rewrite(kv: Feeder, tmp_path: Path) -> None:
    kv.put(b"k", b"old")
    with closing(Store.open(tmp_path / "leader")) as store:
        Feeder(store).apply(put_command(b"k", b"old"), put_command(b"k", b"new"))
        with closing(store.capture()) as capture:
            prepared = kv.store.prepare(capture.chunks())
    rewriting = asyncio.create_task(kv.store.rewrite())
    await asyncio.sleep(0)
    kv.store.install(prepared, prepared.applied_index)
    with pytest.raises(StorageError, match="replaced meanwhile"):
        await rewriting
    assert pairs(kv.range(b"k"))[0].value == b"new"
    assert not [path for path in kv.store.path.iterdir() if path.is_dir()]


async def test_a_large_read_continues_in_a_rewritten_store(kv: Feeder) -> None:
    kv.apply(*(put_command(b"%d" % number, bytes(PIECE_BYTES)) for number in range(3)))
    request = rpc_pb2.RangeRequest(key=b"0", range_end=b"9")
    expected = kv.store.range(request).kvs
    with kv.store.keeping_history():
        unread = kv.store.range_in_thread(request, ReadBudget(0, math.inf)).unread
        assert unread is not None
        pieces = kv.store.load_lazily(unread)
        first = next(pieces)
        kv.delete(b"0", b"9")
        kv.compact(kv.store.revision)
        kv.store.remove_compacted()
        await kv.store.rewrite()
        assert [*first, *chain.from_iterable(pieces)] == expected
