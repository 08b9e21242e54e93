"""One member for `large_state.py`: ``large_state_member.py SYSTEM KIND NAME DIRECTORY NAME=PORT,…``.

It reads one order a line, as JSON, and answers each with one line. It also runs on earlier releases.
"""

import asyncio
import dataclasses
import gc
import json
import math
import os
import sys
import threading
import time
from itertools import count
from typing import Any

SYSTEM, KIND, NAME, DIRECTORY, PORTS = sys.argv[1:]
PEERS = {name: f"127.0.0.1:{port}" for name, port in (each.split("=") for each in PORTS.split(","))}
BATCH = 2500
TICK, CALL_PAUSE = 0.005, 0.02
TIMEOUT = 600.0
TRAILING_ENTRIES = 5

if KIND == "pydantic":
    import pydantic

    class Article(pydantic.BaseModel):
        name: str
        count: int
        price: float
        tags: list[str]
else:

    @dataclasses.dataclass
    class Article:  # type: ignore[no-redef]
        name: str
        count: int
        price: float
        tags: list[str]


def articles_from(first: int) -> dict[int, Article]:
    """Return a batch of records. Each member builds them itself, so that the log stays small."""
    numbers = range(first, first + BATCH)
    return {each: Article(name=f"article {each}", count=each, price=1.5, tags=["new"]) for each in numbers}


class Meter:
    """The longest step of a member's loop, without full garbage collections, and its slowest call."""

    def __init__(self) -> None:
        self._began: tuple[float, float] | None = None
        """When the running collection began, by the clock and by the CPU time of its thread."""
        self._collected = self._collected_cpu = 0.0
        """The seconds of all collections, and the CPU seconds of those in the loop's thread."""
        self._loop_thread: int | None = None
        self._last: tuple[float, float] | None = None
        self.longest = dict.fromkeys(("step", "step_cpu", "collection", "call"), 0.0)
        gc.callbacks.append(self._on_collection)

    def _on_collection(self, phase: str, info: dict[str, int]) -> None:
        if info["generation"] == 2 and phase == "start":
            self._began = time.monotonic(), time.thread_time()
        elif info["generation"] == 2 and self._began is not None:
            self.note("collection", seconds := time.monotonic() - self._began[0])
            if threading.get_ident() == self._loop_thread:
                self._collected_cpu += time.thread_time() - self._began[1]
            self._collected, self._began = self._collected + seconds, None

    def note(self, what: str, seconds: float) -> None:
        self.longest[what] = max(self.longest[what], seconds)

    def tick(self) -> None:
        self._loop_thread = threading.get_ident()
        # After a collection in another thread, the loop gets the GIL before that thread has noted the end.
        clock = time.monotonic() if self._began is None else self._began[0]
        now = clock - self._collected, time.thread_time() - self._collected_cpu
        if self._last is not None:
            self.note("step", now[0] - self._last[0] - TICK)
            self.note("step_cpu", now[1] - self._last[1])
        self._last = now

    def take(self) -> dict[str, float]:
        longest, self.longest = self.longest, dict.fromkeys(self.longest, 0.0)
        return longest


meter = Meter()

if SYSTEM == "oarlock":
    import oarlock
    from oarlock.library.consistency.replica_check import ReplicaCheck

    class Shop(oarlock.StateMachine):
        articles: dict[int, Article]

        def __init__(self) -> None:
            self.articles = {}

        @oarlock.command
        def stock(self, first: int) -> None:
            self.articles.update(articles_from(first))

        @oarlock.command
        def sell(self, number: int) -> None:
            self.articles[number].count -= 1


