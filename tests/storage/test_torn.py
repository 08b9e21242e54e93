"""An invalid last record is removed only if an interrupted write explains it, and then always."""

import errno
from collections.abc import Iterator
from contextlib import suppress
from itertools import pairwise, product
from pathlib import Path
from random import Random

import pytest

from oarlock.errors import CorruptLog
from oarlock.raft.types import CompactedPrefix, Entry, HardState
from oarlock.storage import MemoryFiles, record
from oarlock.storage.record import MAGIC
from oarlock.storage.recovery import Log, find_end, recover
from oarlock.storage.writer import LogWriter
from tests.storage.helpers import WAL

PATH = WAL / f"{1:020}.log"
SECTOR = 512
SEGMENT_BYTES = 4096

VALUES = {
    "short": (b"x", 77),
    "text": (b"some text " * 110, 1_700_000_123),
    "sectors of zeros": (b"x" + bytes(1100) + b"y", 1_700_000_123),
    "zeros to the end": (bytes(1100), 0),
    "a zero at the end": (b"x" * 600, 0x1700),
    "a single bit at the end": (b"x" * 600, 0x1704),
}
"""The data and the time of an entry. The time is the end of a batch."""


class PowerCut(Exception):
    """The power fails before a file operation."""


def new_writer(files: MemoryFiles) -> LogWriter:
    files.make_dir(WAL)
    return LogWriter(files, WAL, SEGMENT_BYTES, Log(), None, Random(1))


class Written:
    """The log of a killed member. It has two records with an entry each, both acknowledged.

    Args:
        before: the size of the first entry's data, which determines where the last record begins.
    """

    def __init__(self, data: bytes, time: int, before: int = 10) -> None:
        self.files = MemoryFiles()
        self.entries = [Entry(1, 1, data=b"a" * before, time=5), Entry(2, 1, data=data, time=time)]
        writer = new_writer(self.files)
        for entry in self.entries:
            writer.append(HardState(1, 1, 0), [entry])
        self.sound = self.files.contents(PATH)
        self.begin = self.sound.rindex(MAGIC)
        length = int.from_bytes(self.sound[self.begin + 12 : self.begin + 16], "little")
        self.end = self.begin + record.record_bytes(length)

    def load(self, data: bytes) -> list[Entry] | None:
        """Return the entries of the log with this content, or None if it is reported as corrupt."""
        self.files.overwrite(PATH, data)
        try:
            entries = list(recover(self.files, WAL)[0].recovered.entries)
        except CorruptLog as error:
            offset = error.offset
        else:
            assert self.files.durable()[PATH] in (self.sound, self.without((self.begin, self.end)))
            return entries
        assert (offset, self.files.contents(PATH)) == (self.begin, data)
        return None

    def flipped(self, position: int, bit: int) -> bytes:
        data = bytearray(self.sound)
        data[position] ^= 1 << bit
        return bytes(data)

    def without(self, *ranges: tuple[int, int]) -> bytes:
        data = bytearray(self.sound)
        for begin, end in ranges:
            data[begin:end] = bytes(end - begin)
        return bytes(data)

    def after_power_cuts(self) -> Iterator[bytes]:
        """Yield the file with each subset of the last record's sectors."""
        inner = range(self.begin - self.begin % SECTOR + SECTOR, self.end, SECTOR)
        sectors = list(pairwise([self.begin, *inner, self.end]))
        for lost in product((False, True), repeat=len(sectors)):
            yield self.without(*(sector for sector, is_lost in zip(sectors, lost, strict=True) if is_lost))


@pytest.fixture(autouse=True)
def _quiet(caplog: pytest.LogCaptureFixture) -> None:
    caplog.set_level("ERROR", "oarlock.storage.recovery")


@pytest.mark.slow
@pytest.mark.parametrize("value", VALUES)
def test_a_flipped_bit_in_any_byte_of_the_last_record_never_loses_its_entry(value: str) -> None:
    log = Written(*VALUES[value])
    for position in range(log.begin, log.end):
        # Clearing a bit is the harder case, because it can make a byte zero.
        bit = log.sound[position].bit_length() - 1 if log.sound[position] else position % 8
        assert log.load(log.flipped(position, bit)) in (None, log.entries), position


@pytest.mark.parametrize("value", VALUES)
def test_a_flipped_bit_in_the_header_or_the_payload_of_the_last_record_is_corruption(value: str) -> None:
    log = Written(*VALUES[value])
    for position in range(log.begin, log.end - 16, 13):
        assert log.load(log.flipped(position, position % 8)) is None, position


