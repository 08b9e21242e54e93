"""Every call by every kind of user is allowed or refused exactly as by etcd."""

import asyncio
from collections.abc import AsyncIterator, Sequence
from contextlib import asynccontextmanager
from pathlib import Path
from ssl import SSLContext
from typing import Any

import pytest
from google.protobuf.message import Message

from oarlock.rpc.etcd_pb import auth_pb2, rpc_pb2
from oarlock.rpc.grpc import Channel, RpcError, StatusCode
from oarlock.server.demo_certificates import DemoCertificates
from oarlock.server.processes import ProcessCluster
from tests.compat.conftest import OURS

pytestmark = pytest.mark.processes

Answer = tuple[StatusCode, str]
OK: Answer = (StatusCode.OK, "")
DENIED: Answer = (StatusCode.PERMISSION_DENIED, "etcdserver: permission denied")
NAMELESS: Answer = (StatusCode.INVALID_ARGUMENT, "etcdserver: user name is empty")
FLAGS = ("--log-level", "error", "--bcrypt-cost", "4", "--auth-token-ttl", "1")
TOKEN_GONE = 2.2
"""Seconds after which etcd has certainly dropped a token with a lifetime of one second."""
TOO_LATE: Answer = (StatusCode.UNAUTHENTICATED, "etcdserver: invalid auth token")
ATTEMPTS = 20
"""Attempts to use a token within its lifetime of one second; most succeed at once."""

PASSWORDS = {"root": "r", "ann": "a", "bob": "b"}
"""ann may read and write [a, c) and read [c, e); bob has no permissions."""


def setting_up() -> Sequence[tuple[str, Message]]:
    """The calls that create the users and enable access control."""
    role = "some"
    permissions = [
        auth_pb2.Permission(permType=auth_pb2.Permission.READWRITE, key=b"a", range_end=b"c"),
        auth_pb2.Permission(permType=auth_pb2.Permission.READ, key=b"c", range_end=b"e"),
    ]
    return [
        *(
            ("Auth/UserAdd", rpc_pb2.AuthUserAddRequest(name=name, password=password))
            for name, password in PASSWORDS.items()
        ),
        ("Auth/RoleAdd", rpc_pb2.AuthRoleAddRequest(name=role)),
        *(
            ("Auth/RoleGrantPermission", rpc_pb2.AuthRoleGrantPermissionRequest(name=role, perm=permission))
            for permission in permissions
        ),
        ("Auth/UserGrantRole", rpc_pb2.AuthUserGrantRoleRequest(user="ann", role=role)),
        ("Auth/UserGrantRole", rpc_pb2.AuthUserGrantRoleRequest(user="root", role="root")),
        ("Lease/LeaseGrant", rpc_pb2.LeaseGrantRequest(ID=7, TTL=1000)),
        ("Lease/LeaseGrant", rpc_pb2.LeaseGrantRequest(ID=8, TTL=1000)),
        ("KV/Put", rpc_pb2.PutRequest(key=b"x", lease=7)),
        ("KV/Put", rpc_pb2.PutRequest(key=b"b", lease=8)),
        ("Auth/AuthEnable", rpc_pb2.AuthEnableRequest()),
    ]


def operation(**one: Any) -> rpc_pb2.RequestOp:
    return rpc_pb2.RequestOp(**one)


_get_b = operation(request_range=rpc_pb2.RangeRequest(key=b"b"))
_get_d = operation(request_range=rpc_pb2.RangeRequest(key=b"d"))
_get_x = operation(request_range=rpc_pb2.RangeRequest(key=b"x"))
_put_b = operation(request_put=rpc_pb2.PutRequest(key=b"b"))
_put_d = operation(request_put=rpc_pb2.PutRequest(key=b"d"))
_delete_b = operation(request_delete_range=rpc_pb2.DeleteRangeRequest(key=b"b", prev_kv=True))
_delete_d = operation(request_delete_range=rpc_pb2.DeleteRangeRequest(key=b"d"))

