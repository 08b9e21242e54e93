"""A large state, faults for the child that captures it, and a program and a WSGI application with both.

The program takes one order a line, and the application one a request: see `obey`.
"""

import logging
import os
import signal
import sys
import threading
import time
from collections.abc import Callable, Iterator
from dataclasses import dataclass
from functools import cache
from pathlib import Path
from typing import Any

import oarlock
import oarlock.sync
from oarlock.host import forked_work
from oarlock.library import large_captures
from oarlock.machine.snapshots.slice_check import SliceCheck

STAGES = ("forked", "verifying", "sending", "sent")
LARGE = 60_000
"""So many numbers make a state large, and are quick to capture."""


class Faults:
    """What the next child does at which stage, after it has written its ID to a file."""

    def __init__(self) -> None:
        self.stage = self.action = ""
        self.parent, self.file = os.getpid(), Path()

    def reach(self, stage: str) -> None:
        if stage != self.stage or os.getpid() == self.parent:
            return
        self.file.write_text(str(os.getpid()))
        if self.action == "orphan":
            os.kill(self.parent, signal.SIGKILL)
        os.kill(os.getpid(), signal.SIGKILL if self.action == "kill" else signal.SIGSTOP)

    def plant(self, patch: Callable[[Any, str, Any], None], file: Path) -> None:
        close, restore, messages = forked_work._close_all_but, SliceCheck.restore, large_captures._with_report
        self.parent, self.file, self.stage = os.getpid(), file, ""

        def close_all_but(pipe: int) -> int:
            self.reach("forked")
            return close(pipe)

        def try_restore(check: SliceCheck, size: int) -> None:
            self.reach("verifying")
            restore(check, size)

        def with_report(work: Any) -> Iterator[bytes]:
            for message in messages(work):
                yield message
                self.reach("sending")
            self.reach("sent")

        patch(forked_work, "_close_all_but", close_all_but)
        patch(SliceCheck, "restore", try_restore)
        patch(large_captures, "_with_report", with_report)
        patch(forked_work, "POLL_SECONDS", 0.05)
        patch(large_captures, "RETRY_SECONDS", 0.0)


faults = Faults()


@dataclass
class Sale:
    number: int


class Shop(oarlock.StateMachine):
    numbers: list[int]
    sales: list[Sale]

    def __init__(self) -> None:
        self.numbers, self.sales = [], []

    @oarlock.command
    def fill(self, count: int) -> None:
        self.numbers = [10**12 + number for number in range(count)]

    @oarlock.command
    def sell(self) -> int:
        self.sales.append(Sale(len(self.sales)))
        return len(self.sales)

    @oarlock.query
    def sizes(self) -> tuple[int, int]:
        return len(self.numbers), len(self.sales)


def _keep_busy() -> None:
    """Hold the locks of logging and of the allocator, and the GIL, at many moments for a minute."""
    log, end = logging.Logger("busy"), time.monotonic() + 60
    log.addHandler(logging.FileHandler(os.devnull))
    while time.monotonic() < end:
        log.error("%s", bytes(20_000))
        time.sleep(0.001)


@cache
def _member() -> oarlock.sync.Replica[Shop]:
    directory = Path(os.environ["SHOP_DIRECTORY"])
    faults.plant(setattr, directory / "child")
    for _ in range(2):
        threading.Thread(target=_keep_busy, daemon=True).start()
    member = oarlock.sync.Replica(
        Shop(),
        name="a",
        data_dir=directory / "a",
        initial_cluster={"a": os.environ["SHOP_URL"]},
        request_timeout=60,
    )
    member.start()
    member.submit(Shop.fill, LARGE)
    return member


def obey(order: str) -> str:
    """Sell for "sell", and write a snapshot for "STAGE:ACTION". Return the number of sales."""
    member = _member()
    if order == "sell":
        return str(member.submit(Shop.sell))
    faults.stage, faults.action = order.split(":")
    member.snapshot()
    faults.stage = ""
    return str(member.query(Shop.sizes)[1])


def application(environment: dict[str, Any], start_response: Callable[..., Any]) -> list[bytes]:
    answer = obey(environment["PATH_INFO"][1:])
    start_response("200 OK", [])
    return [answer.encode()]


if __name__ == "__main__":
    for line in sys.stdin:
        print(obey(line.strip()), flush=True)
    os._exit(0)
