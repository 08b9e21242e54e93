"""The KV service: reads and writes keys with Range, Put, DeleteRange and Txn.

Write requests are appended to the log verbatim, without being encoded again. Unary calls use callbacks,
because a task or a future per request would cost more than the request itself. The service's other method,
Compact, is in `oarlock.server.api.background.compaction`.
"""

from collections.abc import Callable
from functools import partial
from typing import Any

from google.protobuf.message import DecodeError

from oarlock.errors import OarlockError
from oarlock.rpc.etcd_pb import rpc_pb2
from oarlock.rpc.grpc import Call, RpcError, Server, ServerStream, StatusCode
from oarlock.server.api.errors import MALFORMED, NO_SPACE, REQUEST_TOO_LARGE, TOO_DEEP, failure, status_of
from oarlock.server.api.handlers import parsed, reply_with
from oarlock.server.api.large_reads import LargeReads
from oarlock.server.api.responses import (
    SUCCEEDED,
    encode_delete,
    encode_get,
    encode_put,
    encode_range,
    encode_txn,
    inner_head,
)
from oarlock.server.api.scheduling.admission import AdmissionControl
from oarlock.server.api.scheduling.read_scheduler import ReadScheduler
from oarlock.server.api.service_base import Service, ServiceContext
from oarlock.server.kv import DELETE_RANGE, PUT, TXN, KvError, TooManyKeys
from oarlock.server.kv.apply.txn_validation import decode_txn, is_too_deep
from oarlock.server.kv.apply.write_cost import is_trivial
from oarlock.server.kv.apply.writer import check_put
from oarlock.server.kv.auth.permissions import AccessChecker
from oarlock.server.kv.protobuf import field
from oarlock.server.kv.read_budget import ReadBudget
from oarlock.server.kv.requests import Put, Transaction, decode_put, plain_get, plain_get_in_txn
from oarlock.server.kv.results import DeleteResult, PutResult, RangeResult, TxnResult

_RangeRequest = rpc_pb2.RangeRequest.FromString
_READS = {rpc_pb2.RangeRequest}
"""The operation types of a read-only transaction. As in etcd, a nested transaction counts as a write."""

DECODED_BYTES = 64 << 10
"""Requests up to this size are kept in decoded form until they are applied.

Larger requests are decoded again when they are applied. Decoding is cheap, and the request then does not
occupy memory in two forms while it waits to be committed.
"""
SMALL_BYTES = 64 << 10
"""A key-value pair up to this size is returned immediately, bypassing the read scheduler."""
TINY_BYTES = 1 << 10
"""A key-value pair up to this size is returned even if the client is slow to read its responses."""
INLINE_KEYS = 10_000
"""Maximum number of keys that a Range request may scan on the event loop, which takes about 5 ms.

Larger ranges are read in a worker thread.
"""
INLINE_BYTES = 4 << 20
"""Maximum number of bytes that a Range request may read on the event loop, which takes about 10 ms."""
BUSY_INLINE_BYTES = 256 << 10
"""The lower limit that replaces `INLINE_BYTES` while a worker thread competes for the GIL."""


