"""Access control in the services of one member: both kinds of tokens, and a member that lags behind."""

import asyncio
import threading
import time
from collections.abc import AsyncIterator, Callable
from contextlib import AsyncExitStack
from pathlib import Path
from types import SimpleNamespace
from typing import Any

import jwt
import msgspec
import pytest
from cryptography.hazmat.primitives import serialization
from cryptography.hazmat.primitives.asymmetric import ec, rsa
from google.protobuf.message import Message

from oarlock.errors import UsageError
from oarlock.rpc.etcd_pb import auth_pb2, lock_pb2, rpc_pb2
from oarlock.rpc.grpc import Channel, RpcError, StatusCode
from oarlock.server.api import Gateway
from oarlock.server.api.access.authenticator import Authenticator
from oarlock.server.api.access.jwt_tokens import JwtTokens, key_for
from oarlock.server.kv.auth.permissions import Auth, Caller
from oarlock.server.kv.commands import AUTH_ENABLE, GRANT_TOKEN, GrantToken, sign
from oarlock.server.kv.commands import PUT as PUT_COMMAND
from tests.server.api.gateway.test_gateway import Recorded
from tests.server.api.single import SingleMember, auth_with

INVALID_TOKEN = StatusCode.UNAUTHENTICATED, "etcdserver: invalid auth token"
OLD_REVISION = StatusCode.INVALID_ARGUMENT, "etcdserver: revision of auth store is old"
Status = tuple[StatusCode, str]
OnReady = Callable[[BaseException | None], None]
SECRET = "correct horse battery staple"


class Guarded:
    """A member with access control on, with the users root and ann, who may read and write the key a."""

    def __init__(self, member: SingleMember, channel: Channel) -> None:
        self.member = member
        self.channel = channel

    async def call(self, method: str, request: Message, token: str | None = None) -> bytes:
        metadata = [] if token is None else [("token", token)]
        path = f"/etcdserverpb.{method}"
        return await self.channel.unary(path, request.SerializeToString(), metadata=metadata)

    async def refusal(
        self, method: str, request: Message, token: str | None = None
    ) -> tuple[StatusCode, str]:
        with pytest.raises(RpcError) as caught:
            await self.call(method, request, token)
        return caught.value.code, caught.value.message

    async def log_in(self, name: str = "ann") -> str:
        request = rpc_pb2.AuthenticateRequest(name=name, password=SECRET)
        return rpc_pb2.AuthenticateResponse.FromString(await self.call("Auth/Authenticate", request)).token


GuardedMember = Callable[..., Any]


@pytest.fixture
async def guarded(tmp_path: Path) -> AsyncIterator[GuardedMember]:
    """Creates such a member with the given settings."""
    async with AsyncExitStack() as stack:

        async def make(**settings: Any) -> Guarded:
            auth = auth_with(**settings)
            member = await stack.enter_async_context(SingleMember(tmp_path / "kv", auth=auth))
            channel = Channel("127.0.0.1", member.port)
            stack.push_async_callback(channel.close)
            await channel.connect()
            made = Guarded(member, channel)
            a = auth_pb2.Permission(permType=auth_pb2.Permission.READWRITE, key=b"a")
            for method, request in (
                ("UserAdd", rpc_pb2.AuthUserAddRequest(name="root", password=SECRET)),
                ("UserAdd", rpc_pb2.AuthUserAddRequest(name="ann", password=SECRET)),
                ("UserGrantRole", rpc_pb2.AuthUserGrantRoleRequest(user="root", role="root")),
                ("RoleAdd", rpc_pb2.AuthRoleAddRequest(name="a")),
                ("RoleGrantPermission", rpc_pb2.AuthRoleGrantPermissionRequest(name="a", perm=a)),
                ("UserGrantRole", rpc_pb2.AuthUserGrantRoleRequest(user="ann", role="a")),
                ("AuthEnable", rpc_pb2.AuthEnableRequest()),
            ):
                await made.call(f"Auth/{method}", request)
            return made

        yield make


