"""The services over a real connection. tests/compat compares ordinary answers with a real etcd's."""

import asyncio
import threading
from collections.abc import AsyncIterator, Callable
from contextlib import AsyncExitStack
from pathlib import Path

import pytest

from oarlock.errors import Busy, NotLeader
from oarlock.rpc import grpc
from oarlock.rpc.etcd_pb import rpc_pb2
from oarlock.rpc.grpc import Channel, RpcError, StatusCode
from oarlock.server.api import ETCD_VERSION, kv, large_reads
from oarlock.server.api.header import HeaderEncoder
from oarlock.server.api.scheduling import admission
from oarlock.server.kv import PUT, RangeResult, Store
from oarlock.server.kv.apply import write_cost
from oarlock.server.kv.requests import Put
from tests.server.api.single import SingleMember, limits_with


@pytest.fixture
async def member(tmp_path: Path) -> AsyncIterator[SingleMember]:
    limits = limits_with(request_bytes=10_000, quota_bytes=200_000, timeout=3.5)
    async with SingleMember(tmp_path, limits) as running:
        yield running


@pytest.fixture
async def channel(member: SingleMember) -> AsyncIterator[Channel]:
    opened = Channel("127.0.0.1", member.port)
    await opened.connect()
    yield opened
    await opened.close()


async def refusal(channel: Channel, method: str, message: bytes) -> tuple[StatusCode, str]:
    with pytest.raises(RpcError) as caught:
        await channel.unary(f"/etcdserverpb.{method}", message)
    return caught.value.code, caught.value.message


async def test_a_write_is_logged_as_the_bytes_that_arrived(member: SingleMember, channel: Channel) -> None:
    """The bytes stay the same even if another encoder would order the fields differently."""
    message = b"\x12\x05value\x0a\x03key"
    await channel.unary("/etcdserverpb.KV/Put", message)
    data, request, timeout = member.replica.proposed[0]
    assert (data, timeout) == (PUT + message, 3.5)
    assert request == Put(key=b"key", value=b"value")


@pytest.mark.parametrize("method", ["KV/Put", "KV/DeleteRange", "KV/Range", "Cluster/MemberList"])
async def test_a_malformed_message_is_refused(channel: Channel, method: str) -> None:
    assert (await refusal(channel, method, b"\xff\xff\xff"))[0] is StatusCode.INTERNAL


@pytest.mark.parametrize("message", [b"\x0a", b"\x0a\x05key", b"\x0a\x03key\x38", b"\x0a\x80"])
async def test_an_incomplete_range_request_is_refused(channel: Channel, message: bytes) -> None:
    assert (await refusal(channel, "KV/Range", message))[0] is StatusCode.INTERNAL


@pytest.mark.slow
@pytest.mark.parametrize("key", [b"k", b"k" * 127, b"k" * 128, b"k" * 300])
@pytest.mark.parametrize(
    "options", [b"", b"\x38\x01", b"\x38\x00", b"\x18\x01", b"\x38\x01\x18\x01", b"\x38\x81\x00"]
)
async def test_a_key_is_read_however_long_it_is_and_whatever_the_options(
    channel: Channel, key: bytes, options: bytes
) -> None:
    put = rpc_pb2.PutRequest(key=key, value=b"value")
    await channel.unary("/etcdserverpb.KV/Put", put.SerializeToString())
    message = rpc_pb2.RangeRequest(key=key).SerializeToString() + options
    answer = rpc_pb2.RangeResponse.FromString(await channel.unary("/etcdserverpb.KV/Range", message))
    assert [(pair.key, pair.value) for pair in answer.kvs] == [(key, b"value")]
    assert answer.count == 1


@pytest.mark.parametrize("method", ["KV/Put", "KV/DeleteRange", "KV/Range"])
async def test_an_empty_key_is_refused_before_it_is_replicated(
    member: SingleMember, channel: Channel, method: str
) -> None:
    expected = (StatusCode.INVALID_ARGUMENT, "etcdserver: key is not provided")
    assert await refusal(channel, method, b"") == expected
    assert not member.replica.proposed


async def test_a_write_beyond_the_limit_is_refused(member: SingleMember, channel: Channel) -> None:
    too_large = rpc_pb2.PutRequest(key=b"k", value=bytes(10_000)).SerializeToString()
    expected = (StatusCode.INVALID_ARGUMENT, "etcdserver: request is too large")
    assert await refusal(channel, "KV/Put", too_large) == expected
    assert await refusal(channel, "KV/DeleteRange", b"\x0a\x90\x4e" + bytes(10_000)) == expected
    assert not member.replica.proposed


