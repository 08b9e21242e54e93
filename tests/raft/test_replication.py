"""After a lost or overtaken message, a leader retransmits entries without filling a slow link."""

import random

import pytest

from oarlock.raft.messages import AppendEntries, AppendEntriesReply
from tests.raft.alone import established, sent
from tests.raft.cluster import Cluster, Conditions


def appends_to_2(raft):
    return [each for each in sent(raft) if isinstance(each, AppendEntries) and each.to == 2]


def propose(raft):
    """Propose a command, and return the message for member 2."""
    raft.propose([b"x"], raft.now)
    [message] = appends_to_2(raft)
    return message


def propose_in_a_new_round(raft):
    """Start a heartbeat round together with a new command, and return the message for member 2."""
    raft.timeout(raft.leading.heartbeat_due)
    return propose(raft)


def acknowledge(raft, message):
    """Let member 2 acknowledge a message, and return what the leader then sends it."""
    match_index = message.previous_index + len(message.entries)
    raft.step(AppendEntriesReply(2, 2, 1, True, match_index, message.round), raft.now)
    return appends_to_2(raft)


def reject(raft, message, *, last_index):
    """Let member 2, whose log ends at `last_index`, reject a message. Return the leader's response."""
    raft.step(
        AppendEntriesReply(2, 2, 1, False, message.previous_index, message.round, last_index, 2), raft.now
    )
    return appends_to_2(raft)


def indexes(messages):
    return [entry.index for message in messages for entry in message.entries]


def test_a_rejection_from_before_a_retransmission_does_not_cause_another():
    raft = established()
    arrived, _lost, first, second, _last = (propose_in_a_new_round(raft) for _ in range(5))
    assert indexes(reject(raft, first, last_index=3)) == [4, 5, 6, 7]
    # A rejection does not wait for the disk, so it overtakes an acknowledgement even on one connection.
    # The acknowledgement ends the probing, and the pipeline starts with the probe's entries.
    assert indexes(acknowledge(raft, arrived)) == [4, 5, 6, 7]
    assert indexes(reject(raft, second, last_index=3)) == []


def test_the_next_heartbeat_reveals_a_lost_retransmission():
    raft = established()
    arrived, _lost, rejected = (propose_in_a_new_round(raft) for _ in range(3))
    reject(raft, rejected, last_index=3)
    acknowledge(raft, arrived)
    raft.timeout(raft.leading.heartbeat_due)
    [heartbeat] = appends_to_2(raft)
    assert indexes(reject(raft, heartbeat, last_index=3)) == [4, 5]


@pytest.mark.parametrize("propose_later", [propose, propose_in_a_new_round])
def test_a_later_loss_is_repaired_at_once(propose_later):
    raft = established()
    _lost, second = (propose_in_a_new_round(raft) for _ in range(2))
    [probe] = reject(raft, second, last_index=2)
    acknowledge(raft, probe)
    _lost, second = (propose_later(raft) for _ in range(2))
    assert indexes(reject(raft, second, last_index=4)) == [5, 6]


class NarrowCluster(Cluster):
    """A cluster in which the entries for one follower queue up on a link of limited bandwidth."""

    BYTES_PER_SECOND = 100_000
    follower = 0
    free_at = 0.0

    def send(self, message):
        if isinstance(message, AppendEntries) and message.to == self.follower:
            size = sum(len(entry.data) for entry in message.entries)
            self.free_at = max(self.free_at, self.now) + size / self.BYTES_PER_SECOND
            self.slow[message.sender, message.to] = self.free_at - self.now
        super().send(message)


@pytest.mark.slow
@pytest.mark.parametrize("seed", range(3))
def test_a_follower_catches_up_over_a_narrow_link_that_reorders_messages(seed):
    conditions = Conditions(delay=(0.0001, 0.1), command_bytes=200, config={"log_entries_kept": 10_000})
    cluster = NarrowCluster(3, random.Random(seed), conditions)
    assert cluster.run(10.0, stop=cluster.agreed_leader)
    leader = cluster.leader
    cluster.follower = next(each for each in cluster.ids if each != leader.id)

    def write_for(seconds):
        """Propose commands at a fifth of the link's bandwidth."""
        for _ in range(100 * seconds):
            cluster.clients.propose(leader, 1)
            cluster.run(cluster.now + 0.01)

    cluster.isolate([cluster.follower])
    write_for(1)
    cluster.heal()
    write_for(10)
    behind = leader.raft.log.last_index - cluster.members[cluster.follower].raft.log.last_index
    assert leader.leads
    assert behind < 150
    assert cluster.free_at - cluster.now < 1.5