def test_junk_in_the_last_record_is_corruption() -> None:
    log = Written(*VALUES["sectors of zeros"])
    for position in range(log.begin, log.end - 40, 24):
        assert log.load(log.sound[:position] + b"junk" * 5 + log.sound[position + 20 :]) is None, position


def test_zeros_that_fill_no_sector_are_corruption() -> None:
    log = Written(*VALUES["text"])
    assert log.load(log.without((SECTOR + 1, 2 * SECTOR))) is None
    assert log.load(log.without((log.begin + 8, log.begin + 40))) is None


def test_a_record_that_lacks_only_its_last_bit_is_completed() -> None:
    """Both a flipped bit and an interrupted write can cause this, and keeping the record suits both."""
    log = Written(*VALUES["a single bit at the end"])
    assert log.load(log.flipped(len(log.sound.rstrip(b"\0")) - 1, 2)) == log.entries


@pytest.mark.slow
@pytest.mark.parametrize("value", VALUES)
def test_any_subset_of_a_records_sectors_is_recovered_wherever_the_record_begins(value: str) -> None:
    for before in range(0, SECTOR, 8):
        log = Written(*VALUES[value], before=before)
        for data in log.after_power_cuts():
            assert log.load(data) in (log.entries[:1], log.entries), before


@pytest.mark.slow
@pytest.mark.parametrize("value", VALUES)
def test_a_write_that_was_cut_short_at_any_byte_is_recovered(value: str) -> None:
    log = Written(*VALUES[value], before=230)
    assert log.begin < SECTOR < log.begin + record.HEADER_BYTES, "the header spans two sectors"
    for position in range(log.begin, log.end):
        assert log.load(log.without((position, log.end))) in (log.entries[:1], log.entries), position


def test_a_flipped_bit_after_the_last_record_is_harmless() -> None:
    log = Written(*VALUES["short"])
    for position in range(log.end, 2 * SECTOR, 5):
        assert log.load(log.flipped(position, position % 8)) == log.entries, position


@pytest.mark.parametrize("value", VALUES)
def test_a_torn_record_of_an_earlier_release_is_recovered(
    value: str, monkeypatch: pytest.MonkeyPatch
) -> None:
    """Up to 0.4, a header does not count the payload's zeros."""
    with monkeypatch.context() as patch:
        patch.setattr(record, "count_zeros", lambda *_: record.Zeros(0, 0))
        log = Written(*VALUES[value])
    assert log.sound[log.begin + 17 : log.begin + 24] == bytes(7)
    for data in log.after_power_cuts():
        assert log.load(data) in (log.entries[:1], log.entries)
    if value == "text":
        assert log.load(log.flipped(log.begin + 100, 2)) is None


@pytest.mark.parametrize("failing", ["pwrite", "fdatasync"])
def test_a_power_cut_while_a_record_is_retried_on_a_full_disk_is_recovered(failing: str) -> None:
    """Sectors of two different records at one offset would look like damage."""
    first, second = ([Entry(1, 1, data=letter * 700, time=77)] for letter in (b"a", b"b"))

    def fill(operation: str, path: Path) -> None:
        if operation == failing:
            raise OSError(errno.ENOSPC, "full")

    for seed, operations in product(range(30), range(5)):
        files = MemoryFiles()
        writer = new_writer(files)
        files.before, files.partial = fill, Random(seed)
        with pytest.raises(OSError, match="full"):
            writer.append(None, first)
        left = iter(range(operations))

        def cut(operation: str, path: Path, left: Iterator[int] = left) -> None:
            if next(left, None) is None:
                raise PowerCut

        files.before = cut
        with suppress(PowerCut):
            writer.append(None, second)
        files.crash(Random(seed))
        assert list(recover(files.for_process(), WAL)[0].recovered.entries) in ([], first, second)


def test_the_end_of_a_log_is_unknown_if_its_last_record_is_damaged() -> None:
    """Otherwise its quarantine could be deleted with an entry that no other member has."""
    log = Written(*VALUES["text"])
    log.files.overwrite(PATH, log.flipped(log.begin + 100, 2))
    assert find_end(log.files, WAL) is None
    log.files.overwrite(PATH, log.without((SECTOR, 2 * SECTOR)))
    assert find_end(log.files, WAL) == (CompactedPrefix(1, 1), 0)


def test_the_warning_does_not_claim_to_know_what_was_acknowledged(caplog: pytest.LogCaptureFixture) -> None:
    caplog.set_level("WARNING", "oarlock.storage.recovery")
    log = Written(*VALUES["text"])
    log.load(log.without((SECTOR, 2 * SECTOR)))
    assert "torn write" in caplog.text
    assert "acknowledged" not in caplog.text