async def test_a_large_range_read_in_a_worker_thread_is_consistent_while_writes_continue(
    tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    # Not the usual member: its small quota is used up when readers keep old pages from being reused.
    async with SingleMember(tmp_path) as member, member.client() as client:
        for number in range(50):
            await client.put(f"k{number:02}", str(number))
        inline = await client.get("k", prefix=True, limit=7, revision=40)
        monkeypatch.setattr(kv, "INLINE_KEYS", 10)
        monkeypatch.setattr(Store, "range", refuse_large(Store.range))
        assert await client.get("k", prefix=True, limit=7, revision=40) == inline
        assert (await client.get("k0", prefix=True)).count == 10

        async def write() -> None:
            for number in range(50):
                await client.put("other", str(number))

        async def read() -> None:
            for _ in range(20):
                found = await client.get("k", prefix=True)
                assert (found.count, len(found.kvs)) == (50, 50)

        await asyncio.gather(write(), read(), read())
        with pytest.raises(RpcError, match="future revision"):
            await client.get("k", prefix=True, revision=10_000)


async def test_no_request_waits_for_expensive_ones_of_another_kind(
    member: SingleMember, monkeypatch: pytest.MonkeyPatch
) -> None:
    """In a large store, it may take seconds to count keys, and minutes to hash the history."""
    begun, go_on = threading.Semaphore(0), threading.Event()

    def slow(original: Callable[..., object]) -> Callable[..., object]:
        def waiting(*arguments: object) -> object:
            begun.release()
            go_on.wait(60)
            return original(*arguments)

        return waiting

    monkeypatch.setattr(kv, "INLINE_KEYS", 1)
    monkeypatch.setattr(admission, "SMALL", 0.0)
    monkeypatch.setattr(admission, "ON_LOOP", 0.0)
    monkeypatch.setattr(Store, "range_in_thread", slow(Store.range_in_thread))
    monkeypatch.setattr(Store, "hash_history", slow(Store.hash_history))
    async with AsyncExitStack() as clients:
        client, *others = [await clients.enter_async_context(member.client()) for _ in range(7)]
        await client.put("a", "1")
        await client.put("b", "2")
        reads = [asyncio.ensure_future(each.get("", prefix=True)) for each in others[:3]]
        hashes = [asyncio.ensure_future(each.hash_kv()) for each in others[3:]]
        for _ in range(large_reads.READ_THREADS + 1):
            assert await asyncio.to_thread(begun.acquire, timeout=60)
        try:
            await client.user_add("name", "password")
            assert await client.leases() == []
            assert (await client.delete("", prefix=True)).deleted == 2
        finally:
            go_on.set()
        await asyncio.gather(*reads, *hashes)


async def test_an_answer_that_is_too_large_for_memory_is_refused(
    member: SingleMember, channel: Channel, monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setattr(kv, "INLINE_KEYS", 1)
    monkeypatch.setattr("oarlock.server.kv.reads.RESPONSE_BYTES_MAX", 100)
    for key in (b"a", b"b"):
        await channel.unary(
            "/etcdserverpb.KV/Put", rpc_pb2.PutRequest(key=key, value=key * 50).SerializeToString()
        )
    request = rpc_pb2.RangeRequest(key=b"a", range_end=b"c", sort_target="VALUE").SerializeToString()
    code, text = await refusal(channel, "KV/Range", request)
    assert code == StatusCode.RESOURCE_EXHAUSTED
    assert text.startswith("etcdserver: the answer is too large: ask for less at a time. The limit is 2 GiB")


async def test_headers_are_never_shared_between_threads(
    member: SingleMember, monkeypatch: pytest.MonkeyPatch
) -> None:
    """A header caches the last one, so two threads that share it could mix their values."""
    users: dict[int, set[int]] = {}
    made: list[HeaderEncoder] = []  # kept alive, so that no id() is reused
    original = HeaderEncoder.encode

    def encode(self: HeaderEncoder, revision: int) -> bytes:
        made.append(self)
        users.setdefault(id(self), set()).add(threading.get_ident())
        return original(self, revision)

    monkeypatch.setattr(kv, "INLINE_KEYS", 3)
    monkeypatch.setattr(HeaderEncoder, "encode", encode)
    async with member.client() as client:
        for number in range(10):
            await client.put(f"k{number}", "v")
        assert (await client.get("k", prefix=True)).count == 10
    assert len(set().union(*users.values())) == 2, "the range was not answered in a worker thread"
    assert all(len(threads) == 1 for threads in users.values())


async def test_a_range_of_large_values_is_read_in_a_worker_thread(
    tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    """A few hundred values of a megabyte would delay heartbeats as much as a million small ones."""
    threads = []
    original = Store.range_in_thread

    def range_in_thread(self: Store, *arguments: object) -> RangeResult:
        threads.append(threading.get_ident())
        return original(self, *arguments)

    monkeypatch.setattr(Store, "range_in_thread", range_in_thread)
    monkeypatch.setattr(kv, "INLINE_BYTES", 200_000)
    async with SingleMember(tmp_path) as member, member.client() as client:
        for number in range(40):
            await client.put(f"k{number:02}", "v" * 10_000)
        for options in ({}, {"sort_by": "value"}, {"revision": 41}):
            found = await client.get("k", prefix=True, **options)
            assert [(pair.key, len(pair.value)) for pair in found.kvs] == [
                (b"k%02d" % number, 10_000) for number in range(40)
            ]
        assert len(threads) == 3
        assert (await client.get("k", prefix=True, limit=18)).more
        assert (await client.get("k", prefix=True, count_only=True)).count == 40
        assert len(threads) == 3, "short answers must not use the worker thread"


def refuse_large(original: Callable[..., RangeResult]) -> Callable[..., RangeResult]:
    """`Store.range`, with a check that the event loop never reads large ranges."""

    def checked(self: Store, request: rpc_pb2.RangeRequest, at_most: int, bytes_max: int) -> RangeResult:
        found = original(self, request, at_most, bytes_max)
        assert found.count <= 10
        return found

    return checked


@pytest.mark.parametrize(
    ("error", "code"), [(NotLeader(), StatusCode.UNAVAILABLE), (Busy("x"), StatusCode.RESOURCE_EXHAUSTED)]
)
async def test_errors_of_the_replica_are_reported_with_etcds_texts(
    member: SingleMember, channel: Channel, error: Exception, code: StatusCode
) -> None:
    member.replica.failure = error
    for method in ("KV/Put", "KV/DeleteRange", "KV/Range"):
        assert (await refusal(channel, method, b"\x0a\x01k"))[0] is code
    assert (await refusal(channel, "Cluster/MemberList", b"\x08\x01"))[0] is code
    serializable = rpc_pb2.RangeRequest(key=b"k", serializable=True).SerializeToString()
    await channel.unary("/etcdserverpb.KV/Range", serializable)


async def test_an_unknown_method_is_reported_as_such(channel: Channel) -> None:
    assert (await refusal(channel, "KV/Increment", b""))[0] is StatusCode.UNIMPLEMENTED


async def test_status_shows_this_members_view_even_without_a_leader(member: SingleMember) -> None:
    async with member.client() as client:
        await client.put("k", "v")
        status = await client.status()
        assert status.header.revision == 2
        assert (status.version, status.leader) == (ETCD_VERSION, member.replica.node_id)
        assert (status.raft_index, status.raft_applied_index, status.raft_term) == (1, 1, 2)
        assert (status.db_size, status.db_size_in_use) == (member.store.size, member.store.in_use)
        assert status.errors == []
        member.replica.leader_id = 0
        assert (await client.status()).errors == ["etcdserver: no leader"]


async def test_hash_kv_is_the_stores_hash(member: SingleMember) -> None:
    async with member.client() as client:
        for number in range(3):
            await client.put("k", str(number))
        assert (await client.hash_kv()).hash == member.store.hash()
        assert (await client.hash_kv(2)).hash == member.store.hash(2) != member.store.hash()
        with pytest.raises(RpcError, match="future revision"):
            await client.hash_kv(99)


async def test_members_are_listed_with_their_urls(member: SingleMember) -> None:
    async with member.client() as client:
        found = await client.members()
    assert [(m.id, m.name, m.peer_urls, m.client_urls, m.is_learner) for m in found.members] == [
        (member.replica.node_id, "default", ["http://127.0.0.1:2380"], ["http://127.0.0.1:2379"], False)
    ]
    assert found.header.cluster_id == member.replica.cluster_id


@pytest.mark.parametrize("method", ["Txn", "DeleteRange"])
async def test_a_write_that_reads_too_much_is_refused_before_it_is_replicated(
    member: SingleMember, channel: Channel, monkeypatch: pytest.MonkeyPatch, method: str
) -> None:
    monkeypatch.setattr(write_cost, "BYTES_MAX", 500)
    put = rpc_pb2.PutRequest(key=b"k", value=bytes(600))
    await channel.unary("/etcdserverpb.KV/Put", put.SerializeToString())
    deletion = rpc_pb2.DeleteRangeRequest(key=b"\0", range_end=b"\0", prev_kv=True)
    request = deletion if method == "DeleteRange" else rpc_pb2.TxnRequest()
    if isinstance(request, rpc_pb2.TxnRequest):
        request.success.add().request_delete_range.CopyFrom(deletion)
    code, text = await refusal(channel, f"KV/{method}", request.SerializeToString())
    assert (code, text) == (StatusCode.INVALID_ARGUMENT, "etcdserver: request is too large")
    assert len(member.replica.proposed) == 1


async def test_thousands_of_gets_at_once_wait_for_their_reader(tmp_path: Path) -> None:
    async with SingleMember(tmp_path) as member:
        member.server._listener.limits = grpc.Limits(soft_output=100_000, max_output=400_000)
        channel = Channel("127.0.0.1", member.port)
        await channel.connect()
        put = rpc_pb2.PutRequest(key=b"k", value=bytes(10_000)).SerializeToString()
        await channel.unary("/etcdserverpb.KV/Put", put)
        get = rpc_pb2.RangeRequest(key=b"k").SerializeToString()
        answers = await asyncio.gather(*(channel.unary("/etcdserverpb.KV/Range", get) for _ in range(200)))
        assert {len(answer) for answer in answers} == {len(answers[0])}
        assert len(answers[0]) > 10_000
        await channel.close()
