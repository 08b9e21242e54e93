"""Fills the disks of ready members with a backlog, and then drains and deletes it.

Run it in an empty directory with ``unshare --map-root-user --net --mount``. Each argument is the size of one
member's file system.
"""

import os
import subprocess
import sys
import time
from concurrent.futures import ThreadPoolExecutor
from contextlib import ExitStack, suppress
from pathlib import Path

import oarlock.sync

PATIENCE, REPORT_SECONDS = 60, 0.5
ITEM_BYTES, BLOB_BYTES = 200_000, 500_000
TOTAL_BYTES = 10 << 20
"""More than half of a small disk, which is the most that its log or a snapshot can take."""
OARLOCK = (sys.executable, "-m", "oarlock", "replica")


def start(sizes: list[str], stack: ExitStack) -> None:
    subprocess.run(("ip", "link", "set", "lo", "up"), check=True)
    hosts = [f"m{number}=127.0.0.1:{7001 + number}" for number in range(len(sizes))]
    subprocess.run((*OARLOCK, "init", "files", *hosts), check=True, stdout=subprocess.DEVNULL)
    for number, size in enumerate(sizes):
        Path(disk := f"disk{number}").mkdir()
        subprocess.run(("mount", "-t", "tmpfs", "-o", f"size={size}", "tmpfs", disk), check=True)
        command = (*OARLOCK, "serve", "--config", f"files/m{number}.toml", "--data-dir", f"{disk}/data")
        with Path(f"m{number}.log").open("w") as log:
            member = stack.enter_context(subprocess.Popen(command, stderr=log))
        stack.callback(member.kill)
    if len(sizes) > 1:
        await_reports(len(sizes))


def await_reports(members: int) -> None:
    """Wait until the members know each other's disks. Until then, they go by those that they can reach."""
    deadline = time.monotonic() + PATIENCE
    logs = [Path(f"m{number}.log") for number in range(members)]
    while any(log.read_text().count(": connected") < members - 1 for log in logs):
        assert time.monotonic() < deadline, "the members have not connected"
        time.sleep(0.05)
    time.sleep(2 * REPORT_SECONDS)  # Nothing shows that a report has arrived.


def await_warning() -> None:
    """Wait until a member has warned of its disk. Members only look at their disks from time to time."""
    deadline = time.monotonic() + PATIENCE
    while not any("the disk is nearly full" in log.read_text() for log in Path().glob("m*.log")):
        assert time.monotonic() < deadline, "no member has warned of its disk"
        time.sleep(0.05)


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
    """Write `TOTAL_BYTES` to the log, as quickly as possible, without growing the state."""
    value = os.urandom(BLOB_BYTES)
    with ThreadPoolExecutor(10) as pool:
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
        await_warning()
        assert cluster.delete("backlog")
        queue.put(bytes(ITEM_BYTES))


if __name__ == "__main__":
    main()
