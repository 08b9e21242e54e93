"""Pieces only join into a log that one cluster has had."""

import random
from types import SimpleNamespace

import pytest

from oarlock import IncompatibleCode
from oarlock.library.backup import pieces as piece_format
from oarlock.library.backup.chain import Interruption, follow
from oarlock.library.backup.pieces import ListedPiece, Piece, Writer, decode_piece, encode_piece
from oarlock.node.history import landmark_of
from oarlock.raft.types import Configuration, Entry, Snapshot
from oarlock.storage.snapshot_file import Label

HISTORY, SAVED = 7, 5


def log_of(fork=0):
    """Return entries by their index. From `fork` on, only their data tells them from the original's."""
    return [
        Entry(index, 2, data=b"copy" if 0 < fork <= index else b"real", time=index) for index in range(41)
    ]


def files_of(log, *ranges):
    files = {}
    for first, last in ranges:
        before, entries = log[first - 1], log[first : last + 1]
        piece = Piece(HISTORY, landmark_of(before), before.time, entries, b"", [(last, 0.0)], Writer("Shop"))
        files[ListedPiece(first, last, landmark_of(log[last]).checksum, 0, "folder")] = encode_piece(piece)
    return files


def restored(files):
    """Return the entries that follow the original's backup, and the interruption."""
    label = Label(0, landmarks=((SAVED, 2, landmark_of(log_of()[SAVED]).checksum),))
    backup = SimpleNamespace(snapshot=Snapshot(SAVED, 2, Configuration(), time=SAVED), label=label)
    listed, entries = sorted(each for each in files if each.last > SAVED), []
    try:
        for piece, first, last in follow(backup, listed, lambda it: decode_piece(files[it], it, HISTORY)):
            entries += piece.between(first, last)
    except Interruption as stop:
        return entries, stop
    return entries, None


def test_overlapping_pieces_yield_each_entry_once():
    log = log_of()
    assert restored(files_of(log, (2, 4), (3, 10), (6, 8), (9, 20), (11, 12), (21, 40))) == (log[6:], None)


def test_every_damaged_byte_and_every_cut_stops_the_log_before_that_piece():
    log = log_of()
    files = files_of(log, (6, 8), (9, 10), (11, 12))
    for listed, data in files.items():
        flipped = [data[:at] + bytes([data[at] ^ 1]) + data[at + 1 :] for at in range(len(data))]
        others = [each for each in files.values() if each != data]
        for damaged in (*flipped, *(data[:size] for size in range(len(data))), *others):
            entries, stop = restored(files | {listed: damaged})
            assert entries == log[6 : listed.first]
            assert stop.is_at_end == (listed.last == 12)


def test_a_missing_or_damaged_piece_only_matters_if_no_other_has_its_entries():
    log = log_of()
    entries, stop = restored(files_of(log, (6, 8), (11, 12)))
    assert (entries, stop.is_at_end) == (log[6:9], False)
    assert "from index 9 to 10" in str(stop)
    assert restored(dict.fromkeys(files_of(log, (6, 8)), b"") | files_of(log, (6, 9))) == (log[6:10], None)


def test_the_logs_of_two_copies_are_never_spliced():
    draw = random.Random(1)
    for _ in range(500):
        logs, files = (log_of(), log_of(fork := draw.randint(2, 30))), {}
        for log in logs:
            ends = sorted(draw.sample(range(3, 41), 6))
            ranges = zip([draw.randint(2, 3), *(each + 1 for each in ends)], ends, strict=False)
            files |= files_of(log, *(each for each in ranges if draw.random() < 0.8))
        entries, stop = restored(files)
        possible = logs if fork > SAVED else logs[:1]
        assert stop is None or stop.index == SAVED + len(entries)
        assert any(entries == log[6 : 6 + len(entries)] for log in possible)
        if stop is None:  # Then no piece contradicts the result.
            whole = next(log for log in possible if entries == log[6 : 6 + len(entries)])
            assert all(files_of(whole, (it.first, it.last)).keys() == {it} for it in files if it.last > SAVED)


def test_a_later_format_is_not_taken_for_damage(monkeypatch):
    with monkeypatch.context() as patch:
        patch.setattr(piece_format, "FORMAT", 2)
        files = files_of(log_of(), (6, 8))
    with pytest.raises(IncompatibleCode, match="has the format 2"):
        restored(files)
