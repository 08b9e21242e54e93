"""Like `depot`, for a class on SQLite. It runs with every release since 0.7."""

from __future__ import annotations

import sys
import threading
from types import SimpleNamespace

import oarlock
from oarlock import sync

PATIENCE = 60
progress = SimpleNamespace(count=0)


class Till(oarlock.SqliteMachine):
    schema = "create table sales (id integer primary key, client text, number integer)"

    @oarlock.command
    def sell(self, client: str, number: int) -> int:
        self.db.execute("insert into sales (client, number) values (?, ?)", (client, number))
        return int(self.db.execute("select count(*) from sales where client = ?", (client,)).fetchone()[0])

    @oarlock.command
    def raffle(self) -> int:
        """Only a cluster that logs statements allows this."""
        return int(self.db.execute("select random()").fetchone()[0])

    @oarlock.query
    def sales(self, client: str) -> list[tuple[int, int]]:
        rows = self.db.execute("select id, number from sales where client = ? order by id", (client,))
        return [(row[0], row[1]) for row in rows]


def answer() -> None:
    for _ in sys.stdin:
        print(progress.count, flush=True)


def library_member(name: str, directory: str, peers: str, url: str, monitor: str) -> None:
    options = {"initial_cluster": peers, "serve": url, "monitor": int(monitor), "auto_upgrade": False}
    with sync.Replica(Till(), name=name, data_dir=directory, **options):
        answer()


def library_client(name: str, urls: str) -> None:
    with sync.connect(Till, urls, request_timeout=PATIENCE) as client:
        if name == "dump":
            print(client.query(Till.sales, "old client"))
        elif name == "raffle":
            client.submit(Till.raffle)
        else:
            (reader := threading.Thread(target=answer, daemon=True)).start()
            while reader.is_alive():
                assert client.submit(Till.sell, name, progress.count) == progress.count + 1
                progress.count += 1


if __name__ == "__main__":
    globals()[sys.argv[1]](*sys.argv[2:])
