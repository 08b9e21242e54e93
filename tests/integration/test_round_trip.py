"""Random histories are equal after a backup has started a real etcd, and etcd's snapshot a store again.

The environment variable `ROUNDS` sets the number of random histories, and `ETCD` names a directory with the
programs of another release of etcd. `--hypothesis-profile=new` draws new histories.
"""

import asyncio
import base64
import hashlib
import os
import random
import tempfile
from pathlib import Path
from typing import Any

import bcrypt
import pytest
from hypothesis import Phase, example, given, settings
from hypothesis import strategies as st

from oarlock.client import Client
from oarlock.machine.ports import Command
from oarlock.rpc.etcd_pb import kv_pb2, rpc_pb2
from oarlock.server.kv import Store, commands
from oarlock.server.kv.file.from_backup import create_store
from oarlock.server.kv.file.lmdb_env import DATA_FILE
from oarlock.server.kv.file.to_etcd import export_store
from oarlock.server.processes import ProcessCluster
from tests.integration.conftest import UNSYNCED
from tests.integration.test_exchange import restore
from tests.polling import PATIENCE
from tests.server.kv.test_equality import Log

ROUNDS = int(os.environ.get("ROUNDS", "0"))
pytestmark = [pytest.mark.processes, pytest.mark.timeout(60 * (ROUNDS + 2))]

PASSWORD = "secret"
HASHED = base64.b64encode(bcrypt.hashpw(PASSWORD.encode(), bcrypt.gensalt(4))).decode()
EVERYTHING = {"key": b"\0", "range_end": b"\0", "keys_only": True}


def fill(store: Store, chance: random.Random, length: int) -> None:
    """Apply random commands of all kinds."""
    source = Log(store, chance, ttl=3600)  # long enough for the comparison
    time = 0
    for index in range(1, length + 1):
        time += chance.choice((0, 0, 0, 700_000))
        store.apply([Command(index, 1, source.next(), None, time)], index)
        if chance.random() < 0.1:
            store.remove_compacted(chance.randrange(1, 50))
    enabled, revision = store.accounts.state()
    if enabled:
        password = rpc_pb2.AuthUserChangePasswordRequest(name="root", hashedPassword=HASHED)
        change = commands.USER_CHANGE_PASSWORD + password.SerializeToString()
        signed = commands.sign("root", revision) + change
        store.apply([Command(length + 1, 1, signed, None, time)], length + 1)


def content(store: Store) -> dict[str, Any]:
    """Return everything that a backup contains."""
    first, last = max(store.compact_revision, 1), store.revision
    accounts, leases = store.accounts, store.leases
    return {
        "hashes": {revision: store.hash(revision) for revision in range(first + 1, last + 1)},
        "reads": {revision: reads(store, revision) for revision in range(first, last + 1)},
        "revisions": (store.compact_revision, last),
        "leases": sorted((lease.id, lease.ttl, leases.keys(lease.id)) for lease in leases.all()),
        "accounts": [accounts.state(), accounts.users(), accounts.roles()],
    }


def reads(store: Store, revision: int) -> list[tuple[Any, ...]]:
    """Return all keys at a revision, without their values."""
    found = store.range(rpc_pb2.RangeRequest(**EVERYTHING, revision=revision)).kvs
    return [described(kv_pb2.KeyValue.FromString(pair)) for pair in found]


def described(pair: Any) -> tuple[Any, ...]:
    return pair.key, pair.create_revision, pair.mod_revision, pair.version, pair.lease


async def check(client: Client, expected: dict[str, Any]) -> None:
    """Compare a real etcd with the store whose backup it started from."""
    assert (await client.get("k")).header.revision == expected["revisions"][1]
    for revision, found in expected["hashes"].items():
        assert (await client.hash_kv(revision)).hash == found, revision
    for revision, pairs in expected["reads"].items():
        answer = await client.get("", prefix=True, keys_only=True, revision=revision)
        assert [described(pair) for pair in answer.kvs] == pairs, revision
    assert sorted(await client.leases()) == [lease for lease, *_ in expected["leases"]]
    for lease, ttl, keys in expected["leases"]:
        answer = await client.lease_time_to_live(lease, keys=True)
        assert (answer.granted_ttl, sorted(answer.keys)) == (ttl, sorted(keys))


async def through_etcd(directory: Path, etcd: str, expected: dict[str, Any]) -> None:
    """Start etcd from the backup in a directory, compare, and save a snapshot of it."""
    cluster = ProcessCluster(directory, size=1, program=(etcd, "--log-level", "error"), flags=UNSYNCED)
    restore((str(Path(etcd).with_name("etcdutl")),), directory / "backup", cluster.members[0])
    login = {"user": "root", "password": PASSWORD} if expected["accounts"][0][0] else {}
    async with cluster, Client(cluster.endpoints, timeout=PATIENCE, **login) as client:
        await check(client, expected)
        await client.snapshot(directory / "snapshot")


@settings(max_examples=ROUNDS or 1, phases=tuple(Phase) if ROUNDS else [Phase.explicit])
@example(seed=1, length=600, skipped=0)
@example(seed=2, length=100, skipped=1000)
@given(seed=st.integers(0, 2**32), length=st.integers(1, 600), skipped=st.sampled_from((0, 0, 0, 1000)))
def test_histories_survive_a_backup_and_a_snapshot_of_etcd(
    etcd_binary: str, seed: int, length: int, skipped: int
) -> None:
    with tempfile.TemporaryDirectory() as name:
        directory = Path(name)
        first = Store.open(directory / "first")
        fill(first, random.Random(seed), length)
        if skipped:
            first.skip_revisions(skipped)
        expected = content(first)
        capture = first.capture()
        (directory / "copy").mkdir()
        (directory / "copy" / DATA_FILE).write_bytes(b"".join(capture.chunks()))
        capture.close()
        first.close()
        with (directory / "backup").open("w+b") as file:
            export_store(directory / "copy", file)
            file.seek(0)
            file.write(hashlib.file_digest(file, "sha256").digest())

        asyncio.run(through_etcd(directory, etcd_binary, expected))

        (directory / "last").mkdir()
        last = create_store(directory / "snapshot", directory / "last")
        assert content(last) == expected
        last.close()
