"""A database grows to a third of its volume, and then loses every row.

It mounts a small file system, and so needs a mount namespace of its own::

    unshare --mount --map-root-user python -m tests.sqlite.small_volume DIRECTORY MEBIBYTES SQL [SOURCE]

With SOURCE, the release in that directory fills the database.
"""

from __future__ import annotations

import asyncio
import os
import subprocess
import sys
from contextlib import closing, suppress
from pathlib import Path
from typing import Any

import oarlock
from oarlock.server.processes import HOST, PortReservation
from tests.polling import PATIENCE, until


class Events(oarlock.SqliteMachine):
    schema = "create table events (body blob)"

    @oarlock.command
    def add(self, bodies: list[bytes]) -> None:
        self.db.executemany("insert into events values (?)", [(each,) for each in bodies])

    @oarlock.command
    def run(self, sql: str) -> None:
        self.db.execute(sql)

    @oarlock.query
    def count(self) -> int:
        return self.db.execute("select count(*) from events").fetchone()[0]


def member(volume: Path, url: str) -> Any:
    return oarlock.Replica(
        Events(), name="a", data_dir=volume / "a", initial_cluster={"a": url}, request_timeout=PATIENCE
    )


async def fill(replica: Any, volume: Path, mebibytes: int) -> None:
    for _ in range(4 * mebibytes // 3):
        await replica.submit(Events.add, [os.urandom(1000)] * 256)
        # A real database does not double while a capture reads its copy.
        await until(lambda: len(os.listdir(volume / "a/sqlite")) == len(["schema", "working copy"]))
    with suppress(oarlock.StorageError):
        await replica.snapshot()
        raise AssertionError("the volume still has room for a snapshot")


async def fill_and_close(volume: str, url: str, mebibytes: str) -> None:
    async with member(Path(volume), url) as replica:
        await fill(replica, Path(volume), int(mebibytes))


async def delete_and_restart(volume: Path, url: str, mebibytes: int, sql: str) -> None:
    backup = volume.with_name("backup")
    async with member(volume, url) as replica:
        if not await replica.query(Events.count):
            await fill(replica, volume, mebibytes)
        await replica.submit(Events.run, sql)
        await replica.backup(backup)
        assert backup.stat().st_size < 100_000
        # The next start replays the log, as after a crash.
        replica._access.running().set_snapshot_at_close(False)
    for count in range(2):
        async with member(volume, url) as replica:
            assert await replica.query(Events.count) == count
            await replica.submit(Events.add, [b"new"])
            await replica.snapshot()
            assert replica.status().snapshot.size < 100_000


def main(directory: str, mebibytes: str, sql: str, source: str = "") -> None:
    (volume := Path(directory, "volume")).mkdir()
    subprocess.run(["mount", "-t", "tmpfs", "-o", f"size={mebibytes}m", "tmpfs", volume], check=True)
    with closing(PortReservation()) as ports:
        url = f"http://{HOST}:{ports.take()}"
        if source:
            command = [sys.executable, "-m", "tests.sqlite.small_volume", "fill", str(volume), url, mebibytes]
            subprocess.run(command, env=os.environ | {"PYTHONPATH": source}, check=True, timeout=PATIENCE)
        asyncio.run(delete_and_restart(volume, url, int(mebibytes), sql))


if __name__ == "__main__":
    if sys.argv[1] == "fill":
        asyncio.run(fill_and_close(*sys.argv[2:]))
    else:
        main(*sys.argv[1:])
