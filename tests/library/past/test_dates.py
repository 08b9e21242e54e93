"""A member knows when a command ran, or else knows that it may have applied it late."""

import math
from contextlib import closing
from pathlib import Path

import pytest

from oarlock.library.consistency import checksum_files
from oarlock.library.consistency.checksum_files import ChecksumFiles, read_checksums
from oarlock.library.past.dates import Date, Dates
from oarlock.machine import Command
from oarlock.machine.fingerprints import SUM_BYTES
from oarlock.raft.types import Entry

ON_TIME = {1: 1001, 9: 1009}


def record(directory: Path, batches: dict[int, int], age: float | None = None) -> None:
    """Apply batches, given by their last index and their date. There is one command each second."""
    with closing(ChecksumFiles(directory, 7, 0)) as files:
        first = 1
        for last, date in batches.items():
            commands = [Command(index, 1, b"", None, 1000 * index) for index in range(first, last + 1)]
            files.note_date(commands, date, age)
            files.note_epoch(first, 5000)
            files.add_results(first, bytes(SUM_BYTES * len(commands)))
            first = last + 1


def date_of(directory: Path, index: int) -> Date:
    return Dates(read_checksums(directory, 7)).bounds(Entry(index, 1, time=1000 * index))


@pytest.mark.parametrize(
    ("batches", "expected"),
    [
        pytest.param(ON_TIME | {15: 1015}, (1015, 1015), id="on time"),
        pytest.param(ON_TIME | {19: 1077}, (1015, 1073), id="missed"),
        pytest.param(ON_TIME | {12: 1077, 16: 1077, 19: 1077}, (1015, 1073), id="missed, in several batches"),
        pytest.param(ON_TIME | {19: 1077, 80: 1080}, (1015, 1015), id="corrected by a later command"),
        pytest.param(ON_TIME | {19: 1077, 20: 5020, 30: 5030}, (1015, 1073), id="missed before an outage"),
        pytest.param(ON_TIME | {10: 5010, 19: 5019}, (5015, 5015), id="after an outage of all members"),
        pytest.param(ON_TIME | {19: 1077, 29: 1087}, (1015, 1073), id="its return has ended an outage"),
        pytest.param(ON_TIME | {19: 1019, 20: 1010}, (1005, 1015), id="the wall clock was set back"),
        pytest.param({19: 1077}, (-math.inf, 1073), id="before it has joined"),
        pytest.param(ON_TIME, (1015, math.inf), id="not applied"),
    ],
)
def test_a_follower_knows_the_bounds_of_a_date(
    tmp_path: Path, batches: dict[int, int], expected: Date
) -> None:
    record(tmp_path, batches)
    assert date_of(tmp_path, 15) == expected


def test_a_leader_knows_the_date_even_if_it_applies_late(tmp_path: Path) -> None:
    record(tmp_path, {19: 1077}, age=58)
    assert date_of(tmp_path, 15) == (1015, 1015)


def test_a_new_leader_does_not_vouch_for_the_commands_of_an_earlier_term(tmp_path: Path) -> None:
    with closing(ChecksumFiles(tmp_path, 7, 14)) as files:
        for index, term, age in ((15, 1, None), (16, 2, 0.0)):
            files.note_date([Command(index, term, b"", None, 1000 * index)], 1058 + index, age)
            files.add_results(index, bytes(SUM_BYTES))
    assert [date_of(tmp_path, 15), date_of(tmp_path, 16)] == [(-math.inf, 1073), (1074, 1074)]


def test_dates_and_epochs_outlive_the_first_files(tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(checksum_files, "_FILE_BYTES", 100)
    record(tmp_path, {index: 1000 + index for index in range(1, 16)})
    *earlier, _ = sorted(tmp_path.iterdir())
    assert earlier
    for each in earlier:
        each.unlink()
    assert date_of(tmp_path, 15) == (1015, 1015)
    assert read_checksums(tmp_path, 7).epochs == {5000: 1}
