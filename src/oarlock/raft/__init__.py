"""The consensus core: Raft as in Ongaro's dissertation, as a pure state machine.

The core has no clock, disk, network or randomness of its own. The code that calls the core, the *driver*,
provides the clock, disk, network and randomness::

    hard_state, entries = bootstrap(configuration)        # or what storage recovered
    raft = Raft(config, hard_state, entries, random=Random(seed), now=clock())
    while True:
        wait for a message, a command, a completed write, or until raft.deadline
        raft.step(message, now) / raft.propose(commands, now) / raft.stored(number) / raft.timeout(now)
        while (ready := raft.ready()) is not None:
            process it, in the order that `oarlock.raft.ready` defines

Figure 2 of the paper, rule by rule::

    State          currentTerm, votedFor, log are persistent   raft.Raft.term, .voted_for, .log; durability
                   commitIndex, lastApplied                    log.RaftLog.commit_index, .next_to_apply
                   nextIndex, matchIndex                       progress.Progress.next_index, .match_index
    AppendEntries  1. reject a stale term                      term_rule.reject_stale
                   2. reject if the previous entry differs     follower.append_entries
                   3. delete conflicts, 4. append new entries  follower._store_entries
                   5. advance commitIndex                      follower.accept
    RequestVote    1. reject a stale term                      term_rule.reject_stale
                   2. vote once, for an up-to-date log         votes.request_vote
    All servers    apply committed entries                     log.RaftLog.take_committed
                   adopt a later term                          term_rule.adopt_term
    Followers      reply to the leader                         follower.acknowledge
                   restart the election timer on contact       follower.follow
                   campaign when the timer expires             candidate.tick_election
    Candidates     start an election                           raft.Raft._start_election
                   become leader with a majority               candidate.count_vote
                   yield to a new leader                       follower.follow
                   campaign again when the timer expires       candidate.tick_election
    Leaders        send heartbeats, at first and periodically  leader.start, leader.tick_heartbeat
                   append commands                             leader.append_commands
                   send entries from nextIndex on              replication.replicate
                   on success, advance matchIndex              progress.Progress.acknowledged
                   on rejection, lower nextIndex               progress.Progress.rejected
                   commit what a majority has stored           leader.advance_commit

Each extension has its own module: `pre_vote`, `reads`, `transfer`, `reconfiguration`, `snapshots`,
`buffered_entries`, `backlog`, `pauses`, `send_policy` and `apply_policy`. The `step` function of each role
dispatches each message to the right module. An extension may run before or after a rule: `Raft.campaign`, for
example, holds a pre-vote before it starts an election.
"""

from typing import TYPE_CHECKING

from oarlock._exports import export_lazily

if TYPE_CHECKING:
    from oarlock.raft.config import Config
    from oarlock.raft.membership import bootstrap, decode_configuration, encode_configuration
    from oarlock.raft.messages import Message
    from oarlock.raft.raft import Raft
    from oarlock.raft.ready import Ready
    from oarlock.raft.roles import Role
    from oarlock.raft.types import (
        NOBODY,
        Configuration,
        Entry,
        EntryKind,
        HardState,
        Index,
        Member,
        NodeId,
        ReadState,
        Term,
    )
else:
    export_lazily(
        __name__,
        {
            ".config": "Config",
            ".membership": "bootstrap decode_configuration encode_configuration",
            ".messages": "Message",
            ".raft": "Raft",
            ".ready": "Ready",
            ".roles": "Role",
            ".types": "NOBODY Configuration Entry EntryKind HardState Index Member NodeId ReadState Term",
        },
    )

__all__ = [
    "NOBODY",
    "Config",
    "Configuration",
    "Entry",
    "EntryKind",
    "HardState",
    "Index",
    "Member",
    "Message",
    "NodeId",
    "Raft",
    "ReadState",
    "Ready",
    "Role",
    "Term",
    "bootstrap",
    "decode_configuration",
    "encode_configuration",
]
