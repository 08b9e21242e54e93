"""Fills the disks of ready members with a backlog, and then drains and deletes it.

Run it in an empty directory with ``unshare --map-root-user --net --mount``. Each argument is the size of one
member's file system.
"""

from __future__ import annotations

import os
import subprocess
import sys
from concurrent.futures import ThreadPoolExecutor
from contextlib import ExitStack, suppress
from pathlib import Path

import oarlock.sync

PATIENCE = 60
ITEM_BYTES, BLOB_BYTES, TOTAL_BYTES = 100_000, 500_000, 16 << 20
OARLOCK = (sys.executable, "-m", "oarlock", "replica")


def start(sizes: list[str], stack: ExitStack) -> None:
    subprocess.run(("ip", "link", "set", "lo", "up"), check=True)
    hosts = [f"m{number}=127.0.0.1:{7001 + number}" for number in range(len(sizes))]
    subprocess.run((*OARLOCK, "init", "files", *hosts), check=True, stdout=subprocess.DEVNULL)
    for number, size in enumerate(sizes):
        Path(disk := f"disk{number}").mkdir()
        subprocess.run(("mount", "-t", "tmpfs", "-o", f"size={size}", "tmpfs", disk), check=True)
        command = (*OARLOCK, "serve", "--config", f"files/m{number}.toml", "--data-dir", f"{disk}/data")
        member = stack.enter_context(subprocess.Popen(command))
        stack.callback(member.kill)


def fill(queue: oarlock.sync.NamedQueue[bytes]) -> int:
    """Put items until one is refused or there are `TOTAL_BYTES`, and return their number."""
    for count in range(TOTAL_BYTES // ITEM_BYTES):
        try:
            queue.put(os.urandom(ITEM_BYTES))
        except oarlock.RequestError as error:
            print(f"refused: {type(error).__name__}: {error}")
            return count
    print("never refused")
    return count + 1


def overwrite(blobs: oarlock.sync.NamedDict[bytes]) -> None:
    """Write the size of a small disk to the log, as quickly as possible, without growing the state."""
    value = os.urandom(BLOB_BYTES)
    with ThreadPoolExecutor(16) as pool:
        list(pool.map(lambda _: blobs.set("blob", value), range(TOTAL_BYTES // BLOB_BYTES)))


def main() -> None:
    with ExitStack() as stack:
        start(sys.argv[1:], stack)
        client = Path("files/client.toml")
        cluster = stack.enter_context(oarlock.sync.connect(client, request_timeout=PATIENCE))
        queue, flags = cluster.queue("backlog", bytes), cluster.dict("flags", bool)
        flags.set("open", True)
        (blobs := cluster.dict("blobs", bytes)).set("blob", bytes(BLOB_BYTES))
        count, drained = fill(queue), []
        flags.set("open", False)
        overwrite(blobs)
        with suppress(KeyError), queue.take(retry_delay=0):
            raise KeyError
        queue.take(timeout=0).run(drained.append)
        assert len(drained) == count > 10, (len(drained), count)
        assert fill(queue) > count / 2
        assert cluster.delete("backlog")
        queue.put(bytes(ITEM_BYTES))


if __name__ == "__main__":
    main()
