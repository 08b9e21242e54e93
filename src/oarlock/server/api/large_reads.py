"""Serves reads that are too large for the event loop, with bounded memory.

A worker thread finds the key-value pairs, sums their sizes, and loads the first ones. The remaining pairs are
loaded as the client consumes the response. The server truncates a response only at gRPC's size limit.
Truncating earlier would be unsafe, because not every client checks `more`: `etcdctl get --limit` would
silently print fewer keys.
"""

import asyncio
import math
from collections.abc import Callable, Iterator
from contextlib import ExitStack, contextmanager
from functools import partial
from itertools import chain, groupby
from typing import cast

from oarlock.rpc.etcd_pb import rpc_pb2
from oarlock.rpc.grpc import Call, ServerStream
from oarlock.rpc.grpc.server_calls import UnaryCall
from oarlock.server.api.errors import status_of
from oarlock.server.api.gateway.calls import GatewayCall
from oarlock.server.api.header import HeaderEncoder
from oarlock.server.api.responses import encode_in_parts, encode_pairs, encode_range
from oarlock.server.api.scheduling.worker import Worker
from oarlock.server.api.service_base import Service, ServiceContext
from oarlock.server.kv import RangeResult, TooManyKeys, TxnResult
from oarlock.server.kv.auth.permissions import AccessChecker
from oarlock.server.kv.protobuf import field
from oarlock.server.kv.read_budget import ReadBudget
from oarlock.server.kv.results import LazyKeyValues

READ_THREADS = 2
"""With only one reader thread, a slow read would block all other large reads. More threads would only contend
for the GIL, and hold more partial responses in memory."""
LOADED_BYTES = 16 << 20
"""Number of bytes at the start of a response that are loaded immediately.

The next large read on the same connection waits until these initial bytes have been sent.
"""
RESPONSE_BYTES = (2 << 30) - (1 << 20)
"""Maximum key-value bytes in one response: gRPC clients accept less than 2 GiB."""
KEEP_SECONDS = 60.0
"""How long a running read may delay the removal of compacted history.

A read that takes longer fails if the records that it needs have been removed.
"""
PART_BYTES = 1 << 20
"""Chunk size of `RangeStream`: clients accept 4 MiB by default, and a key-value pair may be 1.5 MiB."""

Read = Callable[[ReadBudget | None], RangeResult | TxnResult]


class LargeReads(Service):
    """Serves the large reads of one member's KV service."""

    def __init__(self, parts: ServiceContext) -> None:
        super().__init__(parts)
        self._worker = Worker(READ_THREADS)
        self._tasks: set[asyncio.Task[None]] = set()  # the event loop does not keep tasks alive

    @property
    def busy(self) -> bool:
        """Whether a large read is running in a worker thread."""
        return self._worker.busy

    def answer(self, call: Call, read: Read, check: Callable[[AccessChecker], None]) -> None:
        """Reply to a call with the result of `read`, which runs in a worker thread."""
        task = asyncio.get_running_loop().create_task(self._answer(call, read, check))
        self._tasks.add(task)
        task.add_done_callback(self._tasks.discard)

    async def _answer(self, call: Call, read: Read, check: Callable[[AccessChecker], None]) -> None:
        is_grpc = isinstance(call, UnaryCall)

        def work() -> list[bytes | LazyKeyValues]:
            try:
                found = read(ReadBudget(LOADED_BYTES, RESPONSE_BYTES) if is_grpc else None)
            except TooManyKeys:
                # A last resort for the gateway, which converts chunks on the event loop but whole messages in
                # a thread.
                if not (isinstance(call, GatewayCall) and call.takes_parts):
                    raise
                found = read(ReadBudget(0, RESPONSE_BYTES))
            # `HeaderEncoder` caches the last header, so the event loop's instance must not be used in this
            # thread.
            parts = encode_in_parts(HeaderEncoder(self._replica).encode(found.revision), found)
            return list(_joined(parts))

        try:
            with self._keeping_history():
                parts = await self._worker.run(call, work)
                if not self._authorizer.allows(call, check):  # permissions may have changed during the read
                    return
                if len(parts) == 1 and isinstance(parts[0], bytes):
                    call.reply(parts[0])
                elif isinstance(call, UnaryCall | GatewayCall):
                    held = sum(
                        len(one.entries if isinstance(one, LazyKeyValues) else one) for one in parts[1:]
                    )
                    await call.reply_in_parts(sum(map(len, parts)), self._loaded(parts), held)
        except Exception as error:
            call.fail(*status_of(error))

    def _loaded(self, parts: list[bytes | LazyKeyValues]) -> Iterator[bytes]:
        """Yield the bytes of a response, releasing each part once it is sent."""
        while parts:
            if isinstance(parts[0], LazyKeyValues):
                yield from map(encode_pairs, self._store.load_lazily(parts[0]))
            else:
                yield parts[0]
            del parts[0]

    @contextmanager
    def _keeping_history(self) -> Iterator[None]:
        with ExitStack() as keeping:
            keeping.enter_context(self._store.keeping_history())
            timer = asyncio.get_running_loop().call_later(KEEP_SECONDS, keeping.close)
            try:
                yield
            finally:
                timer.cancel()

    async def stream(self, stream: ServerStream, request: rpc_pb2.RangeRequest) -> None:
        """Stream a range of any size, which a worker thread reads."""
        with self._keeping_history():
            read = partial(self._store.range_in_thread, request, ReadBudget(PART_BYTES, math.inf))
            found = await self._worker.run(stream, read)
            # Permissions may have changed during the read.
            self._authorizer.require(stream, partial(AccessChecker.range, request=request))
            for chunk in self.chunks(found):
                stream.write(chunk)
                if found.unread:  # a fully loaded result counts against the client once queued
                    await stream.drain()
                await asyncio.sleep(0)  # a fast reader must not starve the event loop

    def chunks(self, found: RangeResult) -> Iterator[bytes]:
        """Yield the messages of `RangeStream`. As in etcd, only the last has the header and the key count."""
        rest = chain.from_iterable(self._store.load_lazily(found.unread)) if found.unread else ()
        part: list[bytes] = []
        size = 0
        for pair in chain(found.kvs, rest):
            if size >= PART_BYTES:
                yield field(b"\x0a", encode_pairs(part))
                part, size = [], 0
            part.append(pair)
            size += len(pair)
        last = RangeResult(found.revision, part, found.more, found.count)
        yield field(b"\x0a", encode_range(self._headers.encode(found.revision), last))


def _joined(parts: list[bytes | LazyKeyValues]) -> Iterator[bytes | LazyKeyValues]:
    """Concatenate adjacent byte strings."""
    for kind, run in groupby(parts, type):
        if kind is bytes:
            yield b"".join(cast(Iterator[bytes], run))
        else:
            yield from run