class KvService(Service):
    """Serves `etcdserverpb.KV` for one member: reading and writing keys."""

    def __init__(self, parts: ServiceContext) -> None:
        super().__init__(parts)
        self._admission = AdmissionControl(self._store, self._replica, self._limits.timeout)
        self._scheduler = ReadScheduler()
        self._large = LargeReads(parts)

    def register(self, server: Server) -> None:
        server.add_unary("/etcdserverpb.KV/Range", self.range)
        server.add_stream("/etcdserverpb.KV/RangeStream", self.range_stream)
        server.add_unary("/etcdserverpb.KV/Put", self.put)
        server.add_unary("/etcdserverpb.KV/DeleteRange", self.delete_range)
        server.add_unary("/etcdserverpb.KV/Txn", self.txn)

    # ---- Put

    def put(self, call: Call, message: bytes) -> None:
        try:
            request = decode_put(message)
        except DecodeError:
            return call.fail(*MALFORMED)
        reads = request.prev_kv or request.ignore_value or request.ignore_lease
        if not request.key or reads:
            try:
                check_put(request)
            except KvError as error:
                return call.fail(*status_of(error))
        if len(message) > self._limits.request_bytes:
            return call.fail(*REQUEST_TOO_LARGE)
        if not self._quota.admits_write(len(message)):
            return call.fail(*NO_SPACE)
        decoded = request if len(message) <= DECODED_BYTES else None
        command = PUT + message
        if self._store.auth is not None:
            command = self._authorizer.signed(call, command)
        done = partial(self._put_done, call)
        if reads:  # may read a value as large as a request, so it counts as expensive
            return self._admission.propose(call, request, command, done, decoded)
        self._replica.propose(command, done, decoded, self._limits.timeout)

    def _put_done(self, call: Call, result: Any, error: BaseException | None) -> None:
        if type(result) is PutResult:
            call.reply(encode_put(self._headers.encode(result.revision), result))
        else:
            call.fail(*status_of(failure(result, error)))

    # ---- DeleteRange

    def delete_range(self, call: Call, message: bytes) -> None:
        request = parsed(rpc_pb2.DeleteRangeRequest, message)
        if len(message) > self._limits.request_bytes:
            return call.fail(*REQUEST_TOO_LARGE)
        if not request.key:
            return call.fail(StatusCode.INVALID_ARGUMENT, "etcdserver: key is not provided")
        if not self._quota.admits_delete():
            return call.fail(*NO_SPACE)
        command = self._authorizer.signed(call, DELETE_RANGE + message)
        self._admission.propose(call, request, command, partial(self._delete_done, call), request)

    def _delete_done(self, call: Call, result: Any, error: BaseException | None) -> None:
        if type(result) is not DeleteResult:
            return call.fail(*status_of(failure(result, error)))
        reply_with(call, encode_delete, self._headers.encode(result.revision), result)

    # ---- Range

    def range(self, call: Call, message: bytes) -> None:
        if get := plain_get(message):
            key, serializable = get
            if serializable:
                return self._serve_get(call, key, None)
            return self._replica.read_barrier(partial(self._serve_get, call, key), self._limits.timeout)
        try:
            request = _RangeRequest(message)
        except DecodeError:
            return call.fail(*MALFORMED)
        if not request.key:
            return call.fail(StatusCode.INVALID_ARGUMENT, "etcdserver: key is not provided")
        if request.serializable:
            self._serve_range(call, request, None)
        else:
            done = partial(self._serve_range, call, request)
            self._replica.read_barrier(done, self._limits.timeout)

    def _serve_get(self, call: Call, key: bytes, error: BaseException | None) -> None:
        if error is not None:
            return call.fail(*status_of(error))
        if self._store.auth is not None and not self._authorizer.allows(
            call, lambda access: access.read(key)
        ):
            return
        pair = self._store.get(key)
        if pair is None or len(pair) <= TINY_BYTES or (len(pair) <= SMALL_BYTES and call.writable):
            self._reply_get(call, pair)
        elif self._scheduler.has_time(call):
            self._scheduler.take(call, partial(self._reply_get, call, pair))
        else:  # read it again later: queuing the values would use too much memory
            self._serve_range(call, rpc_pb2.RangeRequest(key=key), None)

    def _reply_get(self, call: Call, pair: bytes | None) -> None:
        head = self._headers.encode(self._store.revision)
        call.reply(encode_get(head, pair))

    def _serve_range(self, call: Call, request: rpc_pb2.RangeRequest, error: BaseException | None) -> None:
        if error is not None:
            return call.fail(*status_of(error))
        store = self._store
        read = partial(
            self._read, call, request, AccessChecker.range, store.range, store.range_in_thread, encode_range
        )
        self._scheduler.take(call, read)

    def _read[Request, Result: (RangeResult, TxnResult)](
        self,
        call: Call,
        request: Request,
        check: Callable[[AccessChecker, Request], None],
        read: Callable[[Request, int, int], Result],
        read_in_thread: Callable[[Request, ReadBudget | None], Result],
        encode: Callable[[bytes, Result], bytes],
    ) -> None:
        """Serve a read on the event loop, or in a worker thread if it is large enough to stall the loop."""
        if self._store.auth is not None and not self._authorizer.allows(
            call, lambda access: check(access, request)
        ):
            return
        try:
            found = read(request, INLINE_KEYS, self._inline_bytes)
        except KvError as refusal:
            call.fail(*status_of(refusal))
        except TooManyKeys:
            self._large.answer(call, partial(read_in_thread, request), lambda access: check(access, request))
        else:
            call.reply(encode(self._headers.encode(found.revision), found))

    @property
    def _inline_bytes(self) -> int:
        return BUSY_INLINE_BYTES if self._large.busy else INLINE_BYTES

    async def range_stream(self, stream: ServerStream) -> None:
        """Serve `RangeStream` of etcd 3.7. As with `Range`, only large reads queue for a worker thread."""
        request = parsed(rpc_pb2.RangeRequest, await stream.receive() or b"")

        def read() -> None:
            self._authorizer.require(stream, partial(AccessChecker.range, request=request))
            for chunk in self._large.chunks(self._store.range(request, INLINE_KEYS, self._inline_bytes)):
                stream.write(chunk)

        try:
            if not request.serializable:
                await self._replica.barrier(self._limits.timeout)
            try:
                return await self._scheduler.run(stream, read)
            except TooManyKeys as error:
                error.__traceback__ = None  # it refers to the pairs that were read so far
            await self._large.stream(stream, request)
        except (OarlockError, TooManyKeys) as error:
            raise RpcError(*status_of(error)) from None

    # ---- Txn

    def txn(self, call: Call, message: bytes) -> None:
        if get := plain_get_in_txn(message):
            key, serializable = get
            if serializable:
                return self._serve_txn_get(call, key, None)
            return self._replica.read_barrier(partial(self._serve_txn_get, call, key), self._limits.timeout)
        try:
            request = decode_txn(message, self._limits.txn_operations)
        except DecodeError:
            return call.fail(*(TOO_DEEP if is_too_deep(message, self._limits.txn_operations) else MALFORMED))
        except KvError as error:
            return call.fail(*status_of(error))
        if not request.success and is_trivial(request):
            return self._replica.read_barrier(
                partial(self._serve_compares, call, request), self._limits.timeout
            )
        kinds = request.kinds()
        if kinds <= _READS:
            chosen = [*request.success, *request.failure]
            if chosen and all(wanted.serializable for wanted in chosen):
                return self._serve_txn(call, request, None)
            done = partial(self._serve_txn, call, request)
            return self._replica.read_barrier(done, self._limits.timeout)
        if len(message) > self._limits.request_bytes:
            return call.fail(*REQUEST_TOO_LARGE)
        if Put in kinds and not self._quota.admits_write(len(message)):
            return call.fail(*NO_SPACE)
        decoded = request if len(message) <= DECODED_BYTES else None
        command = self._authorizer.signed(call, TXN + message)
        self._admission.propose(call, request, command, partial(self._txn_done, call), decoded)

    def _txn_done(self, call: Call, result: Any, error: BaseException | None) -> None:
        if type(result) is TxnResult:
            reply_with(call, encode_txn, self._headers.encode(result.revision), result)
        else:
            call.fail(*status_of(failure(result, error)))

    def _serve_txn_get(self, call: Call, key: bytes, error: BaseException | None) -> None:
        """Serve a transaction that reads one key, with a fast path for small values."""
        store = self._store
        if error is None and store.auth is None:
            pair = store.get(key)
            if pair is None or len(pair) <= TINY_BYTES:
                store.count_txn_get()
                found = field(b"\x0a", encode_get(inner_head(store.revision), pair))
                return call.reply(self._headers.encode(store.revision) + SUCCEEDED + field(b"\x1a", found))
        self._serve_txn(call, Transaction((), [rpc_pb2.RangeRequest(key=key)], ()), error)

    def _serve_compares(self, call: Call, request: Transaction, error: BaseException | None) -> None:
        """Serve a transaction that only compares a few revisions, and is too cheap to need scheduling."""
        if error is not None or self._store.auth is not None:
            return self._serve_txn(call, request, error)
        reply_with(call, self._compared, request)

    def _compared(self, request: Transaction) -> bytes:
        result = self._store.read_txn(request)
        return encode_txn(self._headers.encode(result.revision), result)

    def _serve_txn(self, call: Call, request: Transaction, error: BaseException | None) -> None:
        """Serve a read-only transaction."""
        if error is not None:
            return call.fail(*status_of(error))
        store = self._store
        read = partial(
            self._read, call, request, AccessChecker.txn, store.read_txn, store.read_txn_in_thread, encode_txn
        )
        self._scheduler.take(call, read)
