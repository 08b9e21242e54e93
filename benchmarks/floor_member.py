"""The floor: the least that an asyncio program has to do for a lone call, as a member of `harness.members`.

The first member leads, the second follows, and the third does nothing. For a command, both members write 100
bytes to their disks in a thread, and the call returns when the leader knows that both writes are durable. For
a read, the members exchange one message. There is no TLS, no encoding, no checksum and no state.
"""

import asyncio
import os
import queue
import sys
import threading
from collections.abc import Callable
from functools import partial

from harness.callers import requests, run_tasks

MESSAGE_BYTES, LOG_BYTES, BLOCK_BYTES = 100, 4 << 20, 64 << 10
PROPOSE, APPEND, STORED, READ, DONE = (bytes([kind]) * MESSAGE_BYTES for kind in range(5))


class Log:
    """Overwrites a file of zeros, so that a write changes no metadata."""

    def __init__(self, path: str) -> None:
        with open(path, "wb", buffering=0) as file:
            for _ in range(LOG_BYTES // BLOCK_BYTES):
                file.write(bytes(BLOCK_BYTES))
            os.fsync(file)
        self._file = os.open(path, os.O_WRONLY | os.O_DSYNC)
        self._loop = asyncio.get_running_loop()
        self.appends: queue.SimpleQueue[Callable[[], None]] = queue.SimpleQueue()
        """For each append, what to call when it is durable."""
        threading.Thread(target=self._write, daemon=True).start()

    def _write(self) -> None:
        while True:
            for offset in range(0, LOG_BYTES - MESSAGE_BYTES, MESSAGE_BYTES):
                on_durable = self.appends.get()
                os.pwrite(self._file, APPEND, offset)
                self._loop.call_soon_threadsafe(on_durable)


class Member(asyncio.Protocol):
    def __init__(self, log: Log, *, leads: bool) -> None:
        self.connected = asyncio.Event()
        self._log, self._leads = log, leads
        self._result: asyncio.Future[None] | None = None
        self._copies = 0

    def connection_made(self, transport: asyncio.Transport) -> None:
        self._send = transport.write
        self.connected.set()

    def call(self, *, is_read: bool) -> asyncio.Future[None]:
        self._result = asyncio.get_running_loop().create_future()
        if is_read:
            self._send(READ)
        elif self._leads:
            self._replicate()
        else:
            self._send(PROPOSE)
        return self._result

    def data_received(self, data: bytes) -> None:
        # Only one message is in flight, and loopback does not split it.
        if data == PROPOSE:
            self._replicate()
        elif data == APPEND:
            self._log.appends.put(partial(self._send, STORED))
        elif data == STORED:
            self._count_copy()
        elif data == READ:
            self._send(DONE)
        else:
            self._finish()

    def _replicate(self) -> None:
        self._send(APPEND)
        self._log.appends.put(self._count_copy)

    def _count_copy(self) -> None:
        self._copies += 1
        if self._copies % 2 == 0:
            self._finish()

    def _finish(self) -> None:
        if self._result is None:
            self._send(DONE)
        else:
            self._result.set_result(None)
            self._result = None


async def main(path: str, own: str, addresses: str) -> None:
    loop, number = asyncio.get_running_loop(), addresses.split(",").index(own)
    host, _, port = addresses.split(",")[0].rpartition(":")
    member = Member(Log(path), leads=number == 0)
    if number == 0:
        await loop.create_server(lambda: member, host, int(port))
        await member.connected.wait()
    while number == 1 and not member.connected.is_set():
        try:
            await loop.create_connection(lambda: member, host, int(port))
        except ConnectionRefusedError:
            await asyncio.sleep(0.05)
    async for _, seconds, call in requests(lambda: number == 0):
        print(*await run_tasks(partial(member.call, is_read=call == "read"), 1, seconds), flush=True)


if __name__ == "__main__":
    asyncio.run(main(*sys.argv[1:]))
