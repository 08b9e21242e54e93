"""Cases of the Lock service that tests/compat/test_lock_service.py cannot compare with a real etcd."""

import asyncio
from pathlib import Path

import pytest

from oarlock.rpc.etcd_pb import election_pb2, lock_pb2
from oarlock.rpc.grpc import Channel, RpcError, StatusCode
from tests.polling import eventually
from tests.server.api.single import SingleMember


async def test_a_waiting_client_gets_an_error_when_the_server_stops(tmp_path: Path) -> None:
    async with SingleMember(tmp_path) as member:
        channel = Channel("127.0.0.1", member.port)
        await channel.connect()
        lock = lock_pb2.LockRequest(name=b"a").SerializeToString()
        await channel.unary("/v3lockpb.Lock/Lock", lock)
        waiting = asyncio.create_task(channel.unary("/v3lockpb.Lock/Lock", lock))
        observer = channel.stream("/v3electionpb.Election/Observe")
        await observer.send(election_pb2.LeaderRequest(name=b"b").SerializeToString())

        async def in_line() -> bool:
            return member.store.revision == 3

        await eventually(in_line)
        async with asyncio.timeout(40):
            await member.server.close(60)
            for told in (waiting, observer.receive()):
                with pytest.raises(RpcError) as caught:
                    await told
                assert caught.value.code is StatusCode.UNAVAILABLE
        await channel.close()
