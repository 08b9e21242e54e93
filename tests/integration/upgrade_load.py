"""Clients with every kind of request, whose answers are all checked, while members are restarted.

- *Registers* are put, read, and compared and swapped. Their history has to be linearizable.
- *Notes* are new keys. Every acknowledged one has to be there in the end.
- *Leases* are granted, renewed and revoked. Their keys end with them, and not before.
- *Watches* have to report every change, once and in order.

A request may fail while its member ends, but a second attempt has to succeed.
"""

import asyncio
import random
import time
from collections.abc import AsyncIterator, Awaitable, Callable, Sequence
from contextlib import asynccontextmanager
from typing import Any

from oarlock.client import Client, txn
from oarlock.client.results import KeyValue
from oarlock.client.watch import Event
from oarlock.errors import OarlockError
from oarlock.linearizability import KV, Operation, check
from tests.pace import Pace
from tests.polling import PATIENCE, eventually

REGISTERS = 5
_END = "~"
PAUSE = 0.02
"""Seconds between two requests of a client, so that the machine is not overloaded."""


class Load:
    """Clients that send requests until the block `running` ends.

    Args:
        endpoints: the members. Each client begins with another one.
        value_bytes: size of the notes.
        attempts: how often a request is sent before the test fails.

    Attributes:
        failures: the requests that failed once, and succeeded when they were sent again.
    """

    def __init__(self, endpoints: Sequence[str], *, value_bytes: int = 100, attempts: int = 2) -> None:
        self.endpoints = list(endpoints)
        self.failures: list[str] = []
        self.operations: list[Operation] = []
        self.notes: dict[bytes, bytes] = {}
        """The acknowledged ones."""
        self.leases = 0
        self.events: list[Event] = []
        self._value_bytes = value_bytes
        self._attempts = attempts
        self._pace = Pace(PAUSE)
        self._stopping = False

    @asynccontextmanager
    async def running(self) -> AsyncIterator[None]:
        """Send requests while the block runs. Raise the first error of a client, even during the block."""
        async with asyncio.TaskGroup() as tasks:
            tasks.create_task(self._watch(1))
            chores = [self._registers, self._registers, self._registers, self._notes, self._leases]
            clients = [tasks.create_task(chore(number)) for number, chore in enumerate(chores)]
            yield
            self._stopping = True
            await asyncio.wait(clients)
            async with self._client(0) as client:
                await client.put(_END, "")  # the watches end with it

    async def progress(self, writes: int) -> None:
        """Wait until so many more notes are acknowledged."""
        wanted = len(self.notes) + writes

        async def written() -> bool:
            self._pace.burst()
            return len(self.notes) >= wanted

        await eventually(written)

    async def check(self) -> None:
        """Check everything that the clients saw, and the data of every member."""
        assert min(len(self.operations), len(self.notes), self.leases) > 0
        judged = check(self.operations, KV)
        assert judged.passed, judged.explain()
        for endpoint in self.endpoints:
            async with Client(endpoint, timeout=PATIENCE) as client:
                found = {pair.key: pair.value for pair in (await client.get("note/", prefix=True)).kvs}
                lost = [key for key, value in self.notes.items() if found.get(key) != value]
                assert not lost, f"{endpoint} lost {len(lost)} of {len(self.notes)} notes, such as {lost[0]}"
                assert await _history(client) == self.events, f"{endpoint} reports other events"

    @property
    def summary(self) -> str:
        """Return what was requested, in one line, and the requests that had to be sent again."""
        counts = f"{len(self.operations)} on registers, {len(self.notes)} notes, {self.leases} leases"
        return "\n  ".join([f"{counts}, {len(self.events)} events; sent again:", *self.failures])

    # ── the clients ────────────────────────────────────────────────────────────────────────────────

    @asynccontextmanager
    async def _client(self, number: int) -> AsyncIterator[Client]:
        first = number % len(self.endpoints)
        endpoints = [*self.endpoints[first:], *self.endpoints[:first]]
        async with Client(endpoints, timeout=PATIENCE) as client:
            yield client

    async def _persist[Result](self, name: str, ask: Callable[[], Awaitable[Result]]) -> Result:
        """Make a request, and repeat it if it fails. A time limit only shows that the machine is busy."""
        attempts = 0
        while True:
            try:
                return await ask()
            except OarlockError as error:
                self.failures.append(f"{name}: {error}")
                attempts += "timed out" not in str(error)
                if attempts == self._attempts:
                    raise

    async def _registers(self, number: int) -> None:
        chance = random.Random(number)
        seen: dict[str, int] = {}
        """The latest revision that this client knows of each register."""
        serial = 0

        async def ask() -> None:
            nonlocal serial
            serial += 1
            key, value = f"register/{chance.randrange(REGISTERS)}", f"{number}/{serial}"
            op = chance.choice(("put", "get", "get", "cas"))
            args = {"put": [value], "get": [], "cas": ["mod_revision", seen.get(key, 0), value]}[op]
            called, returned, result = time.monotonic(), None, None
            try:
                result = await _ask(client, key, op, args)
                returned = time.monotonic()
                seen[key] = result["revision"]
            finally:
                self.operations.append(
                    Operation(
                        client=number,
                        key=key,
                        called=called,
                        returned=returned,
                        op=op,
                        args=args,
                        result=result,
                    )
                )

        async with self._client(number) as client:
            while not self._stopping:
                await self._persist("register", ask)
                await self._pace.pause()

    async def _notes(self, number: int) -> None:
        async with self._client(number) as client:
            while not self._stopping:
                key = b"note/%06d" % len(self.notes)
                value = key.ljust(self._value_bytes, b".")
                await self._persist("note", lambda key=key, value=value: client.put(key, value))
                self.notes[key] = value
                await self._pace.pause()

    async def _leases(self, number: int) -> None:
        async with self._client(number) as client:
            while not self._stopping:
                await self._lease(client)
                self.leases += 1
                await self._pace.pause()

    async def _lease(self, client: Client) -> None:
        """Grant, renew and revoke a lease, and check that its key exists just as long."""
        lease = (await self._persist("grant", lambda: client.lease_grant(600))).id
        key = f"lease/{lease:x}"
        await self._persist("put", lambda: client.put(key, "", lease=lease))
        await self._persist("renew", lambda: client.lease_renew(lease))
        assert (await client.get(key)).count == 1, f"{key} has ended before its lease"
        await self._persist("revoke", lambda: _revoke(client, lease))
        assert (await client.get(key)).count == 0, f"{key} has outlived its lease"

    async def _watch(self, number: int) -> None:
        async with self._client(number) as client:
            self.events = await _history(client)


