"""The members and clients of an upgrade, as a program that runs with every release since 0.3.

Each answers a line on its standard input with a number that shows its progress, and ends with that input.
The clients "dump" and "backlog" do one task instead.
"""

from __future__ import annotations

import enum
import os
import signal
import sys
import threading
from contextlib import suppress
from dataclasses import dataclass
from datetime import datetime
from types import SimpleNamespace
from zoneinfo import ZoneInfo

from oarlock import sync
from oarlock.batteries import Counter, Dict, Parts, Queue
from oarlock.cli import main
from oarlock.library.consistency import replica_check

PATIENCE = 60
progress = SimpleNamespace(count=0)


class Size(enum.Enum):
    SMALL = 1
    LARGE = 2


@dataclass
class Order:
    number: int
    size: Size = Size.LARGE
    due: datetime = datetime(2030, 3, 1, tzinfo=ZoneInfo("Europe/Oslo"))


class Depot(Parts):
    def __init__(self) -> None:
        self.orders, self.hits, self.jobs = Dict[str, Order](), Counter[str](), Queue[Order]()


class Calls:
    """Gives a part the interface of a named structure."""

    def __init__(self, part) -> None:
        self._part, self.take = part, part.take

    def __getattr__(self, name):
        method = getattr(type(self._part.machine), name)
        run = self._part.query if name == "get" else self._part.submit
        return lambda *args, **kwargs: run(method, *args, **kwargs)


class Unwatched:
    """Enters a block by hand, so that the background thread does not watch for its end.

    Up to 0.10, that thread releases a block a second time if it looks while a `with` statement ends. A job
    that is done then raises `LockLost`.
    """

    def __init__(self, block) -> None:
        self._block = block

    def __enter__(self):
        return self._block.__enter__()

    def __exit__(self, *exception):
        return self._block.__exit__(*exception)


def answer() -> None:
    for _ in sys.stdin:
        print(progress.count, flush=True)


def count_comparisons() -> None:
    """Compare the replicas' states often, and count the checksums as this member's progress."""
    try:
        from oarlock.machine.adapter import MachineAdapter
    except ImportError:
        from oarlock.machine import MachineAdapter  # in an old release
    capture_state = MachineAdapter.capture_state

    def counted(adapter):
        progress.count += 1
        return capture_state(adapter)

    MachineAdapter.capture_state = counted
    replica_check.INTERVAL, replica_check.STATE_INTERVAL, replica_check._STATE_SHARE = 0.1, 0.1, 10


def library_member(name: str, directory: str, peers: str, url: str, monitor: str) -> None:
    count_comparisons()
    options = {"initial_cluster": peers, "serve": url, "monitor": int(monitor), "auto_upgrade": False}
    with sync.Replica(Depot(), name=name, data_dir=directory, **options):
        answer()


def ready_member(config: str) -> None:
    count_comparisons()
    threading.Thread(target=lambda: (answer(), os.kill(os.getpid(), signal.SIGTERM)), daemon=True).start()
    sys.argv[1:] = "replica", "serve", "--config", config
    main()


def library_client(name: str, urls: str) -> None:
    with sync.connect(Depot, urls, request_timeout=PATIENCE) as client:
        depot = client.machine
        TASKS.get(name, work)(
            name, client, *(Calls(client.part(each)) for each in (depot.orders, depot.hits, depot.jobs))
        )


def ready_client(name: str, config: str) -> None:
    with sync.connect(config, request_timeout=PATIENCE) as client:
        TASKS.get(name, work)(
            name, client, client.dict("orders", Order), client.counter("hits"), client.queue("jobs", Order)
        )


def work(name: str, client, orders, hits, jobs) -> None:
    """Change what the other client has written, and check every result."""
    (reader := threading.Thread(target=answer, daemon=True)).start()
    holding = Unwatched if name == "old client" else lambda block: block
    token = 0
    while reader.is_alive():
        count = progress.count + 1
        assert hits.add(name, ttl=3600) == count
        orders.set(f"{name} {count}", Order(count), ttl=0.2)
        orders.set(f"{name} kept {count % 50}", Order(count), ttl=3600)
        with holding(client.lock("door", ttl=600)) as held:
            assert token < held.token
            token, latest = held.token, orders.setdefault("latest", Order(0))
            assert latest.number < token
            order = Order(token)
            assert orders.replace("latest", latest, order)
            assert not orders.replace("latest", latest, order)
            jobs.put(order)
            with holding(jobs.take(ttl=600)) as job:
                assert job.item == order
            assert repr(orders.get("latest")) == repr(order)
        progress.count = count


def dump(name: str, client, orders, hits, jobs) -> None:
    """Print what the old client has stored for good."""
    print(hits.get("old client"), orders.get("latest"))
    for number in range(50):
        print(orders.get(f"old client kept {number}"))


def backlog(name: str, client, orders, hits, jobs) -> None:
    """Leave an item in each state, in a named queue."""
    queue = client.queue("backlog", str)
    for item, attempts in (("dead", 1), ("retried", 5)):
        queue.put(item)
        with suppress(KeyError), Unwatched(queue.take(attempts=attempts, retry_delay=7200)):
            raise KeyError(item)
    queue.put("delayed", delay=3600)
    queue.put("waiting")


TASKS = {"dump": dump, "backlog": backlog}

if __name__ == "__main__":
    globals()[sys.argv[1]](*sys.argv[2:])