CALLS: Sequence[tuple[str, Message]] = [
    ("KV/Range", rpc_pb2.RangeRequest(key=b"b")),
    ("KV/Range", rpc_pb2.RangeRequest(key=b"b", serializable=True)),
    ("KV/Range", rpc_pb2.RangeRequest(key=b"a", range_end=b"e")),
    ("KV/Range", rpc_pb2.RangeRequest(key=b"a", range_end=b"f")),
    ("KV/Range", rpc_pb2.RangeRequest(key=b"a", range_end=b"\0")),
    ("KV/Range", rpc_pb2.RangeRequest(key=b"x", serializable=True)),
    ("KV/Put", rpc_pb2.PutRequest(key=b"b")),
    ("KV/Put", rpc_pb2.PutRequest(key=b"b", prev_kv=True)),
    ("KV/Put", rpc_pb2.PutRequest(key=b"b", lease=7)),
    ("KV/Put", rpc_pb2.PutRequest(key=b"b", lease=8)),
    ("KV/Put", rpc_pb2.PutRequest(key=b"d")),
    ("KV/DeleteRange", rpc_pb2.DeleteRangeRequest(key=b"a", range_end=b"c", prev_kv=True)),
    ("KV/DeleteRange", rpc_pb2.DeleteRangeRequest(key=b"a", range_end=b"d")),
    ("KV/Txn", rpc_pb2.TxnRequest(success=[_get_b, _get_d])),
    ("KV/Txn", rpc_pb2.TxnRequest(success=[_get_b], failure=[_get_x])),
    ("KV/Txn", rpc_pb2.TxnRequest(success=[_put_b, _get_d])),
    ("KV/Txn", rpc_pb2.TxnRequest(success=[_put_b], failure=[_put_d])),
    ("KV/Txn", rpc_pb2.TxnRequest(success=[_delete_b])),
    ("KV/Txn", rpc_pb2.TxnRequest(success=[_delete_d])),
    ("KV/Txn", rpc_pb2.TxnRequest(compare=[rpc_pb2.Compare(key=b"x")], success=[_get_b])),
    ("Auth/AuthStatus", rpc_pb2.AuthStatusRequest()),
    ("Auth/AuthEnable", rpc_pb2.AuthEnableRequest()),
    ("Auth/Authenticate", rpc_pb2.AuthenticateRequest(name="bob", password="b")),
    ("Auth/Authenticate", rpc_pb2.AuthenticateRequest(name="bob", password="x")),
    ("Auth/Authenticate", rpc_pb2.AuthenticateRequest(name="stranger", password="x")),
    ("Auth/UserAdd", rpc_pb2.AuthUserAddRequest(name="bob", password="x")),
    ("Auth/UserAdd", rpc_pb2.AuthUserAddRequest(name="", password="x")),
    ("Auth/UserGet", rpc_pb2.AuthUserGetRequest(name="ann")),
    ("Auth/UserGet", rpc_pb2.AuthUserGetRequest(name="stranger")),
    ("Auth/UserList", rpc_pb2.AuthUserListRequest()),
    ("Auth/UserDelete", rpc_pb2.AuthUserDeleteRequest(name="root")),
    ("Auth/UserDelete", rpc_pb2.AuthUserDeleteRequest(name="stranger")),
    ("Auth/UserChangePassword", rpc_pb2.AuthUserChangePasswordRequest(name="stranger", password="x")),
    ("Auth/UserGrantRole", rpc_pb2.AuthUserGrantRoleRequest(user="bob", role="none")),
    ("Auth/UserRevokeRole", rpc_pb2.AuthUserRevokeRoleRequest(name="bob", role="some")),
    ("Auth/UserRevokeRole", rpc_pb2.AuthUserRevokeRoleRequest(name="root", role="root")),
    ("Auth/RoleAdd", rpc_pb2.AuthRoleAddRequest(name="some")),
    ("Auth/RoleAdd", rpc_pb2.AuthRoleAddRequest()),
    ("Auth/RoleGet", rpc_pb2.AuthRoleGetRequest(role="some")),
    ("Auth/RoleGet", rpc_pb2.AuthRoleGetRequest(role="none")),
    ("Auth/RoleList", rpc_pb2.AuthRoleListRequest()),
    ("Auth/RoleDelete", rpc_pb2.AuthRoleDeleteRequest(role="root")),
    ("Auth/RoleDelete", rpc_pb2.AuthRoleDeleteRequest(role="none")),
    ("Auth/RoleGrantPermission", rpc_pb2.AuthRoleGrantPermissionRequest(name="some")),
    ("Auth/RoleRevokePermission", rpc_pb2.AuthRoleRevokePermissionRequest(role="some", key=b"a")),
    ("Cluster/MemberRemove", rpc_pb2.MemberRemoveRequest(ID=1)),
    ("Maintenance/Defragment", rpc_pb2.DefragmentRequest()),
]


