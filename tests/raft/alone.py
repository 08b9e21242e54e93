"""A single member, for tests of single rules: the test plays all other members and the disk."""

import random
from typing import Any

from oarlock.raft.config import Config
from oarlock.raft.membership import bootstrap
from oarlock.raft.messages import AppendEntriesReply, PreVoteReply, RequestVoteReply
from oarlock.raft.raft import Raft
from oarlock.raft.roles import Role
from oarlock.raft.types import Configuration, Entry, HardState, NodeId


def core(
    *terms: int,
    term: int = 0,
    vote: int = 0,
    commit: int = 1,
    size: int = 3,
    seed: int = 1,
    configuration: Configuration | None = None,
    **settings: Any,
) -> Raft:
    """Return member 1 after a restart, with entries of these terms after the configuration of term 1."""
    _, first = bootstrap(configuration or Configuration(voters=tuple(range(1, size + 1))))
    entries = (*first, *(Entry(index, t) for index, t in enumerate(terms, 2)))
    return Raft(
        Config(id=1, election_timeout=1.0, heartbeat_interval=0.2, **settings),
        HardState(term or entries[-1].term, vote, commit),
        entries,
        random=random.Random(seed),
        now=0.0,
        applied_index=commit,
    )


def sent(raft: Raft, *, store: bool = True) -> list[Any]:
    """Return all messages that the core sends. With `store`, every write to disk completes at once."""
    messages: list[Any] = []
    while (ready := raft.ready()) is not None:
        messages += ready.messages
        if store:
            messages += ready.messages_after_stored
            raft.stored(ready.number)
        if ready.committed:
            raft.applied(ready.committed[-1].index)
    return messages


def elected(*terms: int, **settings: Any) -> Raft:
    """Return member 1 as a new leader, whose no-op was sent but not acknowledged."""
    raft = core(*terms, **settings)
    raft.timeout(raft.deadline)
    sent(raft)
    voters = [peer for peer in raft.configuration.voters if peer != 1]
    for peer in voters:
        raft.step(PreVoteReply(raft.term + (raft.role is Role.PRE_CANDIDATE), peer, 1, True), raft.now)
    sent(raft)
    for peer in voters:
        raft.step(RequestVoteReply(raft.term, peer, 1, True), raft.now)
    assert raft.role is Role.LEADER
    return raft


def established(**settings: Any) -> Raft:
    """Return a leader of term 2 whose no-op, index 2, is committed and on all members."""
    raft = elected(**settings)
    sent(raft)
    for peer in raft.configuration.ids:
        if peer != 1:
            raft.step(AppendEntriesReply(2, peer, 1, True, 2, 1), raft.now)
    sent(raft)
    assert raft.commit_index == 2
    return raft


def reads(raft: Raft) -> list[tuple[int, int]]:
    confirmed: list[tuple[int, int]] = []
    while (ready := raft.ready()) is not None:
        confirmed += [(state.context, state.index) for state in ready.reads]
        raft.stored(ready.number)
    return confirmed


def acknowledge(raft: Raft, *peers: NodeId) -> list[Any]:
    """Let these followers acknowledge the whole log and the latest round. Return what the leader sends."""
    leading = raft.leading
    assert leading is not None
    for peer in peers:
        if raft.role is Role.LEADER:
            raft.step(
                AppendEntriesReply(raft.term, peer, 1, True, raft.log.last_index, leading.round), raft.now
            )
    return sent(raft)
