"""Entries that a follower gets before its snapshot, between a real leader and a real follower."""

import random

import msgspec
import pytest

from oarlock.errors import WireError
from oarlock.raft import invariants
from oarlock.raft.buffered_entries import BufferedEntries
from oarlock.raft.config import Config
from oarlock.raft.membership import bootstrap
from oarlock.raft.messages import AppendEntries, AppendEntriesReply, InstallSnapshot, RequestVote
from oarlock.raft.progress import ProgressState
from oarlock.raft.raft import Raft
from oarlock.raft.types import Entry, HardState, StoredSnapshot
from tests.raft.alone import acknowledge, sent
from tests.raft.test_snapshots import THREE, behind, grow, one, take

PLENTY = 1 << 20


class Pair:
    """A leader, and follower 3, which needs its snapshot. Follower 2 acknowledges everything at once."""

    def __init__(self, early_bytes_max=PLENTY, **settings):
        self.leader = behind(early_bytes_max=PLENTY)
        self.settings = {"early_bytes_max": early_bytes_max, **settings}
        self.restart_follower()

    def restart_follower(self):
        entries = (*bootstrap(THREE)[1], Entry(2, 2))
        config = Config(id=3, election_timeout=1.0, heartbeat_interval=0.2, **self.settings)
        self.follower = Raft(config, HardState(2, 1, 1), entries, random=random.Random(1), now=0.0)

    def beat(self, commands=0, *, lost=False, changed=lambda message: message):
        """Let the leader commit commands, and send the messages of a round. Return those to follower 3."""
        leader = self.leader
        grow(leader, commands, 2)
        leader.timeout(leader.deadline)
        messages = [message for message in sent(leader) if message.to == 3]
        for message in () if lost else messages:
            self.follower.step(changed(message), leader.now)
        self.answer()
        acknowledge(leader, 2)
        return messages

    def answer(self):
        while (ready := self.follower.ready()) is not None:
            self.follower.stored(ready.number)
            if ready.install is not None:
                self.follower.applied(ready.install.index)
            if ready.committed:
                self.follower.applied(ready.committed[-1].index)
            for message in (*ready.messages, *ready.messages_after_stored):
                self.leader.step(message, self.leader.now)
                invariants.check(self.leader)
            invariants.check(self.follower)

    def offered(self):
        """Let the leader write a snapshot in the middle of an early message, and offer it."""
        self.beat()
        grow(self.leader, 3, 2)
        snapshot = take(self.leader)
        self.beat(3)
        assert self.follower.snapshots.fetching.snapshot == snapshot.snapshot
        return snapshot

    def install(self, snapshot):
        self.follower.snapshots.fetched(snapshot, self.leader.now)
        self.answer()

    def first_write_after(self, snapshot):
        """Install a snapshot. The entries after it have to wait until the log's restart is durable."""
        self.follower.snapshots.fetched(snapshot, self.leader.now)
        restart = one(self.follower)
        assert (restart.install, restart.entries) == (snapshot.snapshot, ())
        self.follower.applied(snapshot.snapshot.index)
        assert self.follower.ready() is None
        self.follower.stored(restart.number)
        return one(self.follower)

    @property
    def caught_up(self):
        progress = self.leader.progress[3]
        last = self.leader.log.last_index
        return progress.state is ProgressState.REPLICATE and progress.match_index == last


def indexes(messages):
    return [entry.index for each in messages if isinstance(each, AppendEntries) for entry in each.entries]


def test_the_leader_keeps_no_entries_for_a_follower_that_fetches_a_snapshot():
    pair = Pair()
    snapshot = pair.offered()
    for _ in range(20):
        messages = pair.beat(5)
        assert len(indexes(messages)) == 5, "each entry is sent once"
        assert messages[-1].snapshot == snapshot.snapshot, "the offer stands"
        assert pair.leader.log.last_index - pair.leader.log.base_index <= 5
    pair.install(snapshot)
    assert pair.caught_up
    assert pair.follower.applied_index == pair.leader.log.last_index
    assert not indexes(pair.beat())
    assert (pair.follower.snapshots.buffer.bytes, len(pair.follower.snapshots.buffer.messages)) == (0, 0)


