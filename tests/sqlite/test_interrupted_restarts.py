"""A kill or a power failure at each step of a stop, a start and an installation loses and repeats nothing.

Before each call that changes or syncs a file, the data directory is copied, which is what a kill would leave.
A second copy loses what was not synced in `sqlite/`. The tests of the storage do that to the log and the
snapshots. A member then starts from each copy that differs from the others.
"""

import os
import shutil
import stat
import subprocess
import sys
import threading
from collections.abc import Iterator
from contextlib import contextmanager
from functools import partial
from pathlib import Path
from typing import Any

import pytest

import oarlock
from oarlock.library.consistency.checked_machine import CheckedMachine
from oarlock.library.consistency.same_code import SameCode
from oarlock.library.member import snapshot_timing
from oarlock.sqlite.kept_copy import MARKER
from tests.harness.members import Members
from tests.polling import until
from tests.sqlite.cluster import close_without_snapshot
from tests.sqlite.members import Bank

pytestmark = [pytest.mark.slow, pytest.mark.skipif(sys.platform != "linux", reason="needs Linux's /proc")]

STEPS = ("fsync", "fdatasync", "rename", "replace", "unlink", "rmdir", "utime")


def content_of(path: Path) -> bytes:
    """Read a file in another process, because closing it here would drop SQLite's locks."""
    return subprocess.run(["cat", path], capture_output=True).stdout


class Crashes:
    """Collects what crashes would leave of one data directory."""

    def __init__(self, data_dir: Path, images: Path) -> None:
        self._data_dir, self._images = data_dir, images
        self._lock, self._is_copying = threading.RLock(), False
        self._synced: dict[int, bytes] = {}
        """The durable content of the files in `sqlite/`, by inode."""
        self._durable: tuple[Path, bytes, os.stat_result] | None = None
        """A marker whose removal is not durable, with its content, and the database as it was then."""
        self._distinct: dict[object, Path] = {}
        images.mkdir()
        for marker in data_dir.glob(f"sqlite/*/{MARKER}"):
            for path in marker.parent.iterdir():
                self._synced[path.stat().st_ino] = content_of(path)
            self._durable = marker, marker.read_bytes(), marker.with_name("state.db").stat()

    @contextmanager
    def watching(self) -> Iterator[None]:
        with pytest.MonkeyPatch.context() as patch:
            for name in STEPS:
                patch.setattr(os, name, partial(self._step, name, getattr(os, name)))
            yield
        self.crash()

    def _step(self, name: str, call: Any, target: Any, *arguments: Any, **options: Any) -> Any:
        with self._lock:
            path = Path(os.readlink(f"/proc/self/fd/{target}") if isinstance(target, int) else target)
            if self._is_copying or (path.is_absolute() and not path.is_relative_to(self._data_dir)):
                return call(target, *arguments, **options)
            self.crash()
            if name.endswith("sync") and path.is_relative_to(self._data_dir / "sqlite"):
                if not stat.S_ISDIR((status := os.fstat(target)).st_mode):
                    self._synced[status.st_ino] = content_of(path)
                elif self._durable and self._durable[0].parent == path and not self._durable[0].exists():
                    self._durable = None
            return call(target, *arguments, **options)

    def crash(self) -> None:
        with self._lock:
            self._is_copying = True
            self._remember(self._copy())
            self._remember(self._lose_power(self._copy()))
            self._is_copying = False

    def _copy(self) -> Path:
        image = self._images / "next"
        subprocess.run(["cp", "-a", self._data_dir, image], capture_output=True)  # A WAL may vanish.
        return image

    def _lose_power(self, image: Path) -> Path:
        """Assume the worst: a file keeps its size and time, but not its data, and a marker comes back."""
        moved = None
        for path in self._data_dir.glob("sqlite/*/state.db"):
            status, copy = path.stat(), image / path.relative_to(self._data_dir)
            if self._durable and self._durable[2].st_ino == status.st_ino:
                moved = copy
            if (content := content_of(copy)) and content != self._synced.get(status.st_ino):
                header = self._synced.get(status.st_ino, content)[:100]
                copy.write_bytes(header + content[100:].replace(b"ann", b"amy"))
                os.utime(copy, ns=(status.st_atime_ns, status.st_mtime_ns))
        if self._durable and moved:
            marker, text, before = self._durable
            (directory := image / marker.parent.relative_to(self._data_dir)).mkdir(exist_ok=True)
            (directory / MARKER).write_bytes(text)
            os.utime(moved.rename(directory / "state.db"), ns=(before.st_atime_ns, before.st_mtime_ns))
        return image

    def _remember(self, image: Path) -> None:
        markers = [*image.glob(f"sqlite/*/{MARKER}")]
        databases = [content_of(each.with_name("state.db")) for each in markers]
        key = (
            tuple(sorted(each.name for each in image.glob("snapshots/*"))),
            tuple(sorted(each.name for each in image.glob("sqlite/*/*") if "-" not in each.name)),
            tuple(zip(map(Path.read_bytes, markers), databases, strict=True)),
        )
        if key in self._distinct:
            shutil.rmtree(image)
        else:
            self._distinct[key] = image.rename(self._images / str(len(self._distinct)))

    def images(self) -> list[Path]:
        return [*self._distinct.values()]


