"""Shares two clients among threads, event loops and forks: `stress.py ENDPOINT SEED ROUNDS`.

Prints "exact" if each caller got its own results, no read went back, and no addition was lost or doubled.
"""

import asyncio
import multiprocessing
import sys
from concurrent.futures import ThreadPoolExecutor
from contextlib import suppress
from random import Random

from oarlock import sync
from oarlock.client import Client

THREADS, CHILDREN = 3, 2


class Stress:
    def __init__(self, endpoint: str, seed: str, rounds: int) -> None:
        self.client = Client(endpoint, timeout=60, user="root", password="secret")
        self.blocking = sync.Client(endpoint, timeout=60, user="root", password="secret")
        self.seed, self.rounds = seed, rounds
        self.revision = 0
        """A revision that some thread has seen."""

    async def write(self, key: str, number: int) -> None:
        async with self.client.watch(key) as watch:
            self.revision = (await self.client.put(key, f"{key} {number}")).header.revision
            assert (await anext(watch)).kv.value == f"{key} {number}".encode()
        seen = self.revision
        found = await self.client.get(key)
        assert found.header.revision >= seen
        assert (found.kvs[0].key, found.kvs[0].version) == (key.encode(), number + 1)

    async def add(self) -> None:
        async with self.client.lock("lock"):
            await self.client.put("total", str(int((await self.client.get("total")).kvs[0].value) + 1))

    async def give_up(self, seconds: float) -> None:
        with suppress(TimeoutError):
            async with asyncio.timeout(seconds):
                await self.client.put("cancelled", "")

    async def round(self, key: str, number: int, random: Random) -> None:
        await asyncio.gather(self.give_up(random.uniform(0, 0.005)), self.write(key, number), self.add())

    def thread(self, key: str) -> None:
        random = Random(f"{self.seed} {key}")
        with asyncio.Runner() as lasting:
            for number in range(self.rounds):
                random.choice([asyncio.run, lasting.run])(self.round(key, number, random))
                assert self.blocking.get(key).kvs[0].value == f"{key} {number}".encode()

    def process(self, name: str, children: int = 0) -> None:
        fork = multiprocessing.get_context("fork").Process
        forks = [fork(target=self.process, args=[f"child {number}"]) for number in range(children)]
        with ThreadPoolExecutor(THREADS) as pool:
            threads = [pool.submit(self.thread, f"{name}/{number}") for number in range(THREADS)]
            for child in forks:
                self.blocking.get("total")  # lets the threads get on
                child.start()
            for thread in threads:
                thread.result()
        for child in forks:
            child.join()
            assert child.exitcode == 0

    def run(self) -> None:
        self.blocking.put("total", "0")
        self.thread("alone")  # completes all imports: a fork during one leaves its lock held
        sys.setswitchinterval(1e-5)
        self.process("parent", CHILDREN)
        total = int(self.blocking.get("total").kvs[0].value)
        assert total == self.rounds * (1 + THREADS * (1 + CHILDREN))
        print("exact")


if __name__ == "__main__":
    Stress(sys.argv[1], sys.argv[2], int(sys.argv[3])).run()
