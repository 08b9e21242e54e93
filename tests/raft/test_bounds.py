"""A leader limits what it has to remember, and refuses more with `Busy`."""

import pytest

from oarlock.errors import Busy
from oarlock.raft.messages import AppendEntries, ReadIndex, ReadIndexReply
from oarlock.raft.roles import Role
from tests.raft.alone import core
from tests.raft.stage import Stage


def test_waiting_reads_are_limited() -> None:
    stage = Stage(5, pending_reads_max=2)
    stage.elect(1)
    stage.isolate(1)
    stage.read(1, 7)
    stage.step(ReadIndex(stage[1].term, 2, 1, 8))
    with pytest.raises(Busy):
        stage.read(1, 9)
    stage.heal()
    stage.step(ReadIndex(stage[1].term, 2, 1, 10))
    assert [m for m in stage.queue if isinstance(m, ReadIndexReply)] == [
        ReadIndexReply(stage[1].term, 1, 2, 10, 0)
    ]


def test_reads_that_wait_for_the_first_commit_are_limited() -> None:
    stage = Stage(pending_reads_max=2)
    stage.timeout(1)
    for _ in range(2):
        stage.deliver(1, 2)
        stage.deliver(2, 1)
    assert stage[1].role is Role.LEADER
    stage.read(1, 7)
    stage.read(1, 8)
    with pytest.raises(Busy):
        stage.read(1, 9)


def test_uncommitted_entries_of_earlier_leaders_count_toward_the_limit() -> None:
    stage = Stage(uncommitted_bytes_max=10)
    stage.elect(1)
    stage.propose(1, "8 bytes.")
    stage.deliver(1, 2)
    stage.crash(1)
    stage.timeout(2)
    for _ in range(2):
        stage.deliver(2, 3)
        stage.deliver(3, 2)
    assert stage[2].role is Role.LEADER
    with pytest.raises(Busy):
        stage.propose(2, "abc")
    stage.propose(2, "ab")
    stage.deliver()
    stage.propose(2, "8 bytes.", "ab")


def test_a_backlog_of_tiny_entries_is_applied_in_several_steps() -> None:
    raft = core(*[1] * 5000, commit=1)
    raft.step(AppendEntries(1, 2, 1, 5001, 1, 5001), 0.0)
    batches = []
    while (ready := raft.ready()) is not None:
        batches.append([entry.index for entry in ready.committed])
        raft.stored(ready.number)
    assert max(map(len, batches)) <= 2048
    assert [index for batch in batches for index in batch] == [*range(2, 5002)]
