"""Leases: granted, renewed, looked at and revoked. None is short enough to end by itself here."""

from typing import Any

from google.protobuf.message import Message

from oarlock.rpc.etcd_pb import rpc_pb2
from oarlock.rpc.grpc import RpcError
from tests.compat.sequences.kinds import LEASES, Call, Chance
from tests.compat.sequences.server import Server

_SLOW = 60
"""Seconds that may pass between a grant and a look at it."""


class _Grant(Call):
    async def answer(self, server: Server, request: Any) -> object:
        server.clean_before_next(_clean)
        answer = await super().answer(server, request)
        if not request.ID and isinstance(answer, rpc_pb2.LeaseGrantResponse):
            assert answer.ID > 0
            answer.ID = 0  # the server's choice
        return answer


class _List(Call):
    async def answer(self, server: Server, request: Any) -> object:
        answer = await super().answer(server, request)
        if isinstance(answer, rpc_pb2.LeaseLeasesResponse):
            for lease in answer.leases:
                if lease.ID not in LEASES:
                    lease.ID = 0  # the server's choice
        return answer


class _TimeToLive(Call):
    async def answer(self, server: Server, request: Any) -> object:
        answer = await super().answer(server, request)
        if isinstance(answer, rpc_pb2.LeaseTimeToLiveResponse) and answer.TTL > 0:
            assert answer.grantedTTL - _SLOW <= answer.TTL <= answer.grantedTTL
            answer.TTL = answer.grantedTTL
            answer.keys.sort()  # etcd's come in any order
        return answer


class _KeepAlive:
    """One request on a stream of its own."""

    name = "Lease/LeaseKeepAlive"

    def draw(self, chance: Chance) -> Message:
        return rpc_pb2.LeaseKeepAliveRequest(ID=chance.choice(LEASES))

    async def answer(self, server: Server, request: Any) -> object:
        stream = server.stream(self.name)
        try:
            await stream.send(request.SerializeToString())
            answer = await stream.receive()
        except RpcError as error:
            return error.code.name, error.message
        stream.cancel()
        return server.read(rpc_pb2.LeaseKeepAliveResponse.FromString(answer or b""))


def a_grant(chance: Chance) -> rpc_pb2.LeaseGrantRequest:
    """Each of another length: a list of leases is sorted by when they end."""
    seconds = 10_000_000_000 if chance.hit(0.05) else 1000 * (chance.age + 1)
    return rpc_pb2.LeaseGrantRequest(ID=chance.one_of(0, *LEASES, *LEASES), TTL=seconds)


def a_look(chance: Chance) -> rpc_pb2.LeaseTimeToLiveRequest:
    return rpc_pb2.LeaseTimeToLiveRequest(ID=chance.choice(LEASES), keys=chance.hit(0.7))


GRANT = _Grant("Lease/LeaseGrant", rpc_pb2.LeaseGrantResponse, a_grant)
REVOCATION = Call(
    "Lease/LeaseRevoke",
    rpc_pb2.LeaseRevokeResponse,
    lambda chance: rpc_pb2.LeaseRevokeRequest(ID=chance.choice(LEASES)),
)
TIME_TO_LIVE = _TimeToLive("Lease/LeaseTimeToLive", rpc_pb2.LeaseTimeToLiveResponse, a_look)
LIST = _List("Lease/LeaseLeases", rpc_pb2.LeaseLeasesResponse, lambda _: rpc_pb2.LeaseLeasesRequest())
KEEP_ALIVE = _KeepAlive()


async def _clean(server: Server) -> None:
    """No leases."""
    leases = await server.expect(
        "Lease/LeaseLeases", rpc_pb2.LeaseLeasesRequest(), rpc_pb2.LeaseLeasesResponse
    )
    for lease in leases.leases:
        revocation = rpc_pb2.LeaseRevokeRequest(ID=lease.ID)
        await server.expect("Lease/LeaseRevoke", revocation, rpc_pb2.LeaseRevokeResponse)