GET = "KV/Range", rpc_pb2.RangeRequest(key=b"a")
PUT = "KV/Put", rpc_pb2.PutRequest(key=b"a")


async def test_no_password_reaches_the_log(guarded: GuardedMember) -> None:
    member = await guarded()
    token = await member.log_in()
    change = rpc_pb2.AuthUserChangePasswordRequest(name="ann", password=SECRET)
    await member.call("Auth/UserChangePassword", change, await member.log_in("root"))
    assert len(member.member.replica.proposed) > 8
    for data, request, _ in member.member.replica.proposed:
        assert SECRET.encode() not in data
        assert SECRET not in str(request)
    assert await member.refusal(*GET, token) == INVALID_TOKEN, "the password was changed"


async def test_a_token_stays_valid_while_it_is_used(guarded: GuardedMember) -> None:
    member = await guarded(token_seconds=10)
    used, idle = await member.log_in(), await member.log_in()
    for now in (4_000, 8_000, 12_000):
        member.member.replica.cluster_time = now
        await member.call(*GET, used)
    assert await member.refusal(*GET, idle) == INVALID_TOKEN
    member.member.replica.cluster_time = 23_000
    assert await member.refusal(*PUT, used) == INVALID_TOKEN


@pytest.mark.slow
async def test_a_flood_of_logins_does_not_keep_other_clients_out(
    guarded: GuardedMember, monkeypatch: pytest.MonkeyPatch
) -> None:
    """The flood is refused on its own connection, and continues while others log in."""
    monkeypatch.setattr("oarlock.server.api.scheduling.worker.WAITING_MAX", 10)
    member = await guarded()
    token, refused = await member.log_in(), asyncio.Event()
    wrong = rpc_pb2.AuthenticateRequest(name="root", password="wrong").SerializeToString()
    async with AsyncExitStack() as stack:
        flood = Channel("127.0.0.1", member.member.port)
        stack.push_async_callback(flood.close)
        await flood.connect()

        async def attack() -> None:
            while True:
                with pytest.raises(RpcError) as caught:
                    await flood.unary("/etcdserverpb.Auth/Authenticate", wrong)
                if caught.value.code is StatusCode.RESOURCE_EXHAUSTED:
                    refused.set()

        attacks = [asyncio.create_task(attack()) for _ in range(50)]
        await refused.wait()
        for _ in range(10):
            await member.log_in()
            await member.call(*GET, token)
        for each in attacks:
            each.cancel()
        await asyncio.wait(attacks)


async def test_a_member_that_is_behind_catches_up_before_it_refuses(guarded: GuardedMember) -> None:
    """The client logged in at another member a moment ago."""
    member = await guarded()
    replica, store = member.member.replica, member.member.store
    barrier = replica.read_barrier

    def catch_up(on_ready: OnReady, timeout: float | None = None) -> None:
        grant = GrantToken("ann", "given elsewhere", 1000, store.auth.revision)
        replica.propose(GRANT_TOKEN + msgspec.msgpack.encode(grant), lambda *_: None)
        barrier(on_ready, timeout)

    replica.read_barrier = catch_up
    await member.call(*PUT, "given elsewhere")


async def test_a_request_admitted_after_catching_up_still_gets_its_error(guarded: GuardedMember) -> None:
    member = await guarded()
    replica, store = member.member.replica, member.member.store

    def catch_up(on_ready: OnReady, timeout: float | None = None) -> None:
        grant = GrantToken("ann", "given elsewhere", 1000, store.auth.revision)
        replica.propose(GRANT_TOKEN + msgspec.msgpack.encode(grant), lambda *_: None)
        asyncio.get_running_loop().call_soon(on_ready, None)

    replica.read_barrier = catch_up
    with pytest.raises(RpcError, match="error unmarshalling request"):
        await member.channel.unary(
            "/etcdserverpb.Maintenance/Alarm", b"\xff", timeout=60, metadata=[("token", "given elsewhere")]
        )


