"""The KV service of one member."""

import pytest

from oarlock.errors import NotLeader
from oarlock.rpc.etcd_pb import rpc_pb2
from oarlock.rpc.grpc import Channel, RpcError, StatusCode
from tests.server.api.single import SingleMember


async def test_a_transaction_that_only_compares_needs_a_quorum_but_no_log_entry(tmp_path):
    async with SingleMember(tmp_path) as member, member.client() as client:
        await client.put("a", "1")
        channel = Channel("127.0.0.1", member.port)
        await channel.connect()

        async def holds(revision):
            compare = rpc_pb2.Compare(key=b"a", target=rpc_pb2.Compare.MOD, mod_revision=revision)
            request = rpc_pb2.TxnRequest(compare=[compare]).SerializeToString()
            response = rpc_pb2.TxnResponse.FromString(await channel.unary("/etcdserverpb.KV/Txn", request))
            assert (response.header.revision, list(response.responses)) == (2, [])
            return response.succeeded

        assert [await holds(revision) for revision in (1, 2, 3)] == [False, True, False]
        assert len(member.replica.proposed) == 1
        member.replica.failure = NotLeader()
        with pytest.raises(RpcError) as caught:
            await holds(2)
        assert caught.value.code is StatusCode.UNAVAILABLE
        await channel.close()