def test_a_snapshot_suits_although_the_leader_has_moved_on_while_it_was_written():
    pair = Pair()
    pair.beat()
    described = pair.leader.snapshots.describe(pair.leader.applied_index)
    for _ in range(4):
        pair.beat(5)
    assert pair.leader.log.base_index > described.index
    snapshot = StoredSnapshot(described, 1000, 1)
    pair.leader.snapshots.taken(snapshot, pair.leader.now)
    assert pair.beat(5)[-1].snapshot == described
    pair.install(snapshot)
    assert pair.caught_up


def test_early_entries_do_not_count_towards_a_commit():
    pair = Pair()
    snapshot = pair.offered()
    leader = pair.leader
    index = leader.propose([b"x"], leader.now)
    leader.timeout(leader.deadline)
    for message in sent(leader):
        if message.to == 3:
            pair.follower.step(message, leader.now)
    pair.answer()
    assert leader.progress[3].snapshot_transfer.buffered_index == index > leader.commit_index
    ready = pair.first_write_after(snapshot)
    assert ready.entries[-1].index == index
    assert not [message for message in ready.messages if getattr(message, "match_index", 0) >= index]
    for message in ready.messages_after_stored:
        leader.step(message, leader.now)
    assert leader.commit_index == index


def test_lost_early_entries_are_sent_again():
    pair = Pair()
    snapshot = pair.offered()
    lost = indexes(pair.beat(5, lost=True))
    pair.beat(5)
    assert not indexes(pair.beat()), "first the leader asks"
    assert indexes(pair.beat())[:5] == lost
    pair.beat(5)
    pair.install(snapshot)
    assert pair.caught_up


def test_an_answer_that_was_overtaken_does_not_end_the_transfer():
    pair = Pair()
    snapshot = pair.offered()
    had = pair.follower.snapshots.buffer.last_index
    beat = pair.beat(5)[0]
    grow(pair.leader, 5, 2)
    assert pair.leader.log.base_index > had
    gap = AppendEntriesReply(2, 3, 1, False, had + 5, beat.round, 2, 2, had, False)
    pair.leader.step(gap, pair.leader.now)
    pair.beat()
    assert pair.beat()[-1].snapshot == snapshot.snapshot
    pair.install(snapshot)
    assert pair.caught_up


def test_a_follower_that_restarts_gets_a_newer_snapshot_and_the_entries_after_that():
    pair = Pair()
    old = pair.offered()
    pair.beat(5)
    pair.beat(5)
    pair.restart_follower()
    pair.beat()
    assert not any(isinstance(message, InstallSnapshot) for message in pair.beat())
    new = pair.offered()
    assert new.snapshot.index > old.snapshot.index
    pair.beat(5)
    pair.install(new)
    assert pair.caught_up


def test_a_follower_that_restarts_between_its_snapshot_and_the_early_entries_is_not_stuck():
    pair = Pair()
    snapshot = pair.offered()
    pair.beat(5)
    pair.beat(5)
    pair.follower.snapshots.buffer = BufferedEntries(PLENTY)
    pair.install(snapshot)
    pair.beat()
    pair.beat()
    pair.install(pair.offered())
    assert pair.caught_up


def test_the_leader_keeps_the_entries_for_which_the_follower_has_no_space():
    pair = Pair(early_bytes_max=2000)
    snapshot = pair.offered()
    sizes = [len(indexes(pair.beat(5))) for _ in range(10)]
    assert sizes[3:] == [0] * 7, "nothing is sent again and again"
    assert pair.follower.snapshots.buffer.bytes < 3000
    assert snapshot.snapshot.index < pair.leader.log.base_index <= pair.follower.snapshots.buffer.last_index
    pair.install(snapshot)
    pair.beat()
    assert pair.caught_up


