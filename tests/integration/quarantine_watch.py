"""Watches the quarantines of a cluster during a soak test, and fails if they pile up."""

import asyncio
import time
from collections.abc import Callable, Container, Sequence
from contextlib import suppress
from pathlib import Path

from oarlock.node.quarantine import QuarantineRecord, quarantines
from oarlock.server.processes import MemberProcess
from oarlock.storage import RealFiles
from tests.polling import PATIENCE

SAMPLE_SECONDS = 0.2
UNREADABLE_ONE_IN = 50
"""A flipped bit or a kill rarely hides where a log ends. Such a quarantine has to stay."""


class QuarantineWatch:
    """Checks that a member which has returned deletes its quarantines within `PATIENCE`.

    Each one is followed, because the total says little: some faults delete a member's quarantines, too.

    Args:
        say: prints a line whenever the number of quarantines changes.
    """

    def __init__(self, members: Sequence[MemberProcess], say: Callable[[str], None]) -> None:
        self._members = members
        self._say = say
        self._due: dict[Path, float] = {}
        """The present quarantines, and when each has to be gone."""
        self._seen: set[Path] = set()
        self._kept: set[Path] = set()
        self._bytes = self._number_max = self._bytes_max = 0

    async def run(self, damaged: Container[MemberProcess]) -> None:
        """Check the quarantines until cancelled. Raises AssertionError."""
        while True:
            self._sample(damaged)
            await asyncio.sleep(SAMPLE_SECONDS)

    async def finish(self) -> None:
        """Wait until only those are left that have to stay. Raises AssertionError."""
        self._sample(())
        while self._due.keys() - self._kept:
            await asyncio.sleep(SAMPLE_SECONDS)
            self._sample(())

    @property
    def summary(self) -> str:
        return (
            f"{'quarantines':24}{len(self._seen):10}  (at most {self._number_max} at once, and "
            f"{self._bytes_max:,} bytes; left: {len(self._due)}, with {self._bytes:,} bytes)"
        )

    def _sample(self, damaged: Container[MemberProcess]) -> None:
        now, before, self._due = time.monotonic(), self._due, {}
        for member in self._members:
            for path, record in quarantines(RealFiles(), member.directory / member.name).items():
                is_due = path in before and member not in damaged
                self._due[path] = before[path] if is_due else now + PATIENCE
                self._seen.add(path)
                if self._due[path] < now and path not in self._kept:
                    self._keep(member, path, record)
        self._bytes = sum(map(_bytes_on_disk, self._due))
        self._number_max = max(self._number_max, len(self._due))
        self._bytes_max = max(self._bytes_max, self._bytes)
        if len(self._due) != len(before):
            self._say(f"quarantines: {len(self._due)}, with {self._bytes:,} bytes")

    def _keep(self, member: MemberProcess, path: Path, record: QuarantineRecord) -> None:
        self._kept.add(path)
        self._say(f"{member.name} keeps {path.name}: {record.reason}")
        extent = record.extent
        is_unreadable = extent is None or extent.commit_index > extent.last.index
        assert is_unreadable, f"{member.name} does not delete {path}: {record}\n{member.log_tail(40)}"
        allowed = 1 + len(self._seen) // UNREADABLE_ONE_IN
        assert len(self._kept) <= allowed, f"quarantines pile up: {sorted(map(str, self._kept))}"


def _bytes_on_disk(directory: Path) -> int:
    size = 0
    with suppress(FileNotFoundError):  # it is being deleted
        for path in directory.rglob("*"):
            size += 512 * path.stat().st_blocks
    return size
