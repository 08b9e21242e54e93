"""Measure the CPU time of a snapshot, a checksum and a restart of a class with many records.

It runs one state machine in this process, without a cluster or a disk, so other work on the machine matters
little. It measures the Oarlock that is installed for its interpreter, also an earlier release::

    .venv/bin/python benchmarks/large_state_cpu.py [--records 1000000] [--kinds dataclass pydantic]
"""

import argparse
import dataclasses
import gc
import time
from collections.abc import Iterator
from contextlib import closing, contextmanager
from typing import Any

import pydantic

import oarlock
from oarlock.library.consistency.replay_check import state_sums
from oarlock.machine.adapter import MachineAdapter
from oarlock.machine.levels import LEVEL


@dataclasses.dataclass
class Article:
    name: str
    count: int
    price: float
    tags: list[str]


class ArticleModel(pydantic.BaseModel):
    name: str
    count: int
    price: float
    tags: list[str]


KINDS = {"dataclass": Article, "pydantic": ArticleModel}


def new_member(record: Any) -> Any:
    class Shop(oarlock.StateMachine):
        __annotations__ = {"articles": dict[int, record]}

        def __init__(self) -> None:
            self.articles: dict[int, Any] = {}

        @oarlock.command
        def sell(self, number: int) -> None:
            self.articles[number].count -= 1

    adapter = MachineAdapter(Shop())
    adapter.extensions.enable(LEVEL)
    return adapter


@contextmanager
def measured(label: str) -> Iterator[None]:
    started = time.process_time()
    yield
    print(f"{label}: {time.process_time() - started:.1f} s", flush=True)


def measure(kind: str, records: int) -> None:
    record, label = KINDS[kind], f"{records:,} {kind}"
    member, restarted = new_member(record), new_member(record)
    member.machine.articles = {
        each: record(name=f"article {each}", count=each, price=1.5, tags=["new"]) for each in range(records)
    }
    with measured(f"{label}, snapshot"), closing(member.capture()) as capture:
        chunks = list(capture.chunks())
    with measured(f"{label}, checksum"):
        state_sums(member)
    with measured(f"{label}, restart"):
        restarted.install(restarted.prepare(chunks), 1)
    assert len(restarted.machine.articles) == records


def main() -> None:
    parser = argparse.ArgumentParser(
        description=__doc__, formatter_class=argparse.RawDescriptionHelpFormatter
    )
    parser.add_argument("--records", type=int, default=1_000_000, help="number of records (default: 1000000)")
    parser.add_argument("--kinds", nargs="+", choices=KINDS, default=list(KINDS), help="kinds of class")
    options = parser.parse_args()
    gc.disable()  # What a full collection costs depends on the rest of the process.
    for kind in options.kinds:
        measure(kind, options.records)
        gc.collect()


if __name__ == "__main__":
    main()
