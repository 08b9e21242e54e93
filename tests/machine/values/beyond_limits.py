"""A program that exceeds each limit on a size tenfold, with little memory, by repeating one object.

It prints the outcome of each case as a line of JSON. The last one stops the member.
"""

import asyncio
import json
import resource
import sys
from collections import deque
from collections.abc import Awaitable, Callable
from contextlib import AsyncExitStack, closing, suppress
from dataclasses import dataclass
from pathlib import Path
from typing import Any
from urllib.parse import urlsplit

import pydantic

import oarlock
from oarlock.library.named.state.structures import Structures
from oarlock.library.serving.listener import GREETING_SECONDS
from oarlock.server.processes import HOST
from oarlock.wire.framing import FrameKind, encode_frame

MIB = 1 << 20
TEXT = "x" * MIB
ROOM = 448 * MIB
"""How much the process may grow. The member's and the client's side of a call share it."""


@dataclass
class Book:
    pages: list[str]


class Model(pydantic.BaseModel):
    pages: list[bytes]


class Shop(oarlock.StateMachine):
    @oarlock.command
    def texts(self, pages: list[str]) -> None: ...

    @oarlock.command
    def record(self, book: Book) -> None: ...

    @oarlock.command
    def model(self, book: Model) -> None: ...

    @oarlock.command
    def line(self, pages: deque[str]) -> None: ...

    @oarlock.command
    def anything(self, value: Any) -> None: ...

    @oarlock.command
    def export(self, count: int) -> Book:
        return Book([TEXT] * count)

    @oarlock.command
    def refuse(self, count: int) -> None:
        error = ValueError("it has too many pages")
        error.pages = [TEXT[:60_000]] * count
        raise error

    @oarlock.query
    def count(self, book: Book) -> int:
        return len(book.pages)

    @oarlock.query
    def read(self, count: int) -> Book:
        return Book([TEXT] * count)


@dataclass
class Callers:
    member: Any
    client: Any
    worker: Any
    cluster: Any
    url: str


def nested(levels: int) -> Any:
    value: Any = None
    for _ in range(levels):
        value = [value]
    return value


async def first_error(calls: Any) -> None:
    """Make calls at once. A traceback holds the encoded call, so only its caller's text is kept."""
    texts = []

    async def call(make: Callable[[], Awaitable[Any]]) -> None:
        try:
            await make()
        except oarlock.Busy as error:
            texts.append(str(error))

    await asyncio.gather(*map(call, calls))
    if texts:
        raise oarlock.Busy(texts[0])


async def unacknowledged(to: Callers) -> None:
    async with await to.member.session() as session:
        await first_error([lambda: session.submit(Shop.export, 1)] * 10)


async def watch(to: Callers) -> None:
    to.client.watch(Shop.count, Book([TEXT] * 640))


async def lock(to: Callers) -> None:
    async with to.client.lock("x" * 10_240, timeout=0):
        pass


async def writing(to: Callers, count: int) -> None:
    async with to.cluster.transaction() as transaction:
        for _ in range(count):
            transaction.on(to.cluster.dict("texts", str)).set("key", TEXT)


async def reading(to: Callers) -> None:
    await (texts := to.cluster.dict("texts", str)).set("key", TEXT)
    async with to.cluster.transaction() as transaction:
        for _ in range(160):
            transaction.on(texts).get("key")


async def budget(to: Callers) -> None:
    await (texts := to.cluster.dict("small", list[str])).budget(100_000)
    await texts.set("key", [TEXT[:1000]] * 1000)


async def all_structures(to: Callers) -> None:
    """The default limit would not fit into the memory."""
    await to.cluster.submit(Structures.limit, 8 * MIB)
    try:
        for key in range(80):
            await to.cluster.dict("many", str).set(str(key), TEXT)
    finally:
        await to.cluster.delete("many")


async def unread_messages(to: Callers) -> None:
    channel = to.cluster.channel("news", str)
    async with await to.cluster.consumer(channel, ttl=600) as consumer:
        for _ in range(160):
            await channel.broadcast(TEXT)
        await consumer.take()


async def large_file(to: Callers, option: str) -> None:
    with (path := Path("large")).open("wb") as file:
        file.truncate(640 * MIB)
    options = {"tls": oarlock.Certificates(trusted_ca_file=str(path))} if option == "tls" else {option: path}
    async with oarlock.connect(Shop, to.url.replace("http", "https"), **options):
        pass


async def handshake(to: Callers) -> None:
    reader, writer = await asyncio.open_connection(HOST, urlsplit(to.url).port)
    with closing(writer), suppress(ConnectionError):
        writer.write(encode_frame(FrameKind.MESSAGES, 0, bytes(80 << 10)))
        async with asyncio.timeout(GREETING_SECONDS / 2):
            await reader.read()
    raise ConnectionError("the member has closed the connection")


async def result_of_a_command(to: Callers) -> None:
    call = asyncio.create_task(to.client.submit(Shop.export, 640))
    try:
        raise await to.member.failed
    finally:
        call.cancel()


