"""A member of a small replicated state machine, with a client that records a history. Runs on any release.

Usage: replicated_registers.py NAME DATA_DIR INITIAL_CLUSTER HISTORY. On SIGTERM the client stops first.
"""

from __future__ import annotations

import asyncio
import json
import random
import signal
import sys
import time
from collections.abc import Callable
from pathlib import Path

import oarlock

REGISTERS = 5
PAUSE = 0.01


class Registers(oarlock.StateMachine):
    """Registers, and a list of notes, in which a command that is lost or executed twice shows."""

    def __init__(self) -> None:
        self.values: dict[str, str] = {}
        self.notes: list[str] = []

    def snapshot(self) -> tuple[dict[str, str], list[str]]:
        return self.values, self.notes

    def restore(self, state: tuple[dict[str, str], list[str]]) -> None:
        self.values, self.notes = state

    @oarlock.command
    def write(self, register: str, value: str) -> None:
        self.values[register] = value

    @oarlock.command
    def cas(self, register: str, expected: str | None, value: str) -> bool:
        if self.values.get(register) != expected:
            return False
        self.values[register] = value
        return True

    @oarlock.command
    def note(self, text: str) -> int:
        self.notes.append(text)
        return len(self.notes)

    @oarlock.query
    def read(self, register: str) -> str | None:
        return self.values.get(register)

    @oarlock.query
    def all_notes(self) -> list[str]:
        return self.notes


async def ask(replica: oarlock.Replica, session: oarlock.Session, key: str, op: str, args: list) -> object:
    """Make a request, and return its result."""
    match op:
        case "read":
            return await replica.query(Registers.read, key)
        case "notes":
            return await replica.query(Registers.all_notes)
        case "note":
            return await session.submit(Registers.note, *args)
        case "write":
            return await session.submit(Registers.write, key, *args)
    return await session.submit(Registers.cas, key, *args)


async def use(replica: oarlock.Replica, name: str, record: Callable[[dict], None]) -> None:
    """Make requests until SIGTERM arrives. Record each call before it is sent, and then its result."""
    stopping = asyncio.Event()
    asyncio.get_running_loop().add_signal_handler(signal.SIGTERM, stopping.set)
    chance = random.Random(name)
    seen: dict[str, str | None] = {}
    async with await replica.session() as session:
        while True:
            last = stopping.is_set()
            key, value = f"{chance.randrange(REGISTERS)}", f"{name} {time.monotonic_ns()}"
            op = "notes" if last else chance.choice(("write", "read", "read", "cas", "note"))
            args = {"write": [value], "cas": [seen.get(key), value], "note": [value]}.get(op, [])
            record({"client": name, "key": key, "call": time.monotonic(), "op": op, "args": args})
            result = await ask(replica, session, key, op, args)
            record({"return": time.monotonic(), "result": result})
            if last:
                return
            if op != "note":
                seen[key] = result if op == "read" else value
            await asyncio.sleep(PAUSE)


async def main(name: str, data_dir: str, initial_cluster: str, history: str) -> None:
    replica = oarlock.Replica(
        Registers(),
        name=name,
        data_dir=data_dir,
        initial_cluster=initial_cluster,
        request_timeout=60.0,
        snapshots=oarlock.SnapshotPolicy(entries=10, trailing_entries=5, ratio=0.0),
    )
    with Path(history).open("a", buffering=1) as file:  # noqa: ASYNC230
        async with replica:
            await replica.wait_for_leader()
            await use(replica, name, lambda line: print(json.dumps(line), file=file))


if __name__ == "__main__":
    asyncio.run(main(*sys.argv[1:]))
