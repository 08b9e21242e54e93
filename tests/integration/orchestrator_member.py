"""The user's program that `orchestrator.py` deploys. It writes all the time, and prints what it sees."""

import itertools
import json
import logging
import os
import signal
import sys
import threading
from contextlib import suppress

import oarlock
from oarlock.sync import Replica


class Ledger(oarlock.StateMachine):
    entries: list[str]

    def __init__(self) -> None:
        self.entries = []

    @oarlock.command
    def add(self, entry: str) -> int:
        self.entries.append(entry)
        return len(self.entries) - 1

    @oarlock.query
    def read(self) -> list[str]:
        return list(self.entries)


def tell(**what):
    print(json.dumps(what), flush=True)


def main():
    logging.basicConfig(level="INFO", format="%(asctime)s %(levelname)s %(message)s")
    leaving = threading.Event()
    signal.signal(signal.SIGTERM, lambda *_: leaving.set())
    arguments = json.loads(sys.argv[1])
    pause, leaves = arguments.pop("pause", 2.0), arguments.pop("leaves", True)
    with Replica(Ledger(), **arguments) as replica:
        for number in itertools.count():
            if leaving.wait(pause):
                return replica.leave() if leaves else None
            members = {each.name: each.voter for each in replica.members}
            tell(healthy=bool(replica.health()), cluster=replica.status().cluster_id, members=members)
            with suppress(oarlock.RequestError):
                entry = f"{os.getpid()}/{number}"
                tell(acknowledged=[replica.within(5).submit(Ledger.add, entry), entry])
                if number % round(4 / pause) == 0:
                    tell(entries=replica.within(5).query(Ledger.read))


if __name__ == "__main__":
    main()
