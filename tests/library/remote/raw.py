"""`RawClient`: sends single requests of the client protocol, without retries, sessions or failover."""

import asyncio
from collections import defaultdict
from contextlib import AsyncExitStack
from itertools import count
from typing import Any

from oarlock.library.remote.messages import VERSION, Connect, decode_response, frame
from oarlock.transport import parse_peer_url
from oarlock.wire.framing import FrameReader
from tests.polling import PATIENCE


class RawClient:
    """One connection.

    Attributes:
        greeting: The response to the handshake.
    """

    def __init__(self, reader: asyncio.StreamReader, writer: asyncio.StreamWriter) -> None:
        self.greeting: Any = None
        self._reader, self._writer = reader, writer
        self._frames, self._numbers = FrameReader(), count(1)
        self._received: defaultdict[int, list[Any]] = defaultdict(list)

    @classmethod
    async def open(cls, url: str, cleanups: AsyncExitStack, *, optional: bool = False) -> RawClient:
        address = parse_peer_url(url)
        reader, writer = await asyncio.open_connection(address.host, address.port)
        cleanups.callback(writer.close)
        writer.write(frame(0, Connect(VERSION, VERSION, optional=optional)))
        client = cls(reader, writer)
        client.greeting = await client.receive(0)
        return client

    def send(self, *requests: Any) -> list[int]:
        """Send requests in one write, and return their numbers."""
        numbers = [next(self._numbers) for _ in requests]
        self._writer.write(b"".join(map(frame, numbers, requests)))
        return numbers

    async def receive(self, number: int) -> Any:
        """Return the response to a request, or for 0, the next heartbeat. Raises `EOFError`."""
        async with asyncio.timeout(PATIENCE):
            while not self._received[number]:
                if not (data := await self._reader.read(1 << 16)):
                    raise EOFError
                for each in self._frames.feed(data):
                    self._received[each.group].append(decode_response(each.payload))
        return self._received[number].pop(0)

    async def ask(self, *requests: Any) -> list[Any]:
        return [await self.receive(number) for number in self.send(*requests)]
