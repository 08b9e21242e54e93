"""Transfer snapshots between members. The receiver opens a separate connection for each snapshot.

Heartbeats use another connection, so they never queue behind a snapshot. TCP backpressure paces the transfer:
if the receiver cannot store the data fast enough, it stops reading the socket, and the sender stops reading
its disk. Neither end holds more than a few chunks in memory.

An interrupted transfer can be resumed: the receiver's next snapshot request gives the offset at which to
continue. Every chunk is a frame with a checksum, and the last frame holds the total size.
"""

import asyncio
import logging
import ssl
from collections.abc import AsyncGenerator, Callable
from contextlib import aclosing
from typing import Protocol

from oarlock.errors import SnapshotUnavailable, StorageError, WireError
from oarlock.host.addresses import Address
from oarlock.host.concurrency.cleanups import shielded
from oarlock.host.connecting import connect_to_first
from oarlock.host.forks import keep_connection_from_children
from oarlock.host.lookups import look_up
from oarlock.wire.framing import PROTOCOL_VERSION, Frame, FrameKind, FrameReader, encode_frame
from oarlock.wire.handshake import (
    REASON_CHARACTERS_MAX,
    Fetch,
    HelloAccepted,
    HelloRejected,
    RejectionCode,
    decode_handshake,
    encode_handshake,
)

_log = logging.getLogger("oarlock.transport.bulk")

CHUNK_BYTES = 256 << 10
"""Bytes that are read from the disk and sent at a time."""
CHUNK_BYTES_MAX = 1 << 20
"""Largest chunk that is accepted: later versions may send larger chunks."""
BUFFER_BYTES = 2 * CHUNK_BYTES
"""High-water mark of the write buffer."""
TRANSFERS_MAX = 4
"""Maximum concurrent outbound transfers.

Concurrent transfers are limited, because they compete for bandwidth, and each may block a thread on a hung
disk.
"""
CONNECT_SECONDS_MAX = 5.0
IDLE_SECONDS_MAX = 30.0
"""A transfer is aborted after this many seconds without progress."""


class SnapshotReader(Protocol):
    """A stored snapshot that is open for reading, to send it to another member."""

    size: int

    def read(self, offset: int, size: int) -> bytes: ...

    def close(self) -> None: ...


async def read_chunks(reader: SnapshotReader, offset: int) -> AsyncGenerator[bytes]:
    """Yield the bytes from `offset` on, read in a worker thread.

    The generator waits for any pending disk read before it exits.

    Raises:
        StorageError: the disk failed, or the file is shorter than its size says.
    """
    loop = asyncio.get_running_loop()
    while offset < reader.size:
        reading = loop.run_in_executor(None, reader.read, offset, CHUNK_BYTES)
        try:
            chunk = await shielded(reading)
        except asyncio.CancelledError:
            await asyncio.wait([reading])
            raise
        if not chunk:
            raise StorageError(f"a snapshot of {reader.size} bytes ends after {offset}")
        offset += len(chunk)
        yield chunk


class SnapshotSender:
    """Sends one snapshot to a peer, on a connection that the peer opened for it.

    The connection's protocol calls `pause` when the socket's buffer is full, `resume` when there is space
    again, and `stop` when the connection ends.

    Attributes:
        sent: offset of the next byte to send. A resumed transfer does not begin at 0.
        size: the snapshot's total number of bytes.
    """

    def __init__(self, transport: asyncio.Transport, request: Fetch, reader: SnapshotReader) -> None:
        self.peer = request.hello.sender
        self.group = request.group
        self.sent = request.offset
        self.size = reader.size
        self._transport = transport
        self._writable = asyncio.Event()
        self._writable.set()
        transport.set_write_buffer_limits(high=BUFFER_BYTES)
        name = f"oarlock-snapshot-to-{self.peer:x}"
        self._task = asyncio.get_running_loop().create_task(self._run(reader), name=name)
        self._task.add_done_callback(lambda task: reader.close())  # also closes it if the task never started

    def pause(self) -> None:
        self._writable.clear()

    def resume(self) -> None:
        self._writable.set()

    def stop(self) -> asyncio.Task[None]:
        """Stop sending, because the connection is gone. The reader is closed when the returned task ends."""
        self._task.cancel()
        return self._task

    async def _run(self, reader: SnapshotReader) -> None:
        try:
            async with aclosing(read_chunks(reader, self.sent)) as chunks:
                async for chunk in chunks:
                    await self._write(FrameKind.SNAPSHOT_CHUNK, chunk)
                    self.sent += len(chunk)
            await self._write(FrameKind.SNAPSHOT_END, reader.size.to_bytes(8, "little"))
            self._transport.close()  # sends what is buffered first; `stop` is called when that is done
            await asyncio.sleep(IDLE_SECONDS_MAX)
            why = "the peer did not read the last bytes"
        except TimeoutError:
            why = f"the peer read nothing for {IDLE_SECONDS_MAX:g} s"
        except (StorageError, OSError) as error:
            why = str(error)
        _log.warning("snapshot transfer to peer %x aborted at byte %d: %s", self.peer, self.sent, why)
        self._transport.abort()

    async def _write(self, kind: FrameKind, payload: bytes) -> None:
        async with asyncio.timeout(IDLE_SECONDS_MAX):
            await self._writable.wait()
        if not self._transport.is_closing():
            self._transport.write(encode_frame(kind, self.group, payload))


