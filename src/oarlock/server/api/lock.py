"""The Lock service, and the wait queues that locks and elections share.

The key layout and locking rules match `oarlock.client`, `etcdctl lock` and etcd's Go package `concurrency`,
so these clients can all contend for the same locks. A client that wants the lock `name` puts the key
`name/<lease in hexadecimal>`, attached to that lease. The client with the oldest key holds the lock. Every
other client waits for the deletion of its predecessor's key, so a release wakes only one waiter.

The fencing token is the create revision of the holder's key, so each new holder has a higher token.

While a client waits, this member watches the preceding key in its local store, which may be stale. Before the
lock is granted, a linearizable read confirms that the client's key still exists.
"""

import asyncio
from collections.abc import Awaitable, Callable, Coroutine, Sequence
from contextlib import suppress
from typing import Any

import msgspec
from google.protobuf.message import Message

from oarlock.errors import OarlockError
from oarlock.rpc.etcd_pb import lock_pb2, rpc_pb2
from oarlock.rpc.grpc import (
    RpcError,
    Server,
    ServerCall,
    ServerStream,
    StatusCode,
    StreamHandler,
    UnaryHandler,
)
from oarlock.server.api.errors import status_of
from oarlock.server.api.handlers import parsed
from oarlock.server.api.header import HeaderEncoder
from oarlock.server.api.kv import KvService
from oarlock.server.api.lease import LeaseService
from oarlock.server.api.watching.events import Change
from oarlock.server.api.watching.hub import WatchHub
from oarlock.server.api.watching.internal_watch import Subscription
from oarlock.server.api.watching.watcher_group import WatchFilter
from oarlock.server.kv import Compacted

SESSION_SECONDS = 60
"""TTL of the lease that is granted when a lock request names no lease, as in etcd."""


_Compare = rpc_pb2.Compare
_Range = rpc_pb2.RangeRequest


class Waiter(msgspec.Struct, frozen=True):
    """A client's entry in the wait queue of a lock or an election."""

    key: bytes
    lease: int
    token: int
    """The key's create revision, which orders the queue."""
    value: bytes
    revision: int
    """The store's revision when the client requested the lock or campaigned."""


class WaitQueues:
    """The wait queues of locks and elections.

    Each method takes the client's gRPC call as `call`, and reads and writes keys with that client's
    permissions.
    """

    def __init__(self, hub: WatchHub, kv: KvService, leases: LeaseService) -> None:
        self.hub = hub
        self._kv = kv
        self._leases = leases

    async def txn(self, call: ServerStream, request: rpc_pb2.TxnRequest) -> rpc_pb2.TxnResponse:
        return await _call(call, self._kv.txn, request, rpc_pb2.TxnResponse)

    async def range(self, call: ServerStream, request: _Range) -> rpc_pb2.RangeResponse:
        return await _call(call, self._kv.range, request, rpc_pb2.RangeResponse)

    async def delete(self, call: ServerStream, key: bytes) -> rpc_pb2.DeleteRangeResponse:
        request = rpc_pb2.DeleteRangeRequest(key=key)
        return await _call(call, self._kv.delete_range, request, rpc_pb2.DeleteRangeResponse)

    async def lease(self, call: ServerStream, lease_id: int) -> int:
        """Return `lease_id`. If `lease_id` is 0, grant a new lease and return its ID."""
        if lease_id:
            return lease_id
        request = rpc_pb2.LeaseGrantRequest(TTL=SESSION_SECONDS)
        return (await self._leases.grant(call, request.SerializeToString())).ID

    async def enqueue(self, call: ServerStream, name: bytes, lease_id: int, value: bytes = b"") -> Waiter:
        """Join the queue. A client that is already queued with this lease keeps its position and value."""
        lease_id = await self.lease(call, lease_id)
        key = b"%b/%x" % (name, lease_id)
        request = rpc_pb2.TxnRequest(compare=[created(key, 0)])
        request.success.add().request_put.CopyFrom(rpc_pb2.PutRequest(key=key, value=value, lease=lease_id))
        request.failure.add().request_range.key = key
        response = await self.txn(call, request)
        revision = response.header.revision
        if response.succeeded:
            return Waiter(key, lease_id, revision, value, revision)
        pair = response.responses[0].response_range.kvs[0]
        return Waiter(key, lease_id, pair.create_revision, pair.value, revision)

    async def acquire(self, call: ServerStream, name: bytes, waiter: Waiter) -> int:
        """Wait until `waiter` is at the head of the queue. If the wait is interrupted, leave the queue.

        Returns:
            A revision at which the waiter is first in the queue, or 0 if its key was deleted, usually by
            lease expiry.
        """
        try:
            return await self._wait(call, name, waiter)
        except BaseException:
            self._leave(call, waiter)
            raise

    async def _wait(self, call: ServerStream, name: bytes, waiter: Waiter) -> int:
        waited = False
        while True:
            before = await self.range(call, _queue_range(name, _Range.DESCEND, waiter.token - 1))
            if not before.kvs:
                break
            waited = True
            # The local store may be stale, but an older key that is deleted there never returns.
            with suppress(Compacted):  # retry the read
                await while_served(call, self._deletion(before.kvs[0].key, before.header.revision + 1))
        if not waited:
            return waiter.revision
        mine = await self.range(call, _Range(key=waiter.key))
        return mine.header.revision if [pair.create_revision for pair in mine.kvs] == [waiter.token] else 0

    def _leave(self, call: ServerStream, waiter: Waiter) -> None:
        """Leave the queue without waiting for the result.

        If the deletion fails, the key is removed when its lease expires.
        """
        inner = _InProcessCall(call)
        inner.answer.add_done_callback(lambda answer: answer.exception())
        with suppress(RpcError):
            self._kv.txn(inner, leaving(waiter.key, waiter.token).SerializeToString())

    async def _deletion(self, key: bytes, revision: int) -> Change:
        """Wait until `key` is deleted, at `revision` or later."""
        with Subscription(self.hub, WatchFilter(key, puts=False), revision) as changes:
            return await anext(changes)

    async def first(self, call: ServerStream, name: bytes, here: bool = False) -> rpc_pb2.RangeResponse:
        """The head of the queue, if any. If `here` is true, the read is serializable and may be stale."""
        return await self.range(call, _queue_range(name, _Range.ASCEND, here=here))