async def test_keys_attached_to_a_lease_in_the_meantime_are_protected_too(guarded: GuardedMember) -> None:
    """The member lagged behind when it received the request."""
    member = await guarded()
    replica, store = member.member.replica, member.member.store
    token = await member.log_in()
    await member.call("Lease/LeaseGrant", rpc_pb2.LeaseGrantRequest(ID=7, TTL=100), token)
    propose = replica.propose

    def catch_up(data: bytes, *rest: Any) -> None:
        replica.propose = propose
        put = rpc_pb2.PutRequest(key=b"secret", lease=7).SerializeToString()
        propose(sign("root", store.auth.revision) + PUT_COMMAND + put, lambda *_: None)
        propose(data, *rest)

    replica.propose = catch_up
    question = rpc_pb2.LeaseTimeToLiveRequest(ID=7, keys=True)
    assert (await member.refusal("Lease/LeaseTimeToLive", question, token))[1].endswith("permission denied")


async def test_a_read_is_checked_against_the_rights_at_the_time_of_the_answer(guarded: GuardedMember) -> None:
    """Access control was enabled at another member while this one waited for its read barrier."""
    member = await guarded()
    token = await member.log_in("root")
    replica, store = member.member.replica, member.member.store
    await member.call("Auth/AuthDisable", rpc_pb2.AuthDisableRequest(), token)
    barrier = replica.read_barrier

    def enabled_meanwhile(
        on_ready: Callable[[BaseException | None], None], timeout: float | None = None
    ) -> None:
        replica.propose(AUTH_ENABLE, lambda *_: None)
        barrier(on_ready, timeout)

    replica.read_barrier = enabled_meanwhile
    assert store.auth is None
    assert await member.refusal(*GET) == (StatusCode.INVALID_ARGUMENT, "etcdserver: user name is empty")


async def test_a_large_read_is_checked_again_when_it_is_answered(
    guarded: GuardedMember, monkeypatch: pytest.MonkeyPatch
) -> None:
    """It may have waited for a worker thread, and taken long."""
    monkeypatch.setattr("oarlock.server.api.kv.INLINE_KEYS", 1)
    member = await guarded()
    root, ann = await member.log_in("root"), await member.log_in()
    span = {"key": b"a", "range_end": b"c"}
    reading = auth_pb2.Permission(permType=auth_pb2.Permission.READ, **span)
    grant = rpc_pb2.AuthRoleGrantPermissionRequest(name="a", perm=reading)
    await member.call("Auth/RoleGrantPermission", grant, root)
    for key in (b"a", b"b"):
        await member.call("KV/Put", rpc_pb2.PutRequest(key=key), root)
    store, loop = member.member.store, asyncio.get_running_loop()
    begun, go_on, read = asyncio.Event(), threading.Event(), store.range_in_thread

    def slowly(*arguments: Any) -> Any:
        loop.call_soon_threadsafe(begun.set)
        assert go_on.wait(60)
        return read(*arguments)

    store.range_in_thread = slowly
    refusal = asyncio.create_task(member.refusal("KV/Range", rpc_pb2.RangeRequest(**span), ann))
    await begun.wait()
    await member.call(
        "Auth/RoleRevokePermission", rpc_pb2.AuthRoleRevokePermissionRequest(role="a", **span), root
    )
    go_on.set()
    assert await refusal == (StatusCode.PERMISSION_DENIED, "etcdserver: permission denied")


async def test_a_lock_is_taken_with_the_rights_of_its_client(guarded: GuardedMember) -> None:
    made = await guarded()
    lock = lock_pb2.LockRequest(name=b"a").SerializeToString()
    with pytest.raises(RpcError, match="user name is empty"):
        await made.channel.unary("/v3lockpb.Lock/Lock", lock)
    metadata = [("token", await made.log_in())]  # ann may write "a", but not keys below "a/"
    with pytest.raises(RpcError, match="permission denied"):
        await made.channel.unary("/v3lockpb.Lock/Lock", lock, metadata=metadata)
    metadata = [("token", await made.log_in("root"))]
    await made.channel.unary("/v3lockpb.Lock/Lock", lock, metadata=metadata)


