"""Learners get the log but never count for a majority, so nothing waits for them (dissertation 4.2.1)."""

import random

from oarlock.raft.config import Config
from oarlock.raft.membership import bootstrap
from oarlock.raft.raft import Raft
from oarlock.raft.ready import Ready
from oarlock.raft.roles import Role
from oarlock.raft.types import Configuration


def duties(raft: Raft) -> list[Ready]:
    """Do everything that the core asks for, except for sending messages: the learner is unreachable."""
    taken = []
    while (ready := raft.ready()) is not None:
        taken.append(ready)
        raft.stored(ready.number)
        if ready.committed:
            raft.applied(ready.committed[-1].index)
    return taken


def test_the_only_voter_leads_commits_and_reads_without_its_learner() -> None:
    state, entries = bootstrap(Configuration(voters=(1,), learners=(2,)))
    raft = Raft(Config(id=1), state, entries, random=random.Random(1), now=0.0)
    raft.timeout(raft.deadline)
    duties(raft)
    assert raft.role is Role.LEADER
    index = raft.propose([b"x"], raft.now)
    duties(raft)
    assert raft.commit_index == index
    raft.read(7, raft.now)
    assert [(state.context, state.index) for ready in duties(raft) for state in ready.reads] == [(7, index)]
    for _ in range(100):
        raft.timeout(raft.deadline)
        duties(raft)
    assert raft.role is Role.LEADER
