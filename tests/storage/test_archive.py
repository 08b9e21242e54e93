"""What the archive keeps, when it yields, and what can be read from it."""

import errno
from collections.abc import Iterator
from contextlib import suppress
from itertools import count
from pathlib import Path
from random import Random

import pytest

from oarlock.errors import CorruptLog
from oarlock.raft.types import CompactedPrefix, Configuration, Entry, HardState, Snapshot
from oarlock.storage import DataDir, DiskSnapshots, DiskSpace, MemoryFiles
from oarlock.storage.archive import Archive, archived_files
from oarlock.storage.files import RealFile, UnsyncedFiles
from oarlock.storage.recovery import recover
from oarlock.storage.segment import SEGMENT_HEADER_BYTES
from oarlock.storage.stored_log import StoredLog
from oarlock.storage.writer import LogWriter

DATA = Path("/data")
SEGMENT = 4096
HOUR = 3600
DAY = 24 * HOUR


def entry(index: int, term: int = 1) -> Entry:
    return Entry(index, term, data=f"{index} {term}".encode().ljust(300))


class Member:
    """The log, the snapshots and the archive of a member, on a simulated disk."""

    def __init__(self, files: MemoryFiles | None = None, *, owner: int = 7, budget: int = 1 << 30) -> None:
        self.files = files = files or MemoryFiles()
        self.now = 0.0
        for name in ("wal", "snapshots"):
            files.make_dir(DATA / name)
        self.archive = Archive(files, DATA, owner, seconds=DAY, bytes_max=budget, date=lambda: self.now)
        self.archive.trim()
        self.space = DiskSpace(files, DATA / "snapshots", SEGMENT, self.archive)
        self.snapshots = DiskSnapshots(DATA / "snapshots", files=files, space=self.space)
        self.snapshots.load()
        log, tail = recover(files, DATA / "wal", archive=self.archive)
        self.last = log.state.last.index
        self.writer = LogWriter(files, DATA / "wal", SEGMENT, log, tail, Random(1), self.space)

    def append(self, entries: int) -> None:
        for _ in range(entries):
            self.writer.append(HardState(1, 0, self.last + 1), [entry(self.last + 1)])
            self.last += 1

    def snapshot(self, size: int = 100) -> None:
        self.snapshots.write(Snapshot(self.last, 1, Configuration((1,))), [b"x" * size])
        while self.writer.compact(self.last):
            pass
        self.snapshots.keep([])

    def work(self, rounds: int) -> None:
        for _ in range(rounds):
            self.append(12)
            self.snapshot()

    def stored(self) -> StoredLog:
        return StoredLog(self.files, DATA, 7)

    def indexes(self) -> list[int]:
        return [each.index for each in self.stored().entries()]

    def earliest(self) -> int:
        """Return the lowest index whose state can be computed, as can all later ones."""
        indexes = self.indexes() or [self.last + 1]
        assert indexes == list(range(indexes[0], indexes[-1] + 1))
        return min(each for each in (0, *self.stored().snapshots()) if each + 1 >= indexes[0])

    def archived_bytes(self) -> int:
        return sum(len(self.files.contents(each)) for each in self.files.paths() if "archive" in each.parts)


def test_an_entry_that_the_first_batch_of_a_segment_replaces_is_not_read() -> None:
    member = Member()
    member.append(1)
    member.writer.append(None, [entry(2)])
    batch = [entry(index, term=2) for index in range(2, 20)]
    member.writer.append(HardState(2, 0, 19), batch)
    assert [*member.stored().entries()] == [entry(1), *batch]


@pytest.mark.slow
def test_the_last_day_can_be_reached_with_few_snapshots_and_older_files_go() -> None:
    member, index_at = Member(), {}
    for hour in range(60):
        member.now = hour * HOUR
        member.work(1)
        index_at[hour] = member.last
        assert member.earliest() <= index_at.get(hour - 24, 0)
        assert len(member.stored().snapshots()) <= 6
    assert member.indexes()[0] > index_at[59 - 32]
    member.now += 1.25 * DAY
    member.archive.trim()
    assert member.archived_bytes() == 0


