"""Measure the CPU time of each call on jobs, and of a page of `jobs`, with a long backlog in each state.

It runs the members' state machine without a cluster, because the network's cost does not depend on the
backlog. It fails if anything costs over 1.5 times as much as at a tenth of the size::

    .venv/bin/python benchmarks/job_histories.py [--jobs 1000000]
"""

from __future__ import annotations

import argparse
import gc
import sys
import time
from collections.abc import Callable
from random import Random
from statistics import median
from typing import Any, get_args

import msgspec
from harness.report import machine, print_table, rounded

from oarlock.library.methods import Methods
from oarlock.library.named.state.job_messages import BATCH_MAX
from oarlock.library.named.state.job_queue import JobState
from oarlock.library.named.state.structures import Structures
from oarlock.machine import Command, MachineAdapter, encode_call, encode_query
from oarlock.machine.clock import QueryClock

RATIO_MAX = 1.5
ROUNDS, CALLS, PAGES = 9, 200, 10
ITEM = bytes(40)


class Backlog:
    """A queue with many jobs in one state."""

    def __init__(self, state: str, jobs: int) -> None:
        self.adapter, self.index, self.random = MachineAdapter(Structures()), 0, Random(1)
        self.adapter.extensions.enable(3)
        self.methods = Methods(self.adapter)
        self.state, self.jobs, self.serial, self.cursor = state, jobs, 0, None
        self.consumer = self.run(Structures.consumer_open, "worker", 3600.0)
        for _ in range(jobs // BATCH_MAX):
            delay = 3600.0 * (state == "delayed")
            self.run(Structures.queue_add_all, "q", [ITEM] * BATCH_MAX, [None] * BATCH_MAX, 0, delay)
            if state in ("running", "dead"):
                taken = self.take(BATCH_MAX, [])
                for each in taken if state == "dead" else ():
                    self.apply(
                        msgspec.msgpack.encode(("job_report", [["q", each.token, "bury", 0, None, "failed"]]))
                    )

    def run(self, command: Callable[..., Any], *arguments: Any) -> Any:
        return self.apply(encode_call(command, arguments, {}))

    def apply(self, call: bytes) -> Any:
        self.index += 1
        logged = Command(self.index, 1, call, True, 0)
        [result] = self.adapter.apply([logged], self.index)
        if isinstance(result, Exception):
            raise result
        return result

    def ask(self, query: Callable[..., Any], *arguments: Any) -> Any:
        """Encode, run and decode a query, as a client and a member do."""
        prepared = self.methods.prepare_query(encode_query(self.adapter.machine, query, arguments, {}), None)
        return self.methods.decoder(query.__name__)(self.adapter.read(prepared.run, QueryClock(0.0)))

    def take(self, count: int, done: list[tuple[str, int, int]]) -> Any:
        self.serial += 1
        return self.run(
            Structures.consumer_take, ["q"], self.consumer, self.serial, count, None, done, {}
        ).jobs

    def page(self) -> None:
        self.cursor = self.ask(Structures.queue_jobs, "q", self.state, self.cursor).next

    def job(self) -> None:
        self.ask(Structures.queue_job, "q", self.random.randrange(self.jobs))

    def cycle(self) -> None:
        self.run(Structures.queue_add, "q", ITEM)
        self.take(0, [("q", each.token, each.job) for each in self.take(1, [])])

    def retry_and_delete(self) -> None:
        self.run(Structures.queue_retry, "q", job := self.random.randrange(self.jobs))
        self.run(Structures.queue_delete, "q", job)


CASES = {
    "a page": (Backlog.page, PAGES),
    "one job": (Backlog.job, CALLS),
    "put, take and acknowledge": (Backlog.cycle, CALLS),
    "retry and delete": (Backlog.retry_and_delete, CALLS),
}


def microseconds(call: Callable[[Backlog], None], backlog: Backlog, count: int) -> float:
    began = time.process_time()
    for _ in range(count):
        call(backlog)
    return (time.process_time() - began) / count * 1e6


def main() -> None:
    parser = argparse.ArgumentParser(
        description=__doc__, formatter_class=argparse.RawDescriptionHelpFormatter
    )
    parser.add_argument("--jobs", type=int, default=1_000_000)
    parser.add_argument("--states", nargs="+", choices=get_args(JobState), default=get_args(JobState))
    options = parser.parse_args()
    jobs, rows, worst = options.jobs, [], 0.0
    gc.disable()  # A full collection would be charged to whichever call it interrupts.
    for state in options.states:
        backlogs = Backlog(state, jobs // 10), Backlog(state, jobs)
        for name, (call, count) in CASES.items():
            rounds = [[microseconds(call, each, count) for each in backlogs] for _ in range(ROUNDS)]
            small, large = map(median, zip(*rounds, strict=True))
            rows.append([state, name, rounded(small), rounded(large), f"{large / small:.2f}"])
            worst = max(worst, large / small)
        del backlogs
        gc.collect()
    print(f"{machine()}; medians of {ROUNDS} rounds, in µs of CPU time")
    print_table(["backlog", "call", f"{jobs // 10:,} jobs", f"{jobs:,} jobs", "ratio"], rows)
    if worst > RATIO_MAX:
        sys.exit(f"benchmark: a call costs {worst:.2f} times as much as at a tenth of the size")


if __name__ == "__main__":
    main()
