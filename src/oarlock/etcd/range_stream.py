"""`KV/RangeStream`, which etcd has since 3.7: reads a range like `Range`, and sends it in parts.

So a client gets ranges of any size, although it only accepts small messages.
"""

from __future__ import annotations

from functools import partial

from oarlock.errors import OarlockError
from oarlock.etcd.errors import status_of
from oarlock.etcd.handlers import parsed
from oarlock.etcd.header import Headers
from oarlock.etcd.kv import encode_range
from oarlock.etcd.scheduling.worker import Worker
from oarlock.etcd.service_base import Parts, Service
from oarlock.etcd_pb import rpc_pb2
from oarlock.grpc import RpcError, Server, ServerStream
from oarlock.kv import RangeResult
from oarlock.kv.protobuf import field

PART_BYTES = 1 << 20
"""Size at which a part is sent: gRPC clients accept 4 MiB by default, and the largest pair has 1.5 MiB."""


class RangeStreams(Service):
    """Serves `KV/RangeStream` for one member."""

    def __init__(self, parts: Parts) -> None:
        super().__init__(parts)
        self._worker = Worker()

    def register(self, server: Server) -> None:
        server.add_stream("/etcdserverpb.KV/RangeStream", self.range)

    async def range(self, stream: ServerStream) -> None:
        request = parsed(rpc_pb2.RangeRequest, await stream.receive() or b"")
        try:
            if not request.serializable:
                await self._replica.barrier(self._limits.timeout)
            self._check(stream, request)
            parts = await self._worker.run(stream, partial(self._read, request))
            self._check(stream, request)  # the caller's rights may have changed meanwhile
        except OarlockError as error:
            raise RpcError(*status_of(error)) from None
        for part in parts:
            stream.write(part)  # all at once: the worker serves the client again when it has read most of it

    def _check(self, stream: ServerStream, request: rpc_pb2.RangeRequest) -> None:
        access = self._gate.access(stream)
        if access is not None:
            access.range(request)

    def _read(self, request: rpc_pb2.RangeRequest) -> list[bytes]:
        """Return the encoded messages. As in etcd, only the last has a header and the count."""
        found = self._store.range_in_thread(request)
        parts: list[list[bytes]] = [[]]
        size = 0
        for pair in found.kvs:
            if size >= PART_BYTES:
                parts.append([])
                size = 0
            parts[-1].append(pair)
            size += len(pair)
        header = Headers(self._replica).encode(found.revision)
        last = RangeResult(found.revision, parts.pop(), found.more, found.count)
        messages = [encode_range(b"", RangeResult(found.revision, part, False, 0)) for part in parts]
        return [field(b"\x0a", message) for message in (*messages, encode_range(header, last))]