def test_a_busy_member_stays_within_its_budget_and_uses_most_of_it() -> None:
    member = Member(budget=16 * SEGMENT)
    for _ in range(50):
        member.work(1)
        assert member.archived_bytes() <= 16 * SEGMENT
    assert member.last - member.earliest() > 100


@pytest.mark.slow
def test_on_a_small_disk_it_always_reaches_back_over_most_of_its_log() -> None:
    member = Member()
    member.files.set_capacity(40 * SEGMENT)
    member.work(12)
    for _ in range(25):
        member.work(1)
        assert member.last - member.earliest() > 0.7 * len(member.indexes())


@pytest.mark.parametrize("options", [{"budget": 0}, {"owner": 8}])
def test_it_is_emptied_if_it_is_turned_off_or_belongs_to_an_earlier_member(options: dict[str, int]) -> None:
    (member := Member()).work(3)
    assert member.archived_bytes()
    assert StoredLog(member.files, DATA, 8).snapshots() == [member.last]
    assert Member(member.files, **options).archived_bytes() == 0


def stopped_member(size: int) -> Member:
    """Return a member without a budget, after a start that follows a stop with a snapshot of this size."""
    member = Member(budget=0)
    member.append(12)
    member.snapshot(size)
    member.archive.keep_way_back(12)
    member.append(1)
    member.snapshots.write(Snapshot(13, 1, Configuration((1,))), [b"x" * size])
    member.snapshots.keep([])
    return Member(member.files, budget=0)


def test_a_held_snapshot_does_not_expire_but_ends_with_the_next_one_or_with_its_member() -> None:
    member = stopped_member(100)
    member.now += 10 * DAY
    member.archive.trim()
    assert member.stored().snapshots() == [12, 13]
    member.work(1)
    assert member.archived_bytes() == member.archive.held == 0
    assert Member(stopped_member(100).files, owner=8).archived_bytes() == 0


def test_a_held_snapshot_yields_to_a_lack_of_space() -> None:
    member = stopped_member(10 * SEGMENT)
    member.files.set_capacity(60 * SEGMENT)
    member.archive.trim()
    assert member.archive.size == member.archived_bytes() > 10 * SEGMENT
    member.space.make_way(member.space.free - SEGMENT)
    assert member.archived_bytes() == member.archive.held == 0


def test_a_small_disk_has_as_much_room_for_the_state_as_without_an_archive() -> None:
    members = [Member(MemoryFiles(), budget=budget) for budget in (0, 1 << 30)]
    for member in members:
        member.files.set_capacity(40 * SEGMENT)
        member.work(40)
    without, member = members
    assert 10 * SEGMENT < member.archived_bytes() <= 20 * SEGMENT
    assert member.space.free == without.space.free
    member.append(1)
    member.snapshots.check_space(size := 30 * SEGMENT)
    member.snapshot(size)


def test_it_yields_when_another_program_fills_the_disk() -> None:
    (member := Member()).work(20)
    before = member.archived_bytes()
    member.files.leave_room(0)
    member.append(100)  # No append fails.
    assert member.archived_bytes() < before / 2
    member.files.leave_room(0)
    with suppress(OSError):
        member.append(1000)
    assert member.archived_bytes() == 0


def test_a_file_on_another_volume_is_deleted(caplog: pytest.LogCaptureFixture) -> None:
    def before(operation: str, path: Path) -> None:
        if operation == "rename" and path.suffix == ".log":
            raise OSError(errno.EXDEV, "Invalid cross-device link")

    (member := Member(MemoryFiles(before))).work(4)
    assert len(member.files.list_dir(DATA / "wal")) <= 2
    assert caplog.text.count("another volume") == 1


def test_its_space_is_not_promised_to_snapshots_on_another_volume() -> None:
    def before(operation: str, path: Path) -> None:
        if operation == "rename" and path.suffix == ".snap" and path.name != f"{member.last:016x}.snap":
            raise OSError(errno.EXDEV, "Invalid cross-device link")

    (member := Member(MemoryFiles(before))).work(4)
    assert member.space.free == member.files.space(DATA / "snapshots").free


def test_the_event_loop_does_not_wait_for_it() -> None:
    """The loop calls `check_space`, while another thread may be syncing or deleting files in the archive."""
    (member := Member()).work(20)
    member.files.leave_room(0)
    before = member.archived_bytes()
    member.snapshots.check_space(before)
    assert member.archived_bytes() == before > 0


