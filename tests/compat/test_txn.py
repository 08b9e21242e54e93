"""The client's transactions work on Oarlock and on etcd."""

import pytest

from oarlock.client import Client, DeleteResponse, GetResponse, PutResponse, TxnResponse, txn
from oarlock.rpc.grpc import RpcError

pytestmark = pytest.mark.processes


async def test_the_branch_depends_on_every_comparison(client: Client, prefix: str) -> None:
    key, other = f"{prefix}a", f"{prefix}b"
    created = await client.txn(when=[txn.version(key) == 0], then=[txn.put(key, "1")])
    assert created.succeeded
    revision = created.header.revision
    hold = [
        txn.value(key) == "1",
        txn.value(key) != "2",
        txn.value(key) > "0",
        txn.value(key) < "2",
        txn.version(key) == 1,
        txn.create_revision(key) == revision,
        txn.mod_revision(key) < revision + 1,
        txn.lease(key) == 0,
        txn.version(other) == 0,
        txn.version(prefix, prefix=True) > 0,
    ]
    assert (await client.txn(when=hold)).succeeded
    for wrong in (txn.value(key) == "2", txn.value(other) != "1", txn.mod_revision(key) > revision):
        assert not (await client.txn(when=[*hold, wrong])).succeeded


async def test_every_operation_gets_a_result(client: Client, prefix: str) -> None:
    await client.put(f"{prefix}a", "1")
    done = await client.txn(
        when=[txn.value(f"{prefix}a") == "no"],
        otherwise=[
            txn.get(prefix, prefix=True, keys_only=True),
            txn.put(f"{prefix}b", "2", prev_kv=True),
            txn.delete(f"{prefix}a", prev_kv=True),
            txn.nested(when=[txn.value(f"{prefix}a") == "1"], then=[txn.get(prefix, prefix=True)]),
        ],
    )
    got, put, deleted, nested = done.responses
    assert [type(one) for one in done.responses] == [GetResponse, PutResponse, DeleteResponse, TxnResponse]
    assert (got.count, put.prev_kv, deleted.prev_kvs[0].value) == (1, None, b"1")
    assert (nested.succeeded, [pair.value for pair in nested.responses[0].kvs]) == (True, [b"2"])


async def test_a_key_is_written_once_in_a_transaction(client: Client, prefix: str) -> None:
    with pytest.raises(RpcError, match="duplicate key given in txn request"):
        await client.txn(then=[txn.put(prefix, "1"), txn.put(prefix, "2")])