_lease_7 = operation(request_put=rpc_pb2.PutRequest(key=b"b", lease=7))
_nested = operation(request_txn=rpc_pb2.TxnRequest(success=[_get_x]))
OPEN_IN_ETCD: Sequence[tuple[str, Message, str, Answer]] = [
    ("KV/Txn", rpc_pb2.TxnRequest(success=[_nested, _put_b]), "ann", DENIED),
    ("KV/Txn", rpc_pb2.TxnRequest(success=[_lease_7]), "ann", DENIED),
    ("KV/Compact", rpc_pb2.CompactionRequest(revision=1), "nobody", NAMELESS),
    ("KV/Compact", rpc_pb2.CompactionRequest(revision=2), "ann", DENIED),
    ("Lease/LeaseTimeToLive", rpc_pb2.LeaseTimeToLiveRequest(ID=7, keys=True), "ann", DENIED),
    ("Lease/LeaseTimeToLive", rpc_pb2.LeaseTimeToLiveRequest(ID=7), "nobody", NAMELESS),
    ("Lease/LeaseGrant", rpc_pb2.LeaseGrantRequest(TTL=10), "nobody", NAMELESS),
    ("Lease/LeaseLeases", rpc_pb2.LeaseLeasesRequest(), "nobody", NAMELESS),
    ("Cluster/MemberList", rpc_pb2.MemberListRequest(), "nobody", NAMELESS),
    ("Maintenance/Alarm", rpc_pb2.AlarmRequest(), "nobody", NAMELESS),
    ("Maintenance/Alarm", rpc_pb2.AlarmRequest(action=rpc_pb2.AlarmRequest.DEACTIVATE), "ann", DENIED),
    ("Maintenance/Status", rpc_pb2.StatusRequest(), "nobody", NAMELESS),
    ("Maintenance/Status", rpc_pb2.StatusRequest(), "garbage", TOO_LATE),
]
"""Calls that etcd 3.5.1 allows and later releases refuse, as Oarlock does: the caller and the refusal."""
STRICT = {(3, 5): 32, (3, 6): 12}
"""The first patch release that refuses all of them."""


class Side:
    """One of the two servers, with the tokens of its users."""

    def __init__(self, port: int, ssl: SSLContext | None = None) -> None:
        self.channel = Channel("127.0.0.1", port, ssl=ssl)
        self.expired = ""

    async def call(self, method: str, request: Message, token: str = "") -> Answer:
        metadata = [("token", token)] if token else []
        try:
            path = f"/etcdserverpb.{method}"
            await self.channel.unary(path, request.SerializeToString(), metadata=metadata)
        except RpcError as error:
            return error.code, error.message
        return OK

    async def token(self, who: str) -> str:
        """Return a new token if the caller is a user; tokens live for one second here."""
        if who not in PASSWORDS:
            return {"nobody": "", "garbage": "a.b.c", "expired": self.expired}[who]
        request = rpc_pb2.AuthenticateRequest(name=who, password=PASSWORDS[who])
        answer = await self.channel.unary("/etcdserverpb.Auth/Authenticate", request.SerializeToString())
        return rpc_pb2.AuthenticateResponse.FromString(answer).token

    async def call_as(self, who: str, method: str, request: Message) -> Answer:
        """Return the answer to a caller, with a new token if the old one expired on the way."""
        for _ in range(ATTEMPTS):
            answer = await self.call(method, request, await self.token(who))
            if who not in PASSWORDS or answer != TOO_LATE:
                break
        return answer

    async def let_a_token_expire(self) -> None:
        """Keep a token for the caller with an expired token."""
        self.expired = await self.token("ann")
        read = rpc_pb2.RangeRequest(key=b"b")
        while await self.call("KV/Range", read, self.expired) == OK:  # noqa: ASYNC110 - nothing signals that it expired
            await asyncio.sleep(TOKEN_GONE)


