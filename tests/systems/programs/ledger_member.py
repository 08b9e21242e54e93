"""A member for `wine_kills.py`, on any system. It answers each line of its standard input, in JSON."""

from __future__ import annotations

import json
import logging
import sys
from pathlib import Path

import oarlock
from oarlock.storage import space
from oarlock.sync import Replica


def text_of(key: int) -> str:
    """Return a text with the characters that a file in text mode would change, or take for its end."""
    return f"{key}\n\r\n\x1a" * 1000


class Objects(oarlock.StateMachine):
    items: dict[int, str]

    def __init__(self) -> None:
        self.items = {}

    @oarlock.command
    def add(self, key: int, text: str) -> None:
        self.items[key] = text

    @oarlock.query
    def intact(self) -> list[int]:
        return [key for key, text in self.items.items() if text == text_of(key)]


class Tables(oarlock.SqliteMachine):
    schema = "create table items (\nkey integer primary key,\ntext text)"

    @oarlock.command
    def add(self, key: int, text: str) -> None:
        self.db.execute("insert into items values (?, ?)", (key, text))

    @oarlock.query
    def intact(self) -> list[int]:
        return [key for key, text in self.db.execute("select * from items") if text == text_of(key)]


KINDS = {"objects": Objects, "tables": Tables}


def main(kind: str, name: str, cluster: str, peers: str, first: str = "") -> None:
    """Run a member in the directory `cluster`, after the step `first`: "recover", or the path of a backup."""
    logging.basicConfig(level=logging.INFO, format="%(asctime)s %(levelname)s %(message)s")
    space.SEGMENT_BYTES = space.SEGMENT_BYTES_MIN
    machine, data_dir = KINDS[kind], Path(cluster, name)
    if first == "recover":
        oarlock.recover(data_dir)
    elif first:
        oarlock.restore(first, data_dir, name=name, initial_cluster=peers)
    with Replica(
        machine(),
        name=name,
        data_dir=data_dir,
        initial_cluster=peers,
        secret="0f4c1d7be2a94c65b3d8a17e5c90f2b6",
        build="1",
        request_timeout=120,
        snapshots=oarlock.SnapshotPolicy(entries=100, ratio=0, trailing_entries=10),
        backups=oarlock.Backups(f"{cluster}-backups", every=3, keep=2),
    ) as replica:
        requests = {
            "add": lambda key: replica.submit(machine.add, key, text_of(key)),
            "intact": lambda: replica.query(machine.intact),
            "leads": lambda: replica.is_leader,
            "snapshot": replica.snapshot,
            "backup": replica.backup,
        }
        for line in sys.stdin:
            request, *arguments = json.loads(line)
            try:
                answer = {"result": requests[request](*arguments)}
            except oarlock.OarlockError as error:
                answer = {"error": repr(error)}
            print(json.dumps(answer), flush=True)


if __name__ == "__main__":
    main(*sys.argv[1:])