def test_a_follower_of_the_first_release_gets_no_early_entries():
    def without_field(message):
        if isinstance(message, AppendEntries):
            return msgspec.structs.replace(message, early_after=0)
        return message

    pair = Pair()
    snapshot = take(pair.leader)
    for _ in range(5):
        assert not indexes(pair.beat(5, changed=without_field))
    assert pair.leader.log.base_index <= snapshot.snapshot.index
    pair.install(snapshot)
    pair.beat()
    assert pair.caught_up


def test_early_entries_of_an_earlier_term_are_dropped():
    pair = Pair()
    snapshot = pair.offered()
    pair.follower.step(RequestVote(3, 2, 3, 99, 2, transfer=True), pair.leader.now)
    pair.follower.step(AppendEntries(3, 2, 3, 99, 2, 0), pair.leader.now)
    pair.follower.snapshots.fetched(snapshot, pair.leader.now)
    pair.follower.stored(one(pair.follower).number)
    pair.follower.ready()
    assert pair.follower.log.last_index == snapshot.snapshot.index
    assert pair.follower.snapshots.buffer.bytes == 0


def test_entries_that_arrive_while_the_log_restarts_wait_too():
    pair = Pair()
    pair.beat()
    snapshot = take(pair.leader)
    pair.beat()
    pair.follower.snapshots.fetched(snapshot, pair.leader.now)
    grow(pair.leader, 3, 2)
    pair.leader.timeout(pair.leader.deadline)
    for message in sent(pair.leader):
        if message.to == 3:
            pair.follower.step(message, pair.leader.now)
    restart = one(pair.follower)
    assert (restart.install, restart.entries) == (snapshot.snapshot, ())
    pair.follower.stored(restart.number)
    assert len(one(pair.follower).entries) == 3


def test_one_write_takes_only_some_early_entries():
    pair = Pair(committed_bytes_max=10)
    snapshot = pair.offered()
    for _ in range(10):
        pair.beat(5)
    ready = pair.first_write_after(snapshot)
    assert 10 <= len(ready.entries) < 15
    assert pair.follower.ready() is None, "the next ones wait for the disk"
    pair.follower.stored(ready.number)
    pair.answer()
    assert pair.caught_up


def test_one_write_takes_only_some_empty_entries(monkeypatch):
    monkeypatch.setattr("oarlock.raft.buffered_entries.BATCH_ENTRIES_MAX", 10)
    pair = Pair()
    snapshot = pair.offered()
    for _ in range(10):
        grow(pair.leader, 5, 2, size=0)
        pair.beat()
    assert 10 <= len(pair.first_write_after(snapshot).entries) < 15


def test_early_entries_wait_while_the_disk_is_full():
    pair = Pair()
    snapshot = pair.offered()
    pair.follower.set_disk_full(True)
    pair.install(snapshot)
    assert pair.follower.log.last_index == snapshot.snapshot.index
    pair.follower.set_disk_full(False)
    pair.answer()
    assert pair.caught_up


def test_early_entries_that_were_never_sent_are_refused():
    pair = Pair()
    pair.beat()
    with pytest.raises(WireError, match="buffered entries up to 999"):
        pair.leader.step(AppendEntriesReply(2, 3, 1, False, 12, 1, 2, 2, 999, True), pair.leader.now)
    invariants.check(pair.leader)


@pytest.mark.parametrize("seed", range(20))
def test_kept_messages_have_no_gap_whatever_the_network_does(seed):
    rng = random.Random(seed)
    early = BufferedEntries(PLENTY)
    early.keep(AppendEntries(2, 1, 3, 10, 2, 0, early_after=10))
    for _ in range(100):
        previous = rng.randint(10, early.last_index + 3)
        entries = tuple(Entry(previous + 1 + offset, 2) for offset in range(rng.randrange(5)))
        gap = previous > early.last_index
        assert early.keep(AppendEntries(2, 1, 3, previous, 2, 0, entries, early_after=10)) != gap
    reached = base = rng.randint(10, early.last_index)
    while (message := early.oldest(base)) is not None:
        assert base <= message.previous_index == message.entries[0].index - 1 <= reached
        reached = message.entries[-1].index
        early.drop_oldest()
    assert (reached, early.bytes) == (early.last_index, 0)
