"""What counts as durable while several writes are in progress."""

from oarlock.raft.durability import Durability
from oarlock.raft.log import RaftLog
from oarlock.raft.types import CompactedPrefix, Entry, HardState


def entries(first: int, last: int, term: int = 1) -> list[Entry]:
    return [Entry(index, term) for index in range(first, last + 1)]


def recovered(last: int = 2) -> tuple[RaftLog, Durability]:
    log = RaftLog(entries(1, last), 1)
    return log, Durability(log, HardState(1, 3, 1), 1.0)


def write(
    durable: Durability, number: int, term: int = 1, vote: int = 3, now: float = 0.0
) -> tuple[HardState | None, list[int]]:
    """Return what the next write contains: the hard state, and the indexes of the entries."""
    hard_state, stored = durable.next_write(number, term, vote, now)
    return hard_state, [entry.index for entry in stored]


def test_each_entry_is_written_once_together_with_term_and_vote() -> None:
    log, durable = recovered()
    assert write(durable, 1) == (None, []), "everything was recovered from the disk"
    log.append(entries(3, 4))
    assert durable.has_unwritten_entries
    assert write(durable, 2) == (HardState(1, 3, 1), [3, 4])
    assert not durable.has_unwritten_entries
    assert write(durable, 3) == (None, [])
    log.append(entries(5, 5))
    assert write(durable, 4) == (HardState(1, 3, 1), [5])


def test_a_new_term_or_vote_is_written_without_entries() -> None:
    _, durable = recovered()
    assert write(durable, 1, term=2, vote=0) == (HardState(2, 0, 1), [])
    assert write(durable, 2, term=2, vote=0) == (None, [])
    assert write(durable, 3, term=2, vote=5) == (HardState(2, 5, 1), [])


def test_a_completed_write_completes_all_previous_ones() -> None:
    log, durable = recovered()
    write(durable, 1, term=2, vote=5)
    log.append(entries(3, 3, term=2))
    write(durable, 2, term=2, vote=5)
    log.append(entries(4, 4, term=2))
    write(durable, 4, term=3, vote=0)
    assert (durable.term, durable.voted_for, log.stored_index) == (1, 3, 2)
    durable.stored(3)
    assert (durable.term, durable.voted_for, log.stored_index) == (2, 5, 3)
    durable.stored(4)
    assert (durable.term, durable.voted_for, log.stored_index) == (3, 0, 4)


def test_a_write_of_truncated_entries_does_not_count_for_their_successors() -> None:
    log, durable = recovered()
    log.append(entries(3, 5))
    write(durable, 1)
    log.truncate(4)
    durable.truncated(4)
    log.append(entries(4, 5, term=2))
    assert write(durable, 2) == (HardState(1, 3, 1), [4, 5])
    durable.stored(1)
    assert log.stored_index == 3
    durable.stored(2)
    assert log.stored_index == 5


def test_a_write_does_not_count_after_a_snapshot_replaced_the_log() -> None:
    log, durable = recovered()
    log.append(entries(3, 12))
    write(durable, 1)
    log.restart(CompactedPrefix(9, 2))
    durable.restarted()
    log.append(entries(10, 11, term=2))
    assert write(durable, 2) == (HardState(1, 3, 9), [10, 11])
    durable.stored(1)
    assert log.stored_index == 9
    durable.stored(2)
    assert log.stored_index == 11


def test_a_disk_hangs_if_the_oldest_write_takes_too_long() -> None:
    log, durable = recovered()
    assert not durable.stalled(100.0), "no write is in progress"
    log.append(entries(3, 3))
    write(durable, 1, now=100.0)
    log.append(entries(4, 4))
    write(durable, 2, now=100.9)
    assert not durable.stalled(100.99)
    assert durable.stalled(101.0)
    durable.stored(1)
    assert not durable.stalled(101.0)