def test_it_yields_to_a_member_that_starts_with_a_full_quota(tmp_path: Path) -> None:
    """The free space of a disk does not show a quota."""

    class QuotaFiles(UnsyncedFiles):
        def create(self, path: Path) -> RealFile:
            if archived_files(self, tmp_path):
                raise OSError(errno.EDQUOT, "Disk quota exceeded")
            return super().create(path)

    def start() -> DataDir:
        return DataDir.open(tmp_path, cluster_id=1, member_id=7, token="", boot_id="boot", files=QuotaFiles())

    (directory := start()).close(clean=True)
    (old := directory.wal_dir / "1.log").write_bytes(b"old")
    directory.open_archive(DAY, 1 << 20, lambda: 0).retire(old, 1)
    assert any(tmp_path.glob("archive/*"))
    start().close(clean=True)


def test_replaced_entries_are_not_shown_and_uncommitted_ones_are_recognized() -> None:
    (member := Member()).append(2)
    for index in range(3, 30):
        member.writer.append(None, [entry(index)])
    member.writer.append(HardState(2, 0, 4), [entry(index, 2) for index in (3, 4, 5)])
    log = member.stored()
    assert list(log.entries()) == [entry(1), entry(2), entry(3, 2), entry(4, 2), entry(5, 2)]
    assert (log.commit_index, list(log.entries(4))) == (4, [entry(5, 2)])
    # Without the segment that has replaced them, nothing says what has become of the old entries.
    member.writer.append(HardState(2, 0, 6), [Entry(6, 2, data=bytes(SEGMENT))])
    member.files.remove(DATA / "wal" / member.files.list_dir(DATA / "wal")[-2])
    assert member.indexes() == [1, 2, 6]


def test_a_received_snapshot_is_kept_because_the_log_has_a_gap_before_it() -> None:
    (source := Member()).append(100)
    source.snapshot()
    sent = DiskSnapshots(DATA / "snapshots", files=source.files).load()
    assert sent is not None
    (member := Member()).work(2)
    member.writer.append(None, [entry(25, 0xBAD)])
    receiver = member.snapshots.receive(sent.snapshot, sent.size, sent.checksum)
    receiver.add(b"x" * 100)
    receiver.finish()
    member.writer.append(HardState(1, 0, 100), (), CompactedPrefix(100, 1))
    member.last = 100
    member.work(3)
    assert member.indexes() == [*range(1, 25), *range(101, 137)]
    assert 100 in member.stored().snapshots()


def test_a_file_that_moves_while_the_log_is_read_is_found() -> None:
    (member := Member()).append(50)
    entries = member.stored().entries()
    assert next(entries) == entry(1)
    member.snapshot()
    assert [each.index for each in entries] == list(range(2, 51))


def test_damage_leaves_a_gap_in_the_archive_and_is_reported_at_the_end_of_the_log() -> None:
    (member := Member()).work(3)
    first = DATA / "archive" / archived_files(member.files, DATA)[0].name
    member.files.flip(first, SEGMENT // 2, 0)
    assert 0 < len(set(range(1, 37)) - set(member.indexes())) < 10
    member = Member(member.files)  # It starts all the same.
    member.append(3)
    last = DATA / "wal" / member.files.list_dir(DATA / "wal")[-1]
    member.files.flip(last, SEGMENT_HEADER_BYTES + 200, 0)
    with pytest.raises(CorruptLog):
        member.indexes()


class PowerCut(Exception):
    pass


def _cut_at(operations: Iterator[int], cut: int) -> None:
    if next(operations) >= cut:
        raise PowerCut


def test_a_power_cut_while_files_are_retired_loses_none() -> None:
    for cut in count():
        (member := Member()).work(1)
        member.append(30)
        operations = count()
        member.files.before = lambda *_, operations=operations, cut=cut: _cut_at(operations, cut)
        with suppress(PowerCut):
            member.snapshot()
            break
        member.files.crash(Random(cut))
        member = Member(member.files.for_process())
        assert (member.indexes(), member.stored().snapshots()[0]) == (list(range(1, 43)), 12)
    assert cut > 15