LOCAL, REMOTE, SHARED = (f"limit is {each * MIB}" for each in (2, 16, 64))
NAMED = f"more than {16 * MIB} bytes"
CASES: dict[str, tuple[Callable[[Callers], Awaitable[Any]], str]] = {
    "command": (lambda to: to.member.submit(Shop.texts, [TEXT] * 20), LOCAL),
    "command with texts": (lambda to: to.member.submit(Shop.texts, [TEXT] * 640), LOCAL),
    "command with a record": (lambda to: to.member.submit(Shop.record, Book([TEXT] * 640)), LOCAL),
    "command with a model": (lambda to: to.member.submit(Shop.model, Model(pages=[bytes(MIB)] * 640)), LOCAL),
    "command with a deque": (lambda to: to.member.submit(Shop.line, deque([TEXT] * 640)), LOCAL),
    "command without types": (lambda to: to.member.submit(Shop.anything, [[TEXT] * 640] * 640), LOCAL),
    "nesting": (lambda to: to.member.submit(Shop.anything, nested(2000)), "200 levels"),
    "pending commands": (
        lambda to: first_error([lambda: to.member.submit(Shop.texts, [TEXT])] * 80),
        "already pending: retry later",
    ),
    "unacknowledged results": (unacknowledged, "too many results wait to be acknowledged"),
    "name of a lock": (lock, "1024 characters"),
    "remote command": (lambda to: to.client.submit(Shop.record, Book([TEXT] * 20)), REMOTE),
    "remote request": (lambda to: to.client.submit(Shop.record, Book([TEXT] * 160)), REMOTE),
    "remote query": (lambda to: to.client.query(Shop.count, Book([TEXT] * 640)), REMOTE),
    "remote watch": (watch, REMOTE),
    "shared request": (lambda to: to.worker.submit(Shop.record, Book([TEXT] * 640)), SHARED),
    "result of a query": (lambda to: to.client.query(Shop.read, 640), "in parts"),
    "named value": (lambda to: to.cluster.dict("books", Book).set("key", Book([TEXT] * 640)), NAMED),
    "named values": (
        lambda to: to.cluster.dict("texts").update(dict.fromkeys(map(str, range(640)), TEXT)),
        NAMED,
    ),
    "named keys": (lambda to: to.cluster.set("keys").update([TEXT] * 640), REMOTE),
    "name of a structure": (lambda to: to.cluster.counter("x" * 2000).add("key"), "200 characters"),
    "budget": (budget, "budget"),
    "jobs": (lambda to: to.cluster.queue("jobs").put_many([TEXT] * 640), NAMED),
    "key of a job": (lambda to: to.cluster.queue("jobs").put(1, key="x" * 10_240), "1,024 bytes"),
    "message": (lambda to: to.cluster.channel("news").broadcast([TEXT] * 640), NAMED),
    "writes of a transaction": (lambda to: writing(to, 640), NAMED),
    "reads of a transaction": (reading, f"at most {16 * MIB:,} bytes"),
    "all structures": (all_structures, "oarlock replica limit"),
    "unread messages": (unread_messages, "MessagesMissed"),
    "token file": (lambda to: large_file(to, "token_file"), "larger than 16 MiB"),
    "certificates": (lambda to: large_file(to, "tls"), "larger than 16 MiB"),
    "handshake": (handshake, "has closed the connection"),
    "data of an exception": (lambda to: to.client.submit(Shop.refuse, 9000), "it has too many pages"),
    "result of a command": (result_of_a_command, "skip=["),
}
"""Each case, and a part of its error. Many go beyond tenfold, so that they cannot fit into the memory."""


async def main(urls: list[str]) -> None:
    async with AsyncExitStack() as stack:

        def start(machine: Any, name: str, **options: Any) -> Awaitable[Any]:
            options |= {"initial_cluster": {name: urls.pop()}, "request_timeout": 120}
            return stack.enter_async_context(oarlock.Replica(machine, name=name, data_dir=name, **options))

        def connect(*arguments: Any) -> Awaitable[Any]:
            return stack.enter_async_context(oarlock.connect(*arguments, request_timeout=120))

        shop, ready = urls.pop(), urls.pop()
        member = await start(
            Shop(), "a", serve=shop, limits=oarlock.RuntimeLimits(proposal_bytes_max=8 * MIB)
        )
        worker = await start(Shop(), "b", shared=True)
        await start(Structures(), "c", serve=ready)
        callers = Callers(member, await connect(Shop, shop), worker, await connect(ready), shop)
        size = int(Path("/proc/self/statm").read_text().split()[0]) * resource.getpagesize()  # noqa: ASYNC240
        resource.setrlimit(resource.RLIMIT_AS, (size + ROOM, resource.RLIM_INFINITY))
        resource.setrlimit(resource.RLIMIT_CORE, (0, 0))
        for name, (call, _) in CASES.items():
            try:
                await call(callers)
                outcome = "no error"
            except Exception as error:
                outcome = " ".join([f"{type(error).__name__}: {error}", *getattr(error, "__notes__", ())])
            print(json.dumps([name, outcome]), flush=True)


if __name__ == "__main__":
    asyncio.run(main(sys.argv[1:]))