async def test_a_watch_is_refused_inside_its_stream(guarded: GuardedMember) -> None:
    """Other watches on the stream continue, and the reason is the one that etcd's clients look for."""
    member = await guarded()
    token = await member.log_in()
    stream = member.channel.stream("/etcdserverpb.Watch/Watch", metadata=[("token", token)])
    for key, watch_id, reason in (
        (b"b", -1, "rpc error: code = PermissionDenied desc = etcdserver: permission denied"),
        (b"a", 7, ""),
    ):
        create = rpc_pb2.WatchCreateRequest(key=key, watch_id=7)
        await stream.send(rpc_pb2.WatchRequest(create_request=create).SerializeToString())
        response = rpc_pb2.WatchResponse.FromString(await stream.receive())
        assert (response.watch_id, response.canceled) == (watch_id, bool(reason))
        assert response.cancel_reason == reason
    stream.cancel()


def test_a_token_takes_precedence_over_a_certificate(tmp_path: Path) -> None:
    class Kind:
        async def issue(self, user: str, revision: int) -> str:
            return user

        def caller(self, token: str, auth: Auth) -> Caller:
            return Caller(token, auth.revision)

    def call(name: str = "", **headers: str) -> Any:
        return SimpleNamespace(header=headers.get, certificate_name=name)

    identity, auth = Authenticator(Kind()), Auth(5)
    assert identity.of(call("carl", token="ann"), auth) == Caller("ann", 5)
    assert identity.of(call("carl", authorization="Bearer ann"), auth) == Caller("ann", 5)
    assert identity.of(call("carl"), auth) == Caller("carl", 5)
    assert identity.of(call(), auth) == Caller("", 0)


# ---- JSON Web Tokens


def key_files(directory: Path, key: Any) -> tuple[Path, Path]:
    """Write a private and a public key; returns their files."""
    private, public = directory / "private.pem", directory / "public.pem"
    private.write_bytes(
        key.private_bytes(
            serialization.Encoding.PEM, serialization.PrivateFormat.PKCS8, serialization.NoEncryption()
        )
    )
    public.write_bytes(
        key.public_key().public_bytes(
            serialization.Encoding.PEM, serialization.PublicFormat.SubjectPublicKeyInfo
        )
    )
    return private, public


async def test_a_signed_token_gives_access_until_users_or_roles_change(
    guarded: GuardedMember, tmp_path: Path
) -> None:
    key = ec.generate_private_key(ec.SECP256R1())
    private, _ = key_files(tmp_path, key)
    member = await guarded(tokens=f"jwt,sign-method=ES256,priv-key={private},ttl=1h30m")
    token = await member.log_in()
    claims = jwt.decode(token, key_for("ES256", key.public_key()), ["ES256"])
    assert claims["username"] == "ann"
    assert claims["exp"] - time.time() == pytest.approx(5400, abs=60)
    await member.call(*PUT, token)

    def forged(**changes: Any) -> str:
        return jwt.encode({**claims, **changes}, key_for("ES256", key), "ES256")

    await member.call(*PUT, forged(aud="somebody"))
    assert await member.refusal(*PUT, forged(exp=1)) == INVALID_TOKEN
    assert await member.refusal(*PUT, forged(username=7)) == INVALID_TOKEN
    assert await member.refusal(*PUT, forged(revision="x")) == INVALID_TOKEN
    assert await member.refusal(*PUT, jwt.encode(claims, None, "none")) == INVALID_TOKEN
    stranger = key_for("ES256", ec.generate_private_key(ec.SECP256R1()))
    assert await member.refusal(*PUT, jwt.encode(claims, stranger, "ES256")) == INVALID_TOKEN

    await member.call("Auth/RoleAdd", rpc_pb2.AuthRoleAddRequest(name="b"), await member.log_in("root"))
    assert await member.refusal(*PUT, token) == OLD_REVISION
    assert await member.refusal(*GET, token) == OLD_REVISION
    await member.call(*PUT, await member.log_in())