async def fetch(
    address: Address,
    ssl_client: ssl.SSLContext | None,
    request: Fetch,
    opened: Callable[[asyncio.StreamWriter], None],
) -> AsyncGenerator[bytes]:
    """Yield the bytes of a snapshot from `request.offset` on, for `TcpTransport.fetch_snapshot`.

    The callback `opened` receives the connection, so that the caller can abort the transfer. If the transfer
    is aborted, the generator raises an exception.
    """
    found = await look_up(address.host, address.port)
    try:
        async with asyncio.timeout(CONNECT_SECONDS_MAX):
            raw = await connect_to_first(found)
            stream, writer = await asyncio.open_connection(
                sock=raw, limit=CHUNK_BYTES, **address.tls_options(ssl_client)
            )
    except TimeoutError:
        raise TimeoutError(f"{address} did not answer within {CONNECT_SECONDS_MAX:g} s") from None
    try:
        keep_connection_from_children(writer.transport)
        opened(writer)
        writer.write(encode_handshake(request))
        receiving = _SnapshotParser(request)
        while not receiving.complete:
            try:
                async with asyncio.timeout(IDLE_SECONDS_MAX):
                    data = await stream.read(CHUNK_BYTES)
            except TimeoutError:
                raise TimeoutError(f"{address} sent nothing for {IDLE_SECONDS_MAX:g} s") from None
            if not data:
                raise ConnectionError(f"{address} closed the connection in the middle of the snapshot")
            for chunk in receiving.feed(data):
                yield chunk
    finally:
        writer.transport.abort()


class _SnapshotParser:
    """Parses the response to a snapshot request: a handshake reply, the data chunks, and an end frame."""

    def __init__(self, request: Fetch) -> None:
        self.complete = False
        self._group = request.group
        self._received = request.offset
        self._frames = FrameReader(CHUNK_BYTES_MAX)
        self._accepted = False

    def feed(self, data: bytes) -> list[bytes]:
        """Parse `data`, and return the snapshot chunks that are now complete."""
        chunks = []
        for frame in self._frames.feed(data):
            if self.complete:
                raise WireError("the peer sent more than the snapshot")
            if not self._accepted:
                self._answer(frame)
            elif chunk := self._chunk(frame):
                chunks.append(chunk)
        return chunks

    def _answer(self, frame: Frame) -> None:
        answer = decode_handshake(frame.payload) if frame.kind == FrameKind.HANDSHAKE else None
        if isinstance(answer, HelloRejected):
            reason = answer.reason[:REASON_CHARACTERS_MAX]
            if answer.code == RejectionCode.UNAVAILABLE:
                raise SnapshotUnavailable(reason)
            raise ConnectionError(f"the peer rejected the snapshot request: {reason}")
        if not isinstance(answer, HelloAccepted) or answer.version > PROTOCOL_VERSION:
            raise WireError("unexpected reply to a snapshot request")
        self._accepted = True

    def _chunk(self, frame: Frame) -> bytes:
        if frame.group != self._group:
            raise WireError(f"a frame for group {frame.group:x} in a snapshot of group {self._group:x}")
        if frame.kind == FrameKind.SNAPSHOT_CHUNK and frame.payload:
            self._received += len(frame.payload)
            return frame.payload
        if frame.kind != FrameKind.SNAPSHOT_END or len(frame.payload) != 8:
            raise WireError(f"a frame of kind {frame.kind} where a snapshot was expected")
        if (size := int.from_bytes(frame.payload, "little")) != self._received:
            raise WireError(f"only {self._received} of the snapshot's {size} bytes arrived")
        self.complete = True
        return b""
