"""Five members with small disks and default settings, which write for ten minutes of virtual time.

`python -m tests.runtime.test_small_disks 500` does the same with disks of 500 MB: it takes some minutes and
gigabytes of memory.
"""

import asyncio
import sys
from collections.abc import Iterator, Sequence
from typing import Any

import msgspec
import pytest

from oarlock.machine import Command
from tests.runtime.cluster import DIRECTORY, Cluster, Journal
from tests.runtime.virtual_time import VirtualLoop
from tests.settings import scaled

SECONDS = 600
KEYS_MIN = 8
VALUE_BYTES_MAX = 500_000
"""A value must fit into the queues of the tests' transport."""


class Registers(Journal):
    """A state machine with a limited state: the last value of each key, which is the command's first byte."""

    def __init__(self) -> None:
        super().__init__()
        self.values: dict[int, bytes] = {}

    def apply(self, commands: Sequence[Command], applied_index: int) -> list[Any]:
        for command in commands:
            self.values[command.data[0]] = command.data
        return [None for _ in commands]

    def capture(self) -> Any:
        return Copy(self.values)

    def prepare(self, chunks: Any) -> Any:
        return msgspec.msgpack.decode(b"".join(chunks), type=dict[int, bytes])

    def install(self, prepared: Any, applied_index: int) -> None:
        self.values = prepared


class Copy:
    def __init__(self, values: dict[int, bytes]) -> None:
        self._values = dict(values)

    def chunks(self) -> Iterator[bytes]:
        yield msgspec.msgpack.encode(self._values)

    def close(self) -> None: ...


async def write_ten_times_its_size(disk_bytes: int) -> None:
    """Write ten times the size of a disk. The current values take a tenth of it."""
    keys = max(KEYS_MIN, disk_bytes // 10 // VALUE_BYTES_MAX)
    size = disk_bytes // 10 // keys
    count = 10 * disk_bytes // size
    async with Cluster(size=5, election_timeout=10.0, disk_bytes=disk_bytes) as cluster:
        for node in cluster.nodes.values():
            await node.stop()
            node.make_machine = Registers
            await node.start()
        loop = asyncio.get_running_loop()
        began = loop.time()
        for number in range(count):
            node = cluster.nodes[number % 5 + 1]
            await node.runtime.submit(bytes([number % keys]) + number.to_bytes(8) * (size // 8), timeout=60)
            await asyncio.sleep(max(began + SECONDS * number / count - loop.time(), 0))
            for node in cluster.nodes.values():
                log = sum(len(file) for file in files_of_log(node.files))
                assert log <= disk_bytes / 2
        assert loop.time() - began >= 0.99 * SECONDS
        for node in cluster.nodes.values():
            assert not node.runtime.failed.done()
            status = node.runtime.status()
            assert not status.disk.full
            assert status.snapshot.index > count / 2


def files_of_log(files: Any) -> Iterator[Any]:
    """Yield the content of the log's files without copying it."""
    for path in files.paths():
        if path.parent == DIRECTORY:
            yield files._disk.inode(path).current


@pytest.mark.lengthy
async def test_five_members_can_write_ten_times_what_their_small_disks_hold() -> None:
    await write_ten_times_its_size(scaled(12_000_000, nightly=20_000_000))


if __name__ == "__main__":
    with asyncio.Runner(loop_factory=VirtualLoop) as runner:
        runner.run(write_ten_times_its_size(int(sys.argv[1]) * 1_000_000))
    print("passed")
