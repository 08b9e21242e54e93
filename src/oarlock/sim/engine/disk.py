"""A simulated disk, on which the production code stores logs and snapshots.

`MemoryFiles` holds the files. This module adds latency and faults:

- **Latency.** A write takes virtual time, and changes the files only when it completes (`DiskWorker`). No
  write completes while the disk is stalled.
- **Killed processes.** Each process accesses the disk through its own `Mount`. When the process is killed,
  `Mount.cut_short` stops the write in flight after a random number of file operations. Later writes by a
  killed process, for example from a finalizer, have no effect.
- **Partial effects.** A write that is killed or finds no space may have written its beginning, and a failed
  sync may have made some sectors durable.
- **Power cuts.** `Disk.lose_power` loses data that was not synced.
- **Bit rot.** `Disk.flip` corrupts durable data and records the position. The simulation checks that the
  member detects the corruption at startup.
"""

import asyncio
import errno
import os
import random
from collections.abc import Callable
from pathlib import Path
from typing import NamedTuple

import msgspec

from oarlock.sim.engine.loop import ProcessKilled, ProcessLoop
from oarlock.sim.plan import DiskQuality
from oarlock.storage.memory_files import MemoryFiles

_WRITES = frozenset({"pwrite", "preallocate", "create", "make_dir", "lock"})
_OPERATIONS = 12
"""Typical number of file operations in one disk job. A kill takes effect within this many operations."""
_WRITTEN = 1
"""Number of file operations after which a log batch is written but not yet synced."""

_LONGER = (0, 3, 10)


class BitFlip(NamedTuple):
    """A byte on a simulated disk that bit rot has corrupted."""

    path: Path
    position: int
    value: int
    """The corrupted value."""


class Disk:
    """The simulated disk of one host, which outlives the host's processes.

    Args:
        quality: how fast the disk is.
        random: decides how long operations take, and which data survives a power cut.
        clock: returns the simulation's virtual time.

    Attributes:
        files: all files on the disk. Only the simulator accesses the files directly; processes use `mount`.
        full: whether writes fail with ENOSPC.
        failing: whether the next fsync fails and drops the dirty data. Later fsyncs succeed.
        slow_by: additional seconds for every operation.
        stalled_until: virtual time before which no operation completes.
        room: the bytes that other programs left free when they filled the disk, or None if they have not.
        errors: number of operations that failed because of `full` or `failing`.
        flips: the bytes that `flip` has corrupted.
        has_rotted: whether `flip` was ever called. The file may have moved into the archive since.
    """

    def __init__(self, quality: DiskQuality, random: random.Random, clock: Callable[[], float]) -> None:
        self.files = MemoryFiles()
        self.quality = quality
        self.full = False
        self.failing = False
        self.slow_by = 0.0
        self.stalled_until = 0.0
        self.room: int | None = None
        self.errors = 0
        self.flips: list[BitFlip] = []
        self.has_rotted = False
        self.random = random
        self._clock = clock

    def mount(self, fuse: int | None = None, on_blown: Callable[[], None] = lambda: None) -> Mount:
        """Mount the disk for a new process.

        Args:
            fuse: number of file operations after which the process dies and `on_blown` is called, or None.
        """
        return Mount(self, fuse, on_blown)

    def seconds(self) -> float:
        """Draw the duration of the next operation."""
        seconds = self.random.expovariate(1 / self.quality.seconds)
        if self.quality.slow_share and self.random.random() < self.quality.slow_share:
            seconds += self.quality.slow_seconds
        return seconds + self.slow_by + max(0.0, self.stalled_until - self._clock())

    def work_seconds(self) -> float:
        """Draw the duration of a job other than a log write, such as writing a snapshot."""
        return self.seconds() + self.quality.seconds * self.random.choice(_LONGER)

    def heal(self) -> None:
        """End all disk faults: restore normal speed, free space and working fsync. Bit rot remains.

        Random stalls end too. Raft guarantees progress only if disks and links are fast compared to the
        election timeout (dissertation 3.9). Disk stalls of two election timeouts cause constant re-elections.
        """
        self.full = self.failing = False
        self.leave_room(None)
        self.quality = msgspec.structs.replace(self.quality, slow_share=0.0)
        self.slow_by = self.stalled_until = 0.0

    def leave_room(self, room: int | None) -> None:
        """Fill the disk except for `room` bytes, as other programs might. None frees the space again."""
        self.room = room
        self.errors += room is not None
        self.files.leave_room(room)

    def replace(self, files: MemoryFiles) -> None:
        """Replace all files, but keep the disk's faults. The process that used the disk must have exited."""
        self.files = files
        files.leave_room(self.room)
        self.flips.clear()

    def lose_power(self) -> None:
        """Lose some or all unsynced data. The process that used the disk must have exited."""
        self.files.crash(self.random)

    def flip(self, path: Path, position: int) -> BitFlip:
        """Flip one bit of a durable byte."""
        self.files.flip(path, position, self.random.randrange(8))
        flip = BitFlip(path, position, self.files.contents(path)[position])
        self.flips.append(flip)
        self.has_rotted = True
        return flip

    def rotten(self) -> list[BitFlip]:
        """Return the corrupted bytes that are still on the disk, neither deleted nor overwritten."""
        files = self.files
        there = set(files.paths())
        self.flips = [
            flip
            for flip in self.flips
            if flip.path in there
            and files.contents(flip.path)[flip.position : flip.position + 1] == bytes([flip.value])
        ]
        return self.flips

    def before(self, operation: str, path: Path) -> None:
        """Run before each file operation; raises OSError if the operation fails."""
        if self.full and operation in _WRITES:
            self.errors += 1
            raise OSError(errno.ENOSPC, os.strerror(errno.ENOSPC), str(path))
        if self.failing and operation == "fdatasync":
            self.failing = False
            self.errors += 1
            raise OSError(errno.EIO, os.strerror(errno.EIO), str(path))


