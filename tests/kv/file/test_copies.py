"""A copy of a store has all of its records, or is not used.

`scripts/check_package.py` checks the same with the lowest allowed version of lmdb.
"""

from __future__ import annotations

from pathlib import Path

import pytest

from oarlock.errors import StorageError
from oarlock.kv import Store
from oarlock.kv.records import revision_key
from tests.kv.conftest import Feeder, pairs, put_command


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
    kv.store.on_damage = reported.append
    try:
        with pytest.raises(StorageError, match="out of order"):
            await kv.store.rewrite()
        assert len(reported) == 1
        assert kv.keys(b"299") == [b"299"]
    finally:
        kv.store.close()