@pytest.fixture(autouse=True)
def small_and_quiet(monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(snapshot_timing, "PAUSE_SECONDS", 3600)
    monkeypatch.setattr("oarlock.library.consistency.replica_check.INTERVAL", 3600)


def balances_after(payments: int) -> dict[str, int]:
    return {"ann": 1000 - payments, "bob": 1000 + payments, "eve": 1000}


async def test_a_crash_at_each_step_of_a_stop_and_a_start(cluster: Members, tmp_path: Path) -> None:
    replica = await cluster.launch_one(Bank)
    await replica.submit(Bank.transfer, "ann", "bob", 1)
    await replica.snapshot()
    await replica.submit(Bank.transfer, "ann", "bob", 1)
    stop = Crashes(tmp_path / "a", tmp_path / "stop")
    with stop.watching():
        await replica.close()
    start = Crashes(tmp_path / "a", tmp_path / "start")
    with start.watching():
        replica = await cluster.launch_one(Bank)
    await close_without_snapshot(replica)

    for crashes in (stop, start):
        assert {any(each.glob(f"sqlite/*/{MARKER}")) for each in crashes.images()} == {True, False}
        for image in crashes.images():
            replica = await cluster.launch_one(Bank, data_dir=image)
            assert await replica.query(Bank.balances) == balances_after(2), image
            assert await replica.submit(Bank.transfer, "ann", "bob", 1) == 3, image
            await close_without_snapshot(replica)


async def test_a_crash_at_each_step_of_an_installation(
    cluster: Members, tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    policy = oarlock.SnapshotPolicy(trailing_entries=0)
    a, b, c = await cluster.start_three(Bank, snapshots=policy)
    await c.submit(Bank.transfer, "ann", "bob", 1)
    await c.close()
    await a.submit(Bank.transfer, "ann", "bob", 1)
    await b.query(Bank.last_id)
    covered = min([await each.snapshot() for each in (a, b)])
    for each in (a, b):  # They then forget the entries that their snapshots cover.
        await each.close()
    monkeypatch.setattr(CheckedMachine, "_read_same_code", lambda _: SameCode())
    a, b = [await cluster.launch_one(Bank, name, "abc", snapshots=policy) for name in "ab"]
    crashes = Crashes(tmp_path / "c", tmp_path / "images")
    earlier = shutil.copytree(tmp_path / "c/sqlite", tmp_path / "earlier")
    with crashes.watching():
        c = await cluster.launch_one(Bank, "c", "abc", snapshots=policy)
        await until(lambda: c._adapter.replaced_at >= covered)
    for each in (c, a, b):
        await close_without_snapshot(each)
    # Even if the marker had outlasted the installation, it would hide no row.
    shutil.rmtree(tmp_path / "c/sqlite")
    earlier.rename(tmp_path / "c/sqlite")

    seen = set()
    for image in [*crashes.images(), tmp_path / "c"]:
        payments = 1 + any(int(each.stem, 16) >= covered for each in image.glob("snapshots/*.snap"))
        alone = await cluster.launch_one(Bank, "c", "abc", data_dir=image)
        assert alone.peek(Bank.balances) == balances_after(payments), image
        await close_without_snapshot(alone)
        seen.add(payments)
    assert seen == {1, 2}
