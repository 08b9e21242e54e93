"""Measure the disk space that a member on SQLite takes, as a multiple of the size of its database.

    python benchmarks/sqlite_disk.py --megabytes 100 --directory /var/tmp

Three members run in this process, and a thread keeps adding up the blocks of each data directory. Open files
that have no name count, too, which needs Linux. The archive has no budget, so it only has what a stop holds.
The directory needs thirty times the size of the database.
"""

import argparse
import logging
import os
import tempfile
import threading
from collections.abc import Iterator
from contextlib import closing, contextmanager, suppress
from pathlib import Path

from harness.report import print_table

import oarlock
from oarlock.server.processes import HOST, PortReservation
from oarlock.sync import Replica

PATIENCE, ROWS_PER_MEGABYTE, BULK_ROWS, SAMPLE_SECONDS = 600.0, 1000, 5000, 0.005
NAMES = "abc"


class Documents(oarlock.SqliteMachine):
    schema = "create table documents (id integer primary key, body blob)"

    @oarlock.command
    def add(self, count: int) -> None:
        numbers = "with n (i) as (select 1 union all select i + 1 from n limit ?)"
        self.db.execute(f"{numbers} insert into documents (body) select randomblob(1000) from n", (count,))

    @oarlock.command
    def rewrite(self, first: int, last: int) -> None:
        self.db.execute(
            "update documents set body = randomblob(1000) where id between ? and ?", (first, last)
        )

    @oarlock.query
    def catch_up(self) -> None:
        """Do nothing: a member applies all committed entries before it answers a query."""


def used_bytes(directory: Path) -> int:
    """Return the space that a data directory takes without its log, whose size depends on the commands."""
    paths = [path for path in directory.rglob("*") if not path.is_relative_to(directory / "wal")]
    for descriptor in Path("/proc/self/fd").iterdir():
        with suppress(OSError):
            target = os.readlink(descriptor)
            if target.startswith(f"{directory}/") and target.endswith(" (deleted)"):
                paths.append(descriptor)
    blocks = {}
    for path in paths:
        with suppress(OSError):
            status = path.stat()
            blocks[status.st_ino] = status.st_blocks
    return 512 * sum(blocks.values())


class Cluster:
    def __init__(self, directory: Path, ports: PortReservation) -> None:
        self.directory = directory
        self.peers = {name: f"http://{HOST}:{ports.take()}" for name in NAMES}
        self.members: dict[str, Replica[Documents]] = {}
        self.peaks: dict[str, int] = {}

    def start(self, names: str) -> None:
        for name in names:
            self.members[name] = Replica(
                Documents(),
                name=name,
                data_dir=self.directory / name,
                initial_cluster=self.peers,
                request_timeout=PATIENCE,
                snapshots=oarlock.SnapshotPolicy(archive_seconds=0),
            )
            self.members[name].start()
        for name in names:
            self.members[name].query(Documents.catch_up)

    def stop(self, names: str) -> None:
        for name in names:
            self.members.pop(name).close()

    def snapshot(self) -> None:
        for member in self.members.values():
            member.query(Documents.catch_up)
            member.snapshot()

    @contextmanager
    def measuring(self, phase: str) -> Iterator[None]:
        """Record the most space that any one member takes during the block."""
        ended = threading.Event()

        def sample() -> None:
            while not ended.wait(SAMPLE_SECONDS):
                with suppress(FileNotFoundError):  # A directory can vanish while it is listed.
                    used = max(used_bytes(self.directory / name) for name in NAMES)
                    self.peaks[phase] = max(self.peaks.get(phase, 0), used)

        sampler = threading.Thread(target=sample)
        sampler.start()
        try:
            yield
        finally:
            ended.set()
            sampler.join()


def measure(cluster: Cluster, rows: int) -> None:
    cluster.start(NAMES)
    for _ in range(0, rows, BULK_ROWS):
        cluster.members["a"].submit(Documents.add, BULK_ROWS)
    cluster.snapshot()
    size = max(path.stat().st_size for path in (cluster.directory / "a/snapshots").iterdir())

    def write() -> None:
        cluster.members["a"].submit(Documents.rewrite, 1, 1)

    with cluster.measuring("a snapshot"):
        write()
        cluster.snapshot()
    with cluster.measuring("a stop and a start"):
        write()
        cluster.stop("a")
        cluster.start("a")
    with cluster.measuring("the next snapshot"):
        write()
        cluster.snapshot()
    with cluster.measuring("a restart, a command that rewrites every row, and a snapshot"):
        write()
        cluster.stop("a")
        cluster.start("a")
        cluster.members["a"].submit(Documents.rewrite, 1, rows)
        cluster.snapshot()
    print_table(
        [f"{size / 1e6:,.0f} MB, during", "peak"],
        [[phase, f"{peak / size:.1f} ×"] for phase, peak in cluster.peaks.items()],
    )


def main() -> None:
    parser = argparse.ArgumentParser(description=__doc__, formatter_class=argparse.RawTextHelpFormatter)
    parser.add_argument("--megabytes", type=int, default=100)
    parser.add_argument("--directory", help="where to put the data directories")
    options = parser.parse_args()
    logging.disable(logging.WARNING)
    with tempfile.TemporaryDirectory(dir=options.directory) as data, closing(PortReservation()) as ports:
        cluster = Cluster(Path(data).resolve(), ports)
        try:
            measure(cluster, options.megabytes * ROWS_PER_MEGABYTE)
        finally:
            cluster.stop("".join(cluster.members))


if __name__ == "__main__":
    main()
