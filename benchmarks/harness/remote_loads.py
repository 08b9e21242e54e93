"""The clients of `against_redis.py`, as a program that also runs with another checkout of Oarlock.

A target that is not a client's file has members with a class, and gets the equivalent calls.
"""

import asyncio
import json
import multiprocessing
import signal
import sys
import time
from collections.abc import Callable
from functools import partial
from typing import Any

import oarlock
import oarlock.sync
from oarlock.batteries import Counter, Dict, Parts, Queue

WARM_UP_SECONDS = 0.5


class Plain(Parts):
    def __init__(self) -> None:
        self.hits, self.flags, self.jobs = Counter[str](), Dict[str, bool](), Queue[str]()


def ours(module: Any, target: str, number: int) -> dict[str, Callable[[], Any]]:
    if target.endswith(".toml"):
        client = module.connect(target)
        hits, flags, jobs = client.counter("hits"), client.dict("flags", bool), client.queue("jobs", str)
        add, get, flag, put, set_ = hits.add, hits.get, flags.stale(1.0).get, jobs.put, flags.set
    else:
        client = module.connect(Plain, target)
        hits, flags, jobs = map(client.part, (client.machine.hits, client.machine.flags, client.machine.jobs))
        add, get = partial(hits.submit, Counter.add), partial(hits.query, Counter.get)
        flag, set_ = partial(flags.stale(1.0).query, Dict.get), partial(flags.submit, Dict.set)
        put = partial(jobs.submit, Queue.put)
    if module is oarlock.sync:
        set_("n", True)

    def lock() -> None:
        with client.lock(f"lock{number}"):
            pass

    def queue() -> None:
        put("item")
        with jobs.take():
            pass

    consumers, held = [], []

    def consume() -> None:
        """A version without consumers gets the equivalent calls."""
        if not hasattr(client, "consumer"):
            return queue()
        if not consumers:
            consumers.append(client.consumer(jobs))
        put("item")
        held[:] = consumers[0].take(ack=held)

    return {
        "consumer": consume,
        "write": partial(add, "n"),
        "read": partial(get, "n"),
        "flag": partial(flag, "n"),
        "lock": lock,
        "queue": queue,
    }


def theirs(module: Any, target: str, number: int, alone: bool) -> dict[str, Callable[[], Any]]:
    """Each write waits for the fsyncs of the primary and one replica. A lock's release does not."""
    client = module.Redis.from_url(target, max_connections=200)

    def durably(method: str, *arguments: Any) -> Any:
        if alone:  # pipelined, a single client gets two writes a second
            return getattr(client, method)(*arguments), client.waitaof(1, 1, 0)
        return getattr(client.pipeline(False), method)(*arguments).waitaof(1, 1, 0).execute()

    def lock() -> None:
        with client.lock(f"lock{number}", timeout=30):
            client.waitaof(1, 1, 0)

    def queue() -> None:
        durably("xadd", "jobs", {"item": "item"})
        [[_, [(id_, _)]]], _ = durably("xreadgroup", "workers", str(number), {"jobs": ">"}, 1)
        durably("xack", "jobs", "workers", id_)

    held: list[bytes] = []

    def consume() -> None:
        """Like a consumer, send an acknowledgement together with the next take."""
        durably("xadd", "jobs", {"item": "item"})
        pipeline = client.pipeline(False)
        if held:
            pipeline.xack("jobs", "workers", *held)
        *_, [[_, [(id_, _)]]], _ = (
            pipeline.xreadgroup("workers", str(number), {"jobs": ">"}, 1).waitaof(1, 1, 0).execute()
        )
        held[:] = [id_]

    get = partial(client.get, "n")
    write = partial(durably, "incr", "n")
    return {"write": write, "read": get, "flag": get, "lock": lock, "queue": queue, "consumer": consume}


def call_of(target: str, load: str, number: int, *, blocking: bool, alone: bool) -> Callable[[], Any]:
    if not target.startswith("redis"):
        return ours(oarlock.sync if blocking else oarlock, target, number)[load]
    import redis.asyncio

    return theirs(redis if blocking else redis.asyncio, target, number, alone)[load]


def client(target: str, load: str, number: int, alone: bool, tasks: int, shared: Any) -> None:
    """Make calls, and count them, until the first shared number is set."""
    call = call_of(target, load, number, blocking=not tasks, alone=alone)

    async def task() -> None:
        while not shared[0]:
            await call()
            shared[number] += 1

    async def run() -> None:
        await asyncio.gather(*(task() for _ in range(tasks)))

    if tasks:
        asyncio.run(run())
    while not shared[0]:
        call()
        shared[number] += 1


def measure(target: str, load: str, processes: int, tasks: int, seconds: float, servers: list[int]) -> None:
    """Print the rate, and the microseconds of CPU time per call in the clients and in the servers."""
    from meters import cpu_seconds

    call_of(target, load, 0, blocking=False, alone=False)  # imports, before the forks
    context = multiprocessing.get_context("fork")
    shared, alone = context.RawArray("q", processes + 1), processes == 1 and not tasks
    clients = [
        context.Process(target=client, args=(target, load, number + 1, alone, tasks, shared), daemon=True)
        for number in range(processes)
    ]

    def sample(delay: float) -> list[float]:
        time.sleep(delay)
        if not all(each.is_alive() for each in clients):
            sys.exit("a client has failed")
        used = (sum(map(cpu_seconds, pids)) for pids in ([each.pid for each in clients], servers))
        return [time.monotonic(), sum(shared), *used]

    for each in clients:
        each.start()
    while not all(shared[1:]):
        sample(0.05)
    took, count, *used = (
        end - start for start, end in zip(sample(WARM_UP_SECONDS), sample(seconds), strict=True)
    )
    shared[0] = 1
    for each in clients:
        each.join(10)
    print(json.dumps([count / took, *(each / count * 1e6 for each in used)]))


def member(name: str, data_dir: str, peers: str, url: str) -> None:
    with oarlock.sync.Replica(Plain(), name=name, data_dir=data_dir, initial_cluster=peers, serve=url):
        signal.pause()


if __name__ == "__main__":
    {"measure": measure, "member": member}[sys.argv[1]](*json.loads(sys.argv[2]))