async def _history(client: Client) -> list[Event]:
    """Return all events up to the last key that a load writes, as a watch reports them."""
    events = []
    async with client.watch("", prefix=True, revision=1) as watch:
        async for event in watch:
            events.append(event)
            if event.kv.key == _END.encode():
                return events
    raise AssertionError("a watch only ends with its client")


async def _ask(client: Client, key: str, op: str, args: list[Any]) -> dict[str, Any]:
    """Make a request, and return its result as `oarlock.linearizability.kv` defines it."""
    if op == "put":
        put = await client.put(key, args[0], prev_kv=True)
        return {"revision": put.header.revision, "prev": _kv(put.prev_kv)}
    if op == "get":
        got = await client.get(key)
        return {"revision": got.header.revision, "kv": _kv(*got.kvs)}
    _, expected, value = args
    done = await client.txn(
        when=[txn.mod_revision(key) == expected], then=[txn.put(key, value)], otherwise=[txn.get(key)]
    )
    found = {} if done.succeeded else {"kv": _kv(*done.responses[0].kvs)}
    return {"revision": done.header.revision, "succeeded": done.succeeded, **found}


def _kv(pair: KeyValue | None = None) -> dict[str, Any] | None:
    if pair is None:
        return None
    names = ("create_revision", "mod_revision", "version")
    return {"value": pair.value.decode(), **{name: getattr(pair, name) for name in names}}


async def _revoke(client: Client, lease: int) -> None:
    """Revoke a lease, unless an earlier attempt has done it."""
    if lease in await client.leases():
        await client.lease_revoke(lease)