class OarlockMember:
    """Checksums are taken on request instead of by the clock, so that each phase measures one thing."""

    async def start(self) -> None:
        self._request = ReplicaCheck._request_if_due
        ReplicaCheck._request_if_due = lambda _: None  # type: ignore[method-assign, assignment]
        self._replica: Any = oarlock.Replica(
            Shop(),
            name=NAME,
            data_dir=f"{DIRECTORY}/{NAME}",
            initial_cluster={name: f"http://{address}" for name, address in PEERS.items()},
            request_timeout=TIMEOUT,
            snapshots=oarlock.SnapshotPolicy(trailing_entries=TRAILING_ENTRIES),
        )
        self._tick()
        await self._replica.start()
        self._check = self._replica._access._components.safeguards._check

    def _tick(self) -> None:
        meter.tick()
        asyncio.get_running_loop().call_later(TICK, self._tick)

    async def call(self, command: str, number: int) -> None:
        await self._replica.submit(getattr(Shop, command), number)

    async def snapshot(self) -> None:
        await self._replica.snapshot(TIMEOUT)

    async def backup(self) -> None:
        await self._replica.backup(f"{DIRECTORY}/backup", TIMEOUT)

    async def checksum(self) -> None:
        self._check._requested_at = -math.inf
        self._request(self._check)

    def status(self) -> dict[str, Any]:
        status = self._replica.status()
        return {
            "leads": self._replica.leader == NAME,
            "term": status.term,
            "applied": self._check._runtime.applied_index,
            "records": len(self._replica.machine.articles),
            "has_snapshot": bool(status.snapshot.index),
            "summed": 0 if self._check._sums is None else self._check._sums[0],
        }


class PySyncObjMember:
    """It has neither checksums nor backups, and does not verify its snapshots."""

    async def start(self) -> None:
        from pysyncobj import SyncObj, SyncObjConf, replicated

        class Replicated(SyncObj):
            def __init__(self) -> None:
                settings = SyncObjConf(
                    autoTickPeriod=TICK,
                    fullDumpFile=f"{DIRECTORY}/{NAME}.dump",
                    journalFile=f"{DIRECTORY}/{NAME}.journal",
                    logCompactionMinEntries=10**9,
                    logCompactionMinTime=10**9,
                )
                super().__init__(PEERS[NAME], [PEERS[each] for each in PEERS if each != NAME], settings)
                self.articles: dict[int, Article] = {}

            @replicated
            def stock(self, first: int) -> None:
                self.articles.update(articles_from(first))

            @replicated
            def sell(self, number: int) -> None:
                self.articles[number].count -= 1

        self._shop: Any = Replicated()
        self._shop.addOnTickCallback(meter.tick)

    async def call(self, command: str, number: int) -> None:
        loop, done = asyncio.get_running_loop(), asyncio.Event()
        getattr(self._shop, command)(number, callback=lambda *_: loop.call_soon_threadsafe(done.set))
        await done.wait()

    def _log_start(self) -> int:
        try:
            return int(self._shop._SyncObj__raftLog[0][1])
        except IndexError:  # PySyncObj's thread has emptied the log, to begin it again after a snapshot.
            return 0

    async def snapshot(self) -> None:
        before = self._log_start()
        self._shop.forceLogCompaction()
        while self._log_start() == before:  # noqa: ASYNC110
            await asyncio.sleep(0.05)

    def status(self) -> dict[str, Any]:
        status = self._shop.getStatus()
        return {
            "leads": self._shop._isLeader(),
            "term": status["raft_term"],
            "applied": status["last_applied"],
            "records": len(self._shop.articles),
            "has_snapshot": self._log_start() > 1,
        }


async def load(member: Any, records: int) -> None:
    for number in count():
        began = time.monotonic()
        try:
            await member.call("sell", number * 7919 % records)
        except Exception as error:  # An election may leave the outcome unknown.
            print(f"{NAME}: {error!r}", file=sys.stderr)
        meter.note("call", time.monotonic() - began)
        await asyncio.sleep(CALL_PAUSE)


async def main() -> None:
    member: Any = OarlockMember() if SYSTEM == "oarlock" else PySyncObjMember()
    loop, orders, tasks = asyncio.get_running_loop(), asyncio.Queue[str](), []

    def read() -> None:
        for line in sys.stdin:
            loop.call_soon_threadsafe(orders.put_nowait, line)
        os._exit(0)  # The benchmark has ended.

    threading.Thread(target=read, daemon=True).start()
    await member.start()
    await asyncio.sleep(2 * TICK)
    meter.take()  # A restarted member has replayed its own log, which is not part of catching up.
    while True:
        order, *arguments = json.loads(await orders.get())
        answer = None
        if order == "fill":
            for first in range(0, arguments[0], BATCH):
                await member.call("stock", first)
        elif order == "load":
            tasks.append(asyncio.create_task(load(member, *arguments)))
        elif order == "status":
            answer = member.status()
        elif order == "meter":
            answer = meter.take()
        else:
            await getattr(member, order)()
        print(json.dumps(answer), flush=True)


if __name__ == "__main__":
    asyncio.run(main())
