"""Rules of Raft that the lab can disable, to show which safety property depends on each of them.

Each `Rule` names the function of the core that implements it, and a source edit that disables it.
`oarlock.lab.without` applies the edit in a separate process, for a single run.
"""

import msgspec

from oarlock.errors import UsageError
from oarlock.lab.safety import (
    ELECTION_SAFETY,
    LEADER_COMPLETENESS,
    LEADERS_IN_TOUCH,
    LINEARIZABLE_READS,
    LOG_MATCHING,
    STATE_MACHINE_SAFETY,
    STEADY_LEADERS,
)


class Edit(msgspec.Struct, frozen=True):
    """A replacement in the source code of one function of the core. The fields are those of `Rule`."""

    function: str
    old: str
    new: str


class Rule(msgspec.Struct, frozen=True):
    """A rule of the Raft algorithm, and the source edit that disables it."""

    name: str
    """The argument of the `without` command, named after the bug that results from disabling the rule."""
    section: str
    """The section of the dissertation that states the rule."""
    sentence: str
    """The rule itself."""
    promise: str
    """The safety property that is violated without the rule."""
    function: str
    """The function that implements the rule, as a dotted name relative to `oarlock.raft`."""
    old: str
    """The part of the function's source code that implements the rule."""
    new: str
    """The source code that replaces `old`."""


_RULES = (
    Rule(
        "vote_granted_twice",
        "3.4",
        "A member votes for one candidate in a term.",
        ELECTION_SAFETY,
        "votes.request_vote",
        "if raft.voted_for not in (NOBODY, message.sender):",
        "if False:",
    ),
    Rule(
        "vote_told_before_durable",
        "3.8",
        "A vote is on disk before it is sent to the candidate.",
        ELECTION_SAFETY,
        "votes.request_vote",
        "raft.send_after_stored(",
        "raft.outbox.messages.append(",
    ),
    Rule(
        "no_log_check_in_votes",
        "3.6.1",
        "A member votes only for a candidate whose log is at least as up-to-date as its own.",
        LEADER_COMPLETENESS,
        "votes.log_is_behind",
        "return not raft.log.up_to_date(message.last_log_index, message.last_log_term)",
        "return False",
    ),
    Rule(
        "minority_commits",
        "3.5",
        "An entry is committed when a majority holds it.",
        LEADER_COMPLETENESS,
        "quorum._agreed_half",
        "ordered[majority(len(ordered)) - 1]",
        "ordered[max(0, majority(len(ordered)) - 2)]",
    ),
    Rule(
        "acknowledged_before_durable",
        "3.8",
        "A follower acknowledges an entry only once it is on disk.",
        LEADER_COMPLETENESS,
        "follower._reply",
        "stored = min(match_index, raft.log.stored_index)",
        "stored = match_index",
    ),
    Rule(
        "old_term_committed_by_counting",
        "3.6.2",
        "A leader counts replicas only for entries of its own term.",
        STATE_MACHINE_SAFETY,
        "leader.advance_commit",
        "or raft.log.term_at(index) != raft.term",
        "",
    ),
    Rule(
        "uncommitted_entries_applied",
        "3.5",
        "A member applies an entry once it is committed.",
        STATE_MACHINE_SAFETY,
        "log.RaftLog.last_to_apply",
        "return min(self.commit_index, self.stored_index)",
        "return self.stored_index",
    ),
    Rule(
        "previous_term_not_checked",
        "3.5",
        "A follower accepts entries only if its log contains the entry before them.",
        LOG_MATCHING,
        "follower.append_entries",
        "if raft.log.term_at(message.previous_index) != message.previous_term:",
        "if raft.log.term_at(message.previous_index) is None:",
    ),
    Rule(
        "no_pre_vote",
        "9.6",
        "A member checks whether it could win before it starts an election.",
        STEADY_LEADERS,
        "pre_vote.send_requests",
        "_count(raft, raft.id, True)",
        "raft.become_candidate()",
    ),
    Rule(
        "no_check_quorum",
        "6.2",
        "A leader steps down if no majority responds.",
        LEADERS_IN_TOUCH,
        "leader.timeout",
        "if not has_quorum(raft):",
        "if False:",
    ),
    Rule(
        "read_not_confirmed",
        "6.4",
        "A leader serves a read once a majority has confirmed its leadership.",
        LINEARIZABLE_READS,
        "reads._register",
        "if raft.alone or has_lease(raft):",
        "if True:",
    ),
    Rule(
        "read_before_first_commit",
        "6.4",
        "A new leader commits an entry of its own term before it serves reads.",
        LINEARIZABLE_READS,
        "reads.read",
        "if raft.commit_index < leading.first_index:",
        "if False:",
    ),
    Rule(
        "lease_survives_a_transfer",
        "6.4.1",
        "A leader that has started a leadership transfer no longer serves reads from its lease.",
        LINEARIZABLE_READS,
        "transfer.advance",
        "leading.lease_given_up = True",
        "pass",
    ),
    Rule(
        "joint_change_made_at_once",
        "4.3",
        "If more than one voter changes, both the old and the new majority have to agree for a while.",
        ELECTION_SAFETY,
        "membership.planned",
        "len({*voters} ^ {*configuration.voters}) > 1",
        "False",
    ),
)

RULES = {rule.name: rule for rule in _RULES}
"""All rules, by name."""


def rule_named(name: str) -> Rule:
    """Return the rule with this name, or raise `UsageError`."""
    if name not in RULES:
        raise UsageError(f"there is no rule {name!r}; there are: {', '.join(RULES)}")
    return RULES[name]