class Mount:
    """A simulated disk as one process sees it. When the process dies, its later writes have no effect.

    Attributes:
        files: the file system that the process gives to `DiskStorage`, `DiskSnapshots` and `DataDir`.
        operations: number of file operations of this process so far.
    """

    def __init__(self, disk: Disk, fuse: int | None, on_blown: Callable[[], None]) -> None:
        self.files = disk.files.for_process(self._before)
        # A separate generator, so that a partial effect does not change the disk's later timing.
        self._partial = random.Random(hash(disk.random.getstate()[1]))
        self._interrupted = False
        """Whether a kill has interrupted the current job."""
        self.operations = 0
        self._disk = disk
        self._fuse = fuse
        self._on_blown: Callable[[], None] | None = on_blown
        self._dead = False

    def cut_short(self, work: Callable[[], None]) -> None:
        """Execute `work` partly, completely or not at all, because its process is being killed."""
        if self._dead:
            return
        self._on_blown = None  # The process is already being killed.
        self._interrupted = False
        # A log batch is a write followed by an fsync. Favor a crash between the two, which tears the write.
        rng = self._disk.random
        self._fuse = rng.choice((None, _WRITTEN, _WRITTEN, rng.randint(0, _OPERATIONS)))
        try:
            work()
        except ProcessKilled:
            pass
        finally:
            self._fuse = None

    def end(self) -> None:
        """Revoke all access after the process has died."""
        self._dead = True
        self.files.end_process()

    def _before(self, operation: str, path: Path) -> None:
        # Only the operation that a kill interrupts has a partial effect, and no later one.
        self.files.partial = None if self._dead or self._interrupted else self._partial
        if self._dead:
            raise ProcessKilled
        if self._fuse is not None:
            if self._fuse == 0:
                self._interrupted = True
                if self._on_blown is not None:
                    self._on_blown()
                raise ProcessKilled
            self._fuse -= 1
        self.operations += 1
        self._disk.before(operation, path)


class DiskWorker[T]:
    """Runs a simulated process's writes to its disk, which take virtual time.

    Writes that are submitted while another write is in flight are queued, and then executed as a batch. Real
    members use `oarlock.storage.worker.ThreadWorker` instead.
    """

    def __init__(self, loop: ProcessLoop, disk: Disk) -> None:
        self._loop = loop
        self._disk = disk
        self._items: list[T] = []
        self._busy = False
        self._stopped: asyncio.Future[None] | None = None

    def start(self, work: Callable[[list[T]], Callable[[], None]], afterwards: Callable[[], None]) -> None:
        self._work, self._afterwards = work, afterwards

    def submit(self, item: T) -> None:
        self._items.append(item)
        if not self._busy:
            self._begin()

    async def stop(self) -> None:
        if self._busy:
            self._stopped = self._loop.create_future()
            await self._stopped

    def _begin(self) -> None:
        self._busy = True
        items, self._items = self._items, []

        def work() -> None:
            deliver = self._work(items)
            self._loop.call_soon(deliver)
            self._afterwards()
            self._end()

        self._loop.submit_job(work, self._disk.seconds())

    def _end(self) -> None:
        self._busy = False
        if self._items:
            self._begin()
        elif self._stopped is not None and not self._stopped.done():
            self._stopped.set_result(None)