class LockService:
    """Serves `v3lockpb.Lock` for one member: locks between clients."""

    def __init__(self, queues: WaitQueues, headers: HeaderEncoder) -> None:
        self._queues = queues
        self._headers = headers

    def register(self, server: Server) -> None:
        server.add_stream("/v3lockpb.Lock/Lock", single(self.lock))
        server.add_stream("/v3lockpb.Lock/Unlock", single(self.unlock))

    async def lock(self, call: ServerStream, message: bytes) -> bytes:
        request = parsed(lock_pb2.LockRequest, message)
        waiter = await self._queues.enqueue(call, request.name, request.lease)
        revision = await self._queues.acquire(call, request.name, waiter)
        if not revision:
            raise RpcError(StatusCode.UNKNOWN, "mutex: session is expired")
        return self._headers.encode(revision) + lock_pb2.LockResponse(key=waiter.key).SerializeToString()

    async def unlock(self, call: ServerStream, message: bytes) -> bytes:
        key = parsed(lock_pb2.UnlockRequest, message).key
        response = await self._queues.delete(call, key)
        return self._headers.encode(response.header.revision)


def created(key: bytes, revision: int) -> _Compare:
    """Build a transaction condition that holds if `key` was created at `revision`.

    Revision 0 means that the key does not exist.
    """
    return _Compare(key=key, target=_Compare.CREATE, create_revision=revision)


def leaving(key: bytes, token: int) -> rpc_pb2.TxnRequest:
    """Build a request that deletes `key` only if its create revision still equals the fencing token."""
    request = rpc_pb2.TxnRequest(compare=[created(key, token)])
    request.success.add().request_delete_range.key = key
    return request


def _queue_range(
    name: bytes, order: _Range.SortOrder.ValueType, latest: int = 0, here: bool = True
) -> _Range:
    """Build a request for the oldest or newest key in a lock's wait queue, depending on `order`.

    If `latest` is non-zero, keys created after revision `latest` are ignored.
    """
    return _Range(
        key=name + b"/",
        range_end=name + b"0",
        sort_order=order,
        sort_target=_Range.CREATE,
        max_create_revision=latest,
        limit=1,
        serializable=here,
    )


def single(answer: Callable[[ServerStream, bytes], Awaitable[bytes]]) -> StreamHandler:
    """Wrap a long-running unary method in a handler that is cancelled if the client disconnects."""

    async def serve(stream: ServerStream) -> None:
        message = await stream.receive()
        if message is None:
            raise RpcError(StatusCode.INTERNAL, "a unary call takes exactly one message")
        try:
            stream.write(await answer(stream, message))
        except OarlockError as error:
            code, text = status_of(error)
            # As in etcd, these services fail with UNKNOWN, except where the client may retry.
            raise RpcError(code if code is StatusCode.UNAVAILABLE else StatusCode.UNKNOWN, text) from None

    return serve


async def while_served[Result](call: ServerStream, work: Coroutine[Any, Any, Result]) -> Result:
    """Return the result of `work`. Raises `RpcError` (UNAVAILABLE) if the server shuts down first."""
    working, leaving = asyncio.ensure_future(work), asyncio.ensure_future(call.wait_closed())
    try:
        await asyncio.wait((working, leaving), return_when=asyncio.FIRST_COMPLETED)
        if not working.done():
            leaving.result()
        return await working
    finally:
        working.cancel()
        leaving.cancel()
        await asyncio.gather(working, leaving, return_exceptions=True)


class _InProcessCall:
    """A call to another service of this member on behalf of a client. Implements `oarlock.rpc.grpc.Call`.

    The other service handles the request as if it came directly from the client, so the same limits and
    permissions apply.

    Attributes:
        answer: a future that yields the encoded response, or raises `RpcError`.
    """

    def __init__(self, outer: ServerCall) -> None:
        self._outer = outer
        self.method, self.peer, self.deadline = outer.method, outer.peer, outer.deadline
        self.certificate_name = outer.certificate_name
        self.writable = True  # the receiver is in this process
        self.answer: asyncio.Future[bytes] = asyncio.get_running_loop().create_future()

    @property
    def metadata(self) -> Sequence[tuple[str, str | bytes]]:
        return self._outer.metadata

    def header(self, name: str) -> str | None:
        return self._outer.header(name)

    @property
    def cancelled(self) -> bool:
        return self.answer.cancelled()

    def reply(self, message: bytes) -> None:
        if not self.answer.done():
            self.answer.set_result(message)

    def fail(self, code: StatusCode, message: str) -> None:
        if not self.answer.done():
            self.answer.set_exception(RpcError(code, message))


async def _call[Response: Message](
    outer: ServerCall, handler: UnaryHandler, request: Message, response: type[Response]
) -> Response:
    """Call another service's `handler`, and return its response. Raises `RpcError`."""
    call = _InProcessCall(outer)
    handler(call, request.SerializeToString())
    try:
        return response.FromString(await call.answer)
    finally:
        del call  # It holds the exception, whose traceback refers to this frame.
