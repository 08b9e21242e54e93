"""Restart a sole member with a large SQLite database, and measure the time and the bytes that it writes.

    python benchmarks/sqlite_restart.py --megabytes 200 2000 --directory /var/tmp

The member restarts after a write, and then without one. A start ends with the answer to its first query. The
directory needs six times the size of the database. This needs Linux, and also runs on Oarlock 0.8.
"""

import argparse
import logging
import tempfile
import time
from collections.abc import Callable
from contextlib import closing
from pathlib import Path

import oarlock
from oarlock.server.processes import HOST, PortReservation
from oarlock.sync import Replica

PATIENCE, ROWS_PER_MEGABYTE, BULK_MEGABYTES = 600.0, 1000, 20


class Documents(oarlock.SqliteMachine):
    schema = "create table documents (id integer primary key, body text)"

    @oarlock.command
    def add(self, count: int) -> None:
        numbers = "with n (i) as (select 1 union all select i + 1 from n limit ?)"
        self.db.execute(
            f"{numbers} insert into documents (body) select ? || i from n", (count, "lorem " * 165)
        )

    @oarlock.query
    def last(self) -> int:
        return int(self.db.execute("select max(id) from documents").fetchone()[0])


def written_bytes() -> int:
    counters = dict(line.split(": ") for line in Path("/proc/self/io").read_text().splitlines())
    return int(counters["wchar"])


def measure(start: Callable[[], Replica[Documents]], megabytes: int) -> None:
    replica, rows = start(), 1
    try:
        while rows < megabytes * ROWS_PER_MEGABYTE:
            replica.submit(Documents.add, BULK_MEGABYTES * ROWS_PER_MEGABYTE)
            rows += BULK_MEGABYTES * ROWS_PER_MEGABYTE
        replica.snapshot()
        replica.submit(Documents.add, 1)
        for when in ("after a write", "without one"):
            began, cpu, before = time.monotonic(), time.process_time(), written_bytes()
            replica.close()
            stopped, replica = time.monotonic(), start()
            if replica.query(Documents.last) != rows:
                raise SystemExit("rows were lost")
            print(
                f"{megabytes} MB, {when}: stop {stopped - began:.1f} s, start "
                f"{time.monotonic() - stopped:.1f} s, {time.process_time() - cpu:.1f} s of CPU time, "
                f"{(written_bytes() - before) / 1e6:.0f} MB written",
                flush=True,
            )
    finally:
        replica.close()


def main() -> None:
    parser = argparse.ArgumentParser(description=__doc__, formatter_class=argparse.RawTextHelpFormatter)
    parser.add_argument("--megabytes", type=int, nargs="+", default=[200, 2000])
    parser.add_argument("--directory", help="where to put the data directory")
    options = parser.parse_args()
    logging.disable(logging.WARNING)
    for megabytes in options.megabytes:
        with tempfile.TemporaryDirectory(dir=options.directory) as data, closing(PortReservation()) as ports:
            peers = {"a": f"http://{HOST}:{ports.take()}"}

            def start(data: str = data, peers: dict[str, str] = peers) -> Replica[Documents]:
                replica = Replica(
                    Documents(), name="a", data_dir=data, initial_cluster=peers, request_timeout=PATIENCE
                )
                replica.start()
                return replica

            measure(start, megabytes)


if __name__ == "__main__":
    main()