@asynccontextmanager
async def servers(
    directory: Path, etcd_binary: str, certificates: DemoCertificates | None = None
) -> AsyncIterator[tuple[int, int]]:
    """The ports of etcd and Oarlock, both with access control enabled."""
    program = (etcd_binary, "--unsafe-no-fsync")
    async with (
        ProcessCluster(directory / "etcd", size=1, program=program, flags=FLAGS, tls=certificates) as etcd,
        ProcessCluster(directory / "ours", size=1, program=OURS, flags=FLAGS, tls=certificates) as ours,
    ):
        ports = etcd.members[0].client_port, ours.members[0].client_port
        for port in ports:
            async with connected(Side(port, certificates and certificates.context())) as side:
                for method, request in setting_up():
                    assert (await side.call(method, request), method) == (OK, method)
        yield ports


@asynccontextmanager
async def connected(*sides: Side) -> AsyncIterator[Side]:
    """Run coroutines together and return the first one's result."""
    for side in sides:
        await side.channel.connect()
    yield sides[0]
    for side in sides:
        await side.channel.close()


async def compare(sides: tuple[Side, Side], everybody: Sequence[str]) -> None:
    """Make every call as every caller on both servers."""
    differing = {}
    for method, request in CALLS:
        for who in everybody:
            theirs, ours = [await side.call_as(who, method, request) for side in sides]
            if method.startswith("Maintenance/") and theirs[0] is StatusCode.UNKNOWN and ours != OK:
                continue  # this service of etcd 3.5.1 does not translate its refusals
            if ours != theirs:
                differing[method, str(request), who] = theirs, ours
    assert differing == {}


async def test_refusals_equal_etcds(tmp_path: Path, etcd_binary: str, etcd_release: tuple[int, ...]) -> None:
    async with servers(tmp_path, etcd_binary) as (theirs, ours):
        sides = Side(theirs), Side(ours)
        async with connected(*sides):
            await asyncio.gather(*(side.let_a_token_expire() for side in sides))
            await compare(sides, [*PASSWORDS, "nobody", "garbage", "expired"])
            for method, request, who, expected in OPEN_IN_ETCD:
                theirs, ours = [await side.call_as(who, method, request) for side in sides]
                assert (ours, method) == (expected, method)
                if etcd_release == (3, 5, 1):
                    assert (theirs, method) == (OK, method)
                elif etcd_release[2] >= STRICT.get(etcd_release[:2], 0):
                    assert (theirs, method) == (expected, method)


async def test_a_token_takes_precedence_over_the_certificates_user(tmp_path: Path, etcd_binary: str) -> None:
    """The stranger has a valid certificate but is not a user."""
    certificates = DemoCertificates(tmp_path)
    async with servers(tmp_path, etcd_binary, certificates) as ports:
        for name, everybody in (
            ("ann", ["nobody", "bob", "garbage"]),
            ("root", ["nobody"]),
            ("stranger", ["nobody"]),
        ):
            ssl = certificates.context(certificates.authority.issue(name, hosts=()))
            sides = Side(ports[0], ssl), Side(ports[1], ssl)
            async with connected(*sides):
                await compare(sides, everybody)
                put = await sides[1].call("KV/Put", rpc_pb2.PutRequest(key=b"b"))
                assert put == (DENIED if name == "stranger" else OK)