async def test_a_member_with_only_the_public_key_verifies_tokens_but_creates_none(
    guarded: GuardedMember, tmp_path: Path
) -> None:
    key = rsa.generate_private_key(65537, 2048)
    _, public = key_files(tmp_path, key)
    member = await guarded(tokens=f"jwt,sign-method=PS256,pub-key={public}")
    claims = {"username": "ann", "revision": member.member.store.auth.revision}
    await member.call(*PUT, jwt.encode(claims, key_for("PS256", key), "PS256"))
    log_in = rpc_pb2.AuthenticateRequest(name="ann", password=SECRET)
    code, text = await member.refusal("Auth/Authenticate", log_in)
    assert (code, "verify-only" in text) == (StatusCode.UNKNOWN, True)


async def test_a_secret_signs_tokens_with_its_exact_bytes(guarded: GuardedMember, tmp_path: Path) -> None:
    (tmp_path / "secret").write_bytes(secret := bytes(range(64)) + b"\n")
    member = await guarded(tokens=f"jwt,sign-method=HS256,priv-key={tmp_path}/secret")
    await member.call(*PUT, token := await member.log_in())
    assert jwt.decode(token, key_for("HS256", secret), ["HS256"])["username"] == "ann"


def test_a_key_file_may_have_a_byte_order_mark_and_windows_line_ends(tmp_path: Path) -> None:
    for file in key_files(tmp_path, ec.generate_private_key(ec.SECP256R1())):
        file.write_bytes(file.read_text().replace("\n", "\r\n").encode("utf-8-sig"))
    options = f"sign-method=ES256,priv-key={tmp_path}/private.pem,pub-key={tmp_path}/public.pem"
    JwtTokens(SimpleNamespace(auth=None), options)  # type: ignore[arg-type]


@pytest.mark.parametrize(
    ("options", "complaint"),
    [
        ("", "sign-method is required"),
        ("sign-method=none", "sign-method is required"),
        ("sign-method=RS256", "give a priv-key"),
        ("sign-method=HS256", "priv-key is required"),
        ("sign-method=RS256,priv-key={private},ttl=soon", "not a duration"),
        ("sign-method=RS256,priv-key={private}", "a different type of key"),
        ("sign-method=ES256,priv-key={private},pub-key={other}", "do not match"),
        ("sign-method=ES256,priv-key={public}", "cannot read a key: .* it holds PUBLIC KEY"),
        ("sign-method=ES256,priv-key=/nowhere", "/nowhere: No such file"),
        ("colour=red", "'colour=red'"),
    ],
)
def test_wrong_options_are_reported(tmp_path: Path, options: str, complaint: str) -> None:
    (tmp_path / "other").mkdir()
    private, public = key_files(tmp_path, ec.generate_private_key(ec.SECP256R1()))
    _, other = key_files(tmp_path / "other", ec.generate_private_key(ec.SECP256R1()))
    with pytest.raises(UsageError, match=complaint):
        JwtTokens(SimpleNamespace(auth=None), options.format(private=private, public=public, other=other))  # type: ignore[arg-type]


@pytest.mark.parametrize(("path", "streams"), [("kv/txn", False), ("watch", True), ("auth/role/add", False)])
async def test_an_unauthorized_call_is_refused_before_its_large_request_is_decoded(
    guarded: GuardedMember, monkeypatch: pytest.MonkeyPatch, path: str, streams: bool
) -> None:
    made = await guarded()
    monkeypatch.setattr("oarlock.server.api.gateway.gateway._read", lambda *_: pytest.fail("it was read"))
    exchange = Recorded(f"/v3/{path}", b"null " * 1000)
    Gateway(made.member.server)(exchange)
    answer = await exchange.ended()
    message = (answer["error"] if streams else answer)["message"]
    assert message in ("etcdserver: user name is empty", "etcdserver: permission denied")


async def test_a_probe_needs_no_login(guarded: GuardedMember) -> None:
    made = await guarded()
    assert await made.channel.unary("/grpc.health.v1.Health/Check", b"") == b"\x08\x01"
